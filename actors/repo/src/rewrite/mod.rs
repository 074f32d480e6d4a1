//! Rewrites snapshots without some paths, and checks the results.
//!
//! Invariant: only the tree nodes above a removed path are written again. Every other reference is taken over, so no
//! file data is read, and the caller must make sure that a prune keeps the original's data until the commit.

mod compare;
mod locate;
mod matching;
mod other_names;
mod removal;
mod store;
mod trees;

use std::collections::BTreeSet;

use protocol::{
    format::{
        commit::CommitBody,
        manifest::{Manifest, RewriteOriginal},
    },
    ids::ChunkId,
    path::{Path, PathBuf},
    time::UnixMillis,
};

pub use self::{
    other_names::{OtherName, OtherNameSearch},
    removal::SnapshotRemoval,
};
use self::{removal::RemovalFinder, trees::NewTrees};
use crate::{
    context::RepoContext,
    error::RepoError,
    index::IndexSegments,
    paths,
    view::{SnapshotView, snapshot::Snapshot},
};

/// The replacements of one batch. Each has a manifest in memory.
const BATCH_SNAPSHOTS_MAX: usize = 256;

/// Removes the same paths from snapshots of one client. The snapshots share all work on equal directories.
pub struct SnapshotRewriter {
    view: SnapshotView,
    removal_finder: RemovalFinder,
    /// The nodes of the current batch, which are uploaded together with its first commit.
    new_trees: NewTrees,
    batch_len: usize,
    is_batch_uploaded: bool,
    /// The nodes below which nothing was missing in this suspect epoch.
    intact_nodes: (u64, BTreeSet<ChunkId>),
}

/// A rewritten snapshot that is ready to be stored.
pub struct ReplacementSnapshot {
    original: CommitBody,
    manifest: Manifest,
    taken_at: UnixMillis,
}

impl SnapshotRewriter {
    /// A rewriter for absolute paths other than the root, and for patterns in the syntax of exclusions. Nothing
    /// is read yet.
    pub fn new(
        context: RepoContext,
        segments: IndexSegments,
        paths: &[PathBuf],
        patterns: &[String],
    ) -> Result<Self, RepoError> {
        Ok(Self {
            new_trees: NewTrees::new(context.keys.clone())?,
            view: SnapshotView::new(context, segments),
            removal_finder: RemovalFinder::new(paths, patterns)?,
            batch_len: 0,
            is_batch_uploaded: false,
            intact_nodes: Default::default(),
        })
    }

    /// Finds the paths in a snapshot, and measures them.
    pub async fn find_removal(&mut self, snapshot: &Snapshot) -> Result<SnapshotRemoval, RepoError> {
        self.removal_finder.find_removal(&self.view, snapshot).await
    }

    /// The patterns that have matched in an examined snapshot.
    pub fn used_patterns(&self) -> BTreeSet<String> {
        self.removal_finder.pattern_expander.used_patterns()
    }

    /// Whether `candidate` equals `original` in everything but the removal. Its time is for the caller to compare.
    pub async fn is_replacement(
        &self,
        original: &Snapshot,
        removal: &SnapshotRemoval,
        candidate: &Snapshot,
    ) -> Result<bool, RepoError> {
        compare::is_replacement(&self.view.trees, original, removal, candidate).await
    }

    /// Builds the replacement of a snapshot, and adds its nodes to the batch.
    #[env::boxed]
    pub async fn prepare_replacement(
        &mut self,
        original: Snapshot,
        taken_at: UnixMillis,
    ) -> Result<ReplacementSnapshot, RepoError> {
        let removal = self.find_removal(&original).await?;
        let mut manifest = manifest_after_removal(&original, &removal);
        manifest.root =
            self.new_trees.remove_paths(&self.view.trees, manifest.root, removal.path_components()?).await?;
        self.batch_len += 1;
        self.is_batch_uploaded = false;
        Ok(ReplacementSnapshot { original: original.commit, manifest, taken_at })
    }

    /// Whether the prepared replacements should be stored before more are added.
    pub fn is_batch_full(&self) -> bool {
        self.batch_len >= BATCH_SNAPSHOTS_MAX || self.new_trees.is_full()
    }

    /// Drops the nodes of the batch. Its replacements cannot be stored afterwards.
    pub fn end_batch(&mut self) {
        self.new_trees.clear();
        self.batch_len = 0;
    }
}

/// The manifest of a replacement, which still has the original's root directory.
fn manifest_after_removal(original: &Snapshot, removal: &SnapshotRemoval) -> Manifest {
    let mut manifest = original.manifest.clone();
    manifest.paths.retain(|source| !removal.covers(Path::new(&paths::to_os_string(source))));
    removal.drop_problems(&mut manifest.problems);
    let removed_problems = original.manifest.problems.len() - manifest.problems.len();

    let stats = &mut manifest.stats;
    stats.problems = stats.problems.saturating_sub(removed_problems as u64);
    removal.subtract_from(stats);

    manifest.original = Some(RewriteOriginal { id: original.id, is_foreign: original.is_foreign() });
    manifest
}
