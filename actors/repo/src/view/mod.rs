//! A snapshot as a read-only file system, used by restore, `ls`, diff and verify.

pub mod fetch;
pub mod snapshot;
pub mod trees;
pub mod walk;

use std::{path::Path, sync::Arc};

use protocol::{format::tree::Entry, names::ObjectName};

use self::{fetch::Fetcher, snapshot::Snapshot, trees::TreeReader};
use crate::{
    context::Context,
    error::{Kind, RepoError},
    index::{Index, Segments},
    paths,
};

/// Snapshots of one client whose chunks are in the same segments.
pub struct View {
    context: Context,
    /// Where chunks are.
    pub index: Arc<Index>,
    /// What reads directories.
    pub trees: TreeReader,
}

impl View {
    /// Nothing is read before something is asked.
    pub fn new(context: Context, segments: Segments) -> Self {
        let index = Arc::new(Index::new(context.clone(), segments));
        Self { trees: TreeReader::new(context.clone(), index.clone()), context, index }
    }

    /// Opens the snapshot with this commit object. A lost or damaged commit is noted, so that the job reports it.
    pub async fn snapshot(&self, commit: ObjectName) -> Result<Snapshot, RepoError> {
        snapshot::show(&self.context, commit).await.inspect_err(|error| {
            if matches!(error.kind, Kind::NotFound | Kind::Corrupt) {
                self.context.distrust.add(self.context.keys.commit(commit));
            }
        })
    }

    /// What is at an absolute path of a snapshot; none if that is its root, and only leads to what was backed up.
    pub async fn entry(&self, snapshot: &Snapshot, path: &Path) -> Result<Option<Entry>, RepoError> {
        let names = paths::components(path)?;
        if names.is_empty() {
            return Ok(snapshot.root());
        }
        let found = self.trees.find(snapshot.manifest.directory(), &names).await?;
        found.map(Some).ok_or_else(|| snapshot.lacks(path))
    }

    /// What reads files: so many requests at a time.
    pub fn fetcher(&self, in_flight: usize) -> Fetcher {
        Fetcher::new(self.context.clone(), self.index.clone(), in_flight)
    }
}
