use std::sync::atomic::Ordering::Relaxed;

use protocol::{
    format::marker,
    ids::{LeaseId, RepositoryId, Sha256},
    names::ObjectName,
    time::UnixMillis,
};
use tempfile::TempDir;
use testkit::FakeClock;

use super::*;
use crate::{client::BucketAddress, server::directory::StorageDirectory};

const DAY_SECS: u64 = 86_400;

struct Storage {
    directory: StorageDirectory,
    trash: StorageTrash,
    clock: Arc<FakeClock>,
    root: TempDir,
}

impl Storage {
    fn new() -> Self {
        let root = TempDir::new().unwrap();
        let clock = Arc::new(FakeClock::default());
        let directory = StorageDirectory::open(root.path()).unwrap();
        directory.create_bucket("bucket").unwrap();
        Self { directory, trash: StorageTrash::open(root.path(), clock.clone()).unwrap(), clock, root }
    }

    fn put(&self, key: &str, body: &'static str) {
        let mut temp_file = self.directory.create_temp_file().unwrap();
        temp_file.write(&[body.into()]).unwrap();
        self.directory.publish(temp_file, "bucket", &BucketKey::parse(key).unwrap()).unwrap();
    }

    fn put_and_delete(&self, key: &str, body: &'static str) {
        self.put(key, body);
        self.directory.delete("bucket", &BucketKey::parse(key).unwrap(), &self.trash).unwrap();
        assert_eq!(self.get(key), None);
    }

    fn get(&self, key: &str) -> Option<String> {
        let (file, _) = self.directory.open_object("bucket", &BucketKey::parse(key).unwrap()).ok()?;
        Some(io::read_to_string(file).unwrap())
    }

    /// Lets running time pass, and returns the number of objects that remain in the trash.
    fn run_for(&self, secs: u64) -> u64 {
        self.clock.monotonic_ms.fetch_add(secs * 1000, Relaxed);
        self.trash.remove_expired().unwrap();
        empty(self.root.path(), true).unwrap().objects
    }

    /// Reopens the trash a year later, without saving its clock.
    fn crash(&mut self) {
        self.clock.advance_ms(365 * DAY_SECS * 1000);
        self.trash = StorageTrash::open(self.root.path(), self.clock.clone()).unwrap();
    }
}

#[test]
fn objects_expire_after_fourteen_days_and_not_before() {
    let storage = Storage::new();
    storage.run_for(BATCH_SECS - 1);
    storage.put_and_delete("last-of-its-batch", "1");
    storage.run_for(DAY_SECS);
    storage.put_and_delete("a-day-later", "2");
    assert_eq!(storage.run_for(13 * DAY_SECS), 2);
    assert_eq!(storage.run_for(1), 1);
    assert_eq!(storage.run_for(DAY_SECS), 0);
}

#[test]
fn only_running_time_counts_across_restarts() {
    let mut storage = Storage::new();
    storage.put_and_delete("a", "1");
    storage.run_for(10 * DAY_SECS);
    storage.trash.save_clock().unwrap();
    storage.crash();
    assert_eq!(storage.run_for(4 * DAY_SECS), 1);
    assert_eq!(storage.run_for(BATCH_SECS), 0);
}

#[tokio::test]
async fn an_idle_disk_is_left_alone_for_a_day() {
    let storage = Storage::new();
    let wait = async || {
        let began = storage.clock.monotonic();
        storage.trash.wait_for_disk().await;
        storage.clock.monotonic() - began
    };
    assert_eq!(wait().await, BUSY_INTERVAL, "the start has woken the disk");
    assert_eq!(wait().await, IDLE_INTERVAL);
    storage.put_and_delete("a", "1");
    assert_eq!(wait().await, BUSY_INTERVAL);
    assert_eq!(wait().await, IDLE_INTERVAL);
}

#[test]
fn damaged_clock_file_shortens_nothing() {
    let mut storage = Storage::new();
    storage.run_for(100 * DAY_SECS);
    storage.put_and_delete("a", "1");
    DataDir::open(&storage.trash.path).unwrap().replace(CLOCK_FILE, b"\0\0").unwrap();
    storage.crash();
    storage.put_and_delete("b", "2");
    storage.crash();
    assert_eq!(storage.run_for(14 * DAY_SECS), 2);
    assert_eq!(storage.run_for(BATCH_SECS), 0);
}

#[test]
fn keys_of_every_length_are_restored() {
    let storage = Storage::new();
    // The lengths around 96 put the end of the name, and its dots, at the boundary between two pieces.
    let mut keys: Vec<String> = (91..101).map(|len| format!("{}..", "a".repeat(len))).collect();
    keys.extend(["a".into(), "a/b".into(), vec!["b".repeat(254); 4].join("/")]);
    for key in &keys {
        storage.put_and_delete(key, "body");
    }
    let stats = restore(storage.root.path(), UnixMillis(0), false).unwrap();
    assert_eq!(stats.restored, TrashStats { objects: 13, bytes: 52 });
    assert!(keys.iter().all(|key| storage.get(key).as_deref() == Some("body")));
    assert_eq!(storage.run_for(0), 0);
}

#[test]
fn packs_share_a_directory_and_fit_the_names_of_an_encrypted_remote() {
    let storage = Storage::new();
    storage.clock.wall_ms.store(1_800_000_000_000, Relaxed);
    let key = |index| {
        let name = ObjectName { lease: LeaseId { incarnation: 1, index }, hash: Sha256::of(b"pack") };
        format!("repository/domain/{}/pack/{name}", "d".repeat(32))
    };
    storage.put_and_delete(&key(1), "pack");
    storage.put_and_delete(&key(2), "pack");
    let batch = storage.trash.path.join("0");
    assert_eq!(batch.read_dir().unwrap().count(), 1);
    let mut assert_fits = |entry: layout::TrashEntry| {
        assert!(entry.file.iter().all(|name| name.len() <= 143), "{entry:?}");
        Ok(())
    };
    layout::for_each_entry(&batch, &mut assert_fits).unwrap();

    // Until 0.6.0, such a key was one name.
    let old_name = format!("bucket,{}=5", key(3).replace('/', ","));
    fs::File::create(batch.join(old_name)).unwrap();
    assert_eq!(restore(storage.root.path(), UnixMillis(0), false).unwrap().restored.objects, 3);
    assert!((1..=3).all(|index| storage.get(&key(index)).is_some()));
    empty(storage.root.path(), false).unwrap();
    assert!(!batch.exists());
}

#[test]
fn restore_skips_earlier_deletes_probes_and_present_objects() {
    let storage = Storage::new();
    storage.put_and_delete("earlier", "1");
    storage.clock.wall_ms.store(5, Relaxed);
    let probe = format!("fleet/{}/{}", crate::client::PROBE_DIRECTORY, "0".repeat(32));
    for key in ["cluster/probe/domain/later", "present", &probe] {
        storage.put_and_delete(key, "22");
    }
    storage.put("present", "333");
    let expected = TrashRestoreStats { restored: TrashStats { objects: 1, bytes: 2 }, already_present: 1 };
    assert_eq!(restore(storage.root.path(), UnixMillis(5), true).unwrap(), expected);
    assert_eq!(storage.run_for(0), 4, "a dry run changes nothing");
    assert_eq!(restore(storage.root.path(), UnixMillis(5), false).unwrap(), expected);
    let found = ["earlier", "cluster/probe/domain/later", "present", &probe].map(|key| storage.get(key));
    assert_eq!(found, [None, Some("22".into()), Some("333".into()), None]);
}

#[test]
fn restore_prefers_the_copy_that_matches_its_name() {
    let key = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256::of(b"original") }.to_string();
    for name_is_taken in [false, true] {
        // All these deletes happen in the same millisecond.
        let storage = Storage::new();
        for body in ["other", "original", "other"] {
            storage.put_and_delete(&key, body);
        }
        assert_eq!(storage.run_for(0), 3);
        if name_is_taken {
            storage.put(&key, "other");
        }
        assert_eq!(restore(storage.root.path(), UnixMillis(0), false).unwrap().restored.objects, 1);
        assert_eq!(storage.get(&key).as_deref(), Some("original"));
    }
}

#[test]
fn deleting_continues_after_the_trash_is_emptied() {
    let storage = Storage::new();
    storage.put("kept", "1");
    storage.put_and_delete("a", "22");
    assert_eq!(empty(storage.root.path(), false).unwrap(), TrashStats { objects: 1, bytes: 2 });
    storage.put_and_delete("b", "22");
    assert_eq!((storage.run_for(0), storage.get("kept")), (1, Some("1".into())));
}

#[test]
fn emptying_one_location_spares_the_others() {
    let storage = Storage::new();
    for prefix in ["", "ours/", "ours/copy/", "ours2/", "domain/"] {
        for path in ["nuthatch", "domain/1/pack/2", "client/3/snapshot/4", "cluster/ledger/5"] {
            storage.put_and_delete(&format!("{prefix}{path}"), "1");
        }
    }
    let emptied = |only| empty_locations(storage.root.path(), only, false).unwrap().into_iter().collect::<Vec<_>>();
    let whole = |location: &str| (location.to_owned(), TrashStats { objects: 4, bytes: 4 });
    assert_eq!(emptied(Some("bucket/ours")), [whole("bucket/ours")]);
    assert_eq!(emptied(Some("bucket/")), [whole("bucket")]);
    assert_eq!(emptied(None), ["bucket/domain", "bucket/ours/copy", "bucket/ours2"].map(whole));
}

#[test]
fn ledger_backups_in_the_trash_are_not_backup_data() {
    let storage = Storage::new();
    let count = |only: Option<&str>| measure_backup_data(storage.root.path(), only).unwrap().objects;
    for key in ["cluster/ledger/1", "ours/cluster/volume/2", "domain/cluster/ledger/3"] {
        storage.put_and_delete(key, "1");
    }
    assert_eq!(count(None), 0);
    for key in ["ours/domain/1/pack/2", "cluster/domain/1/pack/2", "ours/client/3/snapshot/4"] {
        storage.put_and_delete(key, "1");
    }
    assert_eq!([None, Some("bucket/ours")].map(count), [3, 2]);
}

#[test]
fn a_removable_disk_counts_seven_days_of_each_absence() {
    let mut storage = Storage::new();
    mark_removable(storage.root.path()).unwrap();
    storage.put_and_delete("a", "1");
    storage.trash.save_clock().unwrap();
    for _ in 0..3 {
        storage.crash();
        assert_eq!(storage.run_for(BATCH_SECS), 1, "an absence counts once, however often the storage starts");
    }
    storage.trash.save_clock().unwrap();
    storage.crash();
    assert_eq!(storage.run_for(0), 0);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test swaps a real file")]
fn the_trash_of_a_disk_that_was_swapped_in_is_left_alone() {
    let storage = Storage::new();
    let id = storage.root.path().join("id");
    fs::write(&id, "first").unwrap();
    let trash = StorageTrash::open(storage.root.path(), storage.clock.clone()).unwrap();
    storage.put_and_delete("a", "deleted");
    let trash = StorageTrash { opened_secs: 30 * DAY_SECS, ..trash };
    for (disk, batches_left) in [("second", 1), ("first", 0)] {
        fs::write(&id, disk).unwrap();
        trash.save_clock().unwrap();
        trash.remove_expired().unwrap();
        assert_eq!(trash.path.join(CLOCK_FILE).exists(), disk == "first");
        assert_eq!(batches(&trash.path).unwrap().len(), batches_left);
    }
}

#[test]
fn a_repository_is_found_only_by_its_own_marker_in_its_own_location() {
    let storage = Storage::new();
    let record = |bucket: &str, prefix: &str, number: u8| {
        let address = BucketAddress { name: bucket.into(), prefix: prefix.into(), ..BucketAddress::default() };
        protocol::record::Storage { repository: RepositoryId([number; 16]), ..address.into_storage("main") }
    };
    for (key, number) in [("nuthatch", 1), ("ours/nuthatch", 2)] {
        let mut temp_file = storage.directory.create_temp_file().unwrap();
        temp_file.write(&[marker::encode(&RepositoryId([number; 16])).into()]).unwrap();
        storage.directory.publish(temp_file, "bucket", &BucketKey::parse(key).unwrap()).unwrap();
    }
    storage.put("damaged/nuthatch", "no marker");
    for (bucket, prefix, number, expected) in [
        ("bucket", "", 1, true),
        ("bucket", "ours", 2, true),
        ("bucket", "ours", 1, false),
        ("bucket", "absent", 2, false),
        ("bucket", "damaged", 2, false),
        ("bucket", "../bucket/ours", 2, false),
        ("other", "ours", 2, false),
    ] {
        let found = has_repository(storage.root.path(), &record(bucket, prefix, number)).unwrap();
        assert_eq!(found, expected, "{bucket}/{prefix} as {number}");
    }
}

#[test]
fn every_batch_is_measured_restored_and_emptied() {
    let storage = Storage::new();
    let root = storage.root.path();
    let keys = ["domain/1/pack/1", "cluster/nuthatch", "client/1/snapshot/1"];
    let delete_in_three_batches = || {
        for key in keys {
            storage.put_and_delete(key, "1");
            storage.run_for(BATCH_SECS);
        }
    };
    let all = TrashStats { objects: 3, bytes: 3 };
    delete_in_three_batches();
    assert_eq!(measure_backup_data(root, None).unwrap(), all);
    assert_eq!(empty(root, false).unwrap(), all);
    assert_eq!(storage.run_for(0), 0);

    delete_in_three_batches();
    assert_eq!(restore(root, UnixMillis(0), false).unwrap().restored, all);
    assert!(keys.iter().all(|key| storage.get(key).is_some()));
}

#[test]
fn restore_replaces_a_present_object_only_with_its_original() {
    let key = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256::of(b"original") }.to_string();
    for (deleted, present) in [("other", "original"), ("original", "original"), ("other", "another")] {
        let storage = Storage::new();
        storage.put_and_delete(&key, deleted);
        storage.put(&key, present);
        let stats = restore(storage.root.path(), UnixMillis(0), false).unwrap();
        assert_eq!((stats.restored.objects, stats.already_present), (0, 1), "{deleted}, {present}");
        assert_eq!(storage.get(&key).as_deref(), Some(present));
    }
}

#[test]
fn a_batch_that_cannot_be_removed_is_an_error_and_keeps_no_later_one_from_expiring() {
    let storage = Storage::new();
    storage.run_for(BATCH_SECS);
    storage.put_and_delete("a", "1");
    // A file has the name of the first batch.
    fs::File::create(storage.trash.path.join("0")).unwrap();
    assert!(empty(storage.root.path(), false).is_err());

    storage.clock.monotonic_ms.fetch_add(15 * DAY_SECS * 1000, Relaxed);
    assert!(storage.trash.remove_expired().is_err());
    assert!(!storage.trash.path.join(BATCH_SECS.to_string()).exists());
}

#[test]
fn a_disk_that_is_no_longer_removable_counts_no_absence() {
    let mut storage = Storage::new();
    mark_removable(storage.root.path()).unwrap();
    storage.put_and_delete("a", "1");
    storage.trash.save_clock().unwrap();
    fs::remove_file(storage.root.path().join(REMOVABLE_FILE)).unwrap();
    storage.crash();
    assert_eq!(storage.run_for(14 * DAY_SECS), 1);
}
