//! Backups of a machine in use: files that grow, and mounts that hang.

use std::sync::{Arc, Mutex};

use protocol::{limits, replicated::TornPaths};
use repo::{BackupRules, BackupRun, RunProgress};

use crate::support::{World, files::Happening, noise};

/// Writes a short file, and a sparse one that is too long for ordinary retries.
fn write_logs(world: &World) {
    world.files.write("/src/short", noise(1, 50_000));
    world.files.write_sparse("/src/long", 65 << 20, &[(0, noise(2, 100_000)), (64 << 20, noise(3, 1 << 20))]);
}

#[tokio::test]
async fn file_that_is_only_appended_to_is_no_problem() {
    let mut world = World::new();
    write_logs(&world);
    for path in ["/src/short", "/src/long"] {
        world.files.when_read(path, u32::MAX, Happening::Grows(100));
    }
    let outcome = world.backup(&["/src"]).await;
    assert_eq!(outcome.problems.count, 0, "{:?}", outcome.problems);
    world.restore(Some("/src"), "/out").await.unwrap();
    for (name, len) in [("short", 50_000), ("long", 65 << 20)] {
        let restored = world.files.read(format!("/out/{name}"));
        assert!(restored.len() >= len && world.files.read(format!("/src/{name}")).starts_with(&restored), "{name}");
    }
}

#[tokio::test]
async fn file_that_grows_and_is_rewritten_is_a_problem() {
    let mut world = World::new();
    write_logs(&world);
    for path in ["/src/short", "/src/long"] {
        world.files.when_read(path, u32::MAX, Happening::GrowsAndChanges);
    }
    let outcome = world.backup(&["/src"]).await;
    assert_eq!((outcome.problems.count, outcome.stats.files), (2, 2), "{:?}", outcome.problems);
}

#[tokio::test]
async fn large_busy_file_is_read_once_and_its_restore_warns() {
    let mut world = World::new();
    world.files.write("/src/quiet/note", "text");
    world.files.write_sparse("/src/database", 9 << 20, &[(0, noise(1, 100_000))]);
    let now = (world.context.clock.now().0 / 1000).cast_signed();
    // The file is never seen to pause, because its change time lies behind all rounds.
    world.files.change("/src/database", |metadata| metadata.ctime.secs = now + 50);
    let files = world.files.clone();
    world.files.on_call(move |_, _| files.change("/src/database", |metadata| metadata.mtime.secs += 1));
    assert_eq!(world.backup(&["/src"]).await.problems.count, 1);
    assert_eq!(world.files.opens(), 2);
    let torn = world.restore(Some("/src"), "/all").await.unwrap().flaws.torn.paths;
    assert_eq!(torn, ["/src/database"]);
    assert_eq!(world.restore(Some("/src/quiet"), "/part").await.unwrap().flaws.count, 0);
}

#[tokio::test]
async fn change_during_the_scan_of_mappings_does_not_tear_a_file() {
    let mut world = World::new();
    world.files.write("/src/file", "before");
    let now = (world.context.clock.now().0 / 1000).cast_signed();
    world.files.change("/src/file", |metadata| metadata.ctime.secs = now - 60);
    world.files.when_mappings_are_scanned(|files| files.write("/src/file", "after the scan"));
    let outcome = world.backup(&["/src"]).await;
    assert_eq!((outcome.stats.bytes_source, world.files.opens()), (14, 1));
}

/// Rules with these settings for the whole machine.
pub fn machine_wide(rules: BackupRules) -> BackupRules {
    BackupRules { path_rules: vec![("/".into(), rules)], ..BackupRules::default() }
}

#[tokio::test]
async fn allowed_inconsistency_is_not_reported_and_the_file_is_read_again() {
    let mut world = World::new();
    for path in ["/src/metrics/a", "/src/metrics/ledger", "/src/other"] {
        world.files.write(path, "text");
        world.files.when_read(path, u32::MAX, Happening::Touched);
    }
    let allow_inconsistent = vec!["/src/metrics".into(), "!ledger".into()];
    let rules = machine_wide(BackupRules { allow_inconsistent, ..BackupRules::default() });
    let outcome = world.try_backup(BackupRun { rules, ..world.job(&["/src"]) }).await.unwrap();
    let reported: Vec<&str> = outcome.problems.listed.iter().map(|problem| &*problem.path).collect();
    assert_eq!(reported, ["/src/metrics/ledger", "/src/other"]);
    world.history.push(outcome);
    assert_eq!(world.backup(&["/src"]).await.stats.files_unchanged, 0);
}

/// Backs up `/src`, and returns the number of torn files and the torn paths of the commit.
async fn back_up_torn(world: &mut World) -> (u64, TornPaths) {
    let outcome = world.try_backup(world.job(&["/src"])).await.unwrap();
    world.history.push(outcome.clone());
    let commit = repo::load_snapshot(&world.context, outcome.commit_facts.object).await.unwrap().commit;
    (outcome.problems.torn.count, commit.torn_paths.clone())
}

#[tokio::test]
async fn commit_names_a_torn_file_until_it_is_read_consistently() {
    let mut world = World::new();
    // These fill the list of problems before the walk reaches the torn file.
    for number in 0..limits::PROBLEMS_NAMED_MAX {
        let path = format!("/src/denied/{number}");
        world.files.write(&path, "text");
        world.files.deny(&path);
    }
    world.files.write("/src/image", "text");
    world.files.when_read("/src/image", u32::MAX, Happening::Touched);
    let (count, paths) = back_up_torn(&mut world).await;
    assert_eq!(count, 1);
    assert!(matches!(&paths, TornPaths::Listed(digests) if digests.len() == 1), "{paths:?}");

    world.files.when_read("/src/image", 0, Happening::Touched);
    assert_eq!(back_up_torn(&mut world).await, (0, TornPaths::default()));
}

#[tokio::test]
async fn torn_file_that_becomes_unreadable_stays_torn() {
    let mut world = World::new();
    world.files.write("/src/image", "text");
    world.files.when_read("/src/image", u32::MAX, Happening::Touched);
    let (_, paths) = back_up_torn(&mut world).await;
    assert!(!paths.is_empty());

    world.files.deny("/src/image");
    assert_eq!(back_up_torn(&mut world).await, (0, paths));
}

#[tokio::test]
async fn always_read_finds_changes_that_leave_the_times_alone() {
    for (patterns, expected) in [
        (&[][..], ["old", "old"]),
        (&["*.hc"], ["new", "old"]),
        (&["*"], ["new", "new"]),
        (&["/src/vault/"], ["new", "new"]),
        (&["*", "!*.hc"], ["old", "new"]),
    ] {
        let mut world = World::new();
        let names = ["disk.hc", "note"];
        for name in &names {
            world.files.write(format!("/src/vault/{name}"), "old");
        }
        world.backup(&["/src"]).await;
        for name in &names {
            world.files.store(format!("/src/vault/{name}"), 0, b"new");
        }
        let always_read = patterns.iter().map(ToString::to_string).collect();
        let rules = machine_wide(BackupRules { always_read, ..BackupRules::default() });
        let outcome = world.try_backup(BackupRun { rules, ..world.job(&["/src"]) }).await.unwrap();
        world.history.push(outcome);
        world.restore(Some("/src/vault"), "/out").await.unwrap();
        assert_eq!(
            names.map(|name| world.files.read(format!("/out/{name}"))),
            expected.map(str::as_bytes),
            "{patterns:?}"
        );
    }
}

#[tokio::test]
async fn always_read_applies_to_a_later_hard_link_and_reads_it_once() {
    let mut world = World::new();
    world.files.write("/src/a", "old");
    for link in ["/src/b.hc", "/src/c.hc"] {
        world.files.hard_link("/src/a".as_ref(), link.as_ref()).unwrap();
    }
    world.backup(&["/src"]).await;
    let opens = world.files.opens();
    let rules = machine_wide(BackupRules { always_read: vec!["*.hc".into()], ..BackupRules::default() });
    world.try_backup(BackupRun { rules, ..world.job(&["/src"]) }).await.unwrap();
    assert_eq!(world.files.opens() - opens, 1);
}

#[tokio::test]
async fn excluded_path_is_not_touched() {
    let patterns = |pattern: &str| BackupRules { patterns: vec![pattern.into()], ..BackupRules::default() };
    for (rules, ignore_file) in [
        (patterns("nas"), ""),
        (patterns("/src/nas/"), ""),
        (BackupRules { path_rules: vec![("/".into(), patterns("/src/nas"))], ..BackupRules::default() }, ""),
        (BackupRules { one_file_system: true, ..BackupRules::default() }, ""),
        (BackupRules::default(), "nas/"),
    ] {
        let world = World::new();
        world.files.write("/src/.nuthatchignore", ignore_file);
        world.files.write("/src/nas/file", "remote");
        world.files.change("/src/nas", |metadata| metadata.device = 8);
        world.files.on_access("/src/nas", || unreachable!("the excluded mount was touched"));
        let job = BackupRun { rules, ..world.job(&["/src"]) };
        let files = world.context.files.clone();
        let blocking = &*world.context.blocking;
        repo::estimate_size(files, blocking, &job.sources, &job.rules, &RunProgress::default()).await;
        let stats = world.try_backup(job).await.unwrap().stats;
        assert_eq!((stats.files, stats.excluded), (1, 1));
    }
}

#[tokio::test]
async fn progress_names_the_path_that_is_being_accessed() {
    let world = World::new();
    let progress = Arc::new(RunProgress::default());
    let seen = Arc::new(Mutex::new(Vec::new()));
    world.files.write("/src/nas/file", "remote");
    let watched = progress.clone();
    let record = seen.clone();
    world.files.on_access("/src/nas", move || record.lock().unwrap().push(watched.last_access().path));
    repo::backup(world.context.clone(), world.job(&["/src"]), &mut None, progress.clone()).await.unwrap();
    let seen = seen.lock().unwrap();
    assert!(!seen.is_empty() && seen.iter().all(|path| path.ends_with("src/nas")), "{seen:?}");
    assert!(progress.last_access().path.as_os_str().is_empty());
}
