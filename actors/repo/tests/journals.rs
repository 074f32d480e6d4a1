//! Tests of restoring over SQLite databases that have journals.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use protocol::system::System;
use repo::{CancellationToken, OverwritePolicy, RestoreListener, RestoreOutcome, RestoreRun};

use crate::support::World;

const DATABASE: &str = "/src/data/app.db";
const WAL: &str = "/src/data/app.db-wal";

fn database(text: &str) -> Vec<u8> {
    [b"SQLite format 3\0", text.as_bytes()].concat()
}

fn wal(text: &str) -> Vec<u8> {
    [&b"\x37\x7f\x06\x82"[..], &[1; 28], text.as_bytes()].concat()
}

fn rollback_journal() -> Vec<u8> {
    [&b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7"[..], &[1; 512]].concat()
}

#[derive(PartialEq)]
enum Wal {
    Present,
    Absent,
}

/// A world whose snapshot has a database, with or without a WAL.
async fn backed_up(stored_wal: Wal) -> World {
    let mut world = World::new();
    world.files.write(DATABASE, database("old"));
    world.files.write("/src/data/app.db-notes", "sorts between the database and its WAL");
    if stored_wal == Wal::Present {
        world.files.write(WAL, wal("old"));
    }
    world.backup(&["/src"]).await;
    world
}

fn job(world: &World, path: Option<&str>, target: &str, overwrite: OverwritePolicy) -> RestoreRun {
    let mut job = world.restore_job(path, target);
    job.options.overwrite = overwrite;
    job
}

fn in_place(world: &World, overwrite: OverwritePolicy) -> RestoreRun {
    job(world, Some("/src"), "/src", overwrite)
}

/// Restores, after a dry run that must predict the same problems.
async fn restore(world: &World, job: RestoreRun) -> RestoreOutcome {
    let mut dry = job.clone();
    dry.options.dry_run = Some(RestoreListener::new(|_, _| {}));
    let predicted = repo::restore(world.context.clone(), dry, Arc::default()).await.unwrap();
    let outcome = repo::restore(world.context.clone(), job, Arc::default()).await.unwrap();
    assert_eq!(predicted.problems, outcome.problems);
    outcome
}

#[track_caller]
fn assert_reported(outcome: &RestoreOutcome, words: &str) {
    assert_eq!(outcome.problems.listed.len(), 1, "{outcome:?}");
    let problem = &outcome.problems.listed[0];
    assert_eq!(problem.path, DATABASE);
    assert!(problem.reason.contains(words), "{problem:?}");
}

fn exists(world: &World, path: &str) -> bool {
    world.files.metadata(Path::new(path)).is_ok()
}

#[tokio::test]
async fn newer_journal_is_reported_from_every_starting_point() {
    for (path, target) in [(Some("/src"), "/src"), (Some("/src/data"), "/src/data"), (Some(DATABASE), "/src/data")] {
        for (name, content) in [("app.db-wal", wal("new")), ("app.db-journal", rollback_journal())] {
            let world = backed_up(Wal::Absent).await;
            let journal = format!("/src/data/{name}");
            // The database itself is unchanged, as it is until the next checkpoint.
            world.files.write(&journal, content.clone());
            let outcome = restore(&world, job(&world, path, target, OverwritePolicy::IfChanged)).await;
            assert_reported(&outcome, &format!("move {name} away if it is still there, and restore app.db again"));
            assert_eq!(world.files.read(&journal), content);
        }
    }
}

#[tokio::test]
async fn journal_is_reported_in_every_mode_that_restores_the_database() {
    for overwrite in
        [OverwritePolicy::Never, OverwritePolicy::IfNewer, OverwritePolicy::IfChanged, OverwritePolicy::Always]
    {
        let world = backed_up(Wal::Absent).await;
        world.files.write(DATABASE, database("newer"));
        world.files.write(WAL, wal("new"));
        let outcome = restore(&world, in_place(&world, overwrite)).await;
        let is_kept = matches!(overwrite, OverwritePolicy::Never | OverwritePolicy::IfNewer);
        assert_eq!(outcome.problems.count, u64::from(!is_kept), "{overwrite:?}");

        world.files.unlink(DATABASE);
        assert_reported(&restore(&world, in_place(&world, overwrite)).await, "app.db-wal");
    }
}

#[tokio::test]
async fn journal_of_the_snapshot_is_reported_only_if_another_version_stays() {
    let both = "restore app.db and app.db-wal again";
    let world = backed_up(Wal::Present).await;
    let only_database = || job(&world, Some(DATABASE), "/src/data", OverwritePolicy::Always);
    assert_eq!(restore(&world, only_database()).await.problems.count, 0);
    world.files.unlink(DATABASE);
    assert_eq!(restore(&world, in_place(&world, OverwritePolicy::Never)).await.problems.count, 0);

    world.files.write(WAL, wal("new"));
    assert_reported(&restore(&world, only_database()).await, both);
    let mut excluding = in_place(&world, OverwritePolicy::Always);
    excluding.options.selection.exclude = vec!["*-wal".into()];
    assert_reported(&restore(&world, excluding).await, both);
    for overwrite in [OverwritePolicy::Never, OverwritePolicy::IfNewer] {
        world.files.unlink(DATABASE);
        assert_reported(&restore(&world, in_place(&world, overwrite)).await, both);
    }
    assert_eq!(restore(&world, in_place(&world, OverwritePolicy::Always)).await.problems.count, 0);
    assert_eq!(world.files.read(WAL), wal("old"));
}

#[tokio::test]
async fn harmless_files_are_not_reported() {
    for (path, content) in [(WAL, Vec::new()), (WAL, wal("")), ("/src/data/app.db-journal", vec![0; 512])] {
        let world = backed_up(Wal::Absent).await;
        world.files.write(path, content);
        world.files.write("/src/data/app.db-notes-journal", "a diary, and no database");
        assert_eq!(restore(&world, in_place(&world, OverwritePolicy::Always)).await.problems.count, 0, "{path}");
    }

    let world = backed_up(Wal::Absent).await;
    world.files.write(WAL, wal("new"));
    let mut without_database = in_place(&world, OverwritePolicy::Always);
    without_database.options.selection.exclude = vec!["app.db".into()];
    assert_eq!(restore(&world, without_database).await.problems.count, 0);
}

#[tokio::test]
async fn kept_database_does_not_get_the_journal_of_the_snapshot() {
    for overwrite in [OverwritePolicy::Never, OverwritePolicy::IfNewer] {
        let world = backed_up(Wal::Present).await;
        // An interrupted restore has left the snapshot's database, which needs its WAL.
        world.files.unlink(WAL);
        restore(&world, in_place(&world, overwrite)).await;
        assert_eq!(world.files.read(WAL), wal("old"));

        world.files.unlink(WAL);
        world.files.write(DATABASE, database("newer"));
        assert_eq!(restore(&world, in_place(&world, overwrite)).await.problems.count, 0);
        assert!(!exists(&world, WAL), "{overwrite:?}");
    }
}

/// Restores with `--delete`, and returns whether the deletion ran.
async fn mirror(world: &World, job: RestoreRun) -> bool {
    let plan = repo::plan_deletion(world.context.clone(), job.clone(), BTreeSet::new()).await.unwrap();
    let restored = restore(world, job).await;
    plan.execute(&world.context, &restored, CancellationToken::new()).await.unwrap().is_some()
}

#[tokio::test]
async fn deletion_removes_a_journal_only_if_its_database_is_restored() {
    let world = backed_up(Wal::Absent).await;
    world.files.write(DATABASE, database("newer"));
    world.files.write(WAL, wal("new"));
    let excluding = |pattern: &str| {
        let mut job = in_place(&world, OverwritePolicy::Always);
        job.options.selection.exclude = vec![pattern.into()];
        job
    };
    assert!(mirror(&world, in_place(&world, OverwritePolicy::Never)).await);
    assert!(mirror(&world, excluding("app.db")).await);
    assert!(!mirror(&world, excluding("*-wal")).await, "a journal that stays is an error");
    assert!(exists(&world, WAL));

    assert!(mirror(&world, in_place(&world, OverwritePolicy::Always)).await);
    assert!(!exists(&world, WAL));
}

#[tokio::test]
async fn journal_of_a_database_that_the_snapshot_lacks_is_deleted_only_with_it() {
    let world = backed_up(Wal::Absent).await;
    world.files.write("/src/data/new.db", database("new"));
    world.files.write("/src/data/new.db-notes", "sorts between the database and its WAL");
    world.files.write("/src/data/new.db-wal", wal("new"));
    let mut excluding = in_place(&world, OverwritePolicy::Always);
    excluding.options.selection.exclude = vec!["new.db".into()];
    assert!(mirror(&world, excluding).await);
    assert!(exists(&world, "/src/data/new.db-wal"));

    assert!(mirror(&world, in_place(&world, OverwritePolicy::Always)).await);
    assert!(!exists(&world, "/src/data/new.db-wal"));
}

#[tokio::test]
async fn deletion_covers_a_stale_journal_in_a_target_of_another_case() {
    let world = backed_up(Wal::Absent).await;
    world.files.write("/C:/Out/data/app.db-wal", wal("new"));
    world.files.set_system(System::Windows);
    let into = |target: &str| job(&world, Some("/src"), target, OverwritePolicy::Always);
    let plan = repo::plan_deletion(world.context.clone(), into("/C:/out"), BTreeSet::new()).await.unwrap();
    // The file system in memory opens a whole path only in its exact case.
    let mut restored = restore(&world, into("/C:/Out")).await;
    restored.stale_journals[0].path = "/C:/out/data/app.db-wal".into();
    assert!(plan.resolves_all_problems(&restored));
}

#[tokio::test]
async fn database_that_a_power_failure_truncated_gets_its_journal() {
    for overwrite in [OverwritePolicy::Never, OverwritePolicy::IfNewer] {
        let mut world = World::new();
        let content = database(&"page".repeat(2000));
        world.files.write(DATABASE, content.clone());
        world.files.write(WAL, wal("old"));
        world.backup(&["/src"]).await;
        let mtime = world.files.metadata(Path::new(DATABASE)).unwrap().mtime;
        world.files.write(DATABASE, &content[..4096]);
        world.files.change(DATABASE, |found| found.mtime = mtime);
        world.files.unlink(WAL);

        assert_eq!(restore(&world, in_place(&world, overwrite)).await.problems.count, 0);
        assert_eq!(world.files.read(DATABASE), content);
        assert_eq!(world.files.read(WAL), wal("old"));
    }
}

#[tokio::test]
async fn empty_journal_that_is_kept_in_place_of_the_snapshots_is_reported() {
    for content in [Vec::new(), wal("")] {
        let world = backed_up(Wal::Present).await;
        world.files.unlink(DATABASE);
        world.files.write(WAL, content);
        // The second restore finds the database in place.
        for _ in 0..2 {
            assert_reported(&restore(&world, in_place(&world, OverwritePolicy::Never)).await, "is empty");
        }
    }
}

#[tokio::test]
async fn restore_of_one_database_file_names_the_wal_that_it_leaves_behind() {
    for has_wal in [true, false] {
        let world = backed_up(if has_wal { Wal::Present } else { Wal::Absent }).await;
        let progress = Arc::new(repo::RunProgress::default());
        let job = job(&world, Some(DATABASE), "/out", OverwritePolicy::Never);
        repo::restore(world.context.clone(), job, progress.clone()).await.unwrap();
        assert_eq!(progress.warnings().iter().any(|warning| warning.contains(WAL)), has_wal);
    }
}
