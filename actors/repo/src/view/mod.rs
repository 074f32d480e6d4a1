//! A snapshot as a read-only file system, used by restore, `ls`, diff, verify, the mount and the web page.

pub mod chunk_cache;
pub(crate) mod downloads;
mod extents;
pub(crate) mod fetch;
pub mod file;
mod frontier;
mod merged;
mod pack_read_ahead;
pub mod prefetch;
mod relay;
pub mod snapshot;
pub(crate) mod spelling;
mod tree_packs;
pub mod trees;
pub mod walk;

use std::sync::Arc;

use protocol::{
    codec::blob::Blob,
    format::tree::{Directory, Entry},
    names::ObjectName,
    path::Path,
};

use self::{
    fetch::ChunkFetcher,
    snapshot::Snapshot,
    trees::{DirectoryStream, TreeReader},
};
use crate::{
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    index::{ChunkIndex, IndexSegments},
    paths,
};

/// Requests that the file readers of one view have under way: one for each batch of a full read-ahead window.
const READS_IN_FLIGHT: usize = 8;

/// A part of a directory, in the order of names.
#[derive(Debug, Default)]
pub struct DirectoryPage {
    /// The entries.
    pub entries: Vec<Entry>,
    /// Whether more entries follow. The next page starts after the last name of this one.
    pub has_more: bool,
    /// Set if entries are missing from the page because a part of the directory is damaged.
    pub damage: Option<RepoError>,
}

/// Snapshots of one client whose chunks are in the same segments.
pub struct SnapshotView {
    pub(crate) context: RepoContext,
    /// Locates chunks.
    pub(crate) index: Arc<ChunkIndex>,
    /// Reads directories.
    pub trees: TreeReader,
    /// Fetches for the readers that cannot plan their downloads.
    pub(crate) cache_fetcher: ChunkFetcher,
}

impl SnapshotView {
    /// Creates a view without reading anything.
    pub fn new(context: RepoContext, segments: IndexSegments) -> Self {
        let index = Arc::new(ChunkIndex::new(context.clone(), segments));
        Self::with_index(context, index)
    }

    /// A view for a second walk at the same time. The two share the index and its spool, so nothing is downloaded twice.
    pub(crate) fn sibling(&self) -> Self {
        Self::with_index(self.context.clone(), self.index.clone())
    }

    fn with_index(context: RepoContext, index: Arc<ChunkIndex>) -> Self {
        let cache_fetcher =
            ChunkFetcher::new(context.clone(), index.clone(), READS_IN_FLIGHT).without_buffer_pool().with_read_ahead();
        Self { trees: TreeReader::new(context.clone(), index.clone()), context, index, cache_fetcher }
    }

    /// Opens the snapshot with this commit object. A lost or damaged commit is noted, so that the run reports it.
    #[env::boxed]
    pub async fn open_snapshot(&self, commit: ObjectName) -> Result<Snapshot, RepoError> {
        snapshot::load_snapshot(&self.context, commit).await.inspect_err(|error| {
            if matches!(error.kind, RepoErrorKind::NotFound | RepoErrorKind::Corrupt) {
                self.context.damaged_objects.add(self.context.keys.commit_object(commit));
            }
        })
    }

    /// The entry at an absolute path, or `None` for the root if that was not itself a source.
    pub async fn entry_unless_root(&self, snapshot: &Snapshot, path: &Path) -> Result<Option<Entry>, RepoError> {
        let names = paths::components(path)?;
        if names.is_empty() {
            return Ok(snapshot.root_if_backed_up());
        }
        let stored = self.trees.find_typed_path(snapshot.manifest.root_directory(), &names).await?;
        stored.map(Some).ok_or_else(|| snapshot.path_not_found(path))
    }

    /// The entry at an absolute path below the root, or `None` if the snapshot lacks it. An error means damage or an
    /// outage.
    #[env::boxed]
    pub async fn find_entry(&self, snapshot: &Snapshot, path: &Path) -> Result<Option<Entry>, RepoError> {
        self.trees.find_typed_path(snapshot.manifest.root_directory(), &paths::components(path)?).await
    }

    /// Returns the entry at an absolute path. The root is always a directory, also if it was not backed up itself.
    #[env::boxed]
    pub async fn require_entry(&self, snapshot: &Snapshot, path: &Path) -> Result<Entry, RepoError> {
        Ok(self.entry_unless_root(snapshot, path).await?.unwrap_or_else(|| snapshot.manifest.root.clone()))
    }

    /// Lists up to `limit` entries of a directory whose names follow `after`. Earlier nodes are not read.
    #[env::boxed]
    pub async fn list_page(
        &self,
        directory: Directory,
        after: Option<Blob>,
        limit: usize,
    ) -> Result<DirectoryPage, RepoError> {
        let mut stream = DirectoryStream::after(directory, after);
        let mut page = DirectoryPage::default();
        while !page.has_more {
            match stream.next(&self.trees).await {
                Ok(None) => break,
                Ok(Some(_)) if page.entries.len() == limit => page.has_more = true,
                Ok(Some(entry)) => page.entries.push(entry),
                // The stream continues after a damaged node, so the intact entries are still listed.
                Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                    page.damage = Some(error)
                }
                Err(error) => return Err(error),
            }
        }
        Ok(page)
    }

    /// Returns a fetcher that makes up to `in_flight` requests at a time.
    pub(crate) fn new_fetcher(&self, in_flight: usize) -> ChunkFetcher {
        ChunkFetcher::new(self.context.clone(), self.index.clone(), in_flight)
    }
}
