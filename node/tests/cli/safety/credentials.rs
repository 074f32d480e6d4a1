//! Tests of what an attacker gains from the storage credential and the orchestrators' disks and memory.
//!
//! The storage is the built-in one; with `NUTHATCH_TEST_S3` the one that `S3_ENDPOINT`, `S3_BUCKET`, `S3_ACCESS_KEY`
//! and `S3_SECRET_KEY` name. `NUTHATCH_TEST_CLIENTS` says how many clients there are.

use std::{
    collections::{BTreeMap, BTreeSet},
    env::var,
    fs,
    os::unix::fs::FileExt as _,
    sync::Arc,
};

use actors_client::ClientProfile;
use env::{ObjectStore, Storages as _};
use node_host::{DataDir, SystemClock, ThreadPool};
use node_s3::client::S3Storages;
use protocol::{
    codec::{
        blob::Blob,
        {self},
    },
    crypto::sign::Signer,
    format::{
        commit::{CommitBody, CommitObject},
        keys::Generation,
        kit::{KeyCertificate, Kit, OwnSecret},
    },
    ids::{LeaseId, RepositoryId, Sha256},
    names::{ObjectName, ObjectPrefix},
    record::{Storage, StorageCredential},
};

use crate::{
    emergencies::{lost_machine::recover, recovery_kits::keep},
    operations::cluster::Cluster,
    support::{
        fleet::{Done, Fleet, bare_cluster, nuthatch, put, run},
        trees::{files_below, noise},
    },
};

/// The length of the secret prefix to search for. Leaking half a key is already a failure.
const PIECE: usize = 16;
const PAGE: usize = 4096;
/// The bits of an entry in `/proc/PID/pagemap` that mark a page with content.
const PRESENT_OR_SWAPPED: u64 = 0b11 << 62;

/// A storage, as whoever has its credential sees it.
struct Bucket {
    storage: Storage,
    store: Arc<dyn ObjectStore>,
}

impl Bucket {
    /// Gives a fleet the storage under test, and on it the domain `office`.
    fn of(fleet: &Fleet) -> Self {
        let given =
            |name: &str, built_in: &str| var("NUTHATCH_TEST_S3").map_or(built_in.into(), |_| var(name).unwrap());
        let access = given("S3_ACCESS_KEY", "the-access-key");
        let secret = given("S3_SECRET_KEY", "the-secret-key");
        put(&fleet.path("access"), &access);
        put(&fleet.path("secret"), &secret);
        let storage = Storage {
            repository: RepositoryId([0; 16]),
            name: "attacked".into(),
            endpoint: given("S3_ENDPOINT", &fleet.storage.said[0]),
            region: "us-east-1".into(),
            bucket: given("S3_BUCKET", "bucket"),
            prefix: blake3::hash(fleet.file("").as_bytes()).to_hex()[..16].into(),
            virtual_host: false,
            ca_certificates: Vec::new(),
            credential: Default::default(),
            flags: 0,
            capacity: None,
            public: None,
            more: Default::default(),
        };
        let storages = S3Storages::new(Arc::new(SystemClock::new()), Arc::new(ThreadPool::new().unwrap()));
        let store = storages.store(&storage, &StorageCredential::new(&access, &secret)).unwrap();
        let this = Self { storage, store };
        this.command(fleet, &["storage", "add", "attacked", "--home", &fleet.file("home"), "--endpoint"]).well();
        fleet.operator(&["domain", "create", "office", "--storage", "attacked"]).well();
        this
    }

    /// A command whose last word asks for this storage's address.
    fn command(&self, fleet: &Fleet, args: &[&str]) -> Done {
        let Storage { endpoint, bucket, prefix, .. } = &self.storage;
        let keys = ["--access-key-file", &fleet.file("access"), "--secret-key-file", &fleet.file("secret")];
        run(nuthatch().args(args).args([endpoint, "--bucket", bucket, "--prefix", prefix, "--json"]).args(keys))
    }

    async fn objects(&self, below: &str) -> Vec<(String, Vec<u8>)> {
        let mut objects = Vec::new();
        for (path, _) in self.store.list(below).await.unwrap() {
            let bytes = self.store.get(&path, usize::MAX).await.unwrap().to_vec();
            objects.push((path, bytes));
        }
        objects
    }
}

fn token(fleet: &Fleet, uses: usize) -> String {
    let made = fleet.operator(&["token", "create", "--domain", "office", "--uses", &uses.to_string()]).well();
    made["token"].as_str().unwrap().to_owned()
}

fn profile(fleet: &Fleet, machine: &str) -> ClientProfile {
    ClientProfile::load_enrolled(&DataDir::open(&fleet.path(machine)).unwrap()).unwrap().0
}

/// The secrets to search for: a description of each, keyed by its prefix.
#[derive(Default)]
struct Wanted(BTreeMap<[u8; PIECE], String>);

impl Wanted {
    fn add(&mut self, what: impl Into<String>, bytes: &[u8]) {
        self.0.insert(*bytes.first_chunk().unwrap(), what.into());
    }

    /// Adds all client secrets that orchestrators and storage must never hold.
    fn add_keys(&mut self, profile: &ClientProfile) {
        let keys = profile.current_keys();
        let author = profile.current_keys().author();
        // After the client's id: the secret halves of its three keys.
        for seed in codec::encode(keys)[16..][..96].chunks(32) {
            self.add("a private key", seed);
        }
        for own in &author.own_secrets {
            self.add("an own secret", &own.secret);
        }
        self.add("a ring key", &author.ring_key.0);
        if let Some(words) = keys.kit_words() {
            self.add("a recovery kit", &words.kit().0);
        }
        let generations = profile.welcome.iter().flat_map(|welcome| &welcome.generations);
        for generation in generations {
            self.add("a convergence secret", &generation.secret);
        }
    }

    /// Looking up every position is slow in a debug build. Wherever a piece lies, one of its pairs of adjacent bytes
    /// starts at a multiple of `STRIDE`, so only the surroundings of such pairs are searched.
    fn found_in<'a>(&self, all: impl IntoIterator<Item = &'a Vec<u8>>) -> BTreeSet<&str> {
        const STRIDE: usize = PIECE - 1;
        let pair_at = |bytes: &[u8], offset: usize| usize::from(bytes[offset]) << 8 | usize::from(bytes[offset + 1]);
        let mut is_wanted_pair = vec![false; 1 << 16];
        for piece in self.0.keys() {
            for offset in 0..STRIDE {
                is_wanted_pair[pair_at(piece, offset)] = true;
            }
        }

        let mut found = BTreeSet::new();
        for bytes in all {
            for offset in (0..bytes.len().saturating_sub(1)).step_by(STRIDE) {
                if is_wanted_pair[pair_at(bytes, offset)] {
                    let around = &bytes[offset.saturating_sub(STRIDE)..bytes.len().min(offset + PIECE)];
                    found.extend(around.windows(PIECE).filter_map(|piece| self.0.get(piece)).map(String::as_str));
                }
            }
        }
        found
    }
}

/// The bytes without pages of zeros, which is most of what a process has mapped, and of a database.
fn dense(bytes: &[u8]) -> Vec<u8> {
    bytes.chunks(PAGE).filter(|page| **page != [0; PAGE]).collect::<Vec<_>>().concat()
}

/// The writable memory of a process. The allocator reserves a gigabyte, so pages that were never used are left out.
fn memory(process: u32) -> Vec<Vec<u8>> {
    let maps = fs::read_to_string(format!("/proc/{process}/maps")).unwrap();
    let [memory, pagemap] = ["mem", "pagemap"].map(|name| fs::File::open(format!("/proc/{process}/{name}")).unwrap());
    let page = rustix::param::page_size();
    let read = |line: &str| {
        let (from, to) = line.split_once(" rw")?.0.split_once('-')?;
        let [from, to] = [from, to].map(|address| usize::from_str_radix(address, 16).unwrap());
        let mut entries = vec![0; (to - from) / page * 8];
        pagemap.read_exact_at(&mut entries, (from / page * 8) as u64).unwrap();
        let mut used = Vec::new();
        let mut bytes = vec![0; page];
        for (address, entry) in (from..to).step_by(page).zip(entries.as_chunks().0) {
            let is_used = u64::from_ne_bytes(*entry) & PRESENT_OR_SWAPPED != 0;
            // The page may have been unmapped meanwhile.
            if is_used && memory.read_exact_at(&mut bytes, address as u64).is_ok() {
                used.extend_from_slice(&bytes);
            }
        }
        Some(dense(&used))
    };
    maps.lines().filter_map(read).collect()
}

fn files(fleet: &Fleet, directory: &str) -> Vec<Vec<u8>> {
    files_below(&fleet.path(directory))
        .iter()
        .filter_map(|path| fs::read(path).ok())
        .map(|bytes| dense(&bytes))
        .collect()
}

#[tokio::test]
#[ignore = "needs many seconds of processor time"]
async fn orchestrators_and_storage_hold_no_key_to_a_backup() {
    let cluster = Cluster::of_three();
    let fleet = &cluster.fleet;
    let bucket = Bucket::of(&cluster.fleet);
    let clients = var("NUTHATCH_TEST_CLIENTS").map_or(3, |count| count.parse().unwrap());
    let key = run(nuthatch().args(["escrow", "create", "--json", "--output", &fleet.file("escrow")])).well();
    fleet.rooted(&["escrow", "set", "office", key["key"].as_str().unwrap(), "--yes"]).well();
    let token = token(fleet, clients);
    let mut wanted = Wanted::default();
    for machine in (0..clients).map(|number| format!("machine number {number:04}")) {
        let content = noise(&machine, 20_000);
        let name = format!("{machine}/{}", blake3::hash(&content).to_hex());
        fs::create_dir_all(fleet.path(&format!("source/{machine}"))).unwrap();
        fs::write(fleet.path(&format!("source/{name}")), &content).unwrap();
        wanted.add("a file's name", blake3::hash(&content).to_hex().as_bytes());
        wanted.add("a file's content", &content[9000..]);
        fleet.enroll(&machine, &token).well();
        fleet.client(&machine, &["snapshot", "create", &fleet.file(&format!("source/{machine}"))]).well();
        wanted.add_keys(&profile(fleet, &machine));
    }
    // Run every operation that passes keys through the orchestrators.
    let first = "machine number 0000";
    fleet.operator(&["domain", "rotate", "office", "--yes"]).well();
    let kit = keep(fleet, first, "kit");
    fleet.typing("new", &["recover", "--orchestrator", &cluster.node("one").said[0], "--yes"], &kit).well();
    fleet.back_up("new").well();
    fleet.client("new", &["share", "create", "latest"]).well();
    fleet.operator(&["escrow", "request", "--output", &fleet.file("request")]).well();
    wanted.add_keys(&profile(fleet, "new"));
    cluster.wait_status(|status| status["backup"]["clients"] == clients);

    // Positive control: the search finds the secrets on a client.
    let on_a_client = wanted.found_in(&files(fleet, "new"));
    assert_eq!(Vec::from_iter(on_a_client), ["a convergence secret", "a private key", "a ring key", "an own secret"]);
    wanted.add("a client's name", first.as_bytes());
    let mut searched = 0;
    for name in ["one", "two", "three"] {
        for all in [files(fleet, name), memory(cluster.node(name).id())] {
            assert_eq!(Vec::from_iter(wanted.found_in(&all)), ["a client's name"], "{name}");
            searched += all.iter().map(Vec::len).sum::<usize>();
        }
    }
    let mut stored = Vec::new();
    for below in ["client", "domain", "cluster"] {
        let objects = bucket.objects(below).await;
        assert!(!objects.is_empty(), "{below}");
        stored.extend(objects.into_iter().map(|(_, bytes)| bytes));
    }
    assert_eq!(wanted.found_in(&stored), BTreeSet::new());
    println!(
        "{} things were looked for in {} objects, and {searched} bytes of orchestrators",
        wanted.0.len(),
        stored.len()
    );
}

#[tokio::test]
async fn forged_commits_do_not_mislead_a_kit() {
    let fleet = bare_cluster();
    let bucket = Bucket::of(&fleet);
    let token = token(&fleet, 3);
    storage_writer_cannot_forge_files_or_keys_for_a_kit(&fleet, &bucket, &token).await;
    forged_key_ring_from_old_keys_breaks_no_later_snapshot(&fleet, &bucket, &token).await;
}

async fn storage_writer_cannot_forge_files_or_keys_for_a_kit(fleet: &Fleet, bucket: &Bucket, token: &str) {
    for machine in ["member", "a"] {
        put(&fleet.path("source/file"), &format!("that of {machine}\n").repeat(1000));
        fleet.enroll(machine, token).well();
        fleet.back_up(machine).well();
    }
    let kit = keep(fleet, "a", "kit");
    let client = profile(fleet, "a").client();
    let mut commits = Vec::new();
    let member = profile(fleet, "member").client();
    for whose in [client, member] {
        let bytes = bucket.objects(&format!("client/{whose}")).await.remove(0).1;
        commits.push((CommitBody::verify_self_certified(&bytes, &whose).unwrap(), bytes));
    }
    let [((own, key_certificate), _), ((members, _), as_it_is)] = &commits[..] else { unreachable!() };

    // The next commit of the client: with its key certificate, and with that of another kit; a member's; and rubbish.
    let thief = Signer::from_seed(&[1; 32]);
    let thiefs_kit = Kit([2; 32]);
    let next =
        CommitBody { sequence: 2, manifest: members.manifest.clone(), nodes: members.nodes.clone(), ..own.clone() };
    let signed = thiefs_kit.issue_next_certificate(key_certificate, thief.public(), &thiefs_kit);
    let later = KeyCertificate::verify(&signed).unwrap();
    let ring = profile(fleet, "member").current_keys().author();
    let ring =
        KeyCertificate::verify(&members.key_certificate).unwrap().unwrap_ring(&ring.ring_key, &members.ring.0).unwrap();
    let ring = Blob(later.wrap_ring(&thiefs_kit.ring_key(&later).unwrap(), &ring));
    let forged = [next.clone(), CommitBody { key_certificate: signed, ring, ..next }]
        .map(|body| CommitObject::sign(&body, &thief));
    for bytes in forged.iter().chain([as_it_is, &vec![7; 500]]) {
        for index in [0, own.lease.index + 1] {
            let name = ObjectName { lease: LeaseId { index, ..own.lease }, hash: Sha256::of(bytes) };
            bucket
                .store
                .put_new(&ObjectPrefix::Snapshot(client).object(name).to_string(), bytes.clone().into())
                .await
                .unwrap();
        }
    }

    let listed = bucket.command(fleet, &["snapshot", "list", "--kit-file", &fleet.file("kit"), "--from-storage"]);
    assert_eq!(listed.well()["snapshots"].as_array().map(Vec::len), Some(1), "{listed:?}");
    let id = listed.well()["snapshots"][0]["id"].as_str().unwrap()[..8].to_owned();
    let restore = |snapshot: &str| {
        let by_kit = ["restore", snapshot, &fleet.file("read"), "--kit-file", &fleet.file("kit"), "--from-storage"];
        bucket.command(fleet, &by_kit)
    };
    // The kit cannot tell the thief's certificate from that of its own successor, so it names the real snapshot.
    let latest = restore("latest");
    assert!(latest.code == 1 && latest.stdout.contains(&format!("that this kit opens is {id}")), "{latest:?}");
    restore(&id).well();
    recover(fleet, "new", &kit, &["--to", &fleet.file("back"), "--yes"]).well();
    for target in ["read", "back"] {
        fleet.assert_restored("source", target);
    }
}

async fn forged_key_ring_from_old_keys_breaks_no_later_snapshot(fleet: &Fleet, bucket: &Bucket, token: &str) {
    put(&fleet.path("source/file"), &"before\n".repeat(1000));
    fleet.enroll("stolen", token).well();
    fleet.back_up("stolen").well();
    let kit = keep(fleet, "stolen", "kit");
    let stolen = profile(fleet, "stolen");
    let client = stolen.client();
    let thief = stolen.current_keys().author();

    // It has rubbish under every number that comes later. A ticket would do to store it.
    let bytes = bucket.objects(&format!("client/{client}")).await.remove(0).1;
    let (commit, key_certificate) = CommitBody::verify_self_certified(&bytes, &client).unwrap();
    let mut ring = key_certificate.unwrap_ring(&thief.ring_key, &commit.ring.0).unwrap();
    let cipher = ring.generations[0].cipher;
    ring.own.extend((2..300).map(|number| OwnSecret { number, secret: [1; 32] }));
    ring.generations.extend((1..300).map(|number| Generation { number, cipher, secret: [2; 32] }));
    let bytes = CommitObject::sign(
        &CommitBody { ring: Blob(key_certificate.wrap_ring(&thief.ring_key, &ring)), ..commit },
        &thief.signer,
    );
    let name = ObjectName { lease: commit.lease, hash: Sha256::of(&bytes) };
    bucket.store.put_new(&ObjectPrefix::Snapshot(client).object(name).to_string(), bytes.into()).await.unwrap();

    recover(fleet, "spare", &kit, &["--yes"]).well();
    fleet.operator(&["domain", "rotate", "office", "--yes"]).well();
    put(&fleet.path("source/file"), &"after\n".repeat(1000));
    fleet.back_up("spare").well();
    let by_kit = ["restore", "latest", &fleet.file("later"), "--kit-file", &fleet.file("kit"), "--from-storage"];
    bucket.command(fleet, &by_kit).well();
    fleet.assert_restored("source", "later");
}
