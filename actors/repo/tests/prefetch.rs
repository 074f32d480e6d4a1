//! The walk on a slow file system, where each call advances the monotonic clock.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use env::{Blocking, blocking::BlockingTask, files::FileTime};
use repo::{BackupRules, BackupRun, RunProgress};

use crate::support::{
    START_MS, World,
    files::{Happening, PROC},
    noise,
};

/// The way in which prefetching jobs run. Other jobs run inline.
#[derive(Clone, Copy, Debug)]
enum Pool {
    Inline,
    Threads,
    Exhausted,
}

thread_local! {
    static IS_WORKER: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

impl Blocking for Pool {
    fn start(&self, job: BlockingTask) {
        job();
    }

    fn start_prefetch(&self, job: BlockingTask) {
        let work = || {
            let was_worker = IS_WORKER.replace(true);
            job();
            IS_WORKER.set(was_worker);
        };
        match self {
            Self::Inline => work(),
            Self::Threads => drop(thread::Builder::new().spawn(work).unwrap()),
            Self::Exhausted => {}
        }
    }

    fn parallelism(&self) -> usize {
        2
    }
}

#[derive(Default)]
struct Calls {
    counts: BTreeMap<(&'static str, PathBuf), usize>,
    by_walk: usize,
    by_workers: usize,
}

/// Records the calls from now on, each of which takes `latency_ms`.
fn record(world: &World, latency_ms: u64) -> Arc<Mutex<Calls>> {
    let calls = Arc::new(Mutex::new(Calls::default()));
    let recorded = calls.clone();
    let clock = world.clock.clone();
    world.files.on_call(move |method, path| {
        clock.monotonic_ms.fetch_add(latency_ms, SeqCst);
        let mut calls = recorded.lock().unwrap();
        *calls.counts.entry((method, path.into())).or_default() += 1;
        if IS_WORKER.get() { calls.by_workers += 1 } else { calls.by_walk += 1 }
    });
    calls
}

fn write_files(world: &World, directory: &str, count: usize) {
    for number in 0..count {
        world.files.write(format!("{directory}/f{number:05}"), "content");
    }
}

/// A world whose first files make the walk notice the latency.
fn world(pool: Pool) -> World {
    let mut world = World::new();
    world.context.blocking = Arc::new(pool);
    write_files(&world, "/src/0", 10);
    world
}

/// Fills a world with every kind of entry that workers treat differently.
fn varied_job(world: &World) -> BackupRun {
    let files = &world.files;
    for directory in [
        "a",
        "a/b",
        "a-b",
        "a.b",
        "skip/named",
        "skip/other",
        "marked/sub",
        "ruled/out",
        "ruled/in/out",
        "proc/1",
        "auto/sub",
        "cloud",
        "denied",
        ".zfs/snapshot/old",
    ] {
        write_files(world, &format!("/src/x/{directory}"), 3);
    }
    files.write("/src/x/marked/.nobackup", "");
    files.write("/src/x/ruled/.nuthatchignore", "out/");
    files.change("/src/x/proc", |metadata| metadata.device = PROC);
    files.mount_on_demand("/src/x/auto");
    files.native("/src/x/cloud", |native| native.is_cloud_only = true);
    files.native("/src/x/a/f00000", |native| native.is_cloud_only = true);
    files.deny("/src/x/denied");
    files.deny("/src/x/a/f00001");
    files.label("/src/x/a/f00002", "user.colour", "blue");
    files.label("/src/x/a", "user.colour", "red");
    files.link("a", "/src/x/link");
    files.hard_link("/src/x/a-b/f00000".as_ref(), "/src/x/hard".as_ref()).unwrap();
    files.write("/src/x/chunked", noise(1, 40_000));
    files.write("/src/x/too-large", noise(2, 60_000));
    files.write("/src/x/db", noise(3, 1024));
    files.write("/src/x/db-wal", noise(4, 100));
    files.write("/src/x/mapped", "content");
    files.change("/src/x/mapped", |metadata| metadata.ctime.secs = (START_MS / 1000).cast_signed() - 100);
    files.map("/src/x/mapped", true);

    let rules = BackupRules {
        patterns: vec!["skip".into()],
        marker_files: vec![".nobackup".into()],
        largest_file: Some(50_000),
        ..BackupRules::default()
    };
    BackupRun { rules, ..world.job(&["/src", "/src/x/skip/named"]) }
}

#[tokio::test]
async fn prefetching_stores_the_same_snapshot_and_touches_nothing_more() {
    for one_file_system in [false, true] {
        let run = async |pool: Pool, latency_ms: u64| {
            let world = world(pool);
            let mut job = varied_job(&world);
            job.rules.one_file_system = one_file_system;
            let calls = record(&world, latency_ms);
            let outcome = world.try_backup(job).await.unwrap();
            let touched: Vec<_> = calls.lock().unwrap().counts.keys().cloned().collect();
            (outcome.snapshot_id, touched)
        };
        let (expected, allowed) = run(Pool::Inline, 0).await;
        for pool in [Pool::Inline, Pool::Threads, Pool::Exhausted] {
            let (snapshot, mut touched) = run(pool, 1).await;
            touched.retain(|call| !allowed.contains(call));
            assert!(touched.is_empty(), "{pool:?}: {touched:?}");
            assert_eq!(snapshot, expected, "{pool:?}");
        }
    }
}

#[tokio::test]
async fn fast_file_system_gets_no_worker_and_one_stat_for_each_file() {
    let world = world(Pool::Inline);
    write_files(&world, "/src/a", 100);
    let calls = record(&world, 0);
    let rules = BackupRules { one_file_system: true, ..BackupRules::default() };
    world.try_backup(BackupRun { rules, ..world.job(&["/src"]) }).await.unwrap();

    let calls = calls.lock().unwrap();
    assert_eq!(calls.by_workers, 0);
    let counts = ["stat", "stat_cached"].map(|method| calls.counts.get(&(method, "/src/a/f00050".into())));
    assert_eq!(counts, [Some(&1), None]);
}

#[tokio::test]
async fn workers_make_the_calls_of_first_and_unchanged_backups_once() {
    let mut world = world(Pool::Inline);
    write_files(&world, "/src/flat", 3000);
    for number in 0..50 {
        write_files(&world, &format!("/src/tree/{}/{number}", number % 10), 20);
    }
    for _ in 0..2 {
        let calls = record(&world, 1);
        world.backup(&["/src"]).await;
        let calls = calls.lock().unwrap();
        assert!(calls.by_walk * 20 < calls.by_workers, "{} and {}", calls.by_walk, calls.by_workers);
        let of_files = calls.counts.iter().filter(|((_, path), _)| path.ends_with("f00015"));
        let repeated: Vec<_> = of_files.filter(|(_, count)| **count > 1).collect();
        assert!(repeated.is_empty(), "{repeated:?}");
    }
}

#[tokio::test]
async fn thirty_two_directories_are_listed_at_once() {
    let mut world = world(Pool::Threads);
    // Many workers start only after many slow calls.
    write_files(&world, "/src/1", 100);
    for number in 0..100 {
        write_files(&world, &format!("/src/d{number}"), 1);
    }
    let clock = world.clock.clone();
    let listings = Mutex::new(0);
    let changed = Condvar::new();
    let timeouts = Arc::new(AtomicUsize::new(0));
    let counted = timeouts.clone();
    world.files.on_call(move |method, path| {
        clock.monotonic_ms.fetch_add(1, SeqCst);
        if method == "names" && path.to_string_lossy().starts_with("/src/d") && counted.load(SeqCst) == 0 {
            let mut count = listings.lock().unwrap();
            *count += 1;
            changed.notify_all();
            // The timeout only keeps a failing test from hanging.
            let waited = changed.wait_timeout_while(count, Duration::from_secs(60), |count| *count < 32).unwrap().1;
            counted.fetch_add(usize::from(waited.timed_out()), SeqCst);
        }
    });
    assert_eq!(world.backup(&["/src"]).await.stats.files, 210);
    assert_eq!(timeouts.load(SeqCst), 0);
}

#[tokio::test]
async fn distant_results_neither_block_the_window_nor_accumulate() {
    let mut world = world(Pool::Inline);
    // Workers cannot enter `a` before the walk, so they fill the window with the files after it, at every level.
    let mut directory = String::from("/src");
    for _ in 0..10 {
        directory += "/a";
        world.files.write(format!("{directory}/.nuthatchignore"), "");
        write_files(&world, &format!("{directory}/z"), 1100);
    }
    let calls = record(&world, 1);
    assert_eq!(world.backup(&["/src"]).await.stats.files, 11_020);

    let calls = calls.lock().unwrap();
    assert!(calls.by_walk < 500, "{}", calls.by_walk);
    let opens = || calls.counts.iter().filter(|((method, _), _)| *method == "file").map(|(_, count)| *count);
    assert_eq!(opens().max(), Some(2));
    assert!(opens().filter(|count| *count == 2).count() > 5000, "the window has kept too much");
}

#[tokio::test]
async fn directory_that_moves_into_an_old_listing_is_backed_up() {
    let mut world = world(Pool::Inline);
    world.files.write("/src/large", noise(1, 100_000));
    write_files(&world, "/src/photos", 3);
    write_files(&world, "/src/x", 3);
    let moves_photos = Happening::Runs(|files| {
        files.relocate("/src/photos", Some("/src/x/photos"));
        for parent in ["/src", "/src/x"] {
            files.change(parent, |metadata| metadata.ctime = FileTime { secs: 5, nanos: 0 });
        }
    });
    world.files.when_read("/src/large", 1, moves_photos);
    record(&world, 2000);
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(world.files.seen("/out").len(), world.files.seen("/src").len());
}

#[tokio::test]
async fn file_that_changes_while_a_worker_reads_it_is_read_again() {
    let mut world = world(Pool::Inline);
    world.files.write("/src/log", "content");
    world.files.when_read("/src/log", 1, Happening::Grows(3));
    record(&world, 1);
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(world.files.read("/out/log"), b"content+++");
}

#[tokio::test]
async fn size_estimate_pauses_when_the_backup_outruns_it() {
    let estimated = world(Pool::Inline);
    write_files(&estimated, "/src/a", 10_000);
    let faster = world(Pool::Inline);
    write_files(&faster, "/src/a", 1500);

    // For each 1,000 files of the estimate, a backup adds 1,500 to the same progress.
    let progress = Arc::new(RunProgress::default());
    let shared = progress.clone();
    let stats = Arc::new(AtomicUsize::new(0));
    let counted = stats.clone();
    estimated.files.on_call(move |method, _: &Path| {
        if method == "stat" && counted.fetch_add(1, SeqCst) % 1000 == 500 {
            let back_up = || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                faster.objects.accept_repeats.store(true, SeqCst);
                runtime
                    .block_on(repo::backup(faster.context.clone(), faster.job(&["/src"]), &mut None, shared.clone()))
                    .unwrap();
            };
            thread::scope(|scope| scope.spawn(back_up).join().unwrap());
        }
    });
    let sources = ["/src".into()];
    let paused =
        repo::estimate_size(estimated.files.clone(), &Pool::Inline, &sources, &BackupRules::default(), &progress).await;
    assert!(stats.load(SeqCst) < 4000);

    // Once the backup is slower, the count goes on to its end.
    let slower = RunProgress::default();
    estimated.files.on_call(|_, _: &Path| {});
    assert!(paused.unwrap().resume(&Pool::Inline, &slower).await.is_none());
    assert!(slower.bytes_expected().is_some());
}
