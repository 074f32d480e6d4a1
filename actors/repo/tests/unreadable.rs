//! Files and directories that become unreadable after they were backed up.

use std::{path::PathBuf, sync::Arc};

use protocol::{names::ObjectKey, replicated::SuspectObject, time::UnixMillis};
use repo::{BackupOutcome, BackupRules, BackupRun};

use crate::support::{START_MS, World, files::Happening, noise};

const SOURCE: &[&str] = &["/src"];
/// The start of the first backup. Each later one starts a second after its predecessor.
const FIRST: UnixMillis = UnixMillis(START_MS);

async fn back_up_with(world: &mut World, sources: &[&str], rules: BackupRules) -> BackupOutcome {
    let started = FIRST.plus_secs(world.history.len() as u64);
    let outcome = world.try_backup(BackupRun { started_at: started, rules, ..world.job(sources) }).await.unwrap();
    world.history.push(outcome.clone());
    outcome
}

async fn back_up(world: &mut World) -> BackupOutcome {
    back_up_with(world, SOURCE, BackupRules::default()).await
}

fn reported(outcome: &BackupOutcome) -> Vec<&str> {
    outcome.problems.listed.iter().map(|problem| &*problem.path).collect()
}

/// A page of a database, or a journal of that length.
fn page(generation: u8) -> Vec<u8> {
    vec![generation; 1024]
}

/// Restores the last snapshot, and returns the name and first byte of each file.
async fn generations(world: &World) -> Vec<String> {
    world.restore(Some("/src"), "/out").await.unwrap();
    let files = world.files.seen("/out").into_iter().filter(|(_, seen)| seen.data.len > 0);
    files.map(|(path, seen)| format!("{}={}", path.display(), seen.data.bytes()[0])).collect()
}

#[tokio::test]
async fn unreadable_entries_keep_their_version_and_date_in_every_backup() {
    let mut world = World::new();
    let paths = ["/src/broken", "/src/closed/a", "/src/closed/sub/b", "/src/denied", "/src/ghost", "/src/sound"];
    for (seed, path) in (0..).zip(paths) {
        world.files.write(path, noise(seed, 200_000));
    }
    world.files.link("a", "/src/closed/link");
    back_up(&mut world).await;
    let before = world.files.seen("/src");

    for path in paths[..5].iter() {
        world.files.write(path, "changed");
    }
    world.files.when_read("/src/broken", u32::MAX, Happening::Breaks);
    for path in ["/src/closed", "/src/denied"] {
        world.files.deny(path);
    }
    world.files.unlink("/src/ghost");
    world.files.haunt("/src/ghost", u32::MAX);
    for _ in 0..3 {
        let outcome = back_up(&mut world).await;
        assert_eq!(reported(&outcome), ["/src/broken", "/src/closed", "/src/denied", "/src/ghost"]);
        assert!(outcome.problems.listed.iter().all(|problem| problem.reason.ends_with(&FIRST.utc())), "{outcome:?}");
        assert_eq!(
            (outcome.run_counts().files, outcome.run_counts().problems, outcome.shortfall.lapsed_paths),
            (1, 6, 4)
        );
    }

    let restored = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(world.files.seen("/out"), before);
    let older = ["broken", "closed", "denied", "ghost"].map(|name| (PathBuf::from("/out").join(name), FIRST));
    assert_eq!((restored.older_entries.files, &restored.older_entries.listed[..]), (5, &older[..]));
    for (path, target, named) in [("/src/closed/sub", "/sub", "/sub"), ("/src/closed/a", "/one", "/one/a")] {
        assert_eq!(world.restore(Some(path), target).await.unwrap().older_entries.listed, [(named.into(), FIRST)]);
    }
    assert_eq!(world.restore(Some("/src/sound"), "/sound").await.unwrap().older_entries.listed, []);
}

#[tokio::test]
async fn file_whose_data_contradicts_its_size_keeps_its_version() {
    let mut world = World::new();
    let write = |world: &World, name: &str, generation: u8, claimed: u64| {
        let path = format!("/src/{name}");
        world.files.write(&path, page(generation));
        world.files.change(&path, |metadata| metadata.len = claimed);
    };
    write(&world, "cut", 1, 1024);
    write(&world, "overstated", 1, 4096);
    write(&world, "zero", 1, 1024);
    assert_eq!(reported(&back_up(&mut world).await), ["/src/overstated"]);

    for generation in [2, 3] {
        world.files.write("/src/cut", [generation; 100]);
        world.files.change("/src/cut", |metadata| metadata.len = 1024);
        write(&world, "overstated", generation, 4096);
        write(&world, "zero", generation, 0);
        let outcome = back_up(&mut world).await;
        assert_eq!(reported(&outcome), ["/src/cut", "/src/overstated", "/src/zero"]);
        assert!(outcome.problems.listed[0].reason.starts_with("only 100 of its 1024 bytes"), "{outcome:?}");
        assert_eq!(outcome.shortfall.kept_files, 2);
    }
    assert_eq!(generations(&world).await, ["cut=1", "overstated=3", "zero=1"]);
}

#[tokio::test]
async fn kept_entries_end_when_they_are_deleted_or_excluded() {
    let mut world = World::new();
    for name in ["closed/a.tmp", "closed/b", "denied", "z"] {
        world.files.write(format!("/src/{name}"), [1]);
    }
    back_up(&mut world).await;
    world.files.write("/src/denied", [2]);
    for path in ["/src/closed", "/src/denied"] {
        world.files.deny(path);
    }
    assert_eq!(back_up(&mut world).await.shortfall.kept_files, 3);

    world.files.unlink("/src/denied");
    back_up_with(&mut world, SOURCE, BackupRules { patterns: vec!["*.tmp".into()], ..BackupRules::default() }).await;
    assert_eq!(generations(&world).await, ["closed/b=1", "z=1"]);
}

#[tokio::test]
async fn source_below_an_unlistable_directory_is_still_read() {
    let mut world = World::new();
    let paths = ["a", "m/inner/new", "m/other", "z"].map(|name| format!("/src/closed/{name}"));
    for path in &paths {
        world.files.write(path, [1]);
    }
    let sources = ["/src", "/src/closed/m/inner"];
    back_up_with(&mut world, &sources, BackupRules::default()).await;
    for path in &paths {
        world.files.write(path, [2]);
    }
    world.files.deny("/src/closed");
    back_up_with(&mut world, &sources, BackupRules::default()).await;
    assert_eq!(generations(&world).await, ["closed/a=1", "closed/m/inner/new=2", "closed/m/other=1", "closed/z=1"]);
}

#[tokio::test]
async fn locked_directory_is_kept_and_is_current_again_once_it_is_unlocked() {
    const ENCRYPTED: u32 = 0x800;
    const ENCODED: &str = "/src/ada/AAAAAAAAAAAgLmVyc2F0ei1uYW1lLTAx";
    let mut world = World::new();
    world.files.write("/src/ada/letter", [1]);
    world.files.native("/src/ada", |native| native.flags = ENCRYPTED);
    // An unlocked directory may have such names too.
    world.files.write("/src/hashes/0123456789abcdef0123456789abcdef", [1]);
    world.files.native("/src/hashes", |native| native.flags = ENCRYPTED);
    assert_eq!(back_up(&mut world).await.problems.count, 0);

    world.files.rename("/src/ada/letter".as_ref(), ENCODED.as_ref()).unwrap();
    world.files.native(ENCODED, |native| native.lacks_key = true);
    let locked = back_up(&mut world).await;
    assert!(locked.problems.listed[0].reason.contains("encrypted and locked"), "{locked:?}");
    assert_eq!(generations(&world).await, ["ada/letter=1", "hashes/0123456789abcdef0123456789abcdef=1"]);

    world.files.native(ENCODED, |native| native.lacks_key = false);
    world.files.rename(ENCODED.as_ref(), "/src/ada/letter".as_ref()).unwrap();
    let unlocked = back_up(&mut world).await;
    assert_eq!((unlocked.problems.count, unlocked.stats.files_unchanged), (0, 2));
    assert_eq!(world.restore(Some("/src"), "/later").await.unwrap().older_entries.listed, []);
}

#[tokio::test]
async fn database_and_its_journals_have_one_age() {
    let mut world = World::new();
    let write = |world: &World, names: &[&str], generation| {
        for name in names {
            world.files.write(format!("/src/{name}"), page(generation));
        }
    };
    write(&world, &["a", "a-between", "a-wal", "b", "b-wal", "c", "d", "d-wal", "e", "e-wal"], 1);
    back_up(&mut world).await;

    // The journal of an unreadable database has changed (a), has gone (b) or is new (c).
    write(&world, &["a", "a-between", "a-wal", "b", "c", "c-wal"], 2);
    world.files.unlink("/src/b-wal");
    // The database of an unreadable journal has changed (d) or has not (e).
    write(&world, &["d", "d-wal", "e-wal"], 2);
    for name in ["a", "b", "c", "d-wal", "e-wal"] {
        world.files.deny(format!("/src/{name}"));
    }
    for _ in 0..2 {
        let outcome = back_up(&mut world).await;
        assert_eq!(reported(&outcome), ["/src/a", "/src/b", "/src/c", "/src/c-wal", "/src/d-wal", "/src/e-wal"]);
    }
    let expected = ["a=1", "a-between=2", "a-wal=1", "b=1", "b-wal=1", "c=1", "d=2", "e=1", "e-wal=1"];
    assert_eq!(generations(&world).await, expected);
}

#[tokio::test]
async fn kept_version_comes_from_the_complete_parent_and_outlasts_pauses() {
    let mut world = World::new();
    world.files.write("/src/a", page(1));
    world.files.write("/src/big", vec![1; 13 << 20]);
    world.files.write("/src/closed/file", page(1));
    back_up(&mut world).await;

    // An abandoned backup has a newer database with a journal.
    for path in ["/src/a", "/src/a-wal"] {
        world.files.write(path, page(2));
    }
    world.files.write("/src/big", [vec![2], noise(1, 13 << 20)].concat());
    let part = world.try_backup(BackupRun { part_bytes_max: 1, ..world.job(SOURCE) }).await.unwrap();
    assert!(!part.commit_facts.complete);
    world.history.push(part);

    world.objects.accept_repeats.store(true, std::sync::atomic::Ordering::SeqCst);
    world.files.write("/src/a", page(3));
    for path in ["/src/a", "/src/closed"] {
        world.files.deny(path);
    }
    let mut checkpoint = None;
    while !world.history.last().unwrap().commit_facts.complete {
        let part = world.go_on(BackupRun { part_bytes_max: 1, ..world.job(SOURCE) }, &mut checkpoint).await.unwrap();
        world.history.push(part);
    }
    assert_eq!(generations(&world).await, ["a=1", "big=2", "closed/file=1"]);
}

#[tokio::test]
async fn damaged_previous_version_is_not_kept() {
    let mut world = World::new();
    world.files.write("/src/file", noise(1, 200_000));
    back_up(&mut world).await;
    world.files.write("/src/file", "changed");
    world.files.deny("/src/file");

    let packs = world.objects.paths("/pack/");
    let data = packs.iter().max_by_key(|path| world.objects.whole(path).len()).unwrap();
    let mut job = world.job(SOURCE);
    job.lease.view.epoch = 1;
    job.lease.view.suspects =
        vec![SuspectObject { name: data.parse::<ObjectKey>().unwrap().name, epoch: 1, is_segment: false }];
    let outcome = repo::backup(world.context.clone(), job, &mut None, Arc::default()).await.unwrap();
    assert_eq!((outcome.stats.files, outcome.problems.count), (0, 1));
    assert!(outcome.problems.listed[0].reason.contains("previous version is damaged"), "{outcome:?}");
    let commit = repo::load_snapshot(&world.context, outcome.commit_facts.object).await.unwrap().commit;
    assert_eq!(commit.coverage.emptied.len(), 1, "retention is to hold the earlier snapshots");
}

#[tokio::test]
async fn unreadable_sources_are_kept_and_a_deleted_one_is_not() {
    let mut world = World::new();
    for name in ["closed/file", "deleted", "denied", "sound"] {
        world.files.write(format!("/src/{name}"), [1]);
    }
    let sources = ["/src/closed", "/src/deleted", "/src/denied", "/src/sound"];
    back_up_with(&mut world, &sources, BackupRules::default()).await;
    world.files.write("/src/denied", [2]);
    world.files.unlink("/src/deleted");
    for path in ["/src/closed", "/src/denied"] {
        world.files.deny(path);
    }
    let outcome = back_up_with(&mut world, &sources, BackupRules::default()).await;
    assert_eq!(reported(&outcome), sources[..3]);
    assert_eq!(generations(&world).await, ["closed/file=1", "denied=1", "sound=1"]);
}

#[tokio::test]
async fn entry_without_earlier_contents_is_reported_and_is_no_lapse() {
    let mut world = World::new();
    world.files.write("/src/sound", [1]);
    world.files.dir("/src/was-empty");
    back_up(&mut world).await;
    world.files.write("/src/new", [1]);
    for path in ["/src/new", "/src/was-empty"] {
        world.files.deny(path);
    }
    let outcome = back_up(&mut world).await;
    assert_eq!(reported(&outcome), ["/src/new", "/src/was-empty"]);
    assert_eq!((outcome.shortfall.lapsed_paths, outcome.shortfall.kept_files), (0, 0));
}

#[tokio::test]
async fn every_listed_name_that_is_not_found_is_kept_unless_it_was_deleted() {
    let mut world = World::new();
    let names = [("a-deleted", 1), ("b", u32::MAX), ("c", u32::MAX), ("d", u32::MAX)];
    for (name, _) in names {
        world.files.write(format!("/src/{name}"), [1]);
    }
    back_up(&mut world).await;
    for (name, listings) in names {
        world.files.unlink(format!("/src/{name}"));
        world.files.haunt(format!("/src/{name}"), listings);
    }
    assert_eq!(reported(&back_up(&mut world).await), ["/src/b", "/src/c", "/src/d"]);
    assert_eq!(generations(&world).await, ["b=1", "c=1", "d=1"]);
}

#[tokio::test]
async fn kept_database_keeps_each_journal_that_is_not_excluded() {
    let mut world = World::new();
    let names = ["a", "a-journal", "a-wal", "b", "b-wal"];
    for name in names {
        world.files.write(format!("/src/{name}"), page(1));
    }
    back_up(&mut world).await;
    for name in names {
        world.files.write(format!("/src/{name}"), page(2));
    }
    for path in ["/src/a", "/src/b"] {
        world.files.deny(path);
    }
    back_up_with(&mut world, SOURCE, BackupRules { patterns: vec!["b-wal".into()], ..BackupRules::default() }).await;
    assert_eq!(generations(&world).await, ["a=1", "a-journal=1", "a-wal=1", "b=1"]);
}

#[tokio::test]
async fn file_that_is_truncated_while_it_is_read_is_stored_anew() {
    let mut world = World::new();
    world.files.write("/src/log", page(1));
    back_up(&mut world).await;
    world.files.write("/src/log", page(2));
    world.files.when_read("/src/log", 1, Happening::Shrinks(100));
    assert_eq!(back_up(&mut world).await.shortfall.kept_files, 0);
    assert_eq!(generations(&world).await, ["log=2"]);
}
