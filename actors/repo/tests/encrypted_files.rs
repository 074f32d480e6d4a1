//! Tests of the count of files that look encrypted, on which a hold after ransomware depends.

use std::sync::{Arc, Mutex};

use protocol::{ids::LeaseId, record::Chunker};
use repo::{BackupOutcome, BackupRun, PackJournal, StoredPack};

use crate::support::{World, noise};

const SOURCE: &[&str] = &["/src"];
const FILES: u64 = 24;
/// The files together fill more than one batch, so that a part can end among them.
const FILE_LEN: usize = 512 << 10;
const CHUNKER: Chunker = Chunker { min: 64 << 10, average: 256 << 10, max: 512 << 10 };

fn document(number: u64) -> String {
    format!("/src/documents/{number:02}")
}

fn write_encrypted(world: &World, suffix: &str) {
    for number in 0..FILES {
        world.files.write(document(number) + suffix, [b"locked".to_vec(), noise(number, FILE_LEN)].concat());
    }
}

/// A machine whose documents were backed up, and then replaced by encrypted files with this suffix.
async fn attacked(suffix: &str) -> World {
    let mut world = World::with_chunker(CHUNKER);
    for number in 0..FILES {
        world.files.write(document(number), format!("Letter {number}\n").repeat(100));
    }
    world.backup(SOURCE).await;
    for number in 0..FILES {
        world.files.unlink(document(number));
    }
    write_encrypted(&world, suffix);
    world
}

async fn count(world: &World, outcome: &BackupOutcome) -> u64 {
    let snapshot = repo::load_snapshot(&world.context, outcome.commit_facts.object).await.unwrap();
    snapshot.commit.file_counts.unwrap().encrypted
}

/// Commits one part of a backup, whose process then ends.
async fn commit_part(world: &mut World) {
    let part = world.try_backup(BackupRun { part_bytes_max: 1, ..world.job(SOURCE) }).await.unwrap();
    assert!(!part.commit_facts.complete && part.stats.files > 0, "{:?}", part.stats);
    world.history.push(part);
}

#[derive(Default)]
struct Recorder(Mutex<Vec<StoredPack>>);

impl PackJournal for Recorder {
    fn record_pack(&self, pack: StoredPack) {
        self.0.lock().unwrap().push(pack);
    }
}

#[tokio::test]
async fn encrypted_files_count_once_and_not_again_when_they_are_renamed() {
    let mut world = attacked("").await;
    let first = world.backup(SOURCE).await;
    assert_eq!(count(&world, &first).await, FILES);

    for number in 0..FILES {
        world.files.unlink(document(number));
    }
    write_encrypted(&world, ".old");
    let renamed = world.backup(SOURCE).await;
    assert_eq!(count(&world, &renamed).await, 0);
}

#[tokio::test]
async fn the_count_includes_the_packs_of_a_killed_backup() {
    let world = attacked(".locked").await;
    let journal = Arc::new(Recorder::default());
    let killed = world.try_backup(BackupRun { journal: journal.clone(), ..world.job(SOURCE) }).await.unwrap();

    let mut job = world.job(SOURCE);
    job.lease.id = LeaseId { index: killed.commit_facts.lease.index + 1, ..killed.commit_facts.lease };
    job.lease.view.left = vec![killed.commit_facts.lease];
    job.uncommitted_packs = journal.0.lock().unwrap().clone();
    let resumed = world.try_backup(job).await.unwrap();
    assert_eq!((resumed.stats.packs, count(&world, &resumed).await), (0, FILES));
}

#[tokio::test]
async fn the_count_includes_the_parts_of_interrupted_backups() {
    for suffix in ["", ".locked"] {
        let mut world = attacked(suffix).await;
        commit_part(&mut world).await;
        commit_part(&mut world).await;
        let resumed = world.backup(SOURCE).await;
        assert_eq!(count(&world, &resumed).await, FILES, "{suffix:?}");

        let next = world.backup(SOURCE).await;
        assert_eq!(count(&world, &next).await, 0);
    }
}

#[tokio::test]
async fn the_parts_of_one_backup_count_no_file_twice() {
    let mut world = attacked(".locked").await;
    let mut checkpoint = None;
    let part = world.go_on(BackupRun { part_bytes_max: 1, ..world.job(SOURCE) }, &mut checkpoint).await.unwrap();
    assert!(!part.commit_facts.complete);
    world.history.push(part);
    let whole = world.go_on(world.job(SOURCE), &mut checkpoint).await.unwrap();
    assert_eq!(count(&world, &whole).await, FILES);
}

#[tokio::test]
async fn an_interrupted_backup_counts_no_files_that_were_only_added() {
    let mut world = World::with_chunker(CHUNKER);
    world.files.write("/src/letter", "Dear Bob\n");
    world.backup(SOURCE).await;
    write_encrypted(&world, ".gpg");
    commit_part(&mut world).await;
    let resumed = world.backup(SOURCE).await;
    assert_eq!(count(&world, &resumed).await, 0);
}
