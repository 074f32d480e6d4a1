//! Tests that a backup resumes after an interruption or the end of a lease, stores nothing twice, and restores
//! completely.

use std::sync::{Arc, Mutex};

use protocol::{ids::LeaseId, limits, names::ObjectPrefix, record::Chunker};
use repo::{BackupOutcome, BackupRun, PackJournal, RepoError, RepoErrorKind, StoredPack};

use crate::support::{Exchanged, World, noise};

const SOURCE: &[&str] = &["/src"];
const FILES: u64 = 20;
const FILE_LEN: usize = 1 << 20;

/// Large enough that tests are quick, small enough that there is more than one in a file.
const CHUNKER: Chunker = Chunker { min: 64 << 10, average: 256 << 10, max: 512 << 10 };

/// Two packs of contents, and one of trees.
fn world() -> World {
    let world = World::with_chunker(CHUNKER);
    for number in 0..FILES {
        world.files.write(format!("/src/d{}/f{number:02}", number / 10), noise(number, FILE_LEN));
    }
    world
}

#[derive(Default)]
struct Recorder(Mutex<Vec<StoredPack>>);

impl PackJournal for Recorder {
    fn record_pack(&self, pack: StoredPack) {
        self.0.lock().unwrap().push(pack);
    }
}

struct Interruption {
    lease: u64,
    /// The number of the first PUT that fails, counted from 0.
    at_put: usize,
}

/// Runs a backup that fails, and returns its uncommitted packs.
async fn interrupt(world: &World, Interruption { lease, at_put }: Interruption) -> Vec<StoredPack> {
    let journal = Arc::new(Recorder::default());
    let mut job = job_under(world, lease, &[]);
    job.journal = journal.clone();
    job.parallel_uploads = Some(1);
    let puts = world.objects.puts.load(std::sync::atomic::Ordering::SeqCst);
    *world.objects.fail_put_from.lock().unwrap() = Some((puts + at_put, RepoError::new(RepoErrorKind::Retry, "gone")));
    assert_eq!(world.try_backup(job).await.unwrap_err().kind, RepoErrorKind::Retry);
    *world.objects.fail_put_from.lock().unwrap() = None;
    let left = journal.0.lock().unwrap().clone();
    assert_eq!(left.len(), at_put.min(3));
    left
}

fn lease_id(number: u64) -> LeaseId {
    LeaseId { incarnation: 1, index: 1000 + number }
}

/// A job under `lease`, whose view lists the uncommitted leases `left`.
fn job_under(world: &World, lease: u64, left: &[u64]) -> BackupRun {
    let mut job = world.job(SOURCE);
    job.lease.id = lease_id(lease);
    job.lease.view.left = left.iter().copied().map(lease_id).collect();
    job
}

async fn same_as_source(world: &World, target: &str) {
    assert_eq!(world.restore(Some("/src"), target).await.unwrap().problems.count, 0);
    assert_eq!(world.files.seen("/src"), world.files.seen(target));
}

fn packs_len(world: &World) -> usize {
    world.objects.bytes("/pack/")
}

async fn packs_len_of_one_backup() -> usize {
    let mut world = world();
    world.backup(SOURCE).await;
    packs_len(&world)
}

#[tokio::test]
async fn packs_of_ended_leases_are_not_uploaded_again() {
    let whole = packs_len_of_one_backup().await;
    // Dead after one pack of contents, and just before the commit.
    for put in [1, 3] {
        let mut world = world();
        let mut left = interrupt(&world, Interruption { lease: 1, at_put: put }).await;
        left.extend(interrupt(&world, Interruption { lease: 2, at_put: 0 }).await);
        let stored = packs_len(&world);
        let mut job = job_under(&world, 3, &[1, 2]);
        job.uncommitted_packs = left;
        let outcome = world.try_backup(job).await.unwrap();
        world.history.push(outcome.clone());
        // A pack that was torn apart has a table, a trailer and chunk borders of its own.
        let extra = packs_len(&world).abs_diff(whole);
        assert!(extra < FILE_LEN / 2, "after {put} packs: {extra} bytes more than one backup takes");
        assert_eq!(outcome.stats.bytes_read, FILES * FILE_LEN as u64);
        if put >= 3 {
            assert_eq!((packs_len(&world), outcome.stats.packs), (stored, 0), "everything was there, trees too");
            assert_eq!(outcome.commit_facts.segments.len(), 1, "one for all that is adopted");
        }
        same_as_source(&world, "/out").await;
        assert!(world.verify_all_data().await.is_intact());
    }
}

#[tokio::test]
async fn adopted_packs_are_available_to_the_next_backup() {
    let mut world = world();
    let left = interrupt(&world, Interruption { lease: 1, at_put: 2 }).await;
    let mut job = job_under(&world, 2, &[1]);
    job.uncommitted_packs = left;
    let outcome = world.try_backup(job).await.unwrap();
    world.history.push(outcome);
    world.cache.pages.lock().unwrap().clear();
    world.files.write("/other", noise(7, FILE_LEN));
    let other = world.backup(&["/other"]).await;
    assert!(other.stats.bytes_new < 5000, "{:?}", other.stats);
}

#[tokio::test]
async fn backup_resumes_only_from_leases_in_the_view() {
    let world = world();
    let left = interrupt(&world, Interruption { lease: 1, at_put: 2 }).await;
    let mut job = job_under(&world, 2, &[7]);
    job.uncommitted_packs = left.clone();
    assert!(world.try_backup(job).await.unwrap().stats.bytes_new >= FILES * FILE_LEN as u64);

    let mut job = job_under(&world, 3, &[1]);
    job.lease.view.suspects = left
        .iter()
        .map(|left| protocol::replicated::SuspectObject { name: left.pack.name, epoch: 1, is_segment: false })
        .collect();
    job.uncommitted_packs = left;
    let outcome = world.try_backup(job).await.unwrap();
    assert!(outcome.stats.bytes_new >= FILES * FILE_LEN as u64, "a suspect pack is never reused");
}

#[tokio::test]
async fn packs_that_are_lost_or_damaged_are_stored_again() {
    let mut world = world();
    let mut left = interrupt(&world, Interruption { lease: 1, at_put: 3 }).await;
    let path = |left: &StoredPack| {
        let hash = left.pack.name.hash.to_string();
        world.objects.paths("/pack/").into_iter().find(|path| path.ends_with(&hash)).unwrap()
    };
    world.objects.remove(&path(&left[0]));
    world.objects.damage(&path(&left[1]), |bytes| {
        let at = bytes.len() - 100;
        bytes[at] ^= 1;
    });
    left[2].pack.tail.len += 1;
    let mut invented = left[0];
    invented.pack.len = invented.pack.tail.len - 1;
    left.push(invented);
    let mut job = job_under(&world, 2, &[1]);
    job.uncommitted_packs = left;
    let outcome = world.try_backup(job).await.unwrap();
    assert!(outcome.stats.bytes_new >= FILES * FILE_LEN as u64);
    world.history.push(outcome);
    same_as_source(&world, "/out").await;
}

#[tokio::test]
async fn store_error_while_adopting_packs_fails_the_backup() {
    let world = world();
    let left = interrupt(&world, Interruption { lease: 1, at_put: 2 }).await;
    *world.objects.fail_gets.lock().unwrap() = Some(RepoError::new(RepoErrorKind::Retry, "no answer"));
    let mut job = job_under(&world, 2, &[1]);
    job.uncommitted_packs = left;
    assert_eq!(world.try_backup(job).await.unwrap_err().kind, RepoErrorKind::Retry);
}

#[tokio::test]
async fn loss_of_an_adopted_pack_prevents_the_commit() {
    let mut world = world();
    let left = interrupt(&world, Interruption { lease: 1, at_put: 3 }).await;
    let is_index = |prefix: &ObjectPrefix| matches!(prefix, ObjectPrefix::Index(_));
    world.context.objects = Arc::new(Exchanged(world.objects.clone(), is_index, |_| false));
    let mut job = job_under(&world, 2, &[1]);
    job.uncommitted_packs = left;
    assert_eq!(world.try_backup(job).await.unwrap_err().kind, RepoErrorKind::Poisoned);
    assert!(world.objects.paths("/snapshot/").is_empty());
}

/// Backs up in parts until it is complete.
async fn in_parts(world: &mut World, part_bytes: u64) -> Vec<BackupOutcome> {
    let mut parts = Vec::new();
    while parts.last().is_none_or(|part: &BackupOutcome| !part.commit_facts.complete) {
        let mut job = world.job(SOURCE);
        job.part_bytes_max = part_bytes;
        let part = world.try_backup(job).await.unwrap();
        world.history.push(part.clone());
        parts.push(part);
        assert!(parts.len() < 100, "it gets nowhere");
    }
    parts
}

#[tokio::test]
async fn a_long_backup_is_a_chain_of_parts() {
    let whole = packs_len_of_one_backup().await;
    let mut world = world();
    let opens = world.files.opens();
    let parts = in_parts(&mut world, 5 << 20).await;
    assert!(parts.len() > 2, "{} parts", parts.len());
    let read: u64 = parts.iter().map(|part| part.stats.bytes_read).sum();
    // A file that is being read when a part ends is read again.
    let again = parts.len() as u64 * FILE_LEN as u64;
    assert!(read <= FILES * FILE_LEN as u64 + again, "{read}");
    assert!(world.files.opens() - opens <= FILES as usize + parts.len());
    // Each part adds its own part of the trees, and tables.
    assert!(packs_len(&world) < whole + FILE_LEN, "{} instead of {whole}", packs_len(&world));
    let reach: Vec<u64> = parts.iter().map(|part| part.stats.bytes_source).collect();
    assert!(reach.is_sorted_by(|a, b| a < b), "{reach:?}");
    same_as_source(&world, "/out").await;
    assert!(world.verify_all_data().await.is_intact());
}

#[tokio::test]
async fn a_part_can_be_restored_as_far_as_it_goes() {
    let mut world = world();
    let mut job = world.job(SOURCE);
    job.part_bytes_max = 5 << 20;
    let part = world.try_backup(job).await.unwrap();
    assert!(!part.commit_facts.complete && part.stats.files > 0);
    world.history.push(part.clone());
    let restored = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((restored.files, restored.problems.count), (part.stats.files, 0));
    for number in 0..part.stats.files {
        let name = format!("d{}/f{number:02}", number / 10);
        assert_eq!(world.files.read(format!("/out/{name}")), noise(number, FILE_LEN), "{name}");
    }
}

#[tokio::test]
async fn the_walk_finds_what_is_unchanged_in_both_parents() {
    let mut world = world();
    world.backup(SOURCE).await;
    // Changed at the start: the part ends before it comes to the rest.
    for number in 0..12 {
        world.files.write(format!("/src/d0/g{number:02}"), noise(1000 + number, FILE_LEN));
    }
    let mut job = world.job(SOURCE);
    job.part_bytes_max = 8 << 20;
    let part = world.try_backup(job).await.unwrap();
    assert!(!part.commit_facts.complete);
    world.history.push(part.clone());
    let opens = world.files.opens();
    let rest = in_parts(&mut world, u64::MAX).await;
    let added = part.stats.files - 10;
    assert_eq!((rest.len(), world.files.opens() - opens), (1, 12 - added as usize), "only what neither parent has");
    assert_eq!(rest[0].stats.files_unchanged, FILES + added);
    same_as_source(&world, "/out").await;
}

#[tokio::test]
async fn a_file_that_is_longer_than_a_part_is_stored_once() {
    let mut world = World::with_chunker(CHUNKER);
    world.files.write("/src/huge", noise(1, 24 << 20));
    let mut stored = 0;
    for part_bytes in [8 << 20, 16 << 20, u64::MAX] {
        let mut job = world.job(SOURCE);
        job.part_bytes_max = part_bytes;
        let part = world.try_backup(job).await.unwrap();
        assert!(part.stats.bytes_new > 4 << 20, "each part brings it on: {:?}", part.stats);
        stored += part.stats.bytes_new;
        assert_eq!(part.commit_facts.complete, part_bytes == u64::MAX);
        world.history.push(part);
    }
    assert!(stored < (24 << 20) + FILE_LEN as u64, "{stored}");
    same_as_source(&world, "/out").await;
}

#[tokio::test]
async fn a_backup_can_be_asked_to_wind_up() {
    let mut world = world();
    let job = world.job(SOURCE);
    job.end_part.cancel();
    let part = world.try_backup(job).await.unwrap();
    assert_eq!((part.commit_facts.complete, part.stats.files, part.stats.bytes_read), (false, 0, 0));
    world.history.push(part);
    let rest = in_parts(&mut world, u64::MAX).await;
    assert_eq!((rest.len(), rest[0].stats.files), (1, FILES));
    same_as_source(&world, "/out").await;
}

#[test]
fn commit_limits_allow_for_data_in_flight() {
    // Each item of a batch takes 256 bytes of the credit; an open pack of the tiniest
    // chunks has a row for about 26 bytes.
    let on_the_way = limits::MEMORY_BYTES_MAX / 256;
    let open = (limits::PACK_BYTES_TARGET + limits::TREE_PACK_BYTES_TARGET) / 26;
    let segments = limits::PARTIAL_COMMIT_SEGMENTS + (on_the_way + open).div_ceil(limits::SEGMENT_ROWS_MAX) + 1;
    assert!(segments < limits::SEGMENTS_PER_COMMIT_MAX, "{segments}");
    const { assert!(limits::LEFTOVER_SEGMENTS_MAX < limits::PARTIAL_COMMIT_SEGMENTS) };
}
