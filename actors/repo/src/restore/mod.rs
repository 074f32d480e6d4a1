//! The restore, which processes files in memory-bounded batches.
//!
//! While one batch is written, the chunks of the next ones are fetched, and later batches are planned by walking the
//! snapshot and inspecting the target. A batch passes through `plan`, `survey` and `write`, which `pipeline` overlaps.
//!
//! Invariant: nothing outside the target is written. Names in trees are always single path components, and a symbolic
//! link in place of a directory is never followed.

mod attributes;
mod delete;
mod device;
mod outcome;
mod pipeline;
mod plan;
mod steps;
mod superseded;
mod survey;
mod target;
#[cfg(test)]
mod tests;
mod toctou_guard;
mod write;

use std::{collections::BTreeMap, fmt, sync::Arc};

use env::files::{Attributes, IMMUTABLE_FLAGS, Kind, Metadata, UNFINISHED_DIRECTORY_MODE, UNFINISHED_FILE_MODE};
use protocol::{
    names::ObjectName,
    path::{Path, PathBuf},
};
use tokio_util::sync::CancellationToken;

pub use self::{
    attributes::{accounts::PASSWD_PATH, privileges::SkippedAttributes},
    delete::{DeletionOutcome, DeletionPlan, plan_deletion},
    device::{DeviceRestore, is_device_path},
    outcome::{
        RestoreOutcome,
        cloud_only::CloudOnlyItems,
        limitations::{AffectedEntries, TargetLimitations},
        older::OlderEntries,
    },
    plan::{
        hard_links::{HardLinks, LinkRelation},
        select::RestoreSelection,
        size_estimate::restore_size,
        space::{DiskNeed, SpaceNeeds, SpacePrecision},
    },
    superseded::{SupersededEntry, WithdrawalOutcome, withdraw_superseded},
    survey::{ContinuedRestore, journals::StaleJournal},
    target::{data_dirs::DataDirGuard, destination::damaged_copy_path, prepare::open_trusted_directory},
};
use self::{
    plan::{select, size_estimate},
    target::destination::has_unexpected_links,
};
use crate::{context::RepoContext, error::RepoError, index::IndexSegments, progress::RunProgress, view::SnapshotView};

/// The policy for entries that already exist in the target.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OverwritePolicy {
    /// Requires an empty or missing target.
    #[default]
    Refuse,
    /// Keeps existing entries and writes only missing ones.
    Never,
    /// Keeps an existing entry unless the snapshot's has a later mtime.
    IfNewer,
    /// Compares the content of every file, and rewrites those that differ.
    IfChanged,
    /// Like `IfChanged`, and also separates files that were joined by a hard link after the backup.
    Always,
    /// Continues an unfinished restore. See [`OverwritePolicy::continued`].
    Continue(ContinuedRestore),
}

impl OverwritePolicy {
    fn may_keep_existing(self) -> bool {
        matches!(self, Self::Never | Self::IfNewer | Self::Continue(_))
    }

    /// Whether a file with the right content is replaced, because it has more names than the `links` of the snapshot.
    /// A restore never changes such a file in place, so it can stay only if it needs no attribute and no lock.
    fn separates_links(
        self,
        existing: &Metadata,
        wanted: &Attributes,
        links: u64,
        has_attributes: impl FnOnce() -> bool,
    ) -> bool {
        if !has_unexpected_links(existing, links) {
            return false;
        }
        let may_stay = self == Self::IfChanged && wanted.flags & IMMUTABLE_FLAGS == 0 && has_attributes();
        !may_stay
    }

    /// Whether the existing entry is kept. An entry that a restore left unfinished never is.
    fn keeps_entry(self, existing: &Metadata, wanted: &Attributes) -> bool {
        if let Self::Continue(continuation) = self {
            return continuation.keeps_entry(existing, wanted);
        }
        let is_up_to_date = existing.mtime >= wanted.mtime;
        !has_unfinished_mode(existing) && (self == Self::Never || self == Self::IfNewer && is_up_to_date)
    }
}

const SETGID: u32 = 0o2000;

/// Whether the entry's mode marks it as left unfinished by a restore.
fn has_unfinished_mode(existing: &Metadata) -> bool {
    match existing.kind {
        Kind::File => existing.mode == UNFINISHED_FILE_MODE,
        // A new directory inherits the setgid bit from its parent.
        Kind::Directory => existing.mode & !SETGID == UNFINISHED_DIRECTORY_MODE,
        _ => false,
    }
}

/// The action that a restore takes, or would take, for a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreAction {
    /// The entry is missing and is created.
    Made,
    /// The existing entry differs and is replaced.
    Replaced,
    /// Only its attributes differ, and are set. The mtime of a directory does not count.
    Adjusted,
    /// The existing entry is kept.
    Kept,
}

type ActionCallback = dyn Fn(RestoreAction, &Path) + Send + Sync;

/// A callback that receives the actions of a dry run.
#[derive(Clone)]
pub struct RestoreListener(Arc<ActionCallback>);

impl RestoreListener {
    /// Wraps `listener`, which may be called from any thread.
    pub fn new(listener: impl Fn(RestoreAction, &Path) + Send + Sync + 'static) -> Self {
        Self(Arc::new(listener))
    }

    fn report(&self, action: RestoreAction, path: &Path) {
        (self.0)(action, path);
    }
}

impl fmt::Debug for RestoreListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listing(..)")
    }
}

/// The options of a restore.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// The policy for existing entries. Entries that the snapshot lacks are not touched.
    pub overwrite: OverwritePolicy,
    /// The part of the snapshot to restore.
    pub selection: RestoreSelection,
    /// If set, actions are reported to this callback and nothing is written.
    pub dry_run: Option<RestoreListener>,
    /// Whether to restore the stored user and group ids. Otherwise owners are mapped by name where possible,
    /// unless the list of accounts is restored too.
    pub numeric_owners: bool,
    /// Whether owners are mapped by name even then, because the restored list will not become this machine's.
    pub keeps_local_accounts: bool,
    /// For the name of a user who has no account here, the local account that gets the files.
    pub substitute_owners: BTreeMap<String, String>,
    /// The data directories in use. Nothing is restored into them.
    pub data_dirs: Vec<PathBuf>,
    /// Turns off the guard against directories that other users may have swapped.
    pub trust_directories: bool,
    /// Whether all users may enter a target that root creates for a whole snapshot. This suits the replacement of the
    /// machine that was backed up. On another machine, the owners' ids may belong to other people.
    pub lets_all_enter_target: bool,
    /// Whether the entries that the snapshot lacks will be deleted, for which the target must be the intended one.
    pub is_followed_by_deletion: bool,
    /// The paths in the target that a dry run takes for free, because the deletion would set them aside first.
    pub freed_paths: std::collections::BTreeSet<PathBuf>,
}

/// The source, target and settings of a restore.
#[derive(Debug, Clone)]
pub struct RestoreRun {
    /// The commit object of the snapshot.
    pub snapshot: ObjectName,
    /// The index segments that locate its chunks.
    pub segments: IndexSegments,
    /// None: everything, below `target` under its absolute path. Otherwise an
    /// absolute path in the snapshot: a directory's content goes directly into
    /// `target`, anything else becomes `target/<its name>`.
    pub path: Option<PathBuf>,
    /// An absolute path. It must be missing or an empty directory if `options.overwrite` is `Refuse`.
    pub target: PathBuf,
    /// The options of a restore.
    pub options: RestoreOptions,
    /// The most memory for data in flight. The run uses less on a small machine, and at least
    /// `limits::MEMORY_BYTES_MIN`.
    pub memory_bytes: usize,
    /// Objects read at the same time, or `None` to find the best number.
    pub downloads: Option<usize>,
    /// Ends the run early.
    pub cancel: CancellationToken,
}

/// Runs a restore. Failures of single files are listed in the outcome; an error means that the run was aborted.
#[env::boxed]
pub async fn restore(
    context: RepoContext,
    run: RestoreRun,
    progress: Arc<RunProgress>,
) -> Result<RestoreOutcome, RepoError> {
    restore_from_view(SnapshotView::new(context, run.segments.clone()), run, progress).await
}

/// Runs a restore as `restore` does. If it takes long, its total size is measured meanwhile and given to `progress`.
#[env::boxed]
pub async fn restore_with_total(
    context: RepoContext,
    run: RestoreRun,
    progress: Arc<RunProgress>,
) -> Result<RestoreOutcome, RepoError> {
    let view = SnapshotView::new(context, run.segments.clone());
    let measuring = Box::pin(size_estimate::report_total(view.sibling(), run.clone(), progress.clone()));
    tokio::select! {
        biased;
        result = restore_from_view(view, run, progress) => result,
        never = measuring => match never {},
    }
}

/// Runs a restore until it ends or is cancelled, and then reports the patterns that matched nothing.
async fn restore_from_view(
    view: SnapshotView,
    run: RestoreRun,
    progress: Arc<RunProgress>,
) -> Result<RestoreOutcome, RepoError> {
    let cancel = run.cancel.clone();
    let ignores_case = view.context.files.system().ignores_case();
    let selector =
        select::RestoreSelector::new(&run.options.selection, run.path.as_deref(), &run.target, ignores_case)?;
    let mut outcome = tokio::select! {
        biased;
        () = cancel.cancelled() => Err(RepoError::cancelled()),
        result = Box::pin(plan::set_up_and_restore(view, run, selector.clone(), progress.clone())) => result,
    }?;
    // The target's limitations must come last in the list, where `other_problems` expects them.
    outcome.problems.merge(outcome.limitations.problems.clone());
    // This must precede the report below, which tries the patterns on further paths.
    outcome.has_excluded = selector.has_excluded();
    // A damaged directory may be the reason why a pattern matched nothing.
    if outcome.problems.count == 0 || !outcome.is_empty() {
        let earlier = progress.warnings();
        selector.report_unmatched_patterns(&progress)?;
        outcome.pattern_warnings =
            progress.warnings().into_iter().filter(|warning| !earlier.contains(warning)).collect();
    }
    Ok(outcome)
}
