//! Programs that rename, move and compact files while the walk runs.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use env::{
    Clock as _, Files,
    files::{Directory, FileTime, Kind, OnlineCopyEnd},
};
use repo::{BackupOutcome, BackupRules, BackupRun, CancellationToken, RepoError, RepoErrorKind};
use testkit::FakeClock;

use crate::{
    live_files::machine_wide,
    support::{World, files::MemoryFiles, noise},
};

type Contents = BTreeMap<PathBuf, Vec<u8>>;

/// A program whose changes set the times as a real file system does.
#[derive(Clone)]
struct Program {
    files: Arc<MemoryFiles>,
    clock: Arc<FakeClock>,
}

impl Program {
    fn touch(&self, path: impl AsRef<Path>, is_modified: bool) {
        self.clock.advance_ms(1);
        let ms = self.clock.now().0;
        let now = FileTime { secs: (ms / 1000).cast_signed(), nanos: (ms % 1000) as u32 * 1_000_000 + 1 };
        self.files.change(path, |metadata| {
            metadata.ctime = now;
            metadata.mtime = if is_modified { now } else { metadata.mtime };
        });
    }

    fn touch_parent(&self, path: &str) {
        self.touch(Path::new(path).parent().unwrap(), true);
    }

    fn write(&self, path: &str, data: impl Into<Vec<u8>>) {
        let is_new = self.files.metadata(path.as_ref()).is_err();
        self.files.write(path, data);
        self.touch(path, true);
        if is_new {
            self.files.change(path, |metadata| metadata.birth = Some(metadata.ctime));
            self.touch_parent(path);
        }
    }

    fn append(&self, path: &str, data: &[u8]) {
        self.write(path, [&self.files.read(path), data].concat());
    }

    fn rename(&self, from: &str, to: &str) {
        self.files.relocate(from, Some(to));
        self.touch(to, false);
        self.touch_parent(from);
        self.touch_parent(to);
    }

    fn delete(&self, path: &str) {
        self.files.relocate(path, None);
        self.touch_parent(path);
    }
}

fn world() -> World {
    let world = World::new();
    for path in ["/src/a/deep/file", "/src/m/trigger", "/src/photos/2024/one", "/src/z/deep/two", "/src/z/stays"] {
        world.files.write(path, path);
    }
    world
}

/// Calls `step` before each call that reaches the file system, with the number of that call.
fn run_program(world: &World, step: impl Fn(&Program, usize, &str, &Path) + Send + Sync + 'static) {
    let program = Program { files: world.files.clone(), clock: world.clock.clone() };
    let calls = AtomicUsize::new(0);
    world.files.on_call(move |method, path| step(&program, calls.fetch_add(1, Ordering::SeqCst), method, path));
}

/// Runs a program once, when the walk has read `/src/a` and has not come to `/src/photos`.
fn run_halfway(world: &World, program: impl FnOnce(&Program) + Send + 'static) {
    let program = Mutex::new(Some(program));
    run_program(world, move |files, _, method, path| {
        if (method, path) == ("stat", Path::new("/src/m/trigger"))
            && let Some(program) = program.lock().unwrap().take()
        {
            program(files);
        }
    });
}

fn contents(files: &MemoryFiles, root: &str) -> Contents {
    let seen = files.seen(root).into_iter().filter(|(_, seen)| seen.kind == Kind::File);
    seen.map(|(path, seen)| (path, seen.data.bytes())).collect()
}

/// Stops the program, restores the last snapshot, and checks its totals.
async fn restored(world: &World) -> Contents {
    world.files.on_call(|_, _| ());
    world.files.relocate("/out", None);
    assert_eq!(world.restore(Some("/src"), "/out").await.unwrap().problems.count, 0);
    let restored = contents(&world.files, "/out");
    let stats = world.history.last().unwrap().stats;
    let bytes: usize = restored.values().map(Vec::len).sum();
    let directories = world.files.seen("/out").len() - restored.len() + 1;
    assert_eq!(
        (stats.files, stats.bytes_source, stats.directories),
        (restored.len() as u64, bytes as u64, directories as u64)
    );
    restored
}

fn problem_paths(outcome: &BackupOutcome) -> Vec<&str> {
    assert_eq!(outcome.problems.count, outcome.problems.listed.len() as u64);
    outcome.problems.listed.iter().map(|problem| &*problem.path).collect()
}

#[tokio::test]
async fn entry_that_moves_during_the_walk_is_stored_under_its_new_name() {
    for (from, to) in [
        ("/src/photos", "/src/images"),
        ("/src/photos", "/src/zoo"),
        ("/src/photos", "/src/a/deep/photos"),
        ("/src/z/deep", "/src/a/inner"),
        ("/src/z/deep/two", "/src/a/deep/two"),
        ("/src/a", "/src/z/deep/a"),
    ] {
        for has_parent in [false, true] {
            let mut world = world();
            if has_parent {
                world.backup(&["/src"]).await;
            }
            run_halfway(&world, move |program| program.rename(from, to));
            assert_eq!(problem_paths(&world.backup(&["/src"]).await), [""; 0]);
            assert_eq!(restored(&world).await, contents(&world.files, "/src"), "{from} to {to}");
        }
    }
}

#[tokio::test]
async fn data_that_moves_into_a_distant_old_file_is_stored() {
    let mut world = world();
    run_halfway(&world, |program| {
        program.append("/src/a/deep/file", &program.files.read("/src/z/deep/two"));
        program.write("/src/z/deep/two", "");
    });
    assert_eq!(problem_paths(&world.backup(&["/src"]).await), [""; 0]);
    assert_eq!(restored(&world).await, contents(&world.files, "/src"));
}

#[tokio::test]
async fn later_round_keeps_the_problems_and_counts_of_what_it_does_not_change() {
    let world = world();
    for path in ["/src/a/denied", "/src/a/deep/denied", "/src/a/deep/skip.tmp", "/src/a/skip.tmp"] {
        world.files.write(path, path);
    }
    world.files.deny("/src/a/denied");
    world.files.deny("/src/a/deep/denied");
    run_halfway(&world, |program| program.rename("/src/z/stays", "/src/a/deep/stays"));
    let rules = BackupRules { patterns: vec!["*.tmp".into()], ..BackupRules::default() };
    let outcome = world.try_backup(BackupRun { rules, ..world.job(&["/src"]) }).await.unwrap();
    assert_eq!(problem_paths(&outcome), ["/src/a/deep/denied", "/src/a/denied"]);
    assert_eq!((outcome.stats.files, outcome.stats.excluded), (5, 2));
}

/// One step of a store that writes segments, merges them, and names the current ones in a manifest.
fn compact(program: &Program, step: usize) {
    let generation = step / 3 + 1;
    let segment = |generation: usize| format!("/src/{}/deep/segment{generation}", ["a", "z"][generation % 2]);
    match step % 3 {
        0 => program.write(&segment(generation), noise(generation as u64, 20_000)),
        1 => program.write("/src/m/manifest", format!("{generation:6}")),
        _ => program.delete(&segment(generation - 1)),
    }
}

fn world_with_store() -> World {
    let world = world();
    world.files.write("/src/a/deep/segment0", noise(0, 20_000));
    world.files.write("/src/m/manifest", format!("{:6}", 0));
    world
}

#[tokio::test]
async fn program_that_pauses_is_stored_at_one_moment() {
    for seed in 0..120 {
        let mut world = world_with_store();
        if seed % 2 == 1 {
            world.backup(&["/src"]).await;
        }
        let moments = Arc::new(Mutex::new(vec![contents(&world.files, "/src")]));
        let recorded = moments.clone();
        let dice = noise(seed, 40 + 3 * seed as usize);
        run_program(&world, move |program, call, _, _| {
            if dice.get(call).is_some_and(|byte| *byte < 20) {
                let mut moments = recorded.lock().unwrap();
                compact(program, moments.len() - 1);
                moments.push(contents(&program.files, "/src"));
            }
        });
        assert_eq!(problem_paths(&world.backup(&["/src"]).await), [""; 0], "seed {seed}");
        let restored = restored(&world).await;
        assert!(moments.lock().unwrap().contains(&restored), "seed {seed}: {:?}", restored.keys());
    }
}

#[tokio::test]
async fn later_rounds_need_no_cache_and_outlast_their_leases() {
    for end_at_call in (0..260).step_by(7) {
        let mut world = world_with_store();
        world.context.cache = testkit::env(Arc::default()).cache;
        world.objects.accept_repeats.store(true, Ordering::SeqCst);
        let end_part = CancellationToken::new();
        let first_part = end_part.clone();
        run_program(&world, move |program, call, _, _| {
            if call == end_at_call {
                first_part.cancel();
            }
            if call % 20 == 0 && call < 180 {
                compact(program, call / 20);
            }
        });
        let mut checkpoint = None;
        let mut run = BackupRun { end_part, ..world.job(&["/src"]) };
        while !world.history.last().is_some_and(|outcome| outcome.commit_facts.complete) {
            let outcome = world.go_on(run, &mut checkpoint).await.unwrap();
            world.history.push(outcome);
            run = world.job(&["/src"]);
        }
        assert_eq!(restored(&world).await, contents(&world.files, "/src"), "{end_at_call}");
        assert!(world.verify_all_data().await.is_intact());
    }
}

#[tokio::test]
async fn lease_that_ends_while_a_round_waits_for_its_tree_is_made_up_for() {
    let mut world = world();
    world.context.cache = testkit::env(Arc::default()).cache;
    run_halfway(&world, |program| program.rename("/src/z/deep", "/src/a/inner"));
    *world.objects.fail_put_from.lock().unwrap() = Some((0, RepoError::new(RepoErrorKind::Fenced, "too late")));
    let mut checkpoint = None;
    assert_eq!(world.go_on(world.job(&["/src"]), &mut checkpoint).await.unwrap_err().kind, RepoErrorKind::Fenced);

    *world.objects.fail_put_from.lock().unwrap() = None;
    let outcome = world.go_on(world.job(&["/src"]), &mut checkpoint).await.unwrap();
    world.history.push(outcome);
    assert_eq!(restored(&world).await, contents(&world.files, "/src"));
}

#[tokio::test]
async fn directory_that_never_pauses_is_reported_alone_unless_the_policy_allows_it() {
    for (allowed, problems) in [(&[][..], &["/src/z/deep"][..]), (&["/src/z/deep"], &[])] {
        let world = world();
        world.files.write("/src/z/deep/0", "data");
        run_program(&world, |program, call, _, _| {
            program.write(&format!("/src/z/deep/{}", call + 1), "data");
            program.delete(&format!("/src/z/deep/{call}"));
            if call % 100 == 0 {
                program.write("/src/a/deep/file", call.to_string());
            }
        });
        let allow_inconsistent = allowed.iter().map(|pattern| (*pattern).into()).collect();
        let rules = machine_wide(BackupRules { allow_inconsistent, ..BackupRules::default() });
        let outcome = world.try_backup(BackupRun { rules, ..world.job(&["/src"]) }).await.unwrap();
        assert_eq!(problem_paths(&outcome), problems);
        assert!(outcome.problems.listed.iter().all(|problem| problem.is_torn()));
    }
}

#[tokio::test]
async fn directory_whose_files_are_renamed_without_a_pause_has_them_all_even_if_it_is_reported() {
    let mut reported_count = 0;
    // At a higher rate, the last files of the listing never keep a name until the walk comes to them.
    for calls_per_move in [15, 20, 30, 50] {
        let mut world = world();
        let count = 40;
        for number in 0..count {
            world.files.write(format!("/src/z/deep/{number}-0"), "m".repeat(number + 1));
        }
        let before = contents(&world.files, "/src");
        run_program(&world, move |program, call, _, _| {
            let (turn, number) = (call / calls_per_move / count, call / calls_per_move * 17 % count);
            if call % calls_per_move == 0 {
                program.rename(&format!("/src/z/deep/{number}-{turn}"), &format!("/src/z/deep/{number}-{}", turn + 1));
            }
        });
        let outcome = world.backup(&["/src"]).await;
        reported_count += usize::from(problem_paths(&outcome) == ["/src/z/deep"]);
        let restored = restored(&world).await;
        assert!(before.values().all(|data| restored.values().any(|other| other == data)), "{calls_per_move}");
    }
    assert!(reported_count > 0);
}

#[tokio::test]
async fn file_that_is_renamed_in_an_allowed_directory_is_stored() {
    let mut world = world();
    world.files.write("/src/m/unread", "message");
    run_halfway(&world, |program| program.rename("/src/m/unread", "/src/m/read"));
    let rules = machine_wide(BackupRules { allow_inconsistent: vec!["/src/m".into()], ..BackupRules::default() });
    let outcome = world.try_backup(BackupRun { rules, ..world.job(&["/src"]) }).await.unwrap();
    assert_eq!(problem_paths(&outcome), [""; 0]);
    world.history.push(outcome);
    assert_eq!(restored(&world).await, contents(&world.files, "/src"));
}

#[tokio::test]
async fn files_that_keep_moving_to_a_distant_directory_are_all_stored() {
    for calls_per_move in [3, 20, 45, 70] {
        let mut world = world();
        let count = 30;
        for number in 0..count {
            world.files.write(format!("/src/z/deep/photo{number}"), format!("photo {number}"));
        }
        let before = contents(&world.files, "/src");
        // Another program never lets the whole tree be quiet.
        run_program(&world, move |program, call, _, _| {
            program.write(&format!("/src/photos/2024/new{}", call / 50), "new");
            let number = call / calls_per_move;
            if call % calls_per_move == 0 && number < count {
                program.rename(&format!("/src/z/deep/photo{number}"), &format!("/src/a/deep/photo{number}"));
            }
        });
        let outcome = world.backup(&["/src"]).await;
        assert_eq!(problem_paths(&outcome), [""; 0]);
        let restored = restored(&world).await;
        assert!(before.values().all(|data| restored.values().any(|other| other == data)), "{calls_per_move}");
    }
}

#[tokio::test]
async fn busy_logs_cause_no_further_round() {
    let mut world = world();
    world.backup(&["/src"]).await;
    let before = world.files.listings();
    world.backup(&["/src"]).await;
    // The check of the sources lists `/src` too.
    assert_eq!(world.files.listings() - before, 8 + 1);

    run_program(&world, |program, _, _, _| {
        program.append("/src/a/deep/file", b"line\n");
        program.append("/src/z/stays", b"line\n");
    });
    let before = world.files.opens();
    assert_eq!(problem_paths(&world.backup(&["/src"]).await), [""; 0]);
    // A file that grows gets three attempts in one round.
    assert_eq!(world.files.opens() - before, 2 * 3);
}

#[tokio::test]
async fn log_that_was_emptied_into_a_nearby_file_and_has_grown_again_is_no_log() {
    let mut world = world();
    world.files.write("/src/a/table", "old");
    world.backup(&["/src"]).await;
    run_halfway(&world, |program| {
        program.write("/src/a/table", "new");
        program.write("/src/z/stays", "the records after the checkpoint");
    });
    assert_eq!(problem_paths(&world.backup(&["/src"]).await), [""; 0]);
    assert_eq!(restored(&world).await, contents(&world.files, "/src"));
}

#[tokio::test]
async fn busy_log_beside_a_directory_that_only_gains_files_is_no_problem() {
    let mut world = world();
    run_program(&world, |program, call, _, _| {
        program.append("/src/z/stays", b"line\n");
        if call % 10 == 0 && call < 4000 {
            program.write(&format!("/src/z/deep/upload{call}"), "data");
        }
    });
    assert_eq!(problem_paths(&world.backup(&["/src"]).await), [""; 0]);
}

#[tokio::test]
async fn data_that_leaves_for_a_directory_that_has_settled_is_stored() {
    for flush_at_listing in 8..14 {
        let mut world = world();
        let listings = AtomicUsize::new(0);
        // The files that come and go keep `/src/z/deep` from settling until its flush.
        run_program(&world, move |program, call, method, path| {
            if call == 0 {
                program.write("/src/a/deep/first", "makes the directory active");
            }
            if (method, path) != ("names", Path::new("/src/z/deep")) {
                return;
            }
            let listing = listings.fetch_add(1, Ordering::SeqCst);
            if listing < 2 * flush_at_listing {
                program.write(&format!("/src/z/deep/record{listing}"), "data");
            } else if listing == 2 * flush_at_listing {
                program.write("/src/a/deep/segment", "has the data of the log");
                program.delete("/src/z/deep/two");
            }
        });
        assert_eq!(problem_paths(&world.backup(&["/src"]).await), [""; 0]);
        assert_eq!(restored(&world).await, contents(&world.files, "/src"), "{flush_at_listing}");
    }
}

#[tokio::test]
async fn file_that_keeps_an_earlier_version_is_reported_if_its_journal_is_emptied() {
    let mut world = world();
    world.files.write("/src/a/wal", "records");
    let has_begun = Mutex::new(false);
    run_program(&world, move |program, call, _, path| {
        let mut has_begun = has_begun.lock().unwrap();
        if !*has_begun && path.starts_with("/src/m") {
            *has_begun = true;
            program.write("/src/a/wal", "");
            program.delete("/src/z/stays");
        }
        if *has_begun {
            program.write("/src/a/deep/file", format!("{call:9}"));
        }
    });
    assert_eq!(problem_paths(&world.backup(&["/src"]).await), ["/src/a/deep"]);
}

#[tokio::test]
async fn long_files_with_the_inode_numbers_of_an_earlier_mount_are_unchanged_in_each_round() {
    let mut world = world();
    for name in ["film1", "film2", "film3"] {
        world.files.write_sparse(format!("/src/z/{name}"), 200 << 20, &[]);
    }
    world.backup(&["/src"]).await;
    world.files.renumber_files(true);
    run_program(&world, |program, call, _, _| {
        if call % 10 == 0 && call < 400 {
            program.write(&format!("/src/z/new{call}"), "data");
        }
    });
    assert_eq!(problem_paths(&world.backup(&["/src"]).await), [""; 0]);
}

#[tokio::test]
async fn churn_of_excluded_files_beside_a_log_is_no_problem() {
    let world = world();
    world.files.write("/src/z/0.tmp", "");
    run_program(&world, |program, call, _, _| {
        program.append("/src/z/stays", b"line\n");
        program.rename(&format!("/src/z/{call}.tmp"), &format!("/src/z/{}.tmp", call + 1));
    });
    let rules = BackupRules { patterns: vec!["*.tmp".into()], ..BackupRules::default() };
    assert_eq!(problem_paths(&world.try_backup(BackupRun { rules, ..world.job(&["/src"]) }).await.unwrap()), [""; 0]);
}

#[tokio::test]
async fn mapped_file_is_torn_only_if_its_writer_never_pauses() {
    for (writes, problems) in [(usize::MAX, &["/src/z/stays"][..]), (150, &[])] {
        let mut world = world();
        let program = Program { files: world.files.clone(), clock: world.clock.clone() };
        program.write("/src/z/stays", [0; 8]);
        world.files.map("/src/z/stays", true);
        // Its other name is outside the sources.
        world.files.change("/src/z/stays", |metadata| metadata.links = 2);
        world.clock.advance_ms(10_000);
        run_program(&world, move |program, call, _, _| {
            if call < writes {
                program.files.store("/src/z/stays", 0, &call.to_le_bytes());
            }
        });
        assert_eq!(problem_paths(&world.backup(&["/src"]).await), problems);
    }
}

#[tokio::test]
async fn file_that_becomes_busy_after_its_reading_keeps_that_version() {
    let mut world = world();
    let has_begun = Mutex::new(false);
    run_program(&world, move |program, call, _, path| {
        let mut has_begun = has_begun.lock().unwrap();
        if !*has_begun && path.starts_with("/src/m") {
            *has_begun = true;
            program.delete("/src/z/stays");
        }
        if *has_begun {
            program.write("/src/a/deep/file", format!("{call:9}"));
        }
    });
    assert_eq!(problem_paths(&world.backup(&["/src"]).await), [""; 0]);
    assert_eq!(restored(&world).await[Path::new("a/deep/file")], b"/src/a/deep/file");
}

/// Files in which `/src/a` is an online copy, which gets a label when it ends.
struct WithOnlineCopy(Program);

impl Files for WithOnlineCopy {
    fn directory(&self, path: &Path) -> std::io::Result<Arc<dyn Directory>> {
        self.0.files.directory(path)
    }
    fn may_set_owner(&self) -> bool {
        true
    }
    fn mapped(&self) -> Option<std::collections::BTreeSet<u64>> {
        self.0.files.mapped()
    }
    fn is_in_online_copy(&self, path: &Path) -> bool {
        path.starts_with("/src/a")
    }
    fn end_online_copies(&self) -> OnlineCopyEnd {
        self.0.write("/src/a/label", "ended");
        self.0.write("/src/a/table", "after the end");
        self.0.delete("/src/a/dropped");
        self.0.write("/src/a/deep/late", "after the end");
        OnlineCopyEnd { revisit: vec!["/src/a".into()], problems: Vec::new() }
    }
}

#[tokio::test]
async fn online_copy_is_read_once_and_then_gets_its_last_files() {
    let mut world = world();
    let program = Program { files: world.files.clone(), clock: world.clock.clone() };
    world.context.files = Arc::new(WithOnlineCopy(program));
    world.files.write("/src/a/table", "before");
    world.files.write("/src/a/dropped", "before");
    run_program(&world, |program, call, _, _| {
        program.write("/src/a/deep/file", format!("{call:9}"));
        if call == 0 {
            program.delete("/src/z/stays");
        }
    });
    assert_eq!(problem_paths(&world.backup(&["/src"]).await), [""; 0]);
    let restored = restored(&world).await;
    assert!(restored.contains_key(Path::new("a/label")) && !restored.contains_key(Path::new("a/deep/late")));
    assert_eq!([&restored[Path::new("a/table")], &restored[Path::new("a/dropped")]], [b"before"; 2]);
}

#[tokio::test]
async fn file_with_frozen_times_is_read_within_a_month_and_a_container_at_once() {
    for (has_ctime, len, days_max) in [(false, 3000, Some(31)), (false, 512 << 10, Some(1)), (true, 512 << 10, None)] {
        let mut world = world();
        world.files.write("/src/z/vault", noise(1, len));
        world.files.renumber_files(true);
        if has_ctime {
            world.files.label("/src/a/deep/file", "user.label", "sets only the change time");
        }
        let mut day_read = None;
        let mut files_read = 0;
        for day in 0..=31 {
            let run = BackupRun { started_at: world.clock.now(), ..world.job(&["/src"]) };
            let outcome = world.try_backup(run).await.unwrap();
            files_read += outcome.stats.files - outcome.stats.files_unchanged;
            world.history.push(outcome);
            world.files.store("/src/z/vault", 0, b"changed");
            if restored(&world).await[Path::new("z/vault")].starts_with(b"changed") {
                day_read.get_or_insert(day);
            }
            world.clock.advance_ms(24 * 3600 * 1000);
        }
        assert!(day_read <= days_max && day_read.is_some() == days_max.is_some(), "{len}: {day_read:?}");
        // The first backup reads all six files, and each of the others has at most two turns.
        assert!(files_read <= 6 + 5 * 2 + 31, "{files_read}");
    }
}
