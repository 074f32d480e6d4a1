//! The built-in storage's trash and reserve.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    os::unix::fs::MetadataExt as _,
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
};

use env::{
    ObjectStore, Storages as _,
    store::{DeleteEffect, StoreError},
};
use node_host::{SystemClock, ThreadPool};
use node_s3::client::S3Storages;
use protocol::{
    ids::{DomainId, LeaseId, RepositoryId, Sha256},
    names::{ObjectName, ObjectPrefix},
    record::{Storage, StorageCredential},
};
use rustix::process::Signal;
use serde_json::json;

use crate::{
    backup::{deduplication::published, local_disk_faults::SmallDisk},
    support::{
        fleet::{Done, Fleet, Node, nuthatch, put, run},
        trees::{Noise, put_noise_files},
    },
};

/// Opens the repository `fleet` in a bucket, with the credential in the fleet's files `access` and `secret`.
pub fn open_store(fleet: &Fleet, endpoint: &str, bucket: &str) -> Arc<dyn ObjectStore> {
    let storage = Storage {
        repository: RepositoryId([0; 16]),
        name: "main".into(),
        endpoint: endpoint.into(),
        region: "us-east-1".into(),
        bucket: bucket.into(),
        prefix: "fleet".into(),
        virtual_host: false,
        ca_certificates: Vec::new(),
        credential: Default::default(),
        flags: 0,
        capacity: None,
        public: None,
        more: Default::default(),
    };
    let [access, secret] = ["access", "secret"].map(|name| fs::read_to_string(fleet.path(name)).unwrap());
    let storages = S3Storages::new(Arc::new(SystemClock::new()), Arc::new(ThreadPool::new().unwrap()));
    storages.store(&storage, &StorageCredential::new(access.trim(), secret.trim())).unwrap()
}

fn built_in(fleet: &Fleet) -> Arc<dyn ObjectStore> {
    open_store(fleet, &fleet.storage.said[0], "bucket")
}

/// Makes a snapshot of `source` with the client `c`, and deletes its packs and its commit. Returns their number and
/// their total size.
pub async fn back_up_and_delete(fleet: &Fleet, store: &dyn ObjectStore) -> (u64, u64) {
    fleet.enroll("c", &fleet.token(&[])).well();
    put(&fleet.path("source/file"), &"some text\n".repeat(1000));
    fleet.back_up("c").well();
    let mut objects = store.list("").await.unwrap();
    objects.retain(|(path, _)| path.contains("/pack/") || path.contains("/snapshot/"));
    for (path, _) in &objects {
        store.delete(path).await.unwrap();
        assert!(matches!(store.head(path).await, Err(StoreError::NotFound { .. })));
    }
    assert!(objects.len() >= 2, "{objects:?}");
    (objects.len() as u64, objects.iter().map(|(_, len)| len).sum())
}

fn node_command(config: &Path, args: &[&str]) -> Command {
    let mut command = nuthatch();
    command.arg("node").args(args).arg("--config").arg(config);
    command
}

fn node(fleet: &Fleet, args: &[&str]) -> Done {
    run(node_command(&fleet.path("storage.toml"), args).arg("--json"))
}

fn objects_in_trash(fleet: &Fleet) -> u64 {
    node(fleet, &["empty-trash"]).well()["objects"].as_u64().unwrap()
}

#[tokio::test]
async fn deleted_snapshot_restores_after_restore_trash() {
    let mut fleet = Fleet::ready();
    let (objects, bytes) = back_up_and_delete(&fleet, &*built_in(&fleet)).await;
    fleet.restart_storage();
    let store = built_in(&fleet);

    let keys = ["--access-key-file", &fleet.file("access"), "--secret-key-file", &fleet.file("secret")];
    let undelete = fleet.operator(&[&["storage", "undelete", "main", "--since", "1h", "--yes"][..], &keys].concat());
    undelete.fails(1, "invalid", &["nuthatch node restore-trash"]);

    assert_eq!(node(&fleet, &["restore-trash", "--since", "0s", "--yes"]).well()["objects"], 0);
    let preview = node(&fleet, &["restore-trash", "--since", "2020-01-01"]).well();
    assert_eq!(json!([preview["acted"], preview["objects"], preview["bytes"]]), json!([false, objects, bytes]));
    assert_eq!(store.list("client").await.unwrap(), []);

    let done = run(&mut node_command(&fleet.path("storage.toml"), &["restore-trash", "--since", "1h", "--yes"]));
    assert!(done.stdout.starts_with(&format!("Restored {objects} objects")), "{done:?}");
    assert!(done.code == 0 && done.stdout.ends_with("nuthatch storage prune NAME --disable --reindex\n"), "{done:?}");
    fleet.client("c", &["restore", "latest", &fleet.file("target")]).well();
    fleet.assert_restored("source", "target");
}

#[tokio::test]
async fn empty_trash_previews_and_then_frees_while_the_storage_runs() {
    let fleet = Fleet::waiting();
    let store = built_in(&fleet);
    assert_eq!(objects_in_trash(&fleet), 0);
    store.put_new("kept", "kept".into()).await.unwrap();
    for _ in 0..2 {
        store.put_new("deleted", "12345".into()).await.unwrap();
        store.delete("deleted").await.unwrap();
        for (args, acted) in [(&["empty-trash"][..], false), (&["empty-trash", "--yes"], true)] {
            let done = node(&fleet, args).well();
            assert_eq!(json!([done["acted"], done["objects"], done["bytes"]]), json!([acted, 1, 5]));
        }
        assert_eq!(node(&fleet, &["restore-trash", "--since", "1h", "--yes"]).well()["objects"], 0);
    }
    assert_eq!(store.list("").await.unwrap(), [("kept".to_owned(), 4)]);
}

#[tokio::test]
#[ignore = "needs libfaketime"]
async fn trash_expires_by_running_time_and_not_by_the_wall_clock() {
    let mut fleet = Fleet::waiting();
    let store = built_in(&fleet);
    store.put_new("deleted", "12345".into()).await.unwrap();
    store.delete("deleted").await.unwrap();
    fleet.storage.kill();
    let config = fleet.path("storage.toml");
    let clock = fleet.path("storage/objects/trash/clock");
    // A storage expires its trash when it starts, and saves the clock when it stops.
    let stop = |node: Node| {
        node.signal(Signal::TERM);
        assert_eq!(node.wait(), Some(0));
    };
    stop(Node::start_at(&config, &["serving "], "+400d"));
    assert_eq!(objects_in_trash(&fleet), 1);
    assert!(clock.exists());
    for (days, expected) in [(14, 1), (15, 0)] {
        put(&clock, &(days * 86_400).to_string());
        stop(Node::start(&config, &["serving "]));
        assert_eq!(objects_in_trash(&fleet), expected, "after {days} days");
    }
}

#[test]
fn trash_commands_reject_bad_input() {
    let mut fleet = Fleet::waiting();
    run(node_command(&fleet.path("orchestrator.toml"), &["empty-trash"]).arg("--json")).fails(
        2,
        "usage",
        &["storage role"],
    );
    node(&fleet, &["restore-trash", "--since", "soon"]).fails(2, "usage", &["2026-01-31", "3d"]);
    node(&fleet, &["restore-trash", "--since", "2999-01-01"]).fails(2, "usage", &["future"]);
    fleet.storage.kill();
    fs::remove_dir_all(fleet.path("storage/objects/buckets")).unwrap();
    node(&fleet, &["empty-trash", "--yes"]).fails(1, "not_found", &["holds no storage", "mounted"]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn root_restores_as_the_owner_of_the_storage() {
    let mut fleet = Fleet::waiting();
    let store = built_in(&fleet);
    store.put_new("a/b", "12345".into()).await.unwrap();
    store.delete("a/b").await.unwrap();
    fleet.storage.kill();
    let objects = fleet.path("storage/objects");
    let directory = fleet.path("storage/objects/buckets/bucket/fleet/a");
    fs::remove_dir(&directory).unwrap();
    assert!(Command::new("chown").args(["-R", "4321:4321"]).arg(&objects).status().unwrap().success());
    assert_eq!(node(&fleet, &["restore-trash", "--since", "1h", "--yes"]).well()["objects"], 1);
    assert_eq!(fs::metadata(directory).unwrap().uid(), 4321);
}

/// A fleet with the client `c`, whose storage has a disk of 40 MiB. It needs root.
pub fn fleet_on_small_disk() -> (Fleet, SmallDisk) {
    let mut fleet = Fleet::waiting();
    let disk = SmallDisk::mount(fleet.path("disk"), "40m");
    fleet.storage.kill();
    let config = fs::read_to_string(fleet.path("storage.toml")).unwrap();
    put(&fleet.path("storage.toml"), &format!("{config}dir = {:?}\n", fleet.path("disk")));
    fs::remove_file(fleet.path("storage/storage-id")).unwrap();
    fleet.restart_storage();
    fleet.init(&fleet.orchestrator.said[1]).well();
    fleet.add_storage("main", &[]).well();
    fleet.operator(&["domain", "create", "laptops", "--storage", "main"]).well();
    fleet.enroll("c", &fleet.token(&[])).well();
    (fleet, disk)
}

#[test]
#[ignore = "needs root"]
fn prune_does_not_wait_for_a_backup_that_waits_for_space() {
    let (fleet, _disk) = fleet_on_small_disk();
    put_noise_files(&fleet.path("source/data"), Noise { mebibytes: 20, seed: 1 });
    let old = fleet.back_up("c").well()["snapshot"].as_str().unwrap().to_owned();
    fs::remove_dir_all(fleet.path("source")).unwrap();
    put(&fleet.path("source/file"), "content\n");
    fleet.back_up("c").well();
    published(&fleet);

    put_noise_files(&fleet.path("source/data"), Noise { mebibytes: 24, seed: 2 });
    let mut backup = fleet.client_command("c", &["snapshot", "create", "--json", "--retry-for", "3m"]);
    let mut backup = backup.arg(fleet.path("source")).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(backup.stderr.take().unwrap()).lines().map(Result::unwrap);
    let waiting = log.find(|line| line.contains("the backup is waiting, and keeps retrying"));
    assert!(waiting.as_ref().is_some_and(|line| line.contains("nuthatch storage free")), "{waiting:?}");

    fleet.operator(&["snapshot", "forget", "--client", "c", &old, "--now", "--yes"]).well();
    let pruned = fleet.operator(&["storage", "prune", "--now"]).well();
    assert!(pruned["bytes_freed"].as_u64().unwrap() > 15 << 20, "{pruned}");
    node(&fleet, &["empty-trash", "--yes"]).well();
    let log = log.collect::<Vec<_>>();
    let done = backup.wait_with_output().unwrap();
    assert!(done.status.success(), "{done:?} {log:?}");
    fleet.client("c", &["restore", "latest", &fleet.file("target")]).well();
    fleet.assert_restored("source", "target");
}

#[tokio::test]
#[ignore = "needs root"]
async fn full_storage_refuses_backups_but_accepts_the_writes_of_pruning() {
    const MIB: usize = 1 << 20;
    let (fleet, _disk) = fleet_on_small_disk();
    put(&fleet.path("source/file"), "content\n");
    // The backup must try its upload, so that the storage does not go on waiting for room for the oversized pack.
    fleet.set("cluster", &["fs_snapshot=off"]);

    // The reserve is 2 MiB, and a pack may not reach into it.
    let store = built_in(&fleet);
    let name = ObjectName { lease: LeaseId { incarnation: 0, index: 0 }, hash: Sha256([0; 32]) };
    let domain = DomainId([1; 16]);
    let too_large = store.put_new(&ObjectPrefix::Pack(domain).object(name).to_string(), vec![1; 39 * MIB].into()).await;
    assert!(matches!(too_large, Err(StoreError::Full { .. })), "{too_large:?}");
    assert_eq!(store.is_full().await, Ok(true));
    store.put_new("filler", vec![1; 39 * MIB].into()).await.unwrap();

    let backup = fleet.client("c", &["snapshot", "create", "--retry-for", "1s", &fleet.file("source")]);
    let status = fleet.operator(&["cluster", "status"]);
    for done in [backup, status] {
        assert!(done.code == 1 && done.stdout.contains("nuthatch storage free"), "{done:?}");
    }
    let claimed = ObjectName { lease: name.lease.of_claim(), ..name };
    for path in [ObjectPrefix::Index(domain).object(claimed).to_string(), format!("domain/{domain}/pruned/{claimed}")] {
        store.put_new(&path, "x".into()).await.unwrap();
    }
    assert_eq!(store.deletion().await, Ok(DeleteEffect::Delayed));

    // The probe, deleting and emptying also work without a single free block.
    fs::write(fleet.path("disk/foreign"), vec![1; 2 * MIB]).unwrap_err();
    assert_eq!(store.deletion().await, Ok(DeleteEffect::Delayed));
    store.delete("filler").await.unwrap();
    assert_eq!(store.is_full().await, Ok(true));
    node(&fleet, &["empty-trash", "--yes"]).well();
    assert_eq!(store.is_full().await, Ok(false));
    fleet.client("c", &["snapshot", "create", "--take-over", &fleet.file("source")]).well();
}
