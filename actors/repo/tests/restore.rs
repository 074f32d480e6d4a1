//! Tests of restores over existing files, of partial restores, and of special files.

use std::{
    collections::BTreeSet,
    ops::Range,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use env::files::{FileTime, Kind, UNFINISHED_DIRECTORY_MODE, UNFINISHED_FILE_MODE};
use protocol::{
    format::commit::CommitBody,
    names::{ObjectKey, ObjectPrefix},
    record::Chunker,
};
use repo::{
    OverwritePolicy, RepoContext, RepoError, RepoKeys, RepoObjects, RestoreAction, RestoreListener, RestoreOutcome,
    RestoreRun, RestoreSelection, RunProgress,
};

use crate::support::{self, MemoryObjects, World, files::MemoryFiles, noise};

fn inode(world: &World, path: &str) -> u64 {
    world.files.metadata(path.as_ref()).unwrap().inode
}

fn mtime(world: &World, path: &str) -> FileTime {
    world.files.metadata(path.as_ref()).unwrap().mtime
}

fn set_mtime(world: &World, path: &str, secs: i64) {
    world.files.change(path, |metadata| metadata.mtime = FileTime { secs, nanos: 9 });
}

/// Bytes that compress well, so that there can be many of them; no two KiB are the same.
fn soft(len: usize) -> Vec<u8> {
    let block = |number: usize| [&number.to_le_bytes()[..], &[number as u8; 1016]].concat();
    (0..len / 1024).flat_map(block).collect()
}

/// Counts the problems inside `/out`, ignoring any about the target directory itself.
fn within(outcome: &RestoreOutcome) -> u64 {
    outcome.problems.listed.iter().filter(|reported| reported.path != "/out").count() as u64
}

fn counts(outcome: &RestoreOutcome) -> (u64, u64, u64, u64) {
    (outcome.files, outcome.unchanged, outcome.kept, outcome.problems.count)
}

fn names(world: &World, below: &str) -> Vec<String> {
    world.files.seen(below).keys().map(|path| path.display().to_string()).collect()
}

#[tokio::test]
async fn entries_without_content_are_restored() {
    let mut world = World::new();
    let files = world.files.clone();
    files.dir("/src");
    for (name, kind) in
        [("pipe", Kind::Fifo), ("socket", Kind::Socket), ("tty", Kind::CharDevice), ("disk", Kind::BlockDevice)]
    {
        files.special(format!("/src/{name}"), kind);
    }
    files.change("/src/tty", |metadata| metadata.rdev = 0x501);
    files.change("/src/disk", |metadata| (metadata.rdev, metadata.mode) = (0x800, 0o6660));
    files.link("target", "/src/link");
    for name in ["pipe", "link", "tty"] {
        files.hard_link(format!("/src/{name}").as_ref(), format!("/src/{name}-too").as_ref()).unwrap();
    }
    files.write("/src/labelled", "with attributes");
    files.label("/src/labelled", "user.comment", "a nest");
    files.label("/src/labelled", "system.posix_acl_access", vec![2, 0, 0, 0, 1]);
    files.label("/src", "user.dir", "too");
    world.backup(&["/src"]).await;
    let outcome = world.restore(None, "/out").await.unwrap();
    assert_eq!((outcome.others, outcome.problems.count), (8, 0), "{outcome:?}");
    assert_eq!(files.seen("/src"), files.seen("/out/src"));
    assert_eq!(files.xattrs("/out/src".as_ref()).unwrap(), files.xattrs("/src".as_ref()).unwrap());
    for name in ["pipe", "link", "tty"] {
        assert_eq!(inode(&world, &format!("/out/src/{name}")), inode(&world, &format!("/out/src/{name}-too")));
    }
    // Nothing of it is made again when it is there.
    let before: Vec<u64> =
        names(&world, "/src").iter().map(|name| inode(&world, &format!("/out/src/{name}"))).collect();
    files.change("/out/src/pipe", |metadata| metadata.mode = 0);
    files.change("/out/src/tty", |metadata| metadata.rdev = 0x502);
    let outcome = world.restore_over(None, "/out", OverwritePolicy::Always).await;
    assert_eq!((outcome.problems.count, outcome.bytes_fetched), (0, 0), "{outcome:?}");
    assert_eq!(files.seen("/src"), files.seen("/out/src"));
    let after: Vec<u64> = names(&world, "/src").iter().map(|name| inode(&world, &format!("/out/src/{name}"))).collect();
    let differ = before.iter().zip(&after).filter(|(before, after)| before != after).count();
    assert_eq!(differ, 2, "only the device that was another one is made again, with its second name");
}

#[tokio::test]
async fn holes_stay_holes_and_differences_are_found_in_them() {
    let mut world = World::new();
    world.files.write_sparse("/src/image", 64 << 20, &[(8 << 20, noise(1, 100_000)), (60 << 20, noise(2, 5000))]);
    world.files.write_sparse("/src/hole", 1 << 40, &[]);
    world.backup(&["/src"]).await;
    let outcome = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(counts(&outcome), (2, 0, 0, 0), "{outcome:?}");
    let allocated = |path: &str| world.files.metadata(path.as_ref()).unwrap().allocated;
    assert!(allocated("/out/image") < 200_000, "{}", allocated("/out/image"));
    assert_eq!((allocated("/out/hole"), world.files.metadata("/out/hole".as_ref()).unwrap().len), (0, 1 << 40));
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
    assert!(outcome.bytes < 200_000);

    let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::Always).await;
    assert_eq!((counts(&outcome), outcome.bytes_fetched), ((0, 2, 0, 0), 0));
    // Something stands where the hole should be.
    world.files.write_sparse(
        "/out/image",
        64 << 20,
        &[(8 << 20, noise(1, 100_000)), (30 << 20, vec![1]), (60 << 20, noise(2, 5000))],
    );
    let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::Always).await;
    assert_eq!((counts(&outcome), outcome.bytes_fetched), ((1, 1, 0, 0), 0), "what is there is copied, not fetched");
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
    assert!(allocated("/out/image") < 200_000, "{}", allocated("/out/image"));
}

#[tokio::test]
async fn only_what_differs_is_written() {
    let mut world = World::new();
    for number in 0..40 {
        world.files.write(format!("/src/f{number:02}"), noise(number, 30_000));
    }
    world.files.write("/src/big", noise(99, 4 << 20));
    world.files.write("/src/long", noise(98, 100_000));
    world.files.write("/src/short", noise(97, 200_000));
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    let before: Vec<u64> = names(&world, "/out").iter().map(|name| inode(&world, &format!("/out/{name}"))).collect();

    for overwrite in [OverwritePolicy::IfChanged, OverwritePolicy::Always] {
        let outcome = world.restore_over(Some("/src"), "/out", overwrite).await;
        assert_eq!((counts(&outcome), outcome.bytes, outcome.bytes_fetched), ((0, 43, 0, 0), 0, 0), "{outcome:?}");
    }
    let now: Vec<u64> = names(&world, "/out").iter().map(|name| inode(&world, &format!("/out/{name}"))).collect();
    assert_eq!(before, now);

    // A byte in the middle, a missing file, other attributes, a file too long, one too short.
    let mut big = noise(99, 4 << 20);
    big[2 << 20] ^= 1;
    world.files.write("/out/big", big);
    world.files.unlink("/out/f07");
    world.files.change("/out/f08", |metadata| metadata.mode = 0o600);
    world.files.label("/out/f09", "user.extra", "not in the snapshot");
    world.files.write("/out/long", [noise(98, 100_000), vec![1; 50_000]].concat());
    world.files.write("/out/short", &noise(97, 200_000)[..90_000]);
    world.files.write("/out/f10", noise(10, 30_000));
    let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::IfChanged).await;
    assert_eq!(counts(&outcome), (4, 39, 0, 0), "{outcome:?}");
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
    let fetched_most = 30_000 + 110_000 + 3 * 64_000 + 100_000;
    assert!(outcome.bytes_fetched < fetched_most, "{} bytes were fetched", outcome.bytes_fetched);
}

#[tokio::test]
async fn files_of_equal_size_and_mtime_are_compared() {
    let mut world = World::new();
    world.files.write("/src/f", noise(1, 50_000));
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    let time = mtime(&world, "/out/f");
    world.files.write("/out/f", noise(2, 50_000));
    world.files.change("/out/f", |metadata| (metadata.mtime, metadata.mode) = (time, 0o611));
    assert_eq!(counts(&world.restore_over(Some("/src"), "/out", OverwritePolicy::IfChanged).await), (1, 0, 0, 0));
    assert_eq!(world.files.read("/out/f"), noise(1, 50_000));
}

#[tokio::test]
async fn names_that_are_there_are_kept_if_asked() {
    let mut world = World::new();
    for name in ["old", "new", "gone", "linked-a", "linked-c"] {
        world.files.write(format!("/src/d/{name}"), noise(1, 20_000));
    }
    world.files.hard_link("/src/d/linked-a".as_ref(), "/src/d/linked-b".as_ref()).unwrap();
    world.files.link("there", "/src/d/link");
    world.files.dir("/src/d/sub");
    world.files.write("/src/d/sub/f", "in it");
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    let change = |world: &World| {
        world.files.write("/out/d/old", "mine");
        world.files.write("/out/d/new", "mine");
        set_mtime(world, "/out/d/old", 1);
        set_mtime(world, "/out/d/new", 9_000_000);
        for name in ["gone", "link", "linked-b"] {
            if world.files.metadata(format!("/out/d/{name}").as_ref()).is_ok() {
                world.files.unlink(format!("/out/d/{name}"));
            }
        }
        world.files.write("/out/d/linked-a", "mine");
        set_mtime(world, "/out/d/linked-a", 9_000_000);
        world.files.change("/out/d", |metadata| metadata.mode = 0o700);
        set_mtime(world, "/out/d", 9_000_000);
    };
    change(&world);
    let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::Never).await;
    assert_eq!(counts(&outcome), (2, 0, 5, 0), "{outcome:?}");
    for (name, content) in [("old", b"mine".to_vec()), ("new", b"mine".to_vec()), ("gone", noise(1, 20_000))] {
        assert_eq!(world.files.read(format!("/out/d/{name}")), content, "{name}");
    }
    // A restored hard link must not point to an existing file that was kept.
    assert_eq!(world.files.read("/out/d/linked-a"), b"mine");
    assert_eq!(world.files.read("/out/d/linked-b"), noise(1, 20_000));
    let directory = world.files.metadata("/out/d".as_ref()).unwrap();
    assert_eq!((directory.mode, directory.mtime.secs), (0o700, 9_000_000));

    change(&world);
    let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::IfNewer).await;
    assert_eq!(counts(&outcome).3, 0, "{outcome:?}");
    assert_eq!(world.files.read("/out/d/old"), noise(1, 20_000));
    assert_eq!(world.files.read("/out/d/new"), b"mine");
    assert_eq!(world.files.read("/out/d/linked-b"), noise(1, 20_000));
}

#[tokio::test]
async fn case_insensitive_name_collision_overwrites_no_file() {
    let mut world = World::new();
    for (path, content) in [("Makefile", "one"), ("makefile", "two"), ("Sub/f", "three"), ("sub/f", "four")] {
        world.files.write(format!("/src/{path}"), content);
    }
    world.files.hard_link("/src/Sub/f".as_ref(), "/src/makeFile".as_ref()).unwrap();
    world.backup(&["/src"]).await;
    world.files.ignore_case();
    for overwrite in
        [OverwritePolicy::IfChanged, OverwritePolicy::IfChanged, OverwritePolicy::Always, OverwritePolicy::Never]
    {
        let outcome = world.restore_over(Some("/src"), "/out", overwrite).await;
        let mut named: Vec<_> = outcome.problems.listed.iter().map(|problem| &*problem.path).collect();
        named.sort_unstable();
        assert_eq!(named, ["/out/makeFile", "/out/makefile", "/out/sub"], "{outcome:?}");
        assert_eq!(
            (world.files.read("/out/Makefile"), world.files.read("/out/Sub/f")),
            (b"one".into(), b"three".into())
        );
    }
}

#[tokio::test]
async fn entry_of_another_type_is_replaced_or_reported() {
    let mut world = World::new();
    for name in ["was-dir", "was-full-dir", "was-link", "was-pipe"] {
        world.files.write(format!("/src/{name}"), noise(1, 20_000));
    }
    world.files.write("/src/dir/f", "one");
    world.files.write("/src/dir2/f", "two");
    world.backup(&["/src"]).await;
    world.files.dir("/out/was-dir");
    world.files.write("/out/was-full-dir/x", "in the way");
    world.files.link("/etc/passwd", "/out/was-link");
    world.files.special("/out/was-pipe", Kind::Fifo);
    world.files.link("/elsewhere", "/out/dir");
    world.files.write("/out/dir2", "a file");
    let mut job = world.restore_job(Some("/src"), "/out");
    job.options.overwrite = OverwritePolicy::Never;
    let outcome = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap();
    assert_eq!(counts(&outcome), (0, 0, 4, 2), "{outcome:?}");
    assert!(outcome.problems.listed.iter().all(|problem| problem.reason.contains("nothing in it was restored")));

    let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::IfChanged).await;
    assert_eq!((outcome.files, outcome.problems.count), (4, 2), "{outcome:?}");
    for (problem, name) in outcome.problems.listed.iter().zip(["dir", "was-full-dir"]) {
        assert!(problem.path.ends_with(name) && problem.reason.contains("in the way"), "{problem:?}");
    }
    // The symlink stays, because the user's data may be behind it.
    assert_eq!(world.files.metadata("/out/dir".as_ref()).unwrap().kind, Kind::Symlink);
    world.files.unlink("/out/was-full-dir/x");
    world.files.unlink("/out/dir");
    assert_eq!(counts(&world.restore_over(Some("/src"), "/out", OverwritePolicy::IfChanged).await), (2, 4, 0, 0));
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
}

#[tokio::test]
async fn a_file_over_many_waves_is_compared_and_amended() {
    let chunker = Chunker { min: 256 << 10, average: 1 << 20, max: 4 << 20 };
    let mut world = World::with_chunker(chunker);
    let whole = soft(16 << 20);
    world.files.write("/src/big", whole.clone());
    world.backup(&["/src"]).await;
    let outcome = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((counts(&outcome), outcome.bytes), ((1, 0, 0, 0), 16 << 20));
    let before = inode(&world, "/out/big");
    let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::Always).await;
    assert_eq!((counts(&outcome), outcome.bytes_fetched, inode(&world, "/out/big")), ((0, 1, 0, 0), 0, before));

    let mut changed = whole.clone();
    changed[12 << 20] ^= 1;
    changed[15 << 20] ^= 1;
    world.files.write("/out/big", changed);
    let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::Always).await;
    assert_eq!(counts(&outcome), (1, 0, 0, 0), "{outcome:?}");
    assert!(outcome.bytes_fetched <= 8 << 20, "{}", outcome.bytes_fetched);
    assert!(world.files.read("/out/big") == whole);
    assert_eq!(names(&world, "/out"), ["big"]);
}

#[tokio::test]
async fn a_file_that_cannot_be_whole_does_not_look_whole() {
    let mut world = World::new();
    world.files.write("/src/big", noise(1, 1 << 20));
    world.files.write("/src/small", noise(2, 1000));
    world.backup(&["/src"]).await;
    let packs = world.objects.paths("/pack/");
    let data = packs.iter().max_by_key(|path| world.objects.bytes(path)).unwrap().clone();
    world.objects.damage(&data, |bytes| bytes[500_000] ^= 1);
    let outcome = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(counts(&outcome), (1, 0, 0, 1));
    assert_eq!(names(&world, "/out"), ["big.nuthatch-damaged", "small"]);
    let reason = &outcome.problems.listed[0].reason;
    assert!(reason.contains("/out/big.nuthatch-damaged") && reason.contains("missing bytes"), "{reason}");
    let salvaged = world.files.read("/out/big.nuthatch-damaged");
    let differ = salvaged.iter().zip(noise(1, 1 << 20)).filter(|(is, was)| **is != *was).count();
    assert!(salvaged.len() == 1 << 20 && differ > 0 && differ <= 64 << 10, "{differ}");
    assert!(!outcome.is_empty());
    // So that no backup relies on it any more.
    let distrusted: Vec<String> = world.context.damaged_objects.keys().iter().map(ToString::to_string).collect();
    assert_eq!(distrusted, std::slice::from_ref(&data));

    // A partially recovered file is not replaced by a less complete one.
    world.context.damaged_objects = Arc::default();
    world.objects.damage(&data, |bytes| bytes[100_000..400_000].fill(0));
    let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::Never).await;
    assert_eq!(names(&world, "/out"), ["big.nuthatch-damaged", "small"]);
    assert!(world.files.read("/out/big.nuthatch-damaged") == salvaged, "{outcome:?}");
    assert!(outcome.problems.listed[0].reason.contains("damaged was kept"), "{outcome:?}");
    world.objects.remove(&data);
    let outcome = world.restore(Some("/src"), "/nothing").await.unwrap();
    assert!(outcome.is_empty() && outcome.problems.count == 2, "{outcome:?}");
    assert_eq!(names(&world, "/nothing").len(), 0);
}

/// A store that simulates a second restore to the same target after a given number of reads.
struct Crowded {
    inner: Arc<MemoryObjects>,
    files: MemoryFiles,
    left: AtomicUsize,
}

const DRAFT_OF: &str = "f";

fn draft() -> String {
    format!("/out/.nuthatch-restore-{}", &blake3::hash(DRAFT_OF.as_bytes()).to_hex()[..16])
}

#[env::boxed]
impl RepoObjects for Crowded {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.inner.put(key, body).await
    }
    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        if self.files.metadata(draft().as_ref()).is_ok() && self.left.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.files.unlink(draft());
            self.files.write(draft(), "begun by another");
        }
        self.inner.get(key, range).await
    }
}

#[tokio::test]
async fn temporary_file_of_a_concurrent_restore_is_not_used() {
    let mut world = World::new();
    world.files.write("/src/f", noise(1, 100 << 20));
    world.backup(&["/src"]).await;
    let inner = world.objects.clone();
    let files = (*world.files).clone();
    let mut context = world.context.clone();
    context.objects = Arc::new(Crowded { inner, files, left: AtomicUsize::new(1) });
    let job = world.restore_job(Some("/src"), "/out");
    let outcome = repo::restore(context, job, Arc::new(RunProgress::default())).await.unwrap();
    assert_eq!(counts(&outcome), (0, 0, 0, 1), "{outcome:?}");
    assert!(world.files.metadata(DRAFT_OF.as_ref()).is_err());
    assert_eq!(world.files.read(draft()), b"begun by another");
}

/// A store that does not answer any more after so many reads.
struct Silent {
    inner: Arc<MemoryObjects>,
    left: AtomicUsize,
}

#[env::boxed]
impl RepoObjects for Silent {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.inner.put(key, body).await
    }
    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        let left = self.left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
        match left {
            Ok(_) => self.inner.get(key, range).await,
            Err(_) => std::future::pending().await,
        }
    }
}

#[tokio::test]
async fn a_restore_that_ends_early_leaves_no_file_that_looks_whole() {
    let chunker = Chunker { min: 256 << 10, average: 1 << 20, max: 4 << 20 };
    let mut world = World::with_chunker(chunker);
    world.files.write("/src/big", noise(1, 24 << 20));
    world.files.write("/src/small", "small");
    world.backup(&["/src"]).await;
    let mut found_draft = false;
    for reads in 0..20 {
        let mut context = world.context.clone();
        context.objects = Arc::new(Silent { inner: world.objects.clone(), left: AtomicUsize::new(reads) });
        let target = format!("/out{reads}");
        let job = world.restore_job(Some("/src"), &target);
        let cancel = job.cancel.clone();
        let restore = repo::restore(context, job, Arc::new(RunProgress::default()));
        let (ended, ()) = tokio::join!(restore, async {
            for _ in 0..200 {
                tokio::task::yield_now().await;
            }
            cancel.cancel();
        });
        if ended.is_ok() {
            break;
        }
        let left = names(&world, &target);
        assert!(left.iter().all(|name| name.starts_with(".nuthatch-restore-")), "{left:?}");
        if left.is_empty() {
            continue;
        }
        found_draft = true;
        let outcome = world.restore_over(Some("/src"), &target, OverwritePolicy::IfChanged).await;
        assert_eq!(counts(&outcome), (2, 0, 0, 0));
        assert_eq!(names(&world, &target), ["big", "small"]);
    }
    assert!(found_draft);
}

#[tokio::test]
async fn a_file_that_a_kill_cut_short_is_written_again_whatever_is_kept() {
    let mut world = World::new();
    world.files.write("/src/f", noise(1, 30_000));
    world.files.write("/src/kept", noise(2, 30_000));
    world.files.write("/src/empty", noise(3, 30_000));
    set_mtime(&world, "/src/empty", 7_000_000);
    world.backup(&["/src"]).await;
    for overwrite in [OverwritePolicy::Never, OverwritePolicy::IfNewer, OverwritePolicy::IfChanged] {
        let target = format!("/{overwrite:?}");
        let begun = format!("{target}/f");
        world.files.write(&begun, &noise(1, 30_000)[..10_000]);
        world.files.change(&begun, |metadata| metadata.mode = UNFINISHED_FILE_MODE);
        world.files.write(format!("{target}/kept"), "a person's");
        // Simulate a power failure after the mtime reached the disk, but before the content did.
        world.files.write(format!("{target}/empty"), "");
        set_mtime(&world, &format!("{target}/empty"), 7_000_000);
        let outcome = world.restore_over(Some("/src"), &target, overwrite).await;
        assert_eq!(outcome.problems.count, 0, "{outcome:?}");
        assert!(world.files.read(&begun) == noise(1, 30_000), "{overwrite:?}");
        assert!(world.files.read(format!("{target}/empty")) == noise(3, 30_000), "{overwrite:?}");
        assert_eq!(world.files.metadata(begun.as_ref()).unwrap().mode, 0o644);
        assert_eq!(world.files.read(format!("{target}/kept")).len() < 100, overwrite != OverwritePolicy::IfChanged);
    }
}

#[tokio::test]
async fn a_part_is_chosen_by_paths_and_patterns() {
    let mut world = World::new();
    for path in ["a/x.txt", "a/y.jpg", "a/deep/z.txt", "b/x.txt", "b/only/w.jpg", "c/cache/t.txt"] {
        world.files.write(format!("/src/{path}"), noise(path.len() as u64, 20_000));
    }
    world.backup(&["/src"]).await;
    let restore = async |selection: RestoreSelection, target: &str| {
        let mut job = world.restore_job(Some("/src"), target);
        job.options.selection = selection;
        let restored = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await;
        restored.map(|outcome| (names(&world, target), outcome))
    };
    let strings = |texts: &[&str]| texts.iter().map(ToString::to_string).collect::<Vec<_>>();
    let include = |patterns: &[&str]| RestoreSelection { include: strings(patterns), ..RestoreSelection::default() };
    let (seen, _) = restore(include(&["*.txt"]), "/1").await.unwrap();
    // Directories in which nothing was chosen are not made.
    assert_eq!(seen, ["a", "a/deep", "a/deep/z.txt", "a/x.txt", "b", "b/x.txt", "c", "c/cache", "c/cache/t.txt"]);
    assert_eq!(mtime(&world, "/1/a/deep"), mtime(&world, "/src/a/deep"));
    let (seen, _) = restore(include(&["/a/", "!*.jpg"]), "/2").await.unwrap();
    assert_eq!(seen, ["a", "a/deep", "a/deep/z.txt", "a/x.txt"]);
    let exclude = RestoreSelection { exclude: strings(&["cache/", "*.jpg"]), ..RestoreSelection::default() };
    let (seen, outcome) = restore(exclude, "/3").await.unwrap();
    assert_eq!(seen, ["a", "a/deep", "a/deep/z.txt", "a/x.txt", "b", "b/only", "b/x.txt", "c"]);
    assert!(outcome.bytes_fetched < 70_000, "{}", outcome.bytes_fetched);
    let paths =
        RestoreSelection { paths: vec!["b/only".into(), "c/cache/t.txt".into()], ..RestoreSelection::default() };
    let (seen, _) = restore(paths, "/4").await.unwrap();
    assert_eq!(seen, ["b", "b/only", "b/only/w.jpg", "c", "c/cache", "c/cache/t.txt"]);
    let absent = RestoreSelection { paths: vec!["b/nothing".into()], ..RestoreSelection::default() };
    let error = restore(absent, "/5").await.unwrap_err();
    assert_eq!(error.kind, repo::RepoErrorKind::NotFound);
    assert!(error.message.contains("/src/b/nothing"), "{error:?}");
}

#[tokio::test]
async fn a_target_that_is_no_directory_is_refused() {
    let mut world = World::new();
    world.files.write("/src/f", "x");
    world.backup(&["/src"]).await;
    for target in ["/src/f", "/src/f/below"] {
        let error = world.restore(None, target).await.unwrap_err();
        assert!(error.message.contains("is not a directory"), "{target}: {error:?}");
    }
}

#[tokio::test]
async fn directories_that_were_stored_together_are_fetched_together() {
    let mut world = World::new();
    for number in 0..200 {
        world.files.write(format!("/src/d{number}/f"), noise(number, 2000));
    }
    world.backup(&["/src"]).await;
    world.cache.pages.lock().unwrap().clear();
    let before = world.objects.gets.load(SeqCst);
    let mut job = world.restore_job(Some("/src"), "/out");
    job.options.dry_run = Some(RestoreListener::new(|_, _| ()));
    let outcome = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap();
    let gets = world.objects.gets.load(SeqCst) - before;
    assert!(outcome.directories >= 200 && gets < 20, "{gets} requests for {} directories", outcome.directories);
}

#[tokio::test]
async fn a_dry_run_says_what_a_real_one_does() {
    let mut world = World::new();
    for number in 0..5 {
        world.files.write(format!("/src/f{number}"), noise(number, 20_000));
    }
    world.files.write("/src/new/f", "new");
    world.files.link("there", "/src/link");
    for name in ["second", "third"] {
        world.files.hard_link("/src/f4".as_ref(), format!("/src/{name}").as_ref()).unwrap();
    }
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    // A file of its own, though its content is right.
    world.files.unlink("/out/third");
    world.files.write("/out/third", noise(4, 20_000));
    world.files.unlink("/out/new/f");
    world.files.unlink("/out/new");
    world.files.unlink("/out/link");
    world.files.link("elsewhere", "/out/link");
    world.files.write("/out/f1", "changed");
    world.files.change("/out/f2", |metadata| metadata.mode = 0);
    let before = world.files.seen("/out");
    let reported = Arc::new(Mutex::new(Vec::new()));
    let mut job = world.restore_job(Some("/src"), "/out");
    let list = reported.clone();
    job.options.overwrite = OverwritePolicy::IfChanged;
    job.options.dry_run = Some(RestoreListener::new(move |deed, path: &Path| {
        list.lock().unwrap().push((deed, path.strip_prefix("/out").unwrap().display().to_string()));
    }));
    let dry = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap();
    assert_eq!(world.files.seen("/out"), before, "nothing was touched");
    let mut reported = reported.lock().unwrap().clone();
    reported.sort_by(|a, b| a.1.cmp(&b.1));
    let expected = [
        (RestoreAction::Replaced, "f1"),
        (RestoreAction::Adjusted, "f2"),
        (RestoreAction::Replaced, "link"),
        (RestoreAction::Made, "new"),
        (RestoreAction::Made, "new/f"),
        (RestoreAction::Replaced, "third"),
    ];
    assert_eq!(reported, expected.map(|(deed, path)| (deed, path.to_owned())));
    assert_eq!(dry.bytes_fetched, 0);
    let real = world.restore_over(Some("/src"), "/out", OverwritePolicy::IfChanged).await;
    assert_eq!((counts(&dry), dry.directories, dry.others), (counts(&real), real.directories, real.others));
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
}

#[tokio::test]
async fn dry_run_lists_a_symbolic_link_in_a_new_directory() {
    let mut world = World::new();
    world.files.write("/src/new/f", "x");
    world.files.link("f", "/src/new/link");
    world.backup(&["/src"]).await;
    let reported = Arc::new(Mutex::new(Vec::new()));
    let list = reported.clone();
    let mut job = world.restore_job(Some("/src"), "/out");
    job.options.dry_run =
        Some(RestoreListener::new(move |_, path: &Path| list.lock().unwrap().push(path.display().to_string())));
    repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap();
    assert!(reported.lock().unwrap().contains(&"/out/new/link".to_owned()), "{reported:?}");
}

#[tokio::test]
async fn hard_linked_file_is_not_modified_in_place() {
    let mut world = World::new();
    world.files.write("/src/f", noise(1, 30_000));
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    // Someone else has the same file under another name, and has made it theirs.
    world.files.hard_link("/out/f".as_ref(), "/other".as_ref()).unwrap();
    world.files.change("/out/f", |metadata| metadata.mode = 0o600);
    for overwrite in [OverwritePolicy::IfChanged, OverwritePolicy::Always] {
        let outcome = world.restore_over(Some("/src"), "/out", overwrite).await;
        assert_eq!((outcome.problems.count, outcome.bytes_fetched), (0, 0));
        assert_eq!(world.files.metadata("/other".as_ref()).unwrap().mode, 0o600);
        assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
    }
}

#[tokio::test]
async fn hard_links_over_the_link_limit_become_copies() {
    let mut world = World::new();
    world.files.write("/src/a", noise(1, 3_000_000));
    world.files.link("there", "/src/link-a");
    for name in ["b", "c", "d"] {
        world.files.hard_link("/src/a".as_ref(), format!("/src/{name}").as_ref()).unwrap();
        world.files.hard_link("/src/link-a".as_ref(), format!("/src/link-{name}").as_ref()).unwrap();
    }
    world.backup(&["/src"]).await;
    // None at all, as on exFAT; and two names at most.
    for (links_max, copied) in [(1, 6), (2, 2)] {
        world.files.limit_links(links_max);
        let target = format!("/out-{links_max}");
        let outcome = world.restore_over(Some("/src"), &target, OverwritePolicy::Refuse).await;
        assert_eq!((outcome.problems.count, outcome.links_copied), (0, copied), "{outcome:?}");
        for name in ["a", "b", "c", "d"] {
            assert_eq!(world.files.read(format!("{target}/{name}")), noise(1, 3_000_000), "{name}");
            let restored = format!("{target}/{name}");
            let source = format!("/src/{name}");
            let [restored, source] = [restored, source].map(|path| world.files.metadata(path.as_ref()).unwrap());
            assert_eq!((restored.mode, restored.mtime, restored.links), (source.mode, source.mtime, links_max));
            let link = world.files.metadata(format!("{target}/link-{name}").as_ref()).unwrap();
            assert_eq!((link.kind, link.links), (Kind::Symlink, links_max));
        }
    }
}

#[tokio::test]
async fn a_directory_of_somebody_else_is_not_given_away() {
    let mut world = World::new();
    world.files.write("/src/home/bob/f", "his");
    world.files.change("/src/home/bob", |metadata| metadata.uid = 1001);
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    world.files.change("/", |metadata| metadata.uid = 0);
    // A user who can rename in the parent has swapped in another user's directory.
    for (owner_above, mode_above, refused) in [(1001, 0o755, 1), (0, 0o775, 1), (0, 0o1777, 1), (0, 0o755, 0)] {
        world.files.change("/out", |metadata| metadata.uid = 0);
        world.files.change("/out/home", |metadata| (metadata.uid, metadata.mode) = (owner_above, mode_above));
        world.files.change("/out/home/bob", |metadata| (metadata.uid, metadata.mode) = (1000, 0o700));
        let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::IfChanged).await;
        assert_eq!(within(&outcome), refused, "{owner_above} {mode_above:o}: {outcome:?}");
        assert_eq!(world.files.read("/out/home/bob/f"), b"his");
        let owner = world.files.metadata("/out/home/bob".as_ref()).unwrap().uid;
        assert_eq!(owner, if refused > 0 { 1000 } else { 1001 });
    }
    // With an ACL, the group bits are the mask, so they can grant access to users outside root's group.
    for refused in [1, 0] {
        world.files.change("/out", |metadata| metadata.uid = 0);
        world.files.change("/out/home", |metadata| (metadata.uid, metadata.gid, metadata.mode) = (0, 0, 0o775));
        world.files.change("/out/home/bob", |metadata| (metadata.uid, metadata.mode) = (1000, 0o700));
        if refused > 0 {
            // User 1000 and the mask: both may write.
            let list = [&[2, 0, 0, 0][..], &[2, 0, 7, 0, 232, 3, 0, 0], &[16, 0, 7, 0, 255, 255, 255, 255]].concat();
            world.files.label("/out/home", "system.posix_acl_access", list);
        }
        let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::IfChanged).await;
        assert_eq!(within(&outcome), refused, "{outcome:?}");
    }
    // An unfinished directory is resumed only if it was created for this name, even with an inherited group.
    world.files.change("/out/home", |metadata| metadata.uid = 1001);
    let at = |path: &str| blake3::hash(path.as_bytes()).to_hex()[..16].to_owned();
    let bob = "/out/home/bob";
    let own = 1000;
    for (begun_at, mode, began, owner) in [
        (bob, UNFINISHED_DIRECTORY_MODE, own, 1001),
        (bob, 0o2000 | UNFINISHED_DIRECTORY_MODE, own, 1001),
        ("/out/home/ann", UNFINISHED_DIRECTORY_MODE, own, own),
        (bob, UNFINISHED_DIRECTORY_MODE, 1002, 1002),
    ] {
        world.files.change("/out/home/bob", |metadata| (metadata.uid, metadata.mode) = (began, mode));
        world.files.label(bob, "user.nuthatch.begun", at(begun_at));
        let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::Never).await;
        let found = world.files.metadata("/out/home/bob".as_ref()).unwrap();
        assert_eq!((within(&outcome), found.uid), (u64::from(owner != 1001), owner), "{begun_at}: {outcome:?}");
        assert!(owner != 1001 || found.mode == 0o755, "{:o}", found.mode);
    }
}

/// A store that answers so many times, and hangs then.
struct Hanging(Arc<MemoryObjects>, AtomicUsize);

#[env::boxed]
impl RepoObjects for Hanging {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.0.put(key, body).await
    }
    async fn get(&self, key: &ObjectKey, range: Option<std::ops::Range<u64>>) -> Result<Bytes, RepoError> {
        if self.1.fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_err() {
            std::future::pending::<()>().await;
        }
        self.0.get(key, range).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_has_its_new_owner_when_all_is_in_it() {
    let mut world = World::new();
    world.files.write("/out/app/f", noise(1, 500_000));
    world.files.change("/out", |metadata| (metadata.uid, metadata.gid) = (0, 77));
    world.files.change("/out/app", |metadata| (metadata.uid, metadata.mode) = (1001, 0o770));
    world.backup(&["/out"]).await;
    world.files.change("/", |metadata| metadata.uid = 0);
    world.files.dir("/out/app/secrets");
    let mut seen = BTreeSet::new();
    for answered in 0..12 {
        for path in ["/out", "/out/app"] {
            world.files.change(path, |metadata| (metadata.uid, metadata.gid, metadata.mode) = (0, 50, 0o755));
        }
        let _ = world.files.remove("/out/app/f".as_ref());
        let mut context = world.context.clone();
        context.cache = Arc::new(support::MemoryCache::default());
        context.objects = Arc::new(Hanging(world.objects.clone(), AtomicUsize::new(answered)));
        let mut job = RestoreRun { memory_bytes: 1 << 20, ..world.restore_job(Some("/out"), "/out") };
        job.options.overwrite = OverwritePolicy::IfChanged;
        let ended = repo::restore(context, job, Arc::new(RunProgress::default()));
        let ended = tokio::time::timeout(std::time::Duration::from_millis(100), ended).await.is_ok();
        let app = world.files.metadata("/out/app".as_ref()).unwrap();
        assert_eq!((app.uid == 1001, app.mode & 0o020 != 0), (ended, ended), "after {answered}: {app:?}");
        assert!(ended || [0o755, 0o700].contains(&app.mode), "its group is not the one that may see it: {app:?}");
        seen.insert((ended, app.uid != 0));
        let began = world.files.metadata("/out".as_ref()).unwrap().mode != 0o755 || ended;
        // An unfinished directory is completed even with `OverwritePolicy::Never`.
        let outcome = world.restore_over(Some("/out"), "/out", OverwritePolicy::Never).await;
        let app = world.files.metadata("/out/app".as_ref()).unwrap();
        let expected = if seen.iter().any(|(_, began)| *began) { (0, 1001, 0o770) } else { (0, 0, 0o755) };
        assert_eq!((outcome.problems.count, app.uid, app.mode), expected, "after {answered}: {outcome:?}");
        let out = world.files.metadata("/out".as_ref()).unwrap();
        assert_eq!((out.gid, out.mode), (if began { 77 } else { 50 }, 0o755), "after {answered}");
    }
    assert_eq!(seen.len(), 3, "some did not begin with it, some did not end, and some did: {seen:?}");
}

#[tokio::test]
async fn target_keeps_its_attributes_when_another_directory_is_restored_into_it() {
    let mut world = World::new();
    world.files.write("/home/ada/f", "hers");
    world.files.change("/home/ada", |metadata| (metadata.uid, metadata.mode) = (1001, 0o700));
    for path in ["/", "/home"] {
        world.files.change(path, |metadata| metadata.uid = 0);
    }
    world.backup(&["/home"]).await;
    let target = |world: &World, path: &str| {
        let found = world.files.metadata(path.as_ref()).unwrap();
        (found.uid, found.mode)
    };
    let hers = (1001, 0o700);
    for path in ["/mnt", "/mnt/home"] {
        world.files.dir(path);
        world.files.change(path, |metadata| metadata.uid = 0);
    }
    for (path, expected) in [("/srv", (0, 0o755)), ("/home/ada", hers), ("/new", hers), ("/mnt/home/ada", hers)] {
        if path != "/new" {
            world.files.write(format!("{path}/other"), "x");
            world.files.change(path, |metadata| (metadata.uid, metadata.mode) = (0, 0o755));
        }
        let outcome = world.restore_over(Some("/home/ada"), path, OverwritePolicy::IfChanged).await;
        assert_eq!((outcome.problems.count, target(&world, path)), (0, expected), "{path}: {outcome:?}");
        assert_eq!(world.files.read(format!("{path}/f")), b"hers");
    }
    world.files.dir("/disk/lost+found");
    world.files.change("/disk", |metadata| (metadata.uid, metadata.mode) = (0, 0o755));
    world.restore_over(Some("/home/ada"), "/disk", OverwritePolicy::IfChanged).await;
    assert_eq!(target(&world, "/disk"), (1001, 0o700), "a new disk becomes what is restored to it");
    // A target created for a whole snapshot or a single file is not given to another user.
    for (whole, path) in [(None, "/rescue"), (Some("/home/ada/f"), "/one")] {
        world.restore(whole, path).await.unwrap();
        assert_eq!(target(&world, path).1, 0o700);
        let before = target(&world, path);
        world.restore_over(Some("/home/ada"), path, OverwritePolicy::Never).await;
        assert_eq!(target(&world, path), before, "{path}");
    }
}

#[tokio::test]
async fn acl_that_an_unrelated_target_does_not_get_is_an_error() {
    let mut world = World::new();
    world.files.write("/home/ada/f", "hers");
    world.files.change("/home/ada", |metadata| (metadata.uid, metadata.mode) = (1001, 0o750));
    let list = [&[2, 0, 0, 0][..], &[2, 0, 5, 0, 234, 3, 0, 0], &[16, 0, 5, 0, 255, 255, 255, 255]].concat();
    world.files.label("/home/ada", "system.posix_acl_access", list);
    world.files.write("/srv/other", "x");
    for path in ["/", "/home", "/srv"] {
        world.files.change(path, |metadata| (metadata.uid, metadata.mode) = (0, 0o755));
    }
    world.backup(&["/home"]).await;
    for (overwrite, problems) in [(OverwritePolicy::Always, 1), (OverwritePolicy::Never, 0)] {
        let outcome = world.restore_over(Some("/home/ada"), "/srv", overwrite).await;
        assert_eq!((outcome.problems.count, outcome.other_problems().count), (problems, 0), "{outcome:?}");
    }
}

#[tokio::test]
async fn user_named_in_an_acl_gains_no_access_from_a_restore() {
    let mut world = World::new();
    world.files.write("/srv/project/mallory/f", "his");
    for path in ["/", "/srv", "/srv/project"] {
        world.files.change(path, |metadata| metadata.uid = 0);
    }
    world.files.change("/srv/project/mallory", |metadata| metadata.uid = 1001);
    world.backup(&["/srv"]).await;
    // A user named in the ACL has replaced their own directory with one of root's.
    let list = [&[2, 0, 0, 0][..], &[2, 0, 7, 0, 233, 3, 0, 0], &[16, 0, 7, 0, 255, 255, 255, 255]].concat();
    world.files.change("/srv/project", |metadata| (metadata.gid, metadata.mode) = (0, 0o775));
    world.files.label("/srv/project", "system.posix_acl_access", list.clone());
    world.files.change("/srv/project/mallory", |metadata| (metadata.uid, metadata.mode) = (0, 0o700));
    let outcome = world.restore_over(Some("/srv"), "/srv", OverwritePolicy::IfChanged).await;
    let found = world.files.metadata("/srv/project/mallory".as_ref()).unwrap();
    assert_eq!((outcome.problems.count, found.uid, found.mode), (1, 0, 0o700), "{outcome:?}");
    // Root takes it away.
    for path in ["/srv/project/mallory/f", "/srv/project/mallory"] {
        world.files.unlink(path);
    }
    let outcome = world.restore_over(Some("/srv"), "/srv", OverwritePolicy::IfChanged).await;
    let found = world.files.metadata("/srv/project/mallory".as_ref()).unwrap();
    assert_eq!((outcome.problems.count, found.uid), (0, 1001), "{outcome:?}");
    assert_eq!(world.files.xattrs("/srv/project".as_ref()).unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn killed_restore_to_a_new_disk_resumes() {
    let mut world = World::new();
    world.files.write("/srv/www/f", noise(1, 500_000));
    world.files.change("/srv/www", |metadata| metadata.mode = 0o2775);
    for path in ["/", "/srv"] {
        world.files.change(path, |metadata| metadata.uid = 0);
    }
    world.backup(&["/srv"]).await;
    let mut begun = 0;
    for answered in 0..12 {
        let target = format!("/disk{answered}");
        world.files.dir(format!("{target}/lost+found"));
        let mut context = world.context.clone();
        context.cache = Arc::new(support::MemoryCache::default());
        context.objects = Arc::new(Hanging(world.objects.clone(), AtomicUsize::new(answered)));
        let mut job = world.restore_job(Some("/srv/www"), &target);
        job.options.overwrite = OverwritePolicy::IfChanged;
        let killed = repo::restore(context, job, Arc::new(RunProgress::default()));
        let ended = tokio::time::timeout(std::time::Duration::from_millis(100), killed).await.is_ok();
        begun += u64::from(!ended && !world.files.xattrs(target.as_ref()).unwrap().is_empty());
        // Somebody has put something there meanwhile.
        world.files.write(format!("{target}/new"), "x");
        let outcome = world.restore_over(Some("/srv/www"), &target, OverwritePolicy::IfChanged).await;
        let mode = world.files.metadata(target.as_ref()).unwrap().mode;
        // If the first restore had not started on the target, nothing marks it as the snapshot's directory.
        let expected = if ended || begun > 0 { (0, 0o2775) } else { (0, 0o755) };
        assert_eq!((outcome.problems.count, mode), expected, "after {answered}: {outcome:?}");
        assert_eq!(world.files.xattrs(target.as_ref()).unwrap(), []);
    }
    assert!(begun > 0, "none ended in the middle");
}

#[tokio::test]
async fn swap_checks_also_apply_to_kept_entries() {
    let mut world = World::new();
    world.files.write("/srv/team/private/f", "hers");
    for path in ["/", "/srv", "/srv/team"] {
        world.files.change(path, |metadata| metadata.uid = 0);
    }
    world.files.change("/srv/team", |metadata| (metadata.gid, metadata.mode) = (50, 0o2775));
    world.files.change("/srv/team/private", |metadata| (metadata.uid, metadata.mode) = (1000, 0o700));
    world.backup(&["/srv"]).await;
    world.files.unlink("/srv/team/private/f");
    world.files.change("/srv/team/private", |metadata| (metadata.uid, metadata.mode) = (1001, 0o755));
    for overwrite in [OverwritePolicy::Never, OverwritePolicy::IfNewer, OverwritePolicy::IfChanged] {
        let outcome = world.restore_over(Some("/srv/team"), "/srv/team", overwrite).await;
        assert_eq!(outcome.problems.count, 1, "{overwrite:?}: {outcome:?}");
        world.files.metadata("/srv/team/private/f".as_ref()).unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn root_resumes_an_unfinished_restore_for_another_user() {
    let mut world = World::new();
    for number in 0..8 {
        world.files.write(format!("/src/bob/d/e/f{number}"), noise(number, 500_000));
    }
    for path in ["/src/bob", "/src/bob/d", "/src/bob/d/e"] {
        world.files.change(path, |metadata| metadata.uid = 1001);
    }
    world.backup(&["/src"]).await;
    world.files.change("/", |metadata| metadata.uid = 0);
    world.restore(Some("/src/bob"), "/whole").await.unwrap();
    let mut begun = 0;
    for answered in 0..20 {
        let target = format!("/out{answered}");
        let mut context = world.context.clone();
        context.cache = Arc::new(support::MemoryCache::default());
        context.objects = Arc::new(Hanging(world.objects.clone(), AtomicUsize::new(answered)));
        let job = RestoreRun { memory_bytes: 1 << 20, ..world.restore_job(Some("/src/bob"), &target) };
        let killed = repo::restore(context, job, Arc::new(RunProgress::default()));
        let _ = tokio::time::timeout(std::time::Duration::from_millis(100), killed).await;
        begun += usize::from(world.files.metadata(format!("{target}/d").as_ref()).is_ok());
        let outcome = world.restore_over(Some("/src/bob"), &target, OverwritePolicy::IfChanged).await;
        assert_eq!(outcome.problems.count, 0, "after {answered}: {outcome:?}");
        assert_eq!(world.files.seen(&target), world.files.seen("/whole"));
    }
    assert!(begun > 2, "{begun}");
}

#[tokio::test]
async fn directories_that_others_may_have_exchanged_keep_their_permissions() {
    let mut world = World::new();
    for (name, mode) in [("private", 0o700), ("public", 0o755)] {
        world.files.write(format!("/src/team/{name}/f"), name);
        world.files.change(format!("/src/team/{name}"), |metadata| metadata.mode = mode);
    }
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    let modes = |world: &World| {
        ["private", "public"].map(|name| world.files.metadata(format!("/out/team/{name}").as_ref()).unwrap().mode)
    };
    // One user owns everything, and a member of the group has swapped the directories.
    for (group_of, mode, expected, problems) in
        [(50, 0o2775, [0o755, 0o700], 2), (1000, 0o2775, [0o700, 0o755], 0), (50, 0o2755, [0o700, 0o755], 0)]
    {
        for path in ["/", "/out", "/out/team"] {
            world.files.change(path, |metadata| metadata.uid = if path == "/out/team" { 1000 } else { 0 });
        }
        world.files.change("/out/team", |metadata| (metadata.gid, metadata.mode) = (group_of, mode));
        world.files.change("/out/team/private", |metadata| (metadata.uid, metadata.mode) = (1000, 0o755));
        world.files.change("/out/team/public", |metadata| (metadata.uid, metadata.mode) = (1000, 0o700));
        let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::IfChanged).await;
        assert_eq!((modes(&world), within(&outcome)), (expected, problems), "{mode:o}: {outcome:?}");
    }
    // The target is one of them.
    world.files.change("/out/team", |metadata| (metadata.gid, metadata.mode) = (50, 0o2775));
    world.files.change("/out/team/private", |metadata| metadata.mode = 0o711);
    let outcome = world.restore_over(Some("/src/team/public"), "/out/team/private", OverwritePolicy::IfChanged).await;
    assert_eq!((modes(&world)[0], outcome.problems.count), (0o711, 0), "{outcome:?}");
    // Nothing may be deleted in it, and the restore says so before it starts.
    let mut job = world.restore_job(Some("/src/team/public"), "/out/team/private");
    job.options.overwrite = OverwritePolicy::IfChanged;
    job.options.is_followed_by_deletion = true;
    let refusal = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap_err();
    assert!(refusal.full_message().contains("add --trust-directories"), "{refusal:?}");
}

#[tokio::test]
async fn a_target_that_somebody_else_may_have_prepared_is_refused() {
    let mut world = World::new();
    world.files.write("/home/ada/f", "content");
    world.files.change("/home/ada", |metadata| (metadata.uid, metadata.mode) = (1000, 0o700));
    world.backup(&["/home"]).await;
    world.files.change("/", |metadata| metadata.uid = 0);
    world.files.dir("/tmp/desk");
    world.files.change("/tmp", |metadata| (metadata.uid, metadata.mode) = (0, 0o1777));
    // The target belongs to root, to its future owner, or to another user.
    for (from, owner, is_refused) in
        [(None, 0, false), (Some("/home/ada"), 1000, false), (Some("/home/ada"), 1001, true), (None, 1001, true)]
    {
        world.files.change("/tmp/desk", |metadata| (metadata.uid, metadata.mode) = (owner, 0o755));
        let mut job = world.restore_job(from, "/tmp/desk");
        job.options.overwrite = OverwritePolicy::IfChanged;
        let restored = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await;
        assert_eq!(restored.is_err(), is_refused, "{from:?} {owner}: {restored:?}");
    }
    // A shared directory is not given to one user either.
    let mut job = world.restore_job(Some("/home/ada"), "/tmp");
    job.options.overwrite = OverwritePolicy::IfChanged;
    let error = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap_err();
    assert!(error.full_message().contains("shared by all users"), "{error:?}");
    assert_eq!(world.files.metadata("/tmp".as_ref()).unwrap().mode, 0o1777);
}

#[tokio::test]
async fn target_path_follows_only_symlinks_owned_by_root() {
    let mut world = World::new();
    world.files.write("/src/f", "content");
    world.backup(&["/src"]).await;
    world.files.dir("/etc");
    world.files.dir("/home/mallory");
    for (path, owner) in [("/", 0), ("/home", 0), ("/home/mallory", 1000)] {
        world.files.change(path, |metadata| metadata.uid = owner);
    }
    for (link, owner) in [("/home/mallory/p", 1000), ("/home/mallory/q", 0), ("/home/p", 1000), ("/home/ours", 0)] {
        world.files.link("../etc", link);
        world.files.change(link, |metadata| metadata.uid = owner);
    }
    world.files.link("/etc", "/home/absolute");
    world.files.change("/home/absolute", |metadata| metadata.uid = 0);
    // Anybody may have moved it here from where root had put it.
    world.files.dir("/tmp");
    world.files.change("/tmp", |metadata| (metadata.uid, metadata.mode) = (0, 0o1777));
    world.files.link("../etc", "/tmp/ours");
    world.files.change("/tmp/ours", |metadata| metadata.uid = 0);
    for target in ["/home/mallory/p/x", "/home/mallory/q/x", "/home/p/x/y", "/tmp/ours/x"] {
        let error = world.restore(Some("/src"), target).await.unwrap_err();
        assert!(error.full_message().contains("symbolic link"), "{error:?}");
    }
    assert!(world.files.seen("/etc").is_empty());
    for (target, made) in [("/home/ours/x", "/etc/x/f"), ("/home/absolute/../etc/y/z", "/etc/y/z/f")] {
        world.restore(Some("/src"), target).await.unwrap();
        assert_eq!(world.files.read(made), b"content");
    }
}

#[tokio::test]
async fn nothing_is_copied_from_a_file_that_others_may_write() {
    let mut world = World::new();
    world.files.write("/src/f", noise(1, 300_000));
    world.files.change("/src/f", |metadata| metadata.uid = 0);
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    // Another user could change the data between the comparison and the copy.
    let group = world.files.metadata("/out/f".as_ref()).unwrap().gid;
    for (uid, gid, mode, fetched) in [
        (1000, group, 0o644, true),
        (0, group, 0o666, true),
        (0, group + 1, 0o660, true),
        (0, group + 1, 0o640, false),
        (0, group, 0o600, false),
    ] {
        world.files.change("/out/f", |metadata| (metadata.uid, metadata.gid, metadata.mode) = (uid, gid, mode));
        let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::Always).await;
        assert_eq!((outcome.problems.count, outcome.bytes_fetched > 0), (0, fetched), "{uid} {mode:o}: {outcome:?}");
        let found = world.files.metadata("/out/f".as_ref()).unwrap();
        assert_eq!((found.uid, found.mode), (0, 0o644));
    }
}

#[tokio::test]
async fn a_file_of_somebody_else_is_not_given_away() {
    let mut world = World::new();
    world.files.write("/src/f", noise(1, 30_000));
    world.files.hard_link("/src/f".as_ref(), "/src/g".as_ref()).unwrap();
    world.files.change("/src/f", |metadata| (metadata.uid, metadata.mode) = (1000, 0o644));
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    // A user who can rename there has swapped in root's file, with the same size, mtime and content.
    let mtime = world.files.metadata("/src/f".as_ref()).unwrap().mtime;
    for overwrite in [OverwritePolicy::IfChanged, OverwritePolicy::Always] {
        for content in [noise(1, 30_000), noise(2, 30_000)] {
            let _ = world.files.remove("/secret".as_ref());
            world.files.write("/secret", content);
            world.files.change("/secret", |metadata| {
                metadata.uid = 0;
                metadata.mode = 0o600;
                metadata.mtime = mtime;
            });
            world.files.unlink("/out/f");
            world.files.hard_link("/secret".as_ref(), "/out/f".as_ref()).unwrap();
            let outcome = world.restore_over(Some("/src"), "/out", overwrite).await;
            assert_eq!(outcome.problems.count, 0, "{outcome:?}");
            let secret = world.files.metadata("/secret".as_ref()).unwrap();
            assert_eq!((secret.uid, secret.mode, secret.links), (0, 0o600, 1));
            assert_eq!(world.files.read("/out/f"), noise(1, 30_000));
        }
    }
}

/// All local state is lost. The recovery kit and the commit objects must be enough.
#[tokio::test]
async fn a_kit_and_the_storage_restore_everything() {
    let mut world = World::new();
    world.files.write("/src/long", noise(1, 300_000));
    world.files.write("/src/short", "some words");
    let outcome = world.backup(&["/src"]).await;
    let client = world.context.keys.client();
    let commit = ObjectPrefix::Snapshot(client).object(outcome.commit_facts.object);
    let bytes = world.objects.get(&commit, None).await.unwrap();
    let (commit, key_certificate) = CommitBody::verify_self_certified(&bytes, &client).unwrap();
    let ring = key_certificate.unwrap_ring(&support::KIT.ring_key(&key_certificate).unwrap(), &commit.ring.0).unwrap();
    let keys = RepoKeys::of_ring(&ring, client, key_certificate.commit_keys()).unwrap();
    world.context =
        RepoContext { keys: Arc::new(keys), cache: Arc::new(support::MemoryCache::default()), ..world.context };
    let restored = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(counts(&restored), (2, 0, 0, 0));
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
    // The commit key is nowhere but on the machine.
    let error = world.try_backup(world.job(&["/src"])).await.unwrap_err();
    assert_eq!(error.kind, repo::RepoErrorKind::Invalid, "{error:?}");
}

#[tokio::test]
async fn a_file_never_replaces_a_device_node_nor_an_image_a_link() {
    let mut world = World::new();
    let files = world.files.clone();
    for name in ["a-block", "b-char", "link", "whiteout"] {
        files.write(format!("/dev/vg/{name}"), "image");
    }
    files.write("/dev/vg/first", "linked");
    files.hard_link("/dev/vg/first".as_ref(), "/dev/vg/second".as_ref()).unwrap();
    let sources = ["a-block", "b-char", "first", "link", "second", "whiteout"].map(|name| format!("/dev/vg/{name}"));
    world.backup(&sources.each_ref().map(String::as_str)).await;

    files.dir("/out/dev/vg");
    let nodes = [("a-block", Kind::BlockDevice), ("b-char", Kind::CharDevice), ("second", Kind::BlockDevice)];
    for (name, kind) in nodes {
        files.special(format!("/out/dev/vg/{name}"), kind);
        files.change(format!("/out/dev/vg/{name}"), |metadata| metadata.rdev = 0x700);
    }
    files.special("/out/dev/vg/whiteout", Kind::CharDevice);
    files.link("../dm-0", "/out/dev/vg/link");

    let outcome = world.restore_over(None, "/out", OverwritePolicy::Always).await;
    let kind = |name: &str| files.metadata(format!("/out/dev/vg/{name}").as_ref()).unwrap().kind;
    assert_eq!(nodes.map(|(name, _)| (name, kind(name))), nodes);
    assert_eq!((kind("link"), kind("whiteout")), (Kind::Symlink, Kind::File));
    assert_eq!(
        outcome.problems.listed.iter().filter(|it| it.reason.contains("never replaced")).count(),
        4,
        "{outcome:?}"
    );
}

#[tokio::test]
async fn an_image_does_not_become_a_file_among_the_device_nodes() {
    let mut world = World::new();
    world.files.write("/dev/vg/vm", "image");
    world.backup(&["/dev/vg/vm"]).await;
    world.files.unlink("/dev/vg/vm");

    let outcome = world.restore_over(None, "/", OverwritePolicy::Always).await;
    assert_eq!((outcome.files, outcome.problems.count), (0, 1));
    assert!(world.files.metadata("/dev/vg/vm".as_ref()).is_err());
}
