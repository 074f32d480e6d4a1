//! Read-ahead across files, for programs that read a tree in the order of its names, such as `tar`, `cp` and `diff`.
//!
//! After a few files in ascending order, a walk runs ahead of the program and fetches the files that follow. It is
//! only a hint: a read that it did not foresee fetches its chunks itself.

use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    sync::Arc,
};

use protocol::format::tree::EntryContent;
use repo::{ChunkCache, PrefetchingWalk, RepoError, SnapshotView, SnapshotWalk, WalkEvent};

use super::node::{MountNode, MountNodeKey, MountNodeRole};

/// Walks that are kept, so that two programs can read at the same time, or one can compare two snapshots.
const WALKS_MAX: usize = 2;
/// A walk starts once this many files in a row came after their predecessors.
const ASCENDING_FILES_MIN: u32 = 2;
/// A program that skips more files than this has jumped, and the walk starts again with a small window.
const SKIPPED_FILES_MAX: usize = 32;

/// A file whose start is being read, and the view that reads it.
pub type FileStarted = (Arc<MountNode>, Arc<SnapshotView>);

pub struct MountPrefetcher {
    cache: ChunkCache,
    /// The most recently used comes first, with the key of its snapshot.
    walks: VecDeque<(MountNodeKey, PrefetchingWalk)>,
    last_path: PathBuf,
    ascending_files: u32,
}

impl MountPrefetcher {
    pub fn new(cache: ChunkCache) -> Self {
        Self { cache, walks: VecDeque::new(), last_path: PathBuf::new(), ascending_files: 0 }
    }

    /// Handles the start of a file. It moves the walk that foresaw the file past it, or starts a walk behind it if
    /// enough files were read in ascending order.
    pub async fn follow(&mut self, (node, view): FileStarted) -> Result<(), RepoError> {
        let MountNodeRole::Stored(snapshot) = &node.role else { return Ok(()) };
        let path = node.path();
        self.ascending_files = if path >= self.last_path { self.ascending_files.saturating_add(1) } else { 0 };
        self.last_path.clone_from(&path);

        let walk = if let Some(mut walk) = self.take_walk_before(snapshot.key, &path) {
            advance_past(&mut walk, &path).await?;
            walk
        } else if self.ascending_files > ASCENDING_FILES_MIN {
            let walk =
                SnapshotWalk::after(&view.trees, snapshot.tree.snapshot.manifest.root_directory(), &path).await?;
            let mut walk = PrefetchingWalk::new(view, self.cache.clone(), walk);
            walk.fill_window().await?;
            walk
        } else {
            return Ok(());
        };
        self.walks.push_front((snapshot.key, walk));
        self.walks.truncate(WALKS_MAX);
        Ok(())
    }

    /// Removes and returns the walk through this snapshot that is about to reach `path`.
    fn take_walk_before(&mut self, snapshot: MountNodeKey, path: &Path) -> Option<PrefetchingWalk> {
        let position = self.walks.iter().position(|(key, walk)| *key == snapshot && comes_soon(walk, path))?;
        let (_, walk) = self.walks.remove(position)?;
        Some(walk)
    }
}

async fn advance_past(walk: &mut PrefetchingWalk, path: &Path) -> Result<(), RepoError> {
    while let Some(event) = walk.next().await? {
        if file_path(&event) == Some(path) {
            break;
        }
    }
    Ok(())
}

fn comes_soon(walk: &PrefetchingWalk, path: &Path) -> bool {
    walk.queued().filter_map(file_path).take(SKIPPED_FILES_MAX).any(|queued| queued == path)
}

/// Returns the path of a file that has content. The kernel never reads the others.
fn file_path(event: &WalkEvent) -> Option<&Path> {
    match event {
        WalkEvent::NonDirectory(path, entry) if matches!(entry.what, EntryContent::File { len: 1.., .. }) => {
            Some(path.as_path())
        }
        _ => None,
    }
}
