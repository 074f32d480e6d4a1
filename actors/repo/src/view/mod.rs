//! A snapshot as a read-only file system, used by restore, `ls`, diff, verify, the mount and the web page.

pub mod chunk_cache;
pub(crate) mod downloads;
mod extents;
pub(crate) mod fetch;
pub mod file;
mod frontier;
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
    fetch::Fetcher,
    snapshot::Snapshot,
    trees::{DirectoryStream, TreeReader},
};
use crate::{
    context::Context,
    error::{Kind, RepoError},
    index::{Index, Segments},
    paths,
};

/// Requests that the file readers of one view have under way: one for each batch of a full read-ahead window.
const READS_IN_FLIGHT: usize = 8;

/// A part of a directory, in the order of names.
#[derive(Debug, Default)]
pub struct Page {
    /// The entries.
    pub entries: Vec<Entry>,
    /// Whether more entries follow. The next page starts after the last name of this one.
    pub has_more: bool,
    /// Set if entries are missing from the page because a part of the directory is damaged.
    pub damage: Option<RepoError>,
}

/// Snapshots of one client whose chunks are in the same segments.
pub struct View {
    pub(crate) context: Context,
    /// Locates chunks.
    pub(crate) index: Arc<Index>,
    /// Reads directories.
    pub trees: TreeReader,
    /// Fetches for the readers that cannot plan their downloads.
    pub(crate) cache_fetcher: Fetcher,
}

impl View {
    /// Creates a view without reading anything.
    pub fn new(context: Context, segments: Segments) -> Self {
        let index = Arc::new(Index::new(context.clone(), segments));
        Self::with_index(context, index)
    }

    /// A view for a second walk at the same time. The two share the index and its spool, so nothing is downloaded twice.
    pub(crate) fn sibling(&self) -> Self {
        Self::with_index(self.context.clone(), self.index.clone())
    }

    fn with_index(context: Context, index: Arc<Index>) -> Self {
        let cache_fetcher =
            Fetcher::new(context.clone(), index.clone(), READS_IN_FLIGHT).without_buffer_pool().with_read_ahead();
        Self { trees: TreeReader::new(context.clone(), index.clone()), context, index, cache_fetcher }
    }

    /// Opens the snapshot with this commit object. A lost or damaged commit is noted, so that the run reports it.
    #[env::boxed]
    pub async fn snapshot(&self, commit: ObjectName) -> Result<Snapshot, RepoError> {
        snapshot::show(&self.context, commit).await.inspect_err(|error| {
            if matches!(error.kind, Kind::NotFound | Kind::Corrupt) {
                self.context.damaged.add(self.context.keys.commit(commit));
            }
        })
    }

    /// The entry at an absolute path, or `None` for the root if that was not itself a source.
    pub async fn entry(&self, snapshot: &Snapshot, path: &Path) -> Result<Option<Entry>, RepoError> {
        let names = paths::components(path)?;
        if names.is_empty() {
            return Ok(snapshot.root());
        }
        let stored = self.trees.find(snapshot.manifest.directory(), &names).await?;
        stored.map(Some).ok_or_else(|| snapshot.path_not_found(path))
    }

    /// The entry at an absolute path below the root, or `None` if the snapshot lacks it. An error means damage or an
    /// outage.
    #[env::boxed]
    pub async fn find_entry(&self, snapshot: &Snapshot, path: &Path) -> Result<Option<Entry>, RepoError> {
        self.trees.find(snapshot.manifest.directory(), &paths::components(path)?).await
    }

    /// Returns the entry at an absolute path. The root is always a directory, also if it was not backed up itself.
    #[env::boxed]
    pub async fn lookup(&self, snapshot: &Snapshot, path: &Path) -> Result<Entry, RepoError> {
        Ok(self.entry(snapshot, path).await?.unwrap_or_else(|| snapshot.manifest.root.clone()))
    }

    /// Lists up to `limit` entries of a directory whose names follow `after`. Earlier nodes are not read.
    #[env::boxed]
    pub async fn list(&self, directory: Directory, after: Option<Blob>, limit: usize) -> Result<Page, RepoError> {
        let mut stream = DirectoryStream::after(directory, after);
        let mut page = Page::default();
        while !page.has_more {
            match stream.next(&self.trees).await {
                Ok(None) => break,
                Ok(Some(_)) if page.entries.len() == limit => page.has_more = true,
                Ok(Some(entry)) => page.entries.push(entry),
                Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => page.damage = Some(error),
                Err(error) => return Err(error),
            }
        }
        Ok(page)
    }

    /// Returns a fetcher that makes up to `in_flight` requests at a time.
    pub(crate) fn fetcher(&self, in_flight: usize) -> Fetcher {
        Fetcher::new(self.context.clone(), self.index.clone(), in_flight)
    }
}
