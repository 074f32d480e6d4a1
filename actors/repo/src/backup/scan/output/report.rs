//! Collects what the walk has to say about the names that it did not store: problems, counts and warnings.
//!
//! Problems and counts travel with the next batch, so that a commit has exactly those of the entries in it. Lost
//! attributes are the exception: each cause is reported once, at the end of the walk.

use std::{collections::BTreeMap, io, sync::Arc};

use env::files::{AttributeFailure, AttributeKind, PartialXattrs, Xattr};
use protocol::path::{Path, PathBuf};

use super::dry_run::{DryRunListing, DryRunOutcome};
use crate::{
    backup::pipeline::batch::{PlaintextBatch, SkippedCounts, WalkItem},
    problems::{FileProblems, PathProblem},
    progress::RunProgress,
};

/// The reports since the last batch.
pub struct WalkReport {
    progress: Arc<RunProgress>,
    problems: FileProblems,
    skipped: SkippedCounts,
    /// For each cause of lost attributes, the first entry and the number of others.
    lost_xattrs: BTreeMap<AttributeFailure, (PathBuf, u64)>,
    dry_run: Option<DryRunListing>,
}

impl WalkReport {
    pub fn new(progress: Arc<RunProgress>, dry_run: Option<DryRunListing>) -> Self {
        Self {
            progress,
            problems: FileProblems::default(),
            skipped: SkippedCounts::default(),
            lost_xattrs: BTreeMap::new(),
            dry_run,
        }
    }

    pub fn progress(&self) -> &RunProgress {
        &self.progress
    }

    /// Records a path that was not backed up properly. Unlike a warning, a problem is stored in the snapshot.
    pub fn add_problem(&mut self, path: &Path, reason: impl Into<String>) {
        self.problems.add(path, reason);
        self.progress.problems.add(1);
    }

    pub fn warn(&self, warning: String) {
        self.progress.warn(warning);
    }

    /// Returns the extended attributes that could be read, and counts the loss of the others. The entry is backed up
    /// in either case.
    pub fn readable_xattrs(&mut self, path: &Path, read_result: io::Result<Vec<Xattr>>) -> Vec<Xattr> {
        let (xattrs, failure) = PartialXattrs::split(read_result);
        if let Some(failure) = failure {
            self.lost_xattrs.entry(failure).and_modify(|(_, others)| *others += 1).or_insert_with(|| (path.into(), 0));
        }
        xattrs
    }

    /// Reports each cause of lost attributes once, so that stored files do not count as unread.
    pub fn report_lost_xattrs(&mut self) {
        for (failure, (path, others)) in std::mem::take(&mut self.lost_xattrs) {
            let mut reason = format!("{} in full", PathProblem::LOST_XATTRS);
            if others > 0 {
                reason += &format!(", nor were those of {others} more");
            }
            reason += &format!(": {failure}");
            if failure.attribute == AttributeKind::AccessControl {
                reason += "; without its access control list or security label, a restored file may admit other users";
            }
            if failure.is_error() {
                self.add_problem(&path, reason);
            } else {
                self.warn(format!("{} is stored, but {reason}.", path.display()));
            }
        }
    }

    pub fn count_excluded(&mut self, count: u64) {
        self.skipped.excluded += count;
    }

    /// Counts names that were deleted after their directory was listed.
    pub fn count_vanished(&mut self, count: u64) {
        self.skipped.vanished += count;
    }

    pub fn count_cloud_only(&mut self, count: u64) {
        self.skipped.cloud_only += count;
    }

    pub fn count_kept_cloud_file(&mut self) {
        self.skipped.cloud_kept += 1;
    }

    /// Counts a problem about a path that an earlier backup has read, and that was not deleted.
    pub fn count_no_longer_backed_up(&mut self) {
        self.skipped.shortfall.lapsed_paths += 1;
    }

    pub fn count_kept_unreadable_file(&mut self) {
        self.skipped.shortfall.kept_files += 1;
    }

    /// Counts an unread file that the problem of its directory or database covers.
    pub fn count_file_without_own_problem(&mut self) {
        self.skipped.shortfall.unnamed_files += 1;
    }

    /// Moves the problems and counts into a finished batch.
    pub fn move_into(&mut self, batch: &mut PlaintextBatch) {
        batch.problems = std::mem::take(&mut self.problems);
        if self.skipped != SkippedCounts::default() {
            batch.items.push(WalkItem::Skipped(std::mem::take(&mut self.skipped)));
        }
    }

    pub fn is_dry_run(&self) -> bool {
        self.dry_run.is_some()
    }

    /// The listing to which a dry run adds each path. `None` in a real backup.
    pub fn dry_run(&mut self) -> Option<&mut DryRunListing> {
        self.dry_run.as_mut()
    }

    pub fn into_dry_run_outcome(self) -> DryRunOutcome {
        self.dry_run.map(DryRunListing::into_outcome).unwrap_or_default()
    }
}
