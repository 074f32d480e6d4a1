//! Backups of SQLite databases in use.
//!
//! The files here have SQLite's magic numbers, and are filled with one byte, their generation. A database and its
//! journal belong together if they have the same generation.

use std::{path::Path, sync::Arc};

use protocol::system::System;
use repo::{BackupOutcome, BackupRules, BackupRun, FileProblems, RunProgress};

use crate::support::{
    START_MS, World,
    files::{Happening, MemoryFiles},
    noise,
};

const SOURCE: &[&str] = &["/src"];
const DATABASE: &str = "/src/app";
const WAL: &str = "/src/app-wal";
const JOURNAL: &str = "/src/app-journal";
const INDEX: &str = "/src/app-shm";
/// The walk comes to this file after the database and before its journals.
const BETWEEN: &str = "/src/app-backup";
/// The walk comes to this file after the listing and before the database.
const FIRST: &str = "/src/a";

const DATABASE_MAGIC: &[u8] = b"SQLite format 3\0";
const WAL_MAGIC: &[u8] = &[0x37, 0x7f, 0x06, 0x82];
const JOURNAL_MAGIC: &[u8] = &[0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
const LEN: usize = 8192;
/// An offset in every file that holds its generation, and that is part of a journal's header.
const GENERATION_AT: usize = 20;
/// Too long for a copy in memory.
const HUGE: u64 = 65 << 20;

fn content(magic: &[u8], generation: u8) -> Vec<u8> {
    let mut bytes = vec![generation; LEN];
    bytes[..magic.len()].copy_from_slice(magic);
    bytes
}

fn generation(files: &MemoryFiles, path: &str) -> u8 {
    files.read(path)[GENERATION_AT]
}

/// A database of generation 1 without a journal.
fn closed_world() -> World {
    let world = World::new();
    world.files.write(FIRST, "first");
    world.files.write(DATABASE, content(DATABASE_MAGIC, 1));
    world.files.write(BETWEEN, "between");
    world
}

fn wal_world() -> World {
    let world = closed_world();
    world.files.write(WAL, content(WAL_MAGIC, 1));
    world
}

fn make_huge(files: &MemoryFiles) {
    files.write_sparse(DATABASE, HUGE, &[(0, content(DATABASE_MAGIC, 1))]);
}

/// Rewrites the start of the database, and keeps its length.
fn write_database(files: &MemoryFiles, generation: u8) {
    let len = files.metadata(Path::new(DATABASE)).unwrap().len;
    files.write_sparse(DATABASE, len, &[(0, content(DATABASE_MAGIC, generation))]);
}

/// A checkpoint, after which the WAL starts anew.
fn reset(files: &MemoryFiles) {
    let next = generation(files, WAL).wrapping_add(1);
    write_database(files, next);
    files.write(WAL, content(WAL_MAGIC, next));
}

/// A commit and a checkpoint that leave the WAL's earlier frames in place.
fn append_and_checkpoint(files: &MemoryFiles) {
    files.write(WAL, [files.read(WAL), vec![0; 100]].concat());
    write_database(files, generation(files, WAL));
}

/// Gives a file the current time, so that its timestamps are not settled.
fn make_recent(files: &MemoryFiles, path: &str) {
    files.change(path, |metadata| metadata.ctime.secs = (START_MS / 1000 + 60).cast_signed());
}

/// Restores the last snapshot, and returns the generations of the database and of a journal, if there is one.
async fn restored(world: &World, journal: &str) -> (u8, Option<u8>) {
    let outcome = world.restore(Some("/src"), "/out/src").await.unwrap();
    assert_eq!(outcome.flaws.count, 0);
    let journal = format!("/out{journal}");
    let has_journal = world.files.metadata(Path::new(&journal)).is_ok();
    (generation(&world.files, "/out/src/app"), has_journal.then(|| generation(&world.files, &journal)))
}

async fn back_up_well(world: &mut World) -> BackupOutcome {
    let outcome = world.backup(SOURCE).await;
    assert_eq!(outcome.problems.count, 0, "{:?}", outcome.problems);
    world.files.dir("/out");
    outcome
}

fn assert_reported(outcome: &BackupOutcome) {
    let torn: Vec<_> = outcome.problems.listed.iter().map(|problem| (&*problem.path, problem.is_torn())).collect();
    assert_eq!(torn, [(DATABASE, true)]);
}

#[tokio::test]
async fn wal_that_is_reset_after_the_database_was_read_is_stored_as_it_was() {
    for is_huge in [false, true] {
        let mut world = wal_world();
        if is_huge {
            make_huge(&world.files);
        }
        world.files.when_read(BETWEEN, 1, Happening::Runs(reset));
        back_up_well(&mut world).await;
        assert_eq!(generation(&world.files, WAL), 2);
        assert_eq!(restored(&world, WAL).await, (1, Some(1)));
    }
}

#[tokio::test]
async fn encrypted_database_is_recognised_by_its_journal() {
    let mut world = wal_world();
    world.files.write(DATABASE, content(b"ciphertext", 1));
    world.files.when_read(BETWEEN, 1, Happening::Runs(reset));
    back_up_well(&mut world).await;
    assert_eq!(restored(&world, WAL).await, (1, Some(1)));
}

#[tokio::test]
async fn small_database_is_read_again_until_it_matches_its_wal() {
    for path in [DATABASE, WAL] {
        let mut world = wal_world();
        world.files.when_read(path, 6, Happening::Runs(reset));
        back_up_well(&mut world).await;
        assert_eq!(restored(&world, WAL).await, (7, Some(7)), "{path}");
    }
}

#[tokio::test]
async fn database_that_stays_inconsistent_is_reported_by_backup_and_restore() {
    for is_huge in [false, true] {
        let mut world = wal_world();
        if is_huge {
            make_huge(&world.files);
        }
        world.files.when_read(DATABASE, u32::MAX, Happening::Runs(reset));
        assert_reported(&world.backup(SOURCE).await);
        let restored = world.restore(Some("/src"), "/out").await.unwrap();
        assert_eq!(restored.flaws.torn.paths, [DATABASE]);
        assert_eq!(restored.flaws.count, 1);
    }
}

#[tokio::test]
async fn checkpoints_are_harmless_while_the_wal_is_only_appended_to() {
    for is_huge in [false, true] {
        let mut world = wal_world();
        if is_huge {
            make_huge(&world.files);
        }
        world.files.write(INDEX, noise(1, 1000));
        world.files.when_read(INDEX, u32::MAX, Happening::Touched);
        world.files.when_read(DATABASE, u32::MAX, Happening::Runs(append_and_checkpoint));
        back_up_well(&mut world).await;
        assert_eq!(restored(&world, WAL).await, (1, Some(1)));
        // The stored WAL has the frames of the last checkpoint.
        assert_eq!(world.files.read("/out/src/app-wal"), world.files.read(WAL));
    }
}

#[tokio::test]
async fn reused_database_gets_the_wal_that_it_had() {
    let mut world = wal_world();
    back_up_well(&mut world).await;
    world.files.write(WAL, [content(WAL_MAGIC, 1), vec![0; 100]].concat());
    make_recent(&world.files, WAL);
    world.files.write(BETWEEN, "changed");
    world.files.when_read(BETWEEN, 1, Happening::Runs(reset));
    assert_eq!(back_up_well(&mut world).await.stats.files_unchanged, 2);
    assert_eq!(restored(&world, WAL).await, (1, Some(1)));
}

#[tokio::test]
async fn database_is_not_reused_if_it_changes_while_its_wal_is_pinned() {
    let mut world = wal_world();
    back_up_well(&mut world).await;
    world.files.when_read(WAL, 1, Happening::Runs(reset));
    back_up_well(&mut world).await;
    assert_eq!(restored(&world, WAL).await, (2, Some(2)));
}

#[tokio::test]
async fn idle_database_and_wal_are_reused_together() {
    let mut world = wal_world();
    back_up_well(&mut world).await;
    world.files.write(BETWEEN, "changed");
    world.files.when_read(BETWEEN, 1, Happening::Runs(reset));
    let before = world.files.bytes_read();
    assert_eq!(back_up_well(&mut world).await.stats.files_unchanged, 3);
    assert!(world.files.bytes_read() - before < 100);
    assert_eq!(restored(&world, WAL).await, (1, Some(1)));
}

#[tokio::test]
async fn wal_that_is_too_long_for_memory_is_checked_after_it_was_read() {
    let grow = Happening::Runs(|files| files.write_sparse(WAL, HUGE + 100, &[(0, content(WAL_MAGIC, 1))]));
    let restart = Happening::Runs(|files| files.write_sparse(WAL, HUGE, &[(0, content(WAL_MAGIC, 2))]));
    for (happening, wal_generation) in [(grow, 1), (restart, 2)] {
        let mut world = closed_world();
        world.files.write_sparse(WAL, HUGE, &[(0, content(WAL_MAGIC, 1))]);
        world.files.when_read(BETWEEN, 1, happening);
        back_up_well(&mut world).await;
        assert_eq!(restored(&world, WAL).await, (1, Some(wal_generation)));
    }
}

#[tokio::test]
async fn journal_that_appears_after_the_listing_is_stored_with_its_database() {
    let begin = Happening::Runs(|files| {
        files.write(JOURNAL, content(JOURNAL_MAGIC, 2));
        write_database(files, 2);
    });
    let mut world = closed_world();
    world.files.write("/src/z", "last");
    world.files.when_read(FIRST, 1, begin);
    world.files.when_read(BETWEEN, 1, Happening::Runs(|files| files.unlink(JOURNAL)));
    assert_eq!(back_up_well(&mut world).await.stats.files, 5);
    assert_eq!(restored(&world, JOURNAL).await, (2, Some(2)));
}

#[tokio::test]
async fn journal_of_a_later_transaction_is_not_stored() {
    let mut world = closed_world();
    world.files.write(JOURNAL, content(JOURNAL_MAGIC, 1));
    world.files.when_read(FIRST, 1, Happening::Runs(|files| files.unlink(JOURNAL)));
    world.files.when_read(BETWEEN, 1, Happening::Runs(|files| files.write(JOURNAL, content(JOURNAL_MAGIC, 3))));
    back_up_well(&mut world).await;
    assert_eq!(restored(&world, JOURNAL).await, (1, None));
}

#[tokio::test]
async fn idle_database_that_wakes_while_it_is_read_is_read_again() {
    let mut world = closed_world();
    // The first reading is that of the magic number.
    world.files.when_read(DATABASE, 2, Happening::Runs(|files| write_database(files, generation(files, DATABASE) + 1)));
    back_up_well(&mut world).await;
    assert_eq!(restored(&world, JOURNAL).await, (3, None));
}

#[tokio::test]
async fn commit_within_one_timestamp_tick_is_detected() {
    for is_huge in [false, true] {
        let mut world = closed_world();
        if is_huge {
            make_huge(&world.files);
        }
        make_recent(&world.files, DATABASE);
        world.files.write(JOURNAL, content(JOURNAL_MAGIC, 2));
        // The journal is read after the database.
        let write = Happening::Runs(|files| files.store(DATABASE, 0, &content(DATABASE_MAGIC, 2)));
        world.files.when_read(JOURNAL, 1, write);
        back_up_well(&mut world).await;
        assert_eq!(restored(&world, JOURNAL).await, (2, Some(2)));
    }
}

#[tokio::test]
async fn write_that_windows_has_not_timestamped_is_detected() {
    let mut world = closed_world();
    world.files.set_system(System::Windows);
    world.files.write(JOURNAL, content(JOURNAL_MAGIC, 2));
    let write = Happening::Runs(|files| files.store(DATABASE, 0, &content(DATABASE_MAGIC, 2)));
    world.files.when_read(JOURNAL, 1, write);
    back_up_well(&mut world).await;
    world.files.set_system(System::Linux);
    assert_eq!(restored(&world, JOURNAL).await, (2, Some(2)));
}

#[tokio::test]
async fn pinned_wal_outlasts_a_pause() {
    let mut world = wal_world();
    world.files.write(BETWEEN, noise(1, 13 << 20));
    world.files.dir("/out");
    let mut checkpoint = None;
    while world.history.last().is_none_or(|part| !part.commit_facts.complete) {
        let part = world.go_on(BackupRun { part_bytes_max: 1, ..world.job(SOURCE) }, &mut checkpoint).await.unwrap();
        world.history.push(part);
        reset(&world.files);
    }
    assert!(world.history.len() > 2);
    assert_eq!(restored(&world, WAL).await, (1, Some(1)));
}

#[tokio::test]
async fn journal_that_is_left_out_is_not_opened_and_causes_a_warning() {
    let excluding = BackupRules { patterns: vec!["*-wal".into()], ..BackupRules::default() };
    for (sources, rules, files, warns) in [
        (SOURCE, excluding, 3, true),
        (&[DATABASE][..], BackupRules::default(), 1, true),
        (&[DATABASE, WAL][..], BackupRules::default(), 2, false),
    ] {
        let world = wal_world();
        if warns {
            world.files.on_access(WAL, || unreachable!("the excluded journal was touched"));
        }
        let progress = Arc::new(RunProgress::default());
        let job = BackupRun { rules, ..world.job(sources) };
        let outcome = repo::backup(world.context.clone(), job, &mut None, progress.clone()).await.unwrap();
        assert_eq!((outcome.stats.files, outcome.problems.count), (files, 0));
        assert_eq!(progress.warnings().iter().any(|warning| warning.contains(WAL)), warns, "{sources:?}");
    }
}

#[tokio::test]
async fn database_in_use_is_reported_if_its_journal_is_left_out() {
    let world = wal_world();
    make_recent(&world.files, DATABASE);
    let outcome = world.try_backup(world.job(&[DATABASE])).await.unwrap();
    assert_reported(&outcome);
    assert_eq!(outcome.problems.listed[0].reason, FileProblems::MISSING_JOURNAL);
}

/// The number of problems of a backup, and whether it warns of this journal.
async fn complaints(world: &World, job: BackupRun, journal: &str) -> (u64, bool) {
    let progress = Arc::new(RunProgress::default());
    let outcome = repo::backup(world.context.clone(), job, &mut None, progress.clone()).await.unwrap();
    (outcome.problems.count, progress.warnings().iter().any(|warning| warning.contains(journal)))
}

#[tokio::test]
async fn journal_that_is_left_out_of_a_file_system_snapshot_causes_a_warning() {
    let excluding = BackupRules { patterns: vec!["*-wal".into()], ..BackupRules::default() };
    for (sources, rules, warns) in [
        (SOURCE, excluding, true),
        (&[DATABASE][..], BackupRules::default(), true),
        (SOURCE, BackupRules::default(), false),
    ] {
        let world = wal_world();
        world.files.pose_as_snapshot();
        assert_eq!(complaints(&world, BackupRun { rules, ..world.job(sources) }, WAL).await, (0, warns));
    }
}

#[tokio::test]
async fn rollback_journal_with_a_zeroed_header_is_not_missed() {
    for (header, expected) in [(&[0_u8; 28][..], (0, false)), (JOURNAL_MAGIC, (1, true))] {
        let world = closed_world();
        world.files.write(JOURNAL, content(header, 1));
        make_recent(&world.files, DATABASE);
        assert_eq!(complaints(&world, world.job(&[DATABASE]), JOURNAL).await, expected);
    }
}

#[tokio::test]
async fn database_that_is_read_again_does_not_get_the_previous_wal() {
    let mut world = wal_world();
    back_up_well(&mut world).await;
    write_database(&world.files, 2);
    world.files.store(WAL, 0, &content(WAL_MAGIC, 2));
    back_up_well(&mut world).await;
    assert_eq!(restored(&world, WAL).await, (2, Some(2)));
}

#[tokio::test]
async fn journal_that_cannot_be_pinned_is_tried_again() {
    let mut world = closed_world();
    world.files.write(JOURNAL, content(JOURNAL_MAGIC, 1));
    world.files.when_read(JOURNAL, 1, Happening::Breaks);
    world.files.when_read(BETWEEN, 1, Happening::Runs(|files| files.write(JOURNAL, content(JOURNAL_MAGIC, 2))));
    back_up_well(&mut world).await;
    assert_eq!(restored(&world, JOURNAL).await, (1, Some(1)));
}

#[tokio::test]
async fn journal_in_another_case_is_found_where_case_is_ignored() {
    const OTHER: &str = "/src/app-WAL";
    let mut world = closed_world();
    world.files.set_system(System::Windows);
    world.files.write(DATABASE, content(b"ciphertext", 1));
    world.files.write("/src/app-A", "between");
    world.files.write(OTHER, content(WAL_MAGIC, 1));
    world.files.when_read("/src/app-A", 1, Happening::Runs(|files| files.write(OTHER, content(WAL_MAGIC, 2))));
    back_up_well(&mut world).await;
    world.files.set_system(System::Linux);
    assert_eq!(restored(&world, OTHER).await, (1, Some(1)));
}

#[tokio::test]
async fn database_in_a_file_system_snapshot_is_read_like_any_file() {
    let mut world = wal_world();
    world.files.pose_as_snapshot();
    make_recent(&world.files, DATABASE);
    let outcome = back_up_well(&mut world).await;
    assert_eq!((world.files.opens(), world.files.bytes_read() as u64), (4, outcome.stats.bytes_source));
}

#[tokio::test]
async fn dry_run_reads_no_part_of_a_database() {
    let world = wal_world();
    let context = world.context.clone();
    let sources = vec!["/src".into()];
    let listener = Arc::new(|_: &repo::DryRunEntry| ());
    let run =
        repo::dry_run(context, sources, BackupRules::default(), None, listener, Arc::default(), Default::default());
    assert_eq!(run.await.unwrap().files, 4);
    assert_eq!(world.files.bytes_read(), 0);
}
