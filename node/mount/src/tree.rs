//! Answers lookups, listings and reads from the snapshots. Every failure is logged and becomes `EIO`.

use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use actors_client::snapshots::SnapshotCatalog;
use actors_net::tasks::TaskGroup;
use bytes::Bytes;
use env::Clock;
use fuser::Errno;
use node_host::text::safe_path;
use node_session::render::run_result::flaw_sentences;
use protocol::{codec::blob::Blob, format::tree::EntryContent};
use repo::{ChunkCache, PathProblem, RepoError, SnapshotFileReader, SnapshotView};
use tokio::sync::mpsc;

use super::{
    layout::MountLayout,
    lock,
    node::{MountNode, MountNodeRole},
    prefetch::{FileStarted, MountPrefetcher},
    readers::{RecentReaders, SharedReader},
};

/// Entries that an open directory reads at a time: about one tree node.
const PAGE_ENTRIES: usize = 1024;
/// Files that wait for the prefetcher. It misses further ones, and then starts again at the current file.
const STARTED_FILES_MAX: usize = 256;
/// Readers and walks are dropped after about this long without use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

pub struct MountTree {
    catalog: Arc<SnapshotCatalog>,
    layout: MountLayout,
    cache: ChunkCache,
    readers: Mutex<RecentReaders>,
    started_files: mpsc::Sender<FileStarted>,
    failed_requests: AtomicU64,
    /// The kernel retries a failed read page by page, which should not repeat the warning.
    last_warning: Mutex<String>,
    is_stopped: AtomicBool,
}

/// A part of a directory.
pub struct MountDirectoryPage {
    pub nodes: Vec<Arc<MountNode>>,
    pub has_more: bool,
    pub is_damaged: bool,
}

impl MountTree {
    /// Creates the tree, and starts its background work in `tasks`.
    pub fn start(layout: MountLayout, clock: Arc<dyn Clock>, tasks: &TaskGroup) -> Arc<Self> {
        let (started_files, started) = mpsc::channel(STARTED_FILES_MAX);
        let tree = Arc::new(Self {
            catalog: layout.session.catalog.clone(),
            layout,
            cache: ChunkCache::default(),
            readers: Mutex::default(),
            started_files,
            failed_requests: AtomicU64::new(0),
            last_warning: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        });
        tasks.spawn(tree.clone().run_background(clock, started));
        tree
    }

    /// Prefetches behind each started file, and frees what was not used during a whole period.
    async fn run_background(self: Arc<Self>, clock: Arc<dyn Clock>, mut started: mpsc::Receiver<FileStarted>) {
        let mut prefetcher: Option<MountPrefetcher> = None;
        loop {
            let mut period = clock.sleep(IDLE_TIMEOUT);
            let mut was_used = false;
            loop {
                let file = tokio::select! {
                    Some(file) = started.recv() => file,
                    () = &mut period => break,
                };
                was_used = true;
                // The read that needs the data reports the error.
                _ = prefetcher.get_or_insert_with(|| MountPrefetcher::new(self.cache.clone())).follow(file).await;
            }
            if !was_used {
                prefetcher = None;
            }
            lock(&self.readers).drop_idle();
        }
    }

    pub fn mount_point(&self) -> Arc<MountNode> {
        self.layout.mount_point()
    }

    /// Ends background work, and makes the requests of programs that still use the mount fail.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.layout.stop();
    }

    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    pub fn failed_requests(&self) -> u64 {
        self.failed_requests.load(Ordering::Relaxed)
    }

    pub async fn lookup(&self, parent: &Arc<MountNode>, name: &OsStr) -> Result<Option<Arc<MountNode>>, Errno> {
        match (&parent.role, &parent.entry.what) {
            (MountNodeRole::Stored(snapshot), EntryContent::Directory { content }) => {
                let view = self.view(parent).await?;
                let path = [Blob(name.as_bytes().to_vec())];
                let found = view.trees.find_path(content.clone(), &path).await;
                let entry = found.map_err(|error| self.record_failure(parent, &error))?;
                Ok(entry.map(|entry| MountNode::stored(parent, snapshot, entry)))
            }
            (MountNodeRole::Unreadable(error), _) => Err(self.record_failure(parent, error)),
            (MountNodeRole::MountPoint | MountNodeRole::ById | MountNodeRole::ByTime, _) => {
                Ok(self.layout.lookup(parent, &name.to_string_lossy()).await)
            }
            _ => Err(Errno::ENOTDIR),
        }
    }

    /// Returns the nodes of a directory whose names follow `after`.
    pub async fn list(&self, parent: &Arc<MountNode>, after: Option<Blob>) -> Result<MountDirectoryPage, Errno> {
        match (&parent.role, &parent.entry.what) {
            (MountNodeRole::Stored(snapshot), EntryContent::Directory { content }) => {
                let view = self.view(parent).await?;
                if after.is_none() {
                    self.warn_of_flaws(parent, &view).await;
                }
                let page = view.list_page(content.clone(), after, PAGE_ENTRIES).await;
                let page = page.map_err(|error| self.record_failure(parent, &error))?;
                if let Some(error) = &page.damage {
                    self.record_failure(parent, error);
                }
                Ok(MountDirectoryPage {
                    is_damaged: page.damage.is_some(),
                    nodes: page.entries.into_iter().map(|entry| MountNode::stored(parent, snapshot, entry)).collect(),
                    has_more: page.has_more,
                })
            }
            (MountNodeRole::Unreadable(error), _) => Err(self.record_failure(parent, error)),
            (MountNodeRole::MountPoint | MountNodeRole::ById | MountNodeRole::ByTime, _) => {
                Ok(MountDirectoryPage { nodes: self.layout.list(parent).await, has_more: false, is_damaged: false })
            }
            _ => Err(Errno::ENOTDIR),
        }
    }

    pub async fn read(&self, node: &Arc<MountNode>, offset: u64, len: usize) -> Result<Bytes, Errno> {
        let reader = self.reader(node, offset == 0).await?;
        let mut reader = reader.lock().await;
        let bytes = reader.read_at(offset, len).await.map_err(|error| self.record_failure(node, &error))?;
        if offset + bytes.len() as u64 >= reader.size() {
            lock(&self.readers).remove(node.key);
        }
        Ok(bytes)
    }

    /// Implements `SEEK_HOLE` and `SEEK_DATA`.
    pub async fn seek(&self, node: &Arc<MountNode>, offset: u64, wants_hole: bool) -> Result<u64, Errno> {
        let open_reader = lock(&self.readers).get(node.key);
        let reader = match open_reader {
            Some(reader) => reader,
            None => Arc::new(self.open_reader(node, self.view(node).await?)?.into()),
        };
        let mut reader = reader.lock().await;
        if offset >= reader.size() {
            return Err(Errno::ENXIO);
        }
        let position =
            if wants_hole { reader.next_hole(offset).await.map(Some) } else { reader.next_data(offset).await };
        position.map_err(|error| self.record_failure(node, &error))?.ok_or(Errno::ENXIO)
    }

    /// Reads the chunk lists of a large file to count its blocks. If that fails, the file appears without holes.
    pub async fn count_blocks(&self, node: &MountNode) {
        if node.allocated_bytes.get().is_none()
            && let MountNodeRole::Stored(snapshot) = &node.role
            && let EntryContent::File { content, .. } = &node.entry.what
            && let Ok(view) = snapshot.tree.view(&self.catalog).await
            && let Ok(bytes) =
                SnapshotFileReader::new(view, self.cache.clone(), content.clone()).allocated_bytes().await
        {
            node.allocated_bytes.get_or_init(|| bytes);
        }
    }

    /// Returns the file's reader, and opens one if needed. A read of the first byte also starts the prefetcher.
    async fn reader(&self, node: &Arc<MountNode>, is_start: bool) -> Result<SharedReader, Errno> {
        let open_reader = lock(&self.readers).get(node.key);
        if let Some(reader) = open_reader {
            return Ok(reader);
        }
        let view = self.view(node).await?;
        self.warn_of_flaws(node, &view).await;
        if is_start {
            _ = self.started_files.try_send((node.clone(), view.clone()));
        }
        let reader = self.open_reader(node, view)?;
        Ok(lock(&self.readers).insert(node.key, reader))
    }

    fn open_reader(&self, node: &MountNode, view: Arc<SnapshotView>) -> Result<SnapshotFileReader, Errno> {
        let EntryContent::File { content, .. } = &node.entry.what else { return Err(Errno::EINVAL) };
        node.entry
            .check_critical()
            .map_err(|error| self.record_failure(node, &RepoError::invalid(error.to_string())))?;
        Ok(SnapshotFileReader::new(view, self.cache.clone(), content.clone()))
    }

    async fn view(&self, node: &MountNode) -> Result<Arc<SnapshotView>, Errno> {
        let MountNodeRole::Stored(snapshot) = &node.role else { return Err(Errno::EINVAL) };
        snapshot.tree.view(&self.catalog).await.map_err(|error| self.record_failure(node, &error))
    }

    /// Warns if a file is torn, or if a directory lacks an entry that no backup could read. The request still succeeds.
    async fn warn_of_flaws(&self, node: &MountNode, view: &SnapshotView) {
        let MountNodeRole::Stored(mounted) = &node.role else { return };
        let snapshot = &mounted.tree.snapshot;
        if snapshot.manifest.problems.is_empty() {
            return;
        }
        let path = node.path();
        let is_met = |flaw: &PathProblem, _| {
            let flawed = Path::new(&flaw.path);
            flawed == path || !flaw.is_torn() && flawed.parent() == Some(&path)
        };
        let Ok(flaws) = view.flaws(snapshot, &path, &is_met).await else { return };
        for sentence in flaw_sentences(&flaws, usize::MAX).into_iter().take(flaws.listed.len()) {
            self.warn(sentence);
        }
    }

    /// Counts and logs a failed request, and returns the error for the kernel.
    fn record_failure(&self, node: &MountNode, error: &RepoError) -> Errno {
        let subject = match &node.role {
            MountNodeRole::Stored(mounted) => {
                format!("{}:{}", mounted.tree.snapshot.id.short(), safe_path(&node.path()))
            }
            _ => format!("snapshot {}", safe_path(node.name())),
        };
        self.warn(format!("cannot read {subject}: {}", error.full_message()));
        Errno::EIO
    }

    fn warn(&self, warning: String) {
        self.failed_requests.fetch_add(1, Ordering::Relaxed);
        let mut last = lock(&self.last_warning);
        if *last != warning {
            tracing::warn!("{warning}");
            *last = warning;
        }
    }
}
