//! Tests that every failure ends in a clear error or a per-file problem, and never in a hang.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use protocol::{
    limits,
    names::{ObjectKey, ObjectPrefix},
    record::Chunker,
};
use repo::{RepoError, RepoErrorKind, RepoObjects, RunProgress};

use crate::support::{self, Exchanged, World, noise};

fn sample(world: &World) {
    for number in 0..60 {
        world.files.write(format!("/src/f{number:02}"), noise(number, 40_000));
    }
}

#[tokio::test]
async fn a_store_that_fails_ends_the_backup_with_its_error() {
    // The pack, the tree pack, the segment, the commit: each in turn.
    for number in 0..4 {
        let world = World::new();
        sample(&world);
        let error = RepoError::new(RepoErrorKind::Denied, "the storage has no room");
        *world.objects.fail_put_from.lock().unwrap() = Some((number, error));
        let error = world.try_backup(world.job(&["/src"])).await.unwrap_err();
        assert_eq!(
            (error.kind, error.message.as_str()),
            (RepoErrorKind::Denied, "the storage has no room"),
            "PUT {number}"
        );
        assert!(world.objects.paths("/snapshot/").is_empty());
    }
}

#[tokio::test]
async fn nothing_is_committed_that_the_store_has_lost_meanwhile() {
    let mut world = World::new();
    sample(&world);
    world.context.objects =
        Arc::new(Exchanged(world.objects.clone(), |prefix| matches!(prefix, ObjectPrefix::Index(_)), |_| false));
    let error = world.try_backup(world.job(&["/src"])).await.unwrap_err();
    assert_eq!(error.kind, RepoErrorKind::Poisoned, "{error:?}");
    assert!(world.objects.paths("/snapshot/").is_empty());
    let distrusted = world.context.damaged_objects.keys();
    assert!(distrusted.iter().any(|key| matches!(key.prefix, ObjectPrefix::Pack(_))));
    assert!(distrusted.iter().all(|key| matches!(key.prefix, ObjectPrefix::Pack(_))));
}

/// A store that acknowledges every object, and drops the last byte of those of one kind.
struct Truncating(Arc<dyn RepoObjects>, fn(&ObjectPrefix) -> bool);

#[env::boxed]
impl RepoObjects for Truncating {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.0.put(key, body).await
    }
    async fn get(&self, key: &ObjectKey, range: Option<std::ops::Range<u64>>) -> Result<Bytes, RepoError> {
        let whole = self.0.get(key, None).await?;
        let len = whole.len() as u64 - u64::from(self.1(&key.prefix));
        let range = range.unwrap_or(0..len);
        Ok(whole.slice(range.start.min(len) as usize..range.end.min(len) as usize))
    }
}

#[tokio::test]
async fn nothing_is_committed_that_the_store_has_truncated() {
    let kinds: [fn(&ObjectPrefix) -> bool; 2] =
        [|it| matches!(it, ObjectPrefix::Pack(_)), |it| matches!(it, ObjectPrefix::Index(_))];
    for is_truncated in kinds {
        let mut world = World::new();
        sample(&world);
        world.context.objects = Arc::new(Truncating(world.objects.clone(), is_truncated));
        let error = world.try_backup(world.job(&["/src"])).await.unwrap_err();
        assert!(error.kind == RepoErrorKind::Poisoned && error.message.contains("truncated"), "{error:?}");
        assert!(world.objects.paths("/snapshot/").is_empty());
        let distrusted = world.context.damaged_objects.keys();
        assert!(!distrusted.is_empty() && distrusted.iter().all(|key| is_truncated(&key.prefix)));
    }
}

#[tokio::test]
async fn backup_fails_if_the_storage_disk_is_swapped_before_the_commit() {
    // Swap in an empty disk, then a slightly older copy of the same disk.
    for stays in [|_: &str| false, |path: &str| !path.contains("/index/")] {
        let mut world = World::with_chunker(Chunker { min: 64, average: 256, max: 1024 });
        sample(&world);
        let is_commit = |prefix: &ObjectPrefix| matches!(prefix, ObjectPrefix::Snapshot(_));
        world.context.objects = Arc::new(Exchanged(world.objects.clone(), is_commit, stays));
        let error = world.try_backup(world.job(&["/src"])).await.unwrap_err();
        assert_eq!(error.kind, RepoErrorKind::Poisoned, "{error:?}");
    }
    // Without new data, the parent is the newest object that the backup relies on.
    let mut world = World::with_chunker(Chunker { min: 64, average: 256, max: 1024 });
    sample(&world);
    world.backup(&["/src"]).await;
    let is_commit = |prefix: &ObjectPrefix| matches!(prefix, ObjectPrefix::Snapshot(_));
    let stays = |path: &str| !path.contains("/snapshot/");
    world.context.objects = Arc::new(Exchanged(world.objects.clone(), is_commit, stays));
    let error = world.try_backup(world.job(&["/src"])).await.unwrap_err();
    assert_eq!(error.kind, RepoErrorKind::Poisoned, "{error:?}");
}

#[tokio::test]
async fn a_store_that_does_not_answer_ends_a_restore() {
    let mut world = World::new();
    sample(&world);
    world.backup(&["/src"]).await;
    *world.objects.fail_gets.lock().unwrap() = Some(RepoError::new(RepoErrorKind::Retry, "no answer"));
    let error = world.restore(None, "/out").await.unwrap_err();
    assert_eq!(error.kind, RepoErrorKind::Retry);
    let error = world.try_backup(world.job(&["/src"])).await.unwrap_err();
    assert_eq!(error.kind, RepoErrorKind::Retry);
}

#[tokio::test]
async fn backup_with_nothing_to_store_is_an_error() {
    let world = World::new();
    assert_eq!(world.try_backup(world.job(&["/missing"])).await.unwrap_err().kind, RepoErrorKind::NotFound);
    assert_eq!(world.try_backup(world.job(&["relative"])).await.unwrap_err().kind, RepoErrorKind::NotFound);
    world.files.dir("/there");
    assert_eq!(world.try_backup(world.job(&["/there/.."])).await.unwrap_err().kind, RepoErrorKind::NotFound);
    assert_eq!(world.try_backup(world.job(&["/there", "/there/.."])).await.unwrap_err().kind, RepoErrorKind::Invalid);
}

#[tokio::test]
async fn sources_that_do_not_exist_are_named_as_they_were_given() {
    let mut world = World::new();
    sample(&world);
    let outcome = world.backup(&["/src", "/no/such/place", "/src-too"]).await;
    assert_eq!(outcome.stats.files, 60);
    let named: Vec<_> = outcome.problems.listed.iter().map(|problem| (&*problem.path, &*problem.reason)).collect();
    assert_eq!(named, [("/no/such/place", "it does not exist"), ("/src-too", "it does not exist")]);
}

#[tokio::test]
async fn cancelling_ends_a_backup_at_once() {
    let world = World::new();
    sample(&world);
    world.objects.hang_puts.store(true, Ordering::SeqCst);
    let job = world.job(&["/src"]);
    let cancel = job.cancel.clone();
    let (ended, ()) = tokio::join!(world.try_backup(job), async {
        while world.objects.puts.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        cancel.cancel();
    });
    assert_eq!(ended.unwrap_err().kind, RepoErrorKind::Cancelled);
}

#[tokio::test]
async fn dropping_a_backup_stops_its_actors() {
    let world = World::new();
    sample(&world);
    world.objects.hang_puts.store(true, Ordering::SeqCst);
    {
        let backup = world.try_backup(world.job(&["/src"]));
        tokio::pin!(backup);
        tokio::select! {
            biased;
            _ = &mut backup => unreachable!("the store does not answer"),
            () = async {
                while world.objects.puts.load(Ordering::SeqCst) == 0 {
                    tokio::task::yield_now().await;
                }
            } => {}
        }
    }
    // The actors hold the store; when the last has ended, only the world does.
    let alive = || Arc::strong_count(&world.objects);
    for _ in 0..1000 {
        tokio::task::yield_now().await;
    }
    assert_eq!(alive(), 2, "the world's own and its context's");
}

fn flip(bytes: &mut [u8]) {
    let at = bytes.len() / 2;
    bytes[at] ^= 0x40;
}

#[tokio::test]
async fn a_damaged_commit_is_named() {
    let mut world = World::new();
    sample(&world);
    world.backup(&["/src"]).await;
    let path = world.objects.paths("/snapshot/").remove(0);
    world.objects.damage(&path, |bytes| flip(bytes));
    let error = world.restore(None, "/out").await.unwrap_err();
    assert_eq!(error.kind, RepoErrorKind::Corrupt);
    assert!(error.message.contains(&path), "{error:?}");
    let report = world.verify_metadata().await;
    assert_eq!((report.damages_count, report.damages[0].object.as_str()), (1, path.as_str()));
    // The next backup reads everything again, and is whole.
    let second = world.backup(&["/src"]).await;
    assert_eq!((second.stats.files_unchanged, second.stats.files), (0, 60));
    assert_eq!(world.restore(Some("/src"), "/again").await.unwrap().problems.count, 0);
}

#[tokio::test]
async fn a_damaged_segment_is_named() {
    let mut world = World::new();
    sample(&world);
    world.backup(&["/src"]).await;
    world.cache.pages.lock().unwrap().clear();
    let path = world.objects.paths("/index/").remove(0);
    world.objects.damage(&path, |bytes| bytes[200] ^= 1);
    let report = world.verify_metadata().await;
    assert!(report.damages.iter().any(|damage| damage.object == path), "{report:?}");
    let outcome = world.restore(None, "/out").await.unwrap();
    assert!(outcome.problems.count > 0);
    let name = path.rsplit('/').next().unwrap();
    assert!(outcome.problems.listed[0].reason.contains(name), "{:?}", outcome.problems);
}

#[tokio::test]
async fn a_damaged_block_of_a_segment_costs_savings_but_no_backup() {
    let mut world = World::new();
    sample(&world);
    world.backup(&["/src"]).await;
    world.cache.pages.lock().unwrap().clear();
    let path = world.objects.paths("/index/").remove(0);
    world.objects.damage(&path, |bytes| *bytes.last_mut().unwrap() ^= 1);
    let report = world.verify_metadata().await;
    assert!(report.damages.iter().any(|damage| damage.object == path), "{report:?}");
    // Without its index the parent cannot be read either: everything is stored again.
    let second = world.backup(&["/src"]).await;
    assert!(second.stats.bytes_new >= 60 * 40_000, "{:?}", second.stats);
    let outcome = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((outcome.files, outcome.problems.count), (60, 0));
}

#[tokio::test]
async fn a_damaged_pack_costs_the_files_in_it_and_no_others() {
    let mut world = World::new();
    sample(&world);
    world.backup(&["/src"]).await;
    let packs = world.objects.paths("/pack/");
    let data = packs.iter().max_by_key(|path| world.objects.bytes(path)).unwrap().clone();
    world.objects.damage(&data, |bytes| flip(bytes));

    let structure = world.verify_metadata().await;
    assert!(structure.is_intact(), "the structure is whole: {structure:?}");
    let report = world.verify_all_data().await;
    assert_eq!((report.damages_count, report.damages[0].object.as_str()), (1, data.as_str()));
    assert_eq!(report.damages[0].files.len(), 1, "{report:?}");

    let outcome = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((outcome.files, outcome.problems.count), (59, 1));
    let problem = &outcome.problems.listed[0];
    assert!(problem.path.ends_with(report.damages[0].files[0].rsplit('/').next().unwrap()));
    assert!(problem.reason.contains(&data), "{problem:?}");

    world.objects.remove(&data);
    let report = world.verify_metadata().await;
    assert!(report.damages.iter().any(|damage| damage.object == data && damage.files.len() > 1));
    let outcome = world.restore(Some("/src"), "/out2").await.unwrap();
    assert_eq!((outcome.files, outcome.problems.count), (0, 60));
}

#[tokio::test]
async fn a_file_is_replaced_only_by_a_whole_one() {
    let mut world = World::new();
    sample(&world);
    world.backup(&["/src"]).await;
    world.files.write("/src/f07", noise(99, 50_000));
    let mut job = world.restore_job(Some("/src"), "/src");
    job.options.overwrite = repo::OverwritePolicy::IfChanged;
    let outcome = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap();
    assert_eq!((outcome.files, outcome.unchanged, outcome.problems.count), (1, 59, 0));
    assert_eq!(world.files.read("/src/f07"), noise(7, 40_000));

    let packs = world.objects.paths("/pack/");
    let data = packs.iter().max_by_key(|path| world.objects.bytes(path)).unwrap().clone();
    world.objects.remove(&data);
    let other = |number: u64| noise(number + 100, 40_000);
    for number in 0..60 {
        world.files.write(format!("/src/f{number:02}"), other(number));
    }
    let mut job = world.restore_job(Some("/src"), "/src");
    job.options.overwrite = repo::OverwritePolicy::IfChanged;
    let outcome = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap();
    assert_eq!((outcome.files, outcome.problems.count), (0, 60));
    assert!(
        outcome.problems.listed[0].reason.contains("the existing file was kept"),
        "{:?}",
        outcome.problems.listed[0]
    );
    for number in 0..60 {
        assert_eq!(world.files.read(format!("/src/f{number:02}")), other(number));
    }
    let mut names = world.files.read_dir("/src".as_ref()).unwrap();
    names.sort();
    assert_eq!(names.len(), 60, "nothing else is left behind: {names:?}");
}

#[tokio::test]
async fn a_damaged_tree_is_reported_and_the_rest_restored() {
    let mut world = World::new();
    sample(&world);
    world.backup(&["/src"]).await;
    world.files.write("/other/file", "fine");
    world.backup(&["/other"]).await;
    world.cache.pages.lock().unwrap().clear();
    let packs = world.objects.paths("/pack/");
    // The first backup's tree pack is the smaller of its two.
    let first = packs.iter().filter(|path| path.contains("/000000010000000000000001-"));
    let tree = first.min_by_key(|path| world.objects.bytes(path)).unwrap().clone();
    world.objects.damage(&tree, |bytes| bytes[100] ^= 1);
    assert!(!world.verify_metadata().await.is_intact());
    assert_eq!(world.restore(None, "/out").await.unwrap().problems.count, 0);
    assert_eq!(world.files.read("/out/other/file"), b"fine");
}

#[tokio::test]
async fn a_damaged_part_of_a_directory_costs_what_is_in_it() {
    const FILES: usize = 3000;
    let mut world = World::new();
    for number in 0..FILES {
        world.files.write(format!("/src/f{number:04}"), [7; 1000]);
    }
    world.backup(&["/src"]).await;
    world.cache.pages.lock().unwrap().clear();
    let tree = world.objects.paths("/pack/").into_iter().max_by_key(|path| world.objects.bytes(path)).unwrap();
    world.objects.damage(&tree, |bytes| bytes[100] ^= 1);
    let restore = async |path: Option<&str>, target: &str| {
        let mut job = world.restore_job(path, target);
        job.segments.may_use_suspects = true;
        repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await
    };
    let outcome = restore(None, "/out").await.unwrap();
    assert_eq!(outcome.problems.count, 1, "{:?}", outcome.problems);
    assert!((900..FILES).contains(&(outcome.files as usize)), "{outcome:?}");
    // Entries after the damage are found. A name in the damaged range is corrupt, not missing.
    assert_eq!(restore(Some("/src/f2999"), "/one").await.unwrap().files, 1);
    for (unknown, kind) in [("/src/f0000x", RepoErrorKind::Corrupt), ("/src/unknown", RepoErrorKind::NotFound)] {
        let error = restore(Some(unknown), "/two").await.unwrap_err();
        assert_eq!(error.kind, kind, "{error:?}");
    }
}

/// Counts the bytes that are being written at one time; answers only when asked to.
struct Slow {
    inner: Arc<support::MemoryObjects>,
    held: Arc<tokio::sync::Semaphore>,
    open: AtomicBool,
}

#[env::boxed]
impl RepoObjects for Slow {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        if !self.open.load(Ordering::SeqCst) {
            let _turn = self.held.acquire().await;
        }
        self.inner.put(key, body).await
    }
    async fn get(&self, key: &ObjectKey, range: Option<std::ops::Range<u64>>) -> Result<Bytes, RepoError> {
        self.inner.get(key, range).await
    }
}

#[tokio::test]
async fn a_slow_store_holds_the_reader_back() {
    let chunker = Chunker { min: 256 << 10, average: 1 << 20, max: 4 << 20 };
    let mut world = World::with_chunker(chunker);
    for number in 0..14 {
        world.files.write(format!("/src/f{number:02}"), noise(number, 8 << 20));
    }
    let held = Arc::new(tokio::sync::Semaphore::new(0));
    let slow = Arc::new(Slow { inner: world.objects.clone(), held: held.clone(), open: AtomicBool::new(false) });
    world.context.objects = slow.clone();
    let mut job = world.job(&["/src"]);
    job.memory_bytes = limits::MEMORY_BYTES_MIN;
    let progress = Arc::new(RunProgress::default());
    let mut checkpoint = None;
    let backup = repo::backup(world.context.clone(), job, &mut checkpoint, progress.clone());
    let (outcome, ()) = tokio::join!(backup, async {
        // Goes on until nothing moves any more: the credit is used up.
        let mut still = 0;
        let mut before = 0;
        while still < 200 {
            tokio::task::yield_now().await;
            let read = progress.bytes.get();
            still = if read == before { still + 1 } else { 0 };
            before = read;
        }
        assert!(before > 16 << 20, "{before}");
        assert!(before <= limits::MEMORY_BYTES_MIN as u64, "{before} bytes were read ahead of the store");
        slow.open.store(true, Ordering::SeqCst);
        held.add_permits(1 << 20);
    });
    assert_eq!(outcome.unwrap().stats.bytes_read, 14 * (8 << 20));
}

#[tokio::test]
async fn a_pack_that_was_cut_short_is_named() {
    // Nothing of it, a little, and all but its last tree chunk.
    for keeps in [0, 100, 3000] {
        let mut world = World::new();
        for directory in 0..30 {
            world.files.write(format!("/src/d{directory}/f"), noise(directory, 600));
        }
        world.backup(&["/src"]).await;
        world.cache.pages.lock().unwrap().clear();
        for path in world.objects.paths("/pack/") {
            world.objects.damage(&path, |bytes| bytes.truncate(keeps));
        }
        let failed = match world.restore(Some("/src"), "/out").await {
            Ok(outcome) => outcome.problems.count > 0,
            Err(error) => error.kind == RepoErrorKind::Corrupt,
        };
        assert!(failed, "{keeps} bytes are left of each pack, and nobody is told");
    }
}
