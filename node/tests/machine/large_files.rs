//! Tests of restores of large files on a real file system: resuming, cloning, and sparse images.

use std::{
    fs::{self, File},
    ops::Range,
    os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use bytes::Bytes;
use node_host::HostFiles;
use protocol::{names::ObjectKey, record::Chunker};
use repo::{OverwritePolicy, RepoError, RepoErrorKind, RepoObjects, RunProgress};
use tempfile::TempDir;

use crate::support::{World, noise};

const MIB: u64 = 1 << 20;
const LEN: u64 = 32 * MIB;

/// A storage that fails for good at its third long read, once the restore has written what it has.
struct Failing {
    inner: Arc<dyn RepoObjects>,
    progress: Arc<RunProgress>,
    bytes_sent: std::sync::atomic::AtomicU64,
}

#[env::boxed]
impl RepoObjects for Failing {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.inner.put(key, body).await
    }
    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        let bytes = self.inner.get(key, range).await?;
        if self.bytes_sent.fetch_add(bytes.len() as u64, std::sync::atomic::Ordering::SeqCst) < LEN / 2 {
            return Ok(bytes);
        }
        while self.progress.bytes.get() < LEN / 4 {
            tokio::task::yield_now().await;
        }
        Err(RepoError::new(RepoErrorKind::Retry, "the storage does not answer"))
    }
}

/// A snapshot of one file, which is restored to the real file system.
async fn snapshot_of(path: &str, content: &[u8]) -> World {
    let mut world = World::with_chunker(Chunker { min: 64 << 10, average: 256 << 10, max: 1 << 20 });
    world.files.write(path, content);
    world.backup(&[path]).await;
    world.context.files = Arc::new(HostFiles::new());
    world
}

/// Returns a target in which a restore has failed, and its temporary file.
async fn interrupted(world: &World) -> (TempDir, PathBuf) {
    let target = TempDir::new().unwrap();
    let progress = Arc::<RunProgress>::default();
    let mut context = world.context.clone();
    context.objects = Arc::new(Failing { inner: context.objects, progress: progress.clone(), bytes_sent: 0.into() });
    let job = world.restore_job(Some("/src/image"), target.path().to_str().unwrap());
    repo::restore(context, job, progress).await.unwrap_err();
    let temporary = fs::read_dir(&target).unwrap().next().unwrap().unwrap().path();
    // A process that another test is starting may hold a copy of the descriptor for a moment.
    let file = open(&temporary);
    file.lock().unwrap();
    file.unlock().unwrap();
    (target, temporary)
}

fn open(path: &Path) -> File {
    File::options().write(true).open(path).unwrap()
}

/// Restores again, checks the result, and returns the downloaded bytes.
async fn repeat(world: &World, target: &Path, content: &[u8]) -> u64 {
    let outcome = world.restore_over(Some("/src/image"), target.to_str().unwrap(), OverwritePolicy::IfChanged).await;
    assert_eq!((outcome.files, outcome.problems.count), (1, 0), "{outcome:?}");
    assert!(fs::read(target.join("image")).unwrap() == content);
    assert_eq!(fs::read_dir(target).unwrap().count(), 1);
    outcome.bytes_fetched
}

#[tokio::test]
async fn resumed_file_keeps_only_its_verified_prefix() {
    let content = noise(1, LEN as usize);
    let world = snapshot_of("/src/image", &content).await;

    let (target, temporary) = interrupted(&world).await;
    let written = temporary.metadata().unwrap().len();
    open(&temporary).write_all_at(b"beyond the end", 2 * LEN).unwrap();
    assert!(repeat(&world, target.path(), &content).await < LEN - written + MIB);

    for damaged_at in [0, 6 * MIB] {
        let (target, temporary) = interrupted(&world).await;
        open(&temporary).write_all_at(b"damage", damaged_at).unwrap();
        assert!(repeat(&world, target.path(), &content).await < LEN - damaged_at + MIB);
    }

    let (target, temporary) = interrupted(&world).await;
    open(&temporary).write_all_at(&[&content[..], b"more"].concat(), 0).unwrap();
    assert_eq!(repeat(&world, target.path(), &content).await, 0);

    fs::write(&temporary, "left by the restore of another snapshot").unwrap();
    let outcome =
        world.restore_over(Some("/src/image"), target.path().to_str().unwrap(), OverwritePolicy::IfChanged).await;
    assert!(outcome.unchanged == 1 && !temporary.exists());
}

#[tokio::test]
async fn file_that_others_can_reach_is_not_resumed() {
    let content = noise(2, LEN as usize);
    let world = snapshot_of("/src/image", &content).await;
    let elsewhere = TempDir::new().unwrap();
    for case in ["writable", "linked", "in use"] {
        let (target, temporary) = interrupted(&world).await;
        let file = open(&temporary);
        let len = file.metadata().unwrap().len();
        match case {
            "writable" => file.set_permissions(fs::Permissions::from_mode(0o1666)).unwrap(),
            "linked" => fs::hard_link(&temporary, elsewhere.path().join("link")).unwrap(),
            _ => file.lock().unwrap(),
        }
        assert!(repeat(&world, target.path(), &content).await >= LEN, "{case}");
        assert_eq!(file.metadata().unwrap().len(), len, "{case}");
    }
}

#[tokio::test]
async fn only_the_image_of_a_device_gets_holes_for_its_zeros() {
    let content = [noise(3, 1000), vec![0; 8 << 20], noise(4, 1000), vec![0; 8 << 20]].concat();
    for (source, path, is_sparse) in [("/dev/a", Some("/dev/a"), true), ("/dev/a", None, true), ("/a", None, false)] {
        let world = snapshot_of(source, &content).await;
        let target = TempDir::new().unwrap();
        let outcome = world.restore(path, target.path().to_str().unwrap()).await.unwrap();
        let restored = target.path().join(if path.is_some() { "a" } else { &source[1..] });
        assert!(fs::read(&restored).unwrap() == content);
        assert_eq!(outcome.bytes < 4 * MIB, is_sparse, "{source}");
        assert!(!is_sparse || restored.metadata().unwrap().blocks() * 512 < 4 * MIB);
    }
}

#[tokio::test]
async fn files_that_are_hard_links_only_in_the_target_are_both_amended() {
    let content = noise(6, 6 << 20);
    let mut world = World::new();
    world.files.write("/src/a", content.clone());
    world.files.write("/src/b", content.clone());
    world.backup(&["/src"]).await;
    world.context.files = Arc::new(HostFiles::new());
    let target = TempDir::new().unwrap();
    let [a, b] = ["a", "b"].map(|name| target.path().join(name));
    world.restore(Some("/src"), target.path().to_str().unwrap()).await.unwrap();
    fs::remove_file(&b).unwrap();
    fs::hard_link(&a, &b).unwrap();
    open(&a).write_all_at(b"an edit", 0).unwrap();
    // The kernel's timestamps are coarse.
    std::thread::sleep(std::time::Duration::from_millis(20));

    let outcome = world.restore_over(Some("/src"), target.path().to_str().unwrap(), OverwritePolicy::Always).await;
    assert_eq!((outcome.files, outcome.problems.count), (2, 0), "{outcome:?}");
    assert!([a, b].iter().all(|path| fs::read(path).unwrap() == content));
}

/// A mounted XFS volume.
struct Volume(TempDir);

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path().join("mounted")).status();
    }
}

#[tokio::test]
#[ignore = "needs root and mkfs.xfs"]
async fn unchanged_ranges_of_an_existing_file_are_cloned() {
    let volume = Volume(TempDir::new().unwrap());
    let script = "truncate -s 320M disk && mkfs.xfs -q disk && mkdir mounted && mount -o loop disk mounted";
    assert!(Command::new("sh").args(["-c", script]).current_dir(&volume.0).status().unwrap().success());
    let target = volume.0.path().join("mounted");
    let content = noise(5, LEN as usize);
    let world = snapshot_of("/src/image", &content).await;
    repeat(&world, &target, &content).await;

    // The open file keeps its blocks after it has been replaced.
    let replaced = open(&target.join("image"));
    replaced.write_all_at(b"an edit", LEN / 2).unwrap();
    let free_before = node_host::os::space(&target).unwrap().free;
    assert!(repeat(&world, &target, &content).await < 2 * MIB);
    assert!(free_before.saturating_sub(node_host::os::space(&target).unwrap().free) < LEN / 4);
}
