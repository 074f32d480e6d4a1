//! Restores the stored cluster of each format, which the program that released the format wrote.
//!
//! `tests/samples/make` makes the samples and describes their contents.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use data_encoding::HEXLOWER;
use protocol::ids::Sha256;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{
    fleet::{Done, Fleet, Node, nuthatch, put, run},
    host::split_line,
    trees::paths_below,
};

/// The directory that the samples' snapshots hold.
const SOURCE: &str = "srv/source";
/// The addresses in the samples' records. Only one test may listen on them.
const HOST_FORMAT_2: &str = "127.78.0.1";
const HOST_0_3_0: &str = "127.78.0.2";
const HOST_0_4_0: &str = "127.78.0.3";
const HOST_0_5_0: &str = "127.78.0.4";
const HOST_0_6_0: &str = "127.78.0.5";
pub const HOST_0_7_0: &str = "127.78.0.6";
const HOST_0_8_0: &str = "127.78.0.7";

/// Makes the tests that listen on `HOST_0_7_0` take turns.
pub fn lock_host_0_7_0() -> MutexGuard<'static, ()> {
    static IN_USE: Mutex<()> = Mutex::new(());
    IN_USE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An unpacked sample.
pub struct Sample {
    dir: TempDir,
    pub snapshots: Vec<Value>,
    /// Whether a restore must bring extended attributes back, which not every file system can store.
    compares_xattrs: bool,
}

impl Sample {
    fn unpack(format: u8) -> Self {
        Self::named(&format!("format-{format}"))
    }

    pub fn named(name: &str) -> Self {
        let archive = format!("{}/tests/samples/{name}.tar.zst", env!("CARGO_MANIFEST_DIR"));
        let dir = tempfile::tempdir().unwrap();
        tar::Archive::new(zstd::Decoder::new(fs::File::open(archive).unwrap()).unwrap()).unpack(&dir).unwrap();
        let snapshots = serde_json::from_slice(&fs::read(dir.path().join("snapshots.json")).unwrap()).unwrap();
        Self { dir, snapshots, compares_xattrs: false }
    }

    fn with_xattrs(self) -> Self {
        Self { compares_xattrs: true, ..self }
    }

    pub fn file(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    /// Runs a command in the sample's directory.
    pub fn run(&self, line: &str) -> Done {
        run(nuthatch().current_dir(&self.dir).args(split_line(line)).arg("--json"))
    }

    fn start_storage(&self, listen: &str) -> Node {
        self.serve("storage", listen)
    }

    /// Starts the storage, the copy and the orchestrator of a release's sample.
    pub fn start_release(&self, host: &str) -> [Node; 3] {
        let storage = self.start_storage(&format!("{host}:19300"));
        let copy = self.serve("copy", &format!("{host}:19301"));
        let orchestrator = self.start_orchestrator(&format!("{host}:17300"));
        [orchestrator, copy, storage]
    }

    /// Starts an orchestrator on the sample's data directory.
    fn start_orchestrator(&self, listen: &str) -> Node {
        let config = PathBuf::from(self.file("orchestrator.toml"));
        let data = self.file("orchestrator");
        put(&config, &format!("data_dir = {data:?}\nroles = [\"orchestrator\"]\nlisten = {listen:?}\n"));
        // An orchestrator distrusts a data directory that has been copied.
        self.run("node vouch --config orchestrator.toml").well();
        Node::start(&config, &["listening on "])
    }

    /// Rebuilds the cluster from a storage, onto an orchestrator that is given as `HOST:PORT#CODE`.
    fn rebuild(&self, storage: &Node, orchestrator: &str) -> Done {
        self.run(&format!(
            "cluster rebuild --endpoint {}/bucket/fleet --access-key-file access --secret-key-file secret \
             --orchestrator new={orchestrator} --home home --passphrase-file passphrase --yes",
            storage.said[0]
        ))
    }

    /// Starts a storage on one of the sample's data directories.
    fn serve(&self, directory: &str, listen: &str) -> Node {
        let [data, access, secret, config] =
            [directory, "access", "secret", &format!("{directory}.toml")].map(|name| self.file(name));
        let text = format!(
            "data_dir = {data:?}\nroles = [\"storage\"]\n[storage]\nlisten = {listen:?}\nbucket = \"bucket\"\n\
             access_key_file = {access:?}\nsecret_key_file = {secret:?}\n"
        );
        put(Path::new(&config), &text);
        Node::start(Path::new(&config), &["serving "])
    }

    /// The stored objects whose path contains `part`, the smallest first.
    fn objects(&self, part: &str) -> Vec<PathBuf> {
        let mut objects = paths_below(&self.dir.path().join("storage/objects/buckets"));
        objects.retain(|path| path.is_file() && path.to_str().unwrap().contains(part));
        objects.sort_by_key(|path| path.metadata().unwrap().len());
        objects
    }

    /// Fails unless `target` holds exactly the files of a snapshot.
    #[track_caller]
    pub fn assert_restored(&self, number: usize, target: &Path) {
        let root = target.join(SOURCE);
        let expected = self.snapshots[number]["files"].as_object().unwrap();
        let paths = paths_below(&root);
        assert_eq!(paths.len(), expected.len());
        for path in paths {
            let mut expected =
                expected[&HEXLOWER.encode(path.strip_prefix(&root).unwrap().as_os_str().as_bytes())].clone();
            let found = describe(&path);
            if !rustix::process::geteuid().is_root() {
                // The permissions of a group that this user cannot set do not pass to her own.
                if expected["owner"][1] != found["owner"][1] {
                    let mode = expected["mode"].as_u64().unwrap();
                    let common = (mode >> 3) & mode & 0o7;
                    expected["mode"] = ((mode & !0o077) | (common << 3) | common).into();
                }
                expected["owner"] = found["owner"].clone();
            }
            if !self.compares_xattrs {
                expected["xattrs"] = found["xattrs"].clone();
            }
            assert_eq!(found, expected, "{path:?}");
        }
        let metadata = |name: &str| root.join(name).metadata().unwrap();
        assert_eq!(metadata("small").ino(), metadata("deep/hard link").ino());
        assert!(metadata("sparse").blocks() * 512 < metadata("sparse").len() / 2, "the holes were filled");
    }
}

fn describe(path: &Path) -> Value {
    let found = path.symlink_metadata().unwrap();
    let content = if found.is_file() {
        fs::read(path).unwrap()
    } else {
        fs::read_link(path).unwrap_or_default().into_os_string().into_encoded_bytes()
    };
    let mut names = [0_u8; 1024];
    let mut value = [0_u8; 4096];
    let len = rustix::fs::llistxattr(path, &mut names[..]).unwrap_or(0);
    let mut xattrs = BTreeMap::new();
    for name in str::from_utf8(&names[..len]).unwrap().split('\0').filter(|name| name.starts_with("user.")) {
        let len = rustix::fs::lgetxattr(path, name, &mut value[..]).unwrap();
        xattrs.insert(name, HEXLOWER.encode(&value[..len]));
    }
    json!({
        "mode": found.mode(),
        "owner": [found.uid(), found.gid()],
        "mtime": [found.mtime(), found.mtime_nsec()],
        "links": if found.is_file() { found.nlink() } else { 0 },
        "sha256": Sha256::of(&content).to_string(),
        "xattrs": xattrs,
    })
}

#[test]
fn the_current_format_has_a_sample() {
    assert_eq!(Sample::unpack(protocol::format::VERSION).snapshots.len(), 2);
}

#[test]
#[ignore = "needs extended attributes"]
fn every_sample_restores_its_extended_attributes() {
    let sample = Sample::unpack(1).with_xattrs();
    let fleet = new_cluster();
    import(&fleet, &sample, &[&sample.file("storage")]).well();
    let imported = listed(&fleet);
    assert_eq!(imported.len(), 2, "{imported:?}");
    for (number, snapshot) in imported.iter().enumerate() {
        let id = snapshot["id"].as_str().unwrap();
        fleet.client("a", &["restore", id, &fleet.file(id)]).well();
        sample.assert_restored(number, &fleet.path(id));
    }

    // The second snapshot has all attributes of the first, on both changed and unchanged files.
    let releases = ["0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"].map(|version| format!("release-{version}"));
    for name in releases.iter().map(String::as_str).chain(["format-2"]) {
        let sample = Sample::named(name).with_xattrs();
        let id = sample.snapshots[1]["id"].as_str().unwrap();
        sample.run(&format!("restore {id} restored --from-storage storage --kit-file kit")).well();
        sample.assert_restored(1, &sample.dir.path().join("restored"));
    }
}

#[test]
fn format_2_restores_from_the_storage_with_the_kit_or_the_keys() {
    let sample = Sample::unpack(2);
    for (number, keys) in ["--kit-file kit", "--data-dir client"].into_iter().enumerate() {
        let id = sample.snapshots[number]["id"].as_str().unwrap();
        sample.run(&format!("restore {id} {number} --from-storage storage {keys}")).well();
        sample.assert_restored(number, &sample.dir.path().join(number.to_string()));
    }
}

#[test]
fn format_2_is_rebuilt_and_runs_with_its_old_data_directories() {
    assert_rebuilt_from_ledger_backup("format-2", HOST_FORMAT_2);

    let sample = Sample::unpack(2);
    let _storage = sample.start_storage(&format!("{HOST_FORMAT_2}:19300"));
    let _orchestrator = sample.start_orchestrator(&format!("{HOST_FORMAT_2}:17300"));

    sample.run("restore latest restored --data-dir client").well();
    sample.assert_restored(1, &sample.dir.path().join("restored"));
    sample.run(&format!("snapshot create {} --data-dir client", sample.file("snapshots.json"))).well();
    let verified = sample.run("verify --read-data --data-dir client").well();
    assert_eq!((&verified["snapshots"], &verified["damages"]), (&json!(3), &json!(0)), "{verified}");
    // The admin key signs, and the passphrase opens the root key.
    sample.run("policy set cluster nice=5 --home home").well();
    let key = protocol::crypto::sign::Signer::from_seed(&[7; 32]).public();
    sample.run(&format!("admin add second {key} --home home --passphrase-file passphrase")).well();

    let status = sample.run("cluster status --home home").json();
    let node = &status["orchestrators"][0];
    assert_eq!((&node["seat"], &node["objects_condemned"]), (&json!("open"), &json!(0)), "{status}");
}

#[test]
fn release_0_3_0_restores_from_its_storage_and_its_copy_with_the_kit() {
    assert_kit_restores_from_storage_and_copy(&Sample::named("release-0.3.0"));
}

#[test]
fn release_0_4_0_restores_from_its_storage_and_its_copy_with_the_kit() {
    assert_kit_restores_from_storage_and_copy(&Sample::named("release-0.4.0"));
}

#[test]
fn release_0_5_0_restores_with_the_kit_and_its_kept_entries_with_the_recovery_key() {
    let sample = Sample::named("release-0.5.0");
    assert_kit_restores_from_storage_and_copy(&sample);

    let id: String = serde_json::from_slice(&fs::read(sample.file("kept.json")).unwrap()).unwrap();
    let restored = sample.run(&format!("restore {id}:/srv/kept kept --from-storage copy --kit-file words"));
    assert_eq!(restored.well()["older_files"], 2, "{restored:?}");
    for (name, version) in [("file", "first"), ("directory/inner", "first"), ("readable", "second")] {
        let content = fs::read_to_string(sample.file(&format!("kept/{name}"))).unwrap();
        assert_eq!(content, format!("The {version} version.\n"), "{name}");
    }
}

#[test]
fn release_0_6_0_restores_the_originals_and_the_replacements_of_its_rewritten_job() {
    let sample = Sample::named("release-0.6.0");
    assert_kit_restores_from_storage_and_copy(&sample);

    let ids: Value = serde_json::from_slice(&fs::read(sample.file("rewritten.json")).unwrap()).unwrap();
    for (kind, number, version) in
        [("replacements", 0, "first"), ("replacements", 1, "second"), ("originals", 1, "second")]
    {
        let id = ids[kind][number].as_str().unwrap();
        sample.run(&format!("restore {id}:/srv/docs {id} --from-storage copy --kit-file kit")).well();
        let restored = sample.dir.path().join(id);
        assert_eq!(fs::read_to_string(restored.join("diary")).unwrap(), format!("The {version} version.\n"));
        assert_eq!(restored.join("secret").exists(), kind == "originals");
    }
    let listed = sample.run("snapshot list --job docs --from-storage storage --kit-file kit").well();
    assert_eq!(listed["snapshots"].as_array().unwrap().len(), 4, "{listed}");
}

#[test]
fn release_0_7_0_restores_only_the_replacements_of_its_erased_job() {
    let sample = Sample::named("release-0.7.0");
    assert_kit_restores_from_storage_and_copy(&sample);

    let ids: Value = serde_json::from_slice(&fs::read(sample.file("erased.json")).unwrap()).unwrap();
    for (number, (storage, version)) in [("storage", "first"), ("copy", "second")].into_iter().enumerate() {
        let restore =
            |id: &str| sample.run(&format!("restore {id}:/srv/docs {id} --from-storage {storage} --kit-file kit"));
        let replacement = ids["replacements"][number].as_str().unwrap();
        restore(replacement).well();
        let restored = sample.dir.path().join(replacement);
        assert_eq!(fs::read_to_string(restored.join("diary")).unwrap(), format!("The {version} version.\n"));
        assert!(!restored.join("secret").exists());
        assert_ne!(restore(ids["originals"][number].as_str().unwrap()).code, 0);
    }
}

fn assert_kit_restores_from_storage_and_copy(sample: &Sample) {
    let parts = [("snapshots.json", 4), ("kept.json", 2), ("rewritten.json", 4), ("erased.json", 2)];
    let present = parts.iter().filter(|(name, _)| sample.dir.path().join(name).exists());
    let count: usize = present.map(|(_, snapshots)| snapshots).sum();
    for (number, storage) in ["storage", "copy"].into_iter().enumerate() {
        let id = sample.snapshots[number]["id"].as_str().unwrap();
        sample.run(&format!("restore {id} {number} --from-storage {storage} --kit-file kit")).well();
        sample.assert_restored(number, &sample.dir.path().join(number.to_string()));
        let verified = sample.run(&format!("verify --read-data --from-storage {storage} --kit-file kit")).well();
        assert_eq!((&verified["snapshots"], &verified["damages"]), (&json!(count), &json!(0)), "{verified}");
    }
}

#[test]
fn release_0_3_0_keeps_its_hold_and_copy_and_is_recovered() {
    assert_rebuilt_from_ledger_backup("release-0.3.0", HOST_0_3_0);

    let sample = Sample::named("release-0.3.0");
    let _nodes = sample.start_release(HOST_0_3_0);
    assert_hold_copy_and_recovery(&sample, HOST_0_3_0);
}

#[test]
fn release_0_4_0_is_recovered_and_pruned_with_its_dropped_records() {
    assert_recovered_and_pruned("release-0.4.0", HOST_0_4_0);
}

#[test]
fn release_0_5_0_is_recovered_and_pruned_with_its_dropped_records() {
    assert_recovered_and_pruned("release-0.5.0", HOST_0_5_0);
}

#[test]
fn release_0_6_0_is_recovered_and_pruned_and_finishes_its_erasure() {
    let (sample, _nodes) = assert_recovered_and_pruned("release-0.6.0", HOST_0_6_0);
    let ids: Value = serde_json::from_slice(&fs::read(sample.file("rewritten.json")).unwrap()).unwrap();
    let id = |kind: &str, number: usize| ids[kind][number].as_str().unwrap();

    let repeated = sample.run("snapshot rewrite --remove /srv/docs/secret --yes --data-dir new").well();
    assert_eq!(repeated["rewritten"], 0, "{repeated}");
    let erase = repeated["erase_command"].as_str().unwrap().strip_prefix("nuthatch ").unwrap();
    assert!(erase.contains(&format!("{:.8}={:.8}", id("originals", 1), id("replacements", 1))), "{erase}");
    sample.run(&format!("{erase} --now --yes --config storage.toml --config copy.toml --home home")).well();

    for (number, storage) in ["storage", "copy"].into_iter().enumerate() {
        let options = format!("--from-storage {storage} --kit-file kit");
        sample.run(&format!("restore {} erased-{number} {options}", id("replacements", number))).well();
        assert_ne!(sample.run(&format!("restore {} secret-{number} {options}", id("originals", number))).code, 0);
    }
}

#[test]
fn release_0_7_0_is_recovered_and_pruned_and_keeps_the_links_of_its_erasure() {
    let _host = lock_host_0_7_0();
    let (sample, _nodes) = assert_recovered_and_pruned("release-0.7.0", HOST_0_7_0);
    let ids: Value = serde_json::from_slice(&fs::read(sample.file("erased.json")).unwrap()).unwrap();

    // Without its link, a replacement would be kept as an import.
    let review = sample.run("snapshot retention sample --home home").well();
    for (number, reason) in ["pinned", "newest"].into_iter().enumerate() {
        let is_replacement = |snapshot: &&Value| snapshot["id"] == ids["replacements"][number];
        let replacement = review["snapshots"].as_array().unwrap().iter().find(is_replacement).unwrap();
        let reasons = replacement["reasons"].to_string();
        assert!(reasons.contains(reason) && !reasons.contains("imported"), "{review}");
    }
}

#[test]
fn release_0_8_0_is_recovered_and_pruned_with_its_split_chunk_and_opens_its_hybrid_boxes() {
    let (sample, _nodes) = assert_recovered_and_pruned("release-0.8.0", HOST_0_8_0);
    assert_eq!(sample.run("domain explain sample --home home").well()["is_hybrid"], true);

    let id = sample.snapshots[1]["id"].as_str().unwrap();
    sample.run(&format!("restore {id} by-words --from-storage storage --kit-file words")).well();
    sample.assert_restored(1, &sample.dir.path().join("by-words"));
}

/// Fails unless a cluster is rebuilt from the sample's ledger backup, and its old client restores from that cluster.
///
/// It unpacks the sample for itself, because an orchestrator of today would add a ledger backup of its own. It needs the
/// sample's addresses, so the test that owns them calls it first.
fn assert_rebuilt_from_ledger_backup(name: &str, host: &str) {
    let sample = Sample::named(name);
    let storage = sample.start_storage(&format!("{host}:19300"));
    let has_copy = sample.dir.path().join("copy").exists();
    let _copy = has_copy.then(|| sample.serve("copy", &format!("{host}:19301")));
    let config = PathBuf::from(sample.file("empty.toml"));
    let data = sample.file("empty");
    put(&config, &format!("data_dir = {data:?}\nroles = [\"orchestrator\"]\nlisten = \"{host}:17300\"\n"));
    let orchestrator = Node::start(&config, &["listening on ", "code "]);
    // A name begins with the backup's position in the log. The copy may have a later one than the storage.
    let heads =
        paths_below(sample.dir.path()).into_iter().filter(|path| path.parent().unwrap().ends_with("cluster/ledger"));
    let newest_position = heads.map(|path| path.file_name().unwrap().to_str().unwrap()[..24].to_owned()).max().unwrap();

    let rebuilt = sample.rebuild(&storage, &orchestrator.said.join("#")).well();
    assert!(rebuilt["backup"].as_str().unwrap().starts_with(&newest_position), "{rebuilt}");
    assert_eq!((&rebuilt["acted"], &rebuilt["clients"]), (&json!(true), &json!(1)), "{rebuilt}");
    for problems in ["skipped", "damaged", "absent", "unknown", "not_compared"] {
        assert_eq!(rebuilt[problems], json!([]), "{rebuilt}");
    }

    let listed = sample.run("snapshot list --data-dir client").well();
    for snapshot in &sample.snapshots {
        let is_listed = |other: &Value| other["id"] == snapshot["id"] && other["decided"] == true;
        assert!(listed["snapshots"].as_array().unwrap().iter().any(is_listed), "{listed}");
    }
    let id = sample.snapshots[1]["id"].as_str().unwrap();
    sample.run(&format!("restore {id} restored --data-dir client")).well();
    sample.assert_restored(1, &sample.dir.path().join("restored"));
}

/// Returns the sample with its running nodes.
fn assert_recovered_and_pruned(release: &str, host: &str) -> (Sample, [Node; 3]) {
    assert_rebuilt_from_ledger_backup(release, host);

    let sample = Sample::named(release);
    let nodes = sample.start_release(host);
    assert_hold_copy_and_recovery(&sample, host);

    // The commits of the dropped records are still in the storage, and must not stop a prune as unknown.
    sample.run("storage prune --now --home home").well();
    let dropped: Vec<String> = serde_json::from_slice(&fs::read(sample.file("dropped.json")).unwrap()).unwrap();
    assert_eq!(dropped.len(), 4);
    for id in dropped {
        assert!(!sample.objects(&id).is_empty(), "the commit {id} is gone");
        let refusal = sample.run(&format!("snapshot undelete --client sample {id} --home home")).json();
        assert_eq!(refusal["code"], "not_found", "{refusal}");
    }
    let verified = sample.run("verify --read-data --data-dir new").well();
    assert_eq!(verified["damages"], 0, "{verified}");
    (sample, nodes)
}

/// Fails unless a release's running cluster has its hold, recovers its client into `new`, and copies a new backup.
fn assert_hold_copy_and_recovery(sample: &Sample, host: &str) {
    assert!(sample.run("client show sample --home home").well().to_string().contains("release-holds"));

    sample
        .run(&format!("recover --orchestrator {host}:17300 --kit-file kit --data-dir new --to back --at now --yes"))
        .well();
    sample.assert_restored(1, &sample.dir.path().join("back"));

    let made = sample.run(&format!("snapshot create {} --data-dir new", sample.file("snapshots.json"))).well();
    let restore = format!("restore {} new-file --from-storage copy --kit-file kit", made["snapshot"].as_str().unwrap());
    sample.run("storage copy run far --home home").well();
    sample.run(&restore).well();
}

#[test]
fn an_orchestrator_prints_its_key_last() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("node.toml");
    let data = dir.path().join("data");
    put(&config, &format!("data_dir = {data:?}\nroles = [\"orchestrator\"]\nlisten = \"127.0.0.1:0\"\n"));
    let node = Node::start(&config, &["listening on ", "code ", "key "]);
    node.said[2].parse::<protocol::ids::PublicKey>().unwrap();
}

/// A new cluster with the client `a`.
fn new_cluster() -> Fleet {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet
}

fn import(fleet: &Fleet, sample: &Sample, storage: &[&str]) -> Done {
    fleet.client("a", &[&["import", "nuthatch-v1", &sample.file("client"), "--from-storage"], storage].concat())
}

fn listed(fleet: &Fleet) -> Vec<Value> {
    fleet.client("a", &["snapshot", "list"]).well()["snapshots"].as_array().unwrap().clone()
}

#[test]
fn format_1_is_imported_and_restores_identically() {
    let sample = Sample::unpack(1);
    let fleet = new_cluster();
    sample.run("snapshot list --data-dir client").fails(1, "corrupt", &["nuthatch import nuthatch-v1"]);
    let storage = sample.start_storage("127.0.0.1:0");
    let address = format!("{}/bucket/fleet", storage.said[0]);
    let access = sample.file("access");
    let secret = sample.file("secret");
    import(&fleet, &sample, &[&address, "--access-key-file", &access, "--secret-key-file", &secret]).well();
    // No release wrote this format, so its ledger backup is refused with the way to its data.
    let rebuilt = sample.rebuild(&storage, "127.0.0.1:1#k7qm-2xpa-nd4e-w6zt");
    rebuilt.fails(1, "invalid", &["is in format 1", "nuthatch import nuthatch-v1"]);
    drop(storage);
    // A second run finds nothing new, also by another way to the same objects.
    import(&fleet, &sample, &[&sample.file("storage")]).well();

    let imported = listed(&fleet);
    assert_eq!(imported.len(), 2, "{imported:?}");
    for (number, (new, old)) in imported.iter().zip(&sample.snapshots).enumerate() {
        let id = new["id"].as_str().unwrap();
        let shown = fleet.client("a", &["snapshot", "show", id]).well();
        for (key, old_key) in [("taken_ms", "started_ms"), ("description", "description"), ("tags", "tags")] {
            assert_eq!(shown[key], old[old_key], "{key}: {shown}");
        }
        assert_eq!((&shown["host"], &shown["paths"]), (&json!("sample"), &json!([format!("/{SOURCE}")])));
        let target = format!("restored-{number}");
        fleet.client("a", &["restore", id, &fleet.file(&target)]).well();
        sample.assert_restored(number, &fleet.path(&target));
    }
}

#[test]
fn damage_in_format_1_is_reported_and_not_imported() {
    let sample = Sample::unpack(1);
    let fleet = new_cluster();
    let fails = |words: &[&str]| {
        let done = import(&fleet, &sample, &[&sample.file("storage")]);
        assert!(done.code != 0 && words.iter().all(|word| done.stdout.contains(word)), "{done:?}");
    };
    let flip = |path: &Path| {
        let mut bytes = fs::read(path).unwrap();
        bytes[20] ^= 1;
        fs::write(path, bytes).unwrap();
    };
    // Only the second snapshot needs the smallest pack.
    let pack = &sample.objects("/pack/")[0];
    flip(pack);
    fails(&["is damaged", "/srv/source/"]);
    let imported = listed(&fleet);
    assert_eq!(imported.iter().map(|snapshot| &snapshot["tags"]).collect::<Vec<_>>(), [&json!(["first"])]);
    flip(pack);

    let first = &sample.objects(sample.snapshots[0]["id"].as_str().unwrap())[0];
    flip(first);
    fails(&["its bytes do not match its name"]);
    assert_eq!(listed(&fleet).len(), 2);
    fs::remove_file(first).unwrap();
    fails(&["is missing from the storage"]);
}
