//! Collects what the walk has to say about the names that it did not store: problems, counts and warnings.
//!
//! Problems and counts travel with the next batch, so that a commit has exactly those of the entries in it. Lost
//! attributes are the exception: each cause is reported once, at the end of the walk. A later round reports nothing
//! twice, and withdraws the problem of a torn file that it replaces.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use env::files::{AttributeFailure, AttributeKind, PartialXattrs, Xattr};
use protocol::path::{Path, PathBuf};

use super::dry_run::{DryRunListing, DryRunOutcome};
use crate::{
    backup::{
        pipeline::batch::{PlaintextBatch, SkippedCounts, WalkItem},
        scan::revisit::tree::digest,
    },
    problems::{FileProblems, PathProblem},
    progress::RunProgress,
};

/// The number of problems of each kind that a later round can recognize. It would count the others twice.
const REMEMBERED_MAX: usize = 100_000;

/// The reports since the last batch.
pub struct WalkReport {
    progress: Arc<RunProgress>,
    problems: FileProblems,
    /// The torn files of earlier batches that are torn no longer.
    withdrawn: Vec<PathBuf>,
    skipped: SkippedCounts,
    round: u32,
    /// Whether an earlier round has counted the names of the current directory.
    is_repeating: bool,
    /// The torn files, each with the last round that has reported it.
    torn_paths: BTreeMap<PathBuf, u32>,
    /// The digests of the other problems.
    reported: BTreeSet<u64>,
    /// For each cause of lost attributes, the first entry and the number of others.
    lost_xattrs: BTreeMap<AttributeFailure, (PathBuf, u64)>,
    dry_run: Option<DryRunListing>,
}

impl WalkReport {
    pub fn new(progress: Arc<RunProgress>, dry_run: Option<DryRunListing>) -> Self {
        Self {
            progress,
            problems: FileProblems::default(),
            withdrawn: Vec::new(),
            skipped: SkippedCounts::default(),
            round: 0,
            is_repeating: false,
            torn_paths: BTreeMap::new(),
            reported: BTreeSet::new(),
            lost_xattrs: BTreeMap::new(),
            dry_run,
        }
    }

    pub fn progress(&self) -> &RunProgress {
        &self.progress
    }

    /// Records a path that was not backed up properly. Unlike a warning, a problem is stored in the snapshot.
    pub fn add_problem(&mut self, path: &Path, reason: impl Into<String>) {
        let problem = PathProblem { path: String::new(), reason: reason.into() };
        let is_known = if problem.is_torn() {
            self.torn_paths.len() < REMEMBERED_MAX && self.torn_paths.insert(path.into(), self.round).is_some()
        } else {
            let problem_digest = digest((path.as_os_str().as_encoded_bytes(), &problem.reason));
            self.reported.len() < REMEMBERED_MAX && !self.reported.insert(problem_digest)
        };
        if self.round == 0 || !is_known {
            self.problems.add(path, problem.reason);
            self.progress.problems.add(1);
        }
    }

    pub fn is_torn(&self, path: &Path) -> bool {
        self.torn_paths.contains_key(path)
    }

    /// Withdraws the problems that earlier rounds have reported for torn files at and below a path.
    pub fn withdraw_torn(&mut self, path: &Path) {
        let at_and_below = self.torn_paths.range(path.to_owned()..).take_while(|(torn, _)| torn.starts_with(path));
        let outdated = at_and_below.filter(|(_, round)| **round < self.round);
        let outdated: Vec<PathBuf> = outdated.map(|(torn, _)| torn.clone()).collect();
        for torn in outdated {
            self.torn_paths.remove(&torn);
            self.withdrawn.push(torn);
        }
    }

    pub fn start_round(&mut self) {
        self.round += 1;
    }

    /// Says whether an earlier round has counted the names that follow.
    pub fn set_repeating(&mut self, is_repeating: bool) {
        self.is_repeating = is_repeating;
    }

    fn count(&mut self, change: impl FnOnce(&mut SkippedCounts)) {
        if !self.is_repeating {
            change(&mut self.skipped);
        }
    }

    pub fn warn(&self, warning: String) {
        self.progress.warn(warning);
    }

    /// Returns the extended attributes that could be read, and counts the loss of the others. The entry is backed up
    /// in either case.
    pub fn readable_xattrs(&mut self, path: &Path, read_result: io::Result<Vec<Xattr>>) -> Vec<Xattr> {
        let (xattrs, failure) = PartialXattrs::split(read_result);
        if let Some(failure) = failure.filter(|failure| !self.is_repeating || !self.lost_xattrs.contains_key(failure)) {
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
        self.count(|skipped| skipped.excluded += count);
    }

    /// Counts names that were deleted after their directory was listed.
    pub fn count_vanished(&mut self, count: u64) {
        self.count(|skipped| skipped.vanished += count);
    }

    pub fn count_cloud_only(&mut self, count: u64) {
        self.count(|skipped| skipped.cloud_only += count);
    }

    pub fn count_kept_cloud_file(&mut self) {
        self.count(|skipped| skipped.cloud_kept += 1);
    }

    /// Counts a problem about a path that an earlier backup has read, and that was not deleted.
    pub fn count_no_longer_backed_up(&mut self) {
        self.count(|skipped| skipped.shortfall.lapsed_paths += 1);
    }

    pub fn count_kept_unreadable_file(&mut self) {
        self.count(|skipped| skipped.shortfall.kept_files += 1);
    }

    /// Counts an unread file that the problem of its directory or database covers.
    pub fn count_file_without_own_problem(&mut self) {
        self.count(|skipped| skipped.shortfall.unnamed_files += 1);
    }

    /// Moves the problems and counts into a finished batch.
    pub fn move_into(&mut self, batch: &mut PlaintextBatch) {
        batch.problems = std::mem::take(&mut self.problems);
        batch.withdrawn_problems = std::mem::take(&mut self.withdrawn);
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
