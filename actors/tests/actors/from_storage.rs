//! Tests of the reader without orchestrators, on real backups in a storage that counts its requests.

use std::{
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use actors_client::{
    ResourceLimits, RestoreRequest, RingOpener, SnapshotReader as _, StorageReader,
    snapshots::{self, SelectError, SelectionScope},
};
use bytes::Bytes;
use control::{
    prune::{PruneRecordMerge, PruneRecordPass},
    snapshots::SnapshotAddress,
};
use env::{Env, ObjectStore, Storages, TicketedStore, store::StoreError};
use protocol::{
    crypto::sign::Signer,
    format::{
        keys::IndexKeys,
        kit::{FormerIdentity, KeyCertificate, Kit, OwnSecret},
        pruned,
    },
    ids::{ClientId, LeaseId, PublicKey, Sha256, SnapshotId},
    kit_words::KitWords,
    names::{ObjectName, ObjectPrefix},
    record::{Storage, StorageCredential},
    replicated::SnapshotRecord,
    time::UnixMillis,
    wire::{PutTicket, ReadTicket},
};
use repo::{AuthorKeys, CancellationToken, RepoKeys};

use crate::support::{MemoryObjects, World, generation};

/// The objects in one page of a listing.
const PAGE_OBJECTS: usize = 1000;
const CLIENT: ClientId = ClientId([1; 16]);

/// A storage that notes the path of every request.
struct CountingStore {
    objects: Arc<MemoryObjects>,
    requests: Mutex<Vec<String>>,
    is_down: AtomicBool,
}

impl CountingStore {
    fn read(&self, path: &str) -> Result<Bytes, StoreError> {
        self.requests.lock().unwrap().push(path.into());
        if self.is_down.load(SeqCst) {
            return Err(StoreError::unclear(path, "time-out"));
        }
        let object = self.objects.objects.lock().unwrap().get(path).cloned();
        object.ok_or_else(|| StoreError::NotFound { what: path.into() })
    }

    fn listed(&self, start: &str) -> Vec<(String, u64)> {
        let objects = self.objects.objects.lock().unwrap();
        let matching = objects.range(start.to_owned()..).take_while(|(path, _)| path.starts_with(start));
        matching.map(|(path, bytes)| (path.clone(), bytes.len() as u64)).collect()
    }
}

#[env::boxed]
impl ObjectStore for CountingStore {
    fn mint_put(&self, _: &str, _: u64, _: &Sha256, _: UnixMillis) -> Result<PutTicket, StoreError> {
        panic!("a reader needs no ticket")
    }
    fn mint_get(&self, _: &str, _: UnixMillis) -> Result<ReadTicket, StoreError> {
        panic!("a reader needs no ticket")
    }
    async fn head(&self, path: &str) -> Result<u64, StoreError> {
        Ok(self.read(path)?.len() as u64)
    }
    async fn get(&self, path: &str, _: usize) -> Result<Bytes, StoreError> {
        self.read(path)
    }
    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        let bytes = self.read(path)?;
        let end = bytes.len().min(range.end as usize);
        Ok(bytes.slice(end.min(range.start as usize)..end))
    }
    async fn put_new(&self, _: &str, _: Bytes) -> Result<(), StoreError> {
        panic!("a reader writes nothing")
    }
    async fn list(&self, path: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.list_prefix(&format!("{path}/")).await
    }
    async fn list_prefix(&self, start: &str) -> Result<Vec<(String, u64)>, StoreError> {
        let listed = self.listed(start);
        let pages = listed.len().div_ceil(PAGE_OBJECTS).max(1);
        self.requests.lock().unwrap().extend(vec!["a listing".to_owned(); pages]);
        Ok(listed)
    }
    async fn delete(&self, _: &str) -> Result<(), StoreError> {
        panic!("a reader deletes nothing")
    }
}

struct OneStorage(Arc<CountingStore>);

impl Storages for OneStorage {
    fn ticketed(&self, _: &Storage) -> Result<Arc<dyn TicketedStore>, StoreError> {
        panic!("a reader needs no ticket")
    }
    fn store(&self, _: &Storage, _: &StorageCredential) -> Result<Arc<dyn ObjectStore>, StoreError> {
        Ok(self.0.clone())
    }
}

fn kit(seed: u8) -> Kit {
    Kit::new([seed; 16])
}

/// A client's first keys, with the first kit.
fn first_keys(client: ClientId) -> AuthorKeys {
    let signer = Signer::from_seed(&[client.0[0]; 32]);
    let key_certificate = kit(1).issue_first_certificate(PublicKey([8; 32]), client, signer.public());
    let own = vec![OwnSecret { number: 1, secret: [client.0[0]; 32] }];
    AuthorKeys { signer, own_secrets: own, key_certificate, ring_key: kit(1).first_ring_key() }
}

/// The keys that replace those, with the second kit.
fn second_keys() -> AuthorKeys {
    let first = first_keys(CLIENT);
    let signer = Signer::from_seed(&[20; 32]);
    let key_certificate = kit(1).issue_next_certificate(
        &KeyCertificate::verify(&first.key_certificate).unwrap(),
        signer.public(),
        &kit(2),
    );
    let ring_key = kit(2).ring_key(&KeyCertificate::verify(&key_certificate).unwrap()).unwrap();
    let own = vec![first.own_secrets[0].clone(), OwnSecret { number: 2, secret: [21; 32] }];
    AuthorKeys { signer, own_secrets: own, key_certificate, ring_key }
}

/// A machine that backs up once an hour, and its storage.
struct History {
    world: World,
    store: Arc<CountingStore>,
    /// The commits, oldest first.
    commits: Vec<ObjectName>,
    /// The sequence number of the last commit.
    sequence: u64,
    /// The index of the last lease.
    lease: u64,
}

impl History {
    fn new() -> Self {
        let world = World::new();
        let objects = world.objects.clone();
        let store = Arc::new(CountingStore { objects, requests: Mutex::default(), is_down: false.into() });
        let mut history = Self { world, store, commits: Vec::new(), sequence: 0, lease: 0 };
        history.use_keys(first_keys(CLIENT), Vec::new());
        history
    }

    fn use_keys(&mut self, author: AuthorKeys, former: Vec<FormerIdentity>) {
        let domain = self.world.context.keys.domain().clone();
        let keys = RepoKeys::with_former(domain, author, &[generation()], IndexKeys::new([6; 32]), former);
        self.world.context.keys = Arc::new(keys.unwrap());
    }

    fn next_lease(&mut self) -> LeaseId {
        self.world.clock.advance_ms(3_600_000);
        self.sequence += 1;
        self.lease += 1;
        LeaseId { incarnation: 1, index: self.lease }
    }

    /// Makes backups of one file, which holds the position of the commit.
    async fn back_up(&mut self, count: usize) {
        for _ in 0..count {
            self.world.files.write("/data/file", self.commits.len().to_string());
            let mut job = self.world.job(&["/data"]);
            job.lease.id = self.next_lease();
            job.lease.sequence = self.sequence;
            job.lease.previous = self.commits.last().map(|name| SnapshotId(name.hash.0));
            job.lease.granted = UnixMillis(self.world.clock.wall_ms.load(SeqCst));
            self.commits.push(self.world.try_backup(job).await.unwrap().commit_facts.object);
        }
    }

    /// Stores a stand-in for a commit. A reader that fetches it reports it as damaged.
    fn add_stand_in(&mut self) {
        let name = ObjectName { lease: self.next_lease(), hash: Sha256::of(&self.lease.to_le_bytes()) };
        self.put(ObjectPrefix::Snapshot(CLIENT).object(name).to_string(), vec![0]);
        self.commits.push(name);
    }

    fn put(&self, path: String, bytes: Vec<u8>) {
        self.world.objects.objects.lock().unwrap().insert(path, bytes.into());
    }

    fn path(&self, position: usize) -> String {
        ObjectPrefix::Snapshot(CLIENT).object(self.commits[position]).to_string()
    }

    fn ids(&self, positions: impl IntoIterator<Item = usize>) -> Vec<SnapshotId> {
        positions.into_iter().map(|position| SnapshotId(self.commits[position].hash.0)).collect()
    }

    /// Writes a prune record and merges the records, as a prune does. Returns the path of the first.
    fn purge(&self, positions: impl IntoIterator<Item = usize>) -> String {
        let directory = pruned::directory(&self.world.context.keys.domain().id);
        let store = |bytes: Vec<u8>| {
            let name = ObjectName { lease: LeaseId { incarnation: 1, index: self.lease }, hash: Sha256::of(&bytes) };
            let path = format!("{directory}/{name}");
            self.put(path.clone(), bytes);
            path
        };
        let path = store(pruned::encode(&self.ids(positions)));

        let mut reading = PruneRecordPass::for_merge(self.store.listed(&directory));
        let mut merge = PruneRecordMerge::default();
        let mut fetched = Vec::new();
        while let Some(paths) = reading.next_batch() {
            fetched.extend(paths.iter().filter_map(|path| reading.accept(path, &self.world.objects.whole(path))));
        }
        for record in fetched {
            merge.add(record);
        }
        if let Some(merged) = merge.finish() {
            store(merged.encode());
        }
        path
    }

    async fn open(&self, kit: &Kit) -> StorageReader {
        let env = Env {
            clock: self.world.clock.clone(),
            rng: self.world.context.rng.clone(),
            files: self.world.files.clone(),
            storages: Arc::new(OneStorage(self.store.clone())),
            ..testkit::env(Arc::default())
        };
        let storage = Storage {
            repository: self.world.context.keys.domain().repository,
            name: "main".into(),
            endpoint: String::new(),
            region: String::new(),
            bucket: "nuts".into(),
            prefix: String::new(),
            virtual_host: false,
            ca_certificates: Vec::new(),
            credential: Default::default(),
            flags: 0,
            capacity: None,
            public: None,
            more: Default::default(),
        };
        let opener = RingOpener::Kit(KitWords::new(kit, &CLIENT).unwrap());
        self.store.requests.lock().unwrap().clear();
        StorageReader::of_rings(&env, &storage, &StorageCredential::new("reader", "secret"), &opener).await.unwrap()
    }

    fn requests(&self, part: &str) -> usize {
        self.store.requests.lock().unwrap().iter().filter(|path| path.contains(part)).count()
    }

    /// Restores a snapshot, and asserts that it is the one at this position.
    async fn assert_restores(&self, reader: &mut StorageReader, address: &str, position: usize) {
        let request = RestoreRequest {
            snapshot: select(reader, address).await.unwrap(),
            path: Some("/data/file".into()),
            target: format!("/restored-{position}").into(),
            options: Default::default(),
            limits: ResourceLimits::default(),
        };
        let restored = request.target.join("file");
        reader.restore(request, Arc::default(), CancellationToken::new()).await.unwrap();
        assert_eq!(self.world.files.read(restored), position.to_string().as_bytes());
    }

    async fn assert_restores_by_prefix(&self, reader: &mut StorageReader, position: usize) {
        self.assert_restores(reader, &self.ids([position])[0].short(), position).await;
    }
}

async fn select(reader: &mut StorageReader, address: &str) -> Result<SnapshotRecord, SelectError> {
    let listed = reader.snapshots().await.unwrap();
    let address = SnapshotAddress::parse(address);
    Ok(snapshots::select(reader, &SelectionScope::of(&listed), &address, &[]).await?.snapshot)
}

async fn listed(reader: &StorageReader) -> Vec<SnapshotId> {
    reader.snapshots().await.unwrap().iter().map(|snapshot| snapshot.id).collect()
}

#[tokio::test]
async fn kit_restores_within_200_requests_after_20000_backups_and_260_prunes() {
    let mut history = History::new();
    // Retention has kept the last 48 snapshots, and 37 older ones.
    let kept: Vec<usize> = (1..=37).map(|number| number * 500).chain(19_952..20_000).collect();
    let mut purged = Vec::new();
    for position in 0..20_000 {
        let is_kept = kept.binary_search(&position).is_ok();
        if is_kept || position == 0 {
            history.back_up(1).await
        } else {
            history.add_stand_in()
        }
        if !is_kept {
            purged.push(position);
        }
    }
    let weeks = purged.chunks(purged.len() / 260);
    assert!(weeks.len() >= 260);
    for week in weeks {
        history.purge(week.iter().copied());
    }

    let mut reader = history.open(&kit(1)).await;
    history.assert_restores(&mut reader, "latest", 19_999).await;
    assert_eq!(listed(&reader).await, history.ids(kept));
    assert!(reader.damaged().is_empty() && reader.chain().missing_sequences.is_empty());
    assert_eq!(history.requests("/snapshot/"), 85 + 1, "the oldest and each unpurged commit are fetched once");
    let requests = history.requests("");
    println!("{requests} requests, {} for prune records", history.requests("/pruned/"));
    assert!(requests <= 200, "{requests} requests");
}

#[tokio::test]
async fn false_prune_record_makes_nothing_unreadable() {
    let mut history = History::new();
    history.back_up(6).await;
    history.purge(0..6);

    let mut reader = history.open(&kit(1)).await;
    assert!(listed(&reader).await.is_empty());
    assert_eq!(history.requests("/snapshot/"), 2);
    history.assert_restores_by_prefix(&mut reader, 3).await;
    assert_eq!(history.requests("/snapshot/"), 3);
    assert_eq!(history.requests("/pruned/"), 1);

    let forgotten = reader.forgotten().await.unwrap();
    assert_eq!(forgotten.iter().map(|(snapshot, _)| snapshot.id).collect::<Vec<_>>(), history.ids(0..6));
    assert_eq!(history.requests("/snapshot/"), 6);
}

#[tokio::test]
async fn outage_does_not_make_a_purged_snapshot_unknown() {
    let mut history = History::new();
    history.back_up(3).await;
    history.purge([1]);
    let mut reader = history.open(&kit(1)).await;

    history.store.is_down.store(true, SeqCst);
    let selected = select(&mut reader, &history.ids([1])[0].short()).await;
    assert!(matches!(selected, Err(SelectError::Access(_))), "{selected:?}");
    history.store.is_down.store(false, SeqCst);
    history.assert_restores_by_prefix(&mut reader, 1).await;
}

#[tokio::test]
async fn damaged_prune_record_hides_nothing_and_leaves_the_others_in_force() {
    let mut history = History::new();
    history.back_up(5).await;
    history.purge([1]);
    history.world.objects.damage(&history.purge([2, 3]), |bytes| bytes.truncate(40));

    let reader = history.open(&kit(1)).await;
    assert_eq!(listed(&reader).await, history.ids([0, 2, 3, 4]));
    assert!(reader.chain().missing_sequences.is_empty());
}

#[tokio::test]
async fn lost_commit_is_noticed_at_once_and_a_damaged_purged_one_when_all_are_read() {
    let mut history = History::new();
    history.back_up(8).await;
    history.purge([1, 2, 3, 5, 6]);
    history.world.objects.remove(&history.path(2));
    history.world.objects.damage(&history.path(6), |bytes| bytes[100] ^= 1);

    let mut reader = history.open(&kit(1)).await;
    assert_eq!(reader.chain().missing_sequences, [3..=3]);
    assert!(reader.damaged().is_empty());
    reader.read_all_commits().await.unwrap();
    assert_eq!(reader.chain().missing_sequences, [3..=3, 7..=7]);
    assert_eq!(reader.damaged().iter().map(|(key, _)| key.to_string()).collect::<Vec<_>>(), [history.path(6)]);
    assert_eq!(listed(&reader).await, history.ids([0, 4, 7]));
}

#[tokio::test]
async fn both_kits_work_when_the_commits_around_a_rotation_are_purged() {
    let mut history = History::new();
    history.back_up(5).await;
    history.use_keys(second_keys(), Vec::new());
    history.back_up(3).await;
    history.purge([0, 2, 3, 4, 5, 6]);

    let mut reader = history.open(&kit(2)).await;
    assert_eq!(listed(&reader).await, history.ids([1, 7]));
    assert_eq!(history.requests("/snapshot/"), 3);
    history.assert_restores(&mut reader, "latest~1", 1).await;
    history.assert_restores_by_prefix(&mut reader, 3).await;

    let mut reader = history.open(&kit(1)).await;
    assert_eq!(listed(&reader).await, history.ids([1]));
    assert_eq!(reader.needing_newer_keys().count(), 3);
    history.assert_restores_by_prefix(&mut reader, 2).await;
}

#[tokio::test]
async fn key_that_only_a_purged_commit_has_is_found() {
    let mut history = History::new();
    history.back_up(2).await;
    history.use_keys(second_keys(), Vec::new());
    history.back_up(1).await;
    let mut without_old_secret = second_keys();
    without_old_secret.own_secrets.remove(0);
    history.use_keys(without_old_secret, Vec::new());
    history.back_up(1).await;
    history.purge([2]);

    let mut reader = history.open(&kit(2)).await;
    assert_eq!(listed(&reader).await, history.ids([0, 1, 3]));
    history.assert_restores_by_prefix(&mut reader, 1).await;
}

#[tokio::test]
async fn purged_commits_of_a_former_identity_are_skipped_and_can_be_read() {
    let client = ClientId([2; 16]);
    let mut history = History::new();
    history.use_keys(first_keys(client), Vec::new());
    history.back_up(5).await;
    let AuthorKeys { signer, own_secrets: own, .. } = first_keys(client);
    let until = LeaseId { incarnation: 1, index: history.lease + 1 };
    history
        .use_keys(first_keys(CLIENT), vec![FormerIdentity { client, until, commit_keys: vec![signer.public()], own }]);
    history.sequence = 0;
    history.back_up(1).await;
    history.purge([0, 2, 3, 4]);

    let mut reader = history.open(&kit(1)).await;
    assert_eq!(listed(&reader).await, history.ids([1, 5]));
    assert_eq!(history.requests("/snapshot/"), 4);
    history.assert_restores_by_prefix(&mut reader, 3).await;
}
