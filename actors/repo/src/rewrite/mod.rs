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
        manifest::{Manifest, Original},
    },
    ids::ChunkId,
    path::{Path, PathBuf},
    time::UnixMillis,
};

pub use self::{
    other_names::{OtherName, OtherNameSearch},
    removal::Removal,
};
use self::{removal::Survey, trees::NewTrees};
use crate::{
    context::Context,
    error::RepoError,
    index::Segments,
    paths,
    view::{View, snapshot::Snapshot},
};

/// The replacements of one batch. Each has a manifest in memory.
const BATCH_SNAPSHOTS_MAX: usize = 256;

/// Removes the same paths from snapshots of one client. The snapshots share all work on equal directories.
pub struct Rewriter {
    view: View,
    survey: Survey,
    /// The nodes of the current batch, which are uploaded together with its first commit.
    trees: NewTrees,
    batch_len: usize,
    is_batch_uploaded: bool,
    /// The nodes below which nothing was missing in this suspect epoch.
    intact: (u64, BTreeSet<ChunkId>),
}

/// A rewritten snapshot that is ready to be stored.
pub struct Replacement {
    original: CommitBody,
    manifest: Manifest,
    taken_at: UnixMillis,
}

impl Rewriter {
    /// A rewriter for absolute paths other than the root, and for patterns in the syntax of exclusions. Nothing
    /// is read yet.
    pub fn new(
        context: Context,
        segments: Segments,
        paths: &[PathBuf],
        patterns: &[String],
    ) -> Result<Self, RepoError> {
        Ok(Self {
            trees: NewTrees::new(context.keys.clone())?,
            view: View::new(context, segments),
            survey: Survey::new(paths, patterns)?,
            batch_len: 0,
            is_batch_uploaded: false,
            intact: Default::default(),
        })
    }

    /// Finds the paths in a snapshot, and measures them.
    pub async fn examine(&mut self, snapshot: &Snapshot) -> Result<Removal, RepoError> {
        self.survey.examine(&self.view, snapshot).await
    }

    /// The patterns that have matched in an examined snapshot.
    pub fn used_patterns(&self) -> BTreeSet<String> {
        self.survey.matching.used()
    }

    /// Whether `candidate` equals `original` in everything but the removal. Its time is for the caller to compare.
    pub async fn is_replacement(
        &self,
        original: &Snapshot,
        removal: &Removal,
        candidate: &Snapshot,
    ) -> Result<bool, RepoError> {
        compare::is_replacement(&self.view.trees, original, removal, candidate).await
    }

    /// Builds the replacement of a snapshot, and adds its nodes to the batch.
    #[env::boxed]
    pub async fn prepare(&mut self, original: Snapshot, taken_at: UnixMillis) -> Result<Replacement, RepoError> {
        let removal = self.examine(&original).await?;
        let mut manifest = manifest_without(&original, &removal);
        manifest.root = self.trees.without(&self.view.trees, manifest.root, removal.names()?).await?;
        self.batch_len += 1;
        self.is_batch_uploaded = false;
        Ok(Replacement { original: original.commit, manifest, taken_at })
    }

    /// Whether the prepared replacements should be stored before more are added.
    pub fn is_batch_full(&self) -> bool {
        self.batch_len >= BATCH_SNAPSHOTS_MAX || self.trees.is_full()
    }

    /// Drops the nodes of the batch. Its replacements cannot be stored afterwards.
    pub fn end_batch(&mut self) {
        self.trees.clear();
        self.batch_len = 0;
    }
}

/// The manifest of a replacement, which still has the original's root directory.
fn manifest_without(original: &Snapshot, removal: &Removal) -> Manifest {
    let mut manifest = original.manifest.clone();
    manifest.paths.retain(|source| !removal.covers(Path::new(&paths::os(source))));
    removal.drop_problems(&mut manifest.problems);
    let removed_problems = original.manifest.problems.len() - manifest.problems.len();

    let stats = &mut manifest.stats;
    stats.problems = stats.problems.saturating_sub(removed_problems as u64);
    removal.subtract_from(stats);

    manifest.set_original(Original { id: original.id, is_foreign: original.is_foreign() });
    manifest
}
