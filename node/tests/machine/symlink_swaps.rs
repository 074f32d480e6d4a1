//! Tests of backups and restores by root while an unprivileged user swaps in symlinks (TOCTOU).
//!
//! The swap happens at a deterministic point: while a restore waits for the storage, or when a backup reads the clock
//! before opening a file. Each such point is tried in a separate run.

use std::{
    collections::BTreeMap,
    fs,
    ops::Range,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{MetadataExt as _, PermissionsExt as _, chown, lchown, symlink},
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use env::Clock;
use node_host::HostFiles;
use protocol::{
    names::ObjectKey,
    time::{FileTime, UnixMillis},
};
use repo::{OverwritePolicy, RepoError, RepoObjects};
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};
use tempfile::TempDir;

use crate::support::World;

/// The attacker's uid, which has access only to the restore target or backup source.
const ACCOMPLICE: u32 = 4242;
/// Nobody but root gets at what belongs to this group.
const SECRET: u32 = 6666;
/// More than one restore wave, so that later entries are processed after the swap.
const LARGE_BYTES: usize = 9 << 20;

/// Replaces `sub` by a link to the victim, at one moment of many.
struct Accomplice {
    directory: PathBuf,
    strikes_at: usize,
    moments: AtomicUsize,
    struck: AtomicUsize,
}

impl Accomplice {
    fn new(directory: PathBuf, strikes_at: usize) -> Arc<Self> {
        Arc::new(Self { directory, strikes_at, moments: AtomicUsize::new(0), struck: AtomicUsize::new(0) })
    }

    fn moment(&self) {
        if self.moments.fetch_add(1, Ordering::SeqCst) != self.strikes_at {
            return;
        }
        let mut command = Command::new("sh");
        command.args(["-c", "mv -T sub away && ln -s ../victim sub"]).current_dir(&self.directory);
        let done = command.uid(ACCOMPLICE).gid(ACCOMPLICE).output().unwrap();
        self.struck.fetch_add(usize::from(done.status.success()), Ordering::SeqCst);
    }
}

struct SlowStorage(Arc<dyn RepoObjects>, Arc<Accomplice>);

#[env::boxed]
impl RepoObjects for SlowStorage {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.1.moment();
        self.0.put(key, body).await
    }
    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        self.1.moment();
        self.0.get(key, range).await
    }
}

struct SlowClock(Arc<dyn Clock>, Arc<Accomplice>);

#[env::boxed]
impl Clock for SlowClock {
    fn now(&self) -> UnixMillis {
        self.1.moment();
        self.0.now()
    }
    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }
    async fn sleep(&self, time: Duration) {
        self.0.sleep(time).await;
    }
}

/// A directory that all may enter.
fn ground() -> (TempDir, PathBuf) {
    let directory = TempDir::new().unwrap();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let path = directory.path().to_path_buf();
    (directory, path)
}

/// A world whose files are this machine's.
fn world() -> World {
    let mut world = World::new();
    world.context.files = Arc::new(HostFiles::new());
    world
}

struct Sample {
    /// The content of every file, link and extended attribute.
    mark: &'static str,
    owner: u32,
    mode: u32,
    has_large_file: bool,
}

/// Makes one entry of each kind.
fn make_tree(sub: &Path, Sample { mark, owner, mode, has_large_file }: Sample) {
    let make_dir = |path: &Path| {
        fs::create_dir_all(path).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(mode | 0o100)).unwrap();
    };
    make_dir(sub);
    for directory in ["a-dir", "d-dir"] {
        make_dir(&sub.join(directory));
        put_file(&sub.join(directory).join("inner"), mark.as_bytes(), mode);
    }
    let mark_often = mark.as_bytes().repeat(if has_large_file { LARGE_BYTES / 4 } else { 4 });
    put_file(&sub.join("b-large"), &mark_often, mode);
    put_file(&sub.join("c-file"), mark.as_bytes(), mode);
    symlink(mark, sub.join("e-link")).unwrap();
    rustix::fs::mknodat(CWD, sub.join("f-pipe"), FileType::Fifo, Mode::from_raw_mode(mode), 0).unwrap();
    fs::hard_link(sub.join("c-file"), sub.join("g-other-name")).unwrap();
    put_file(&sub.join("h-file"), mark.as_bytes(), mode);
    rustix::fs::setxattr(sub.join("h-file"), "user.note", mark.as_bytes(), XattrFlags::empty()).unwrap();
    for (path, _) in scan_tree(sub) {
        lchown(sub.join(&path), Some(owner), Some(owner)).unwrap();
        let time = Timespec { tv_sec: 1_000_000_000, tv_nsec: 0 };
        let times = Timestamps { last_access: time, last_modification: time };
        rustix::fs::utimensat(CWD, sub.join(&path), &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
    }
}

fn put_file(path: &Path, bytes: &[u8], mode: u32) {
    fs::write(path, bytes).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// The content and metadata of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Seen {
    mode: u32,
    owner: (u32, u32),
    links: u64,
    changed: FileTime,
    content: Vec<u8>,
    label: Vec<u8>,
}

fn scan_tree(root: &Path) -> BTreeMap<PathBuf, Seen> {
    let mut seen = BTreeMap::new();
    let mut waiting = vec![PathBuf::new()];
    while let Some(below) = waiting.pop() {
        let path = root.join(&below);
        let found = fs::symlink_metadata(&path).unwrap();
        let content = match found.file_type() {
            kind if kind.is_dir() => {
                waiting.extend(fs::read_dir(&path).unwrap().map(|entry| below.join(entry.unwrap().file_name())));
                Vec::new()
            }
            kind if kind.is_symlink() => fs::read_link(&path).unwrap().as_os_str().as_bytes().to_vec(),
            kind if kind.is_file() => fs::read(&path).unwrap(),
            _ => Vec::new(),
        };
        let mut label = vec![0; 100];
        let len = rustix::fs::lgetxattr(&path, "user.note", &mut label).unwrap_or(0);
        label.truncate(len);
        let changed = FileTime { secs: found.ctime(), nanos: found.ctime_nsec() as u32 };
        let mode = found.mode();
        let owner = (found.uid(), found.gid());
        let links = found.nlink();
        seen.insert(below, Seen { mode, owner, links, changed, content, label });
    }
    seen
}

/// Names and what differs, without the bytes.
fn differences(before: &BTreeMap<PathBuf, Seen>, after: &BTreeMap<PathBuf, Seen>) -> Vec<PathBuf> {
    let names = before.keys().chain(after.keys());
    let mut differing: Vec<PathBuf> = names.filter(|name| before.get(*name) != after.get(*name)).cloned().collect();
    differing.dedup();
    differing
}

/// Runs one restore for each possible swap point. Returns the number of swaps.
async fn restore_at_each_moment(overwrite: OverwritePolicy, prepare: impl Fn(&Path, &Path)) -> usize {
    let (_source, source) = ground();
    make_tree(&source.join("sub"), Sample { mark: "mine", owner: ACCOMPLICE, mode: 0o640, has_large_file: true });
    // The attacker owns the restored directory, and so can swap entries until the end.
    chown(&source, Some(ACCOMPLICE), Some(ACCOMPLICE)).unwrap();
    let mut world = world();
    let source = source.to_str().unwrap();
    let stored = world.backup(&[source]).await;
    assert_eq!(stored.problems.count, 0, "{:?}", stored.problems);
    let objects = world.context.objects.clone();
    let mut struck = 0;
    for strikes_at in 0.. {
        let (_ground, ground) = ground();
        let target = ground.join("target");
        let victim = ground.join("victim");
        fs::create_dir(&target).unwrap();
        prepare(&target, &victim);
        chown(&target, Some(ACCOMPLICE), Some(ACCOMPLICE)).unwrap();
        let before = scan_tree(&victim);
        let accomplice = Accomplice::new(target.clone(), strikes_at);
        world.context.objects = Arc::new(SlowStorage(objects.clone(), accomplice.clone()));
        world.context.cache = Arc::new(crate::support::MemoryCache::default());
        let done = world.restore_over(Some(source), target.to_str().unwrap(), overwrite).await;
        let touched = differences(&before, &scan_tree(&victim));
        assert!(touched.is_empty(), "at moment {strikes_at}, outside of the target was touched: {touched:?}");
        if accomplice.moments.load(Ordering::SeqCst) <= strikes_at {
            return struck;
        }
        if accomplice.struck.load(Ordering::SeqCst) > 0 {
            // A symlink that was already present at the first check is kept and reported.
            if done.problems.listed.iter().any(|problem| problem.reason.contains("in the way of a directory")) {
                continue;
            }
            struck += 1;
            // It went where it belongs: into the directory, whatever that is called by now.
            let is_link = fs::symlink_metadata(target.join("sub")).unwrap().is_symlink();
            let restored = scan_tree(&target.join(if is_link { "away" } else { "sub" }));
            let wanted = scan_tree(&Path::new(source).join("sub"));
            let summarize = |seen: &BTreeMap<PathBuf, Seen>| -> Vec<_> {
                seen.iter().map(|(path, seen)| (path.clone(), seen.mode, seen.owner, seen.links)).collect()
            };
            assert_eq!(summarize(&restored), summarize(&wanted), "at moment {strikes_at}: {:?}", done.problems);
            let same = |(path, seen): (&PathBuf, &Seen)| {
                (&seen.content, &seen.label) == (&wanted[path].content, &wanted[path].label)
            };
            assert!(restored.iter().all(same), "at moment {strikes_at}: {:?}", done.problems);
        }
    }
    struck
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_restore_writes_nothing_through_a_link_that_appears() {
    let struck = restore_at_each_moment(OverwritePolicy::Refuse, |_, victim| {
        // Following the link could create missing entries or change the attributes of existing ones.
        fs::create_dir_all(victim.join("a-dir")).unwrap();
        fs::set_permissions(victim.join("a-dir"), fs::Permissions::from_mode(0o700)).unwrap();
    });
    assert!(struck.await > 0, "there was no moment to strike");
}

#[tokio::test]
#[ignore = "needs root"]
async fn restore_over_existing_files_changes_nothing_behind_a_link_that_appears() {
    for overwrite in [OverwritePolicy::IfChanged, OverwritePolicy::Always] {
        let struck = restore_at_each_moment(overwrite, |target, victim| {
            make_tree(
                &target.join("sub"),
                Sample { mark: "older", owner: ACCOMPLICE, mode: 0o600, has_large_file: false },
            );
            // As long and as old as what is restored: only attributes differ.
            make_tree(victim, Sample { mark: "root", owner: SECRET, mode: 0o600, has_large_file: true });
        });
        assert!(struck.await > 0, "there was no moment to strike");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_backup_reads_nothing_through_a_link_that_appears() {
    let mut struck = 0;
    for strikes_at in 0.. {
        let (_ground, ground) = ground();
        let source = ground.join("source");
        let victim = ground.join("victim");
        make_tree(&source.join("sub"), Sample { mark: "mine", owner: ACCOMPLICE, mode: 0o640, has_large_file: false });
        let planted = scan_tree(&source.join("sub"));
        chown(&source, Some(ACCOMPLICE), Some(ACCOMPLICE)).unwrap();
        make_tree(&victim, Sample { mark: "root", owner: SECRET, mode: 0o600, has_large_file: false });
        let mut world = world();
        let accomplice = Accomplice::new(source.clone(), strikes_at);
        let clock = world.context.clock.clone();
        world.context.clock = Arc::new(SlowClock(clock.clone(), accomplice.clone()));
        let stored = world.backup(&[source.to_str().unwrap()]).await;
        world.context.clock = clock;
        let restored = ground.join("restored");
        world.restore(source.to_str(), restored.to_str().unwrap()).await.unwrap();
        for (path, seen) in scan_tree(&restored) {
            let outside = seen.owner.1 == SECRET || seen.label == b"root" || seen.content.starts_with(b"root");
            assert!(!outside, "at moment {strikes_at}, {} was read outside of the source", path.display());
        }
        if accomplice.moments.load(Ordering::SeqCst) <= strikes_at {
            break;
        }
        let sub = restored.join("sub");
        let is_directory = fs::symlink_metadata(&sub).is_ok_and(|found| found.is_dir());
        // Once it is open, all that is in it is stored, whatever has its name by then.
        if accomplice.struck.load(Ordering::SeqCst) > 0 && is_directory {
            struck += 1;
            assert_eq!(stored.problems.count, 0, "{:?}", stored.problems);
            let summarize = |seen: BTreeMap<PathBuf, Seen>| -> Vec<_> {
                seen.into_iter().map(|(path, seen)| (path, seen.content, seen.label)).collect()
            };
            assert_eq!(summarize(scan_tree(&sub)), summarize(planted), "at moment {strikes_at}");
        }
    }
    assert!(struck > 1, "there was no moment to strike while it was read");
}
