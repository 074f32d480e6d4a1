//! The restore, which processes files in memory-bounded batches.
//!
//! While one wave is written, the chunks of the next ones are fetched, and later waves are planned by walking the
//! snapshot and inspecting the target.
//!
//! Invariant: nothing outside the target is written. Names in trees are always single path components, and a symbolic
//! link in place of a directory is never followed.

mod accounts;
mod case_sensitivity;
mod cloud_only;
mod compare;
mod copy;
mod data_dirs;
mod delete;
mod destination;
mod device;
mod file;
mod flush;
pub(crate) mod hard_links;
mod journals;
mod limitations;
mod locks;
mod older;
mod owners;
mod parents;
mod partial;
mod pipeline;
mod plan;
mod platform;
mod prepare;
mod privileges;
mod read_only;
mod select;
mod size_estimate;
mod steps;
mod superseded;
mod survey;
mod toctou_guard;
mod torn_files;
mod wave;
mod write;
mod write_failures;
mod writing;

use std::{fmt, io, sync::Arc};

use env::files::{Attributes, Kind, Metadata, UNFINISHED_DIRECTORY_MODE, UNFINISHED_FILE_MODE, Unsupported};
use protocol::{
    names::ObjectName,
    path::{Path, PathBuf},
};
use tokio_util::sync::CancellationToken;

pub use self::{
    accounts::ACCOUNTS,
    cloud_only::CloudOnlyItems,
    data_dirs::DataDirGuard,
    delete::{DeletionOutcome, DeletionPlan, plan_deletion},
    device::{DeviceRestore, is_device_path},
    journals::StaleJournal,
    limitations::{Affected, Limitations},
    older::OlderEntries,
    privileges::Left,
    select::Selection,
    size_estimate::restore_size,
    superseded::{Superseded, Withdrawal, withdraw},
    survey::Continuation,
};
use crate::{context::Context, error::RepoError, index::Segments, problems::Problems, progress::Progress, view::View};

/// The policy for entries that already exist in the target.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Overwrite {
    /// Requires an empty or missing target.
    #[default]
    Refuse,
    /// Keeps existing entries and writes only missing ones.
    Never,
    /// Keeps an existing entry unless the snapshot's has a later mtime.
    IfNewer,
    /// Assumes that files with the same length and mtime are unchanged, and treats the rest as `Always` does.
    IfChanged,
    /// Compares the content of every file, and rewrites those that differ.
    Always,
    /// Continues an unfinished restore. See [`Overwrite::continued`].
    Continue(Continuation),
}

impl Overwrite {
    fn may_keep(self) -> bool {
        matches!(self, Self::Never | Self::IfNewer | Self::Continue(_))
    }

    /// Whether the existing entry is kept. An entry that a restore left unfinished never is.
    fn keeps(self, found: &Metadata, wanted: &Attributes) -> bool {
        if let Self::Continue(continuation) = self {
            return continuation.keeps(found, wanted);
        }
        let is_up_to_date = found.mtime >= wanted.mtime;
        !is_begun(found) && (self == Self::Never || self == Self::IfNewer && is_up_to_date)
    }
}

const SETGID: u32 = 0o2000;

/// Whether the entry's mode marks it as left unfinished by a restore.
fn is_begun(found: &Metadata) -> bool {
    match found.kind {
        Kind::File => found.mode == UNFINISHED_FILE_MODE,
        // A new directory inherits the setgid bit from its parent.
        Kind::Directory => found.mode & !SETGID == UNFINISHED_DIRECTORY_MODE,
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

type Listener = dyn Fn(RestoreAction, &Path) + Send + Sync;

/// A callback that receives the actions of a dry run.
#[derive(Clone)]
pub struct Listing(Arc<Listener>);

impl Listing {
    /// Wraps `listener`, which may be called from any thread.
    pub fn new(listener: impl Fn(RestoreAction, &Path) + Send + Sync + 'static) -> Self {
        Self(Arc::new(listener))
    }

    fn report(&self, action: RestoreAction, path: &Path) {
        (self.0)(action, path);
    }
}

impl fmt::Debug for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listing(..)")
    }
}

/// The options of a restore.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// The policy for existing entries. Entries that the snapshot lacks are not touched.
    pub overwrite: Overwrite,
    /// The part of the snapshot to restore.
    pub selection: Selection,
    /// If set, actions are reported to this callback and nothing is written.
    pub dry_run: Option<Listing>,
    /// Whether to restore the stored user and group ids. Otherwise owners are mapped by name where possible,
    /// unless the list of accounts is restored too.
    pub numeric_owners: bool,
    /// The data directories in use. Nothing is restored into them.
    pub data_dirs: Vec<PathBuf>,
    /// Turns off the guard against directories that other users may have swapped.
    pub trust_directories: bool,
    /// Whether all users may enter a target that root creates for a whole snapshot. This suits the replacement of the
    /// machine that was backed up. On another machine, the owners' ids may belong to other people.
    pub open_target: bool,
}

/// The source, target and settings of a restore.
#[derive(Debug, Clone)]
pub struct RestoreJob {
    /// The commit object of the snapshot.
    pub snapshot: ObjectName,
    /// The index segments that locate its chunks.
    pub segments: Segments,
    /// None: everything, below `target` under its absolute path. Otherwise an
    /// absolute path in the snapshot: a directory's content goes directly into
    /// `target`, anything else becomes `target/<its name>`.
    pub path: Option<PathBuf>,
    /// An absolute path. It must be missing or an empty directory if `options.overwrite` is `Refuse`.
    pub target: PathBuf,
    /// The options of a restore.
    pub options: RestoreOptions,
    /// The most memory for data in flight. The job uses less on a small machine, and at least `limits::MEMORY_BYTES_MIN`.
    pub memory_bytes: usize,
    /// Objects read at the same time, or `None` to find the best number.
    pub downloads: Option<usize>,
    /// Ends the job early.
    pub cancel: CancellationToken,
}

/// The totals of a restore. A dry run predicts them as far as it can without fetching file data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreOutcome {
    /// Files that were written completely.
    pub files: u64,
    /// Files that were there already with the same content.
    pub unchanged: u64,
    /// Existing entries that the overwrite policy kept.
    pub kept: u64,
    /// The first of them.
    pub kept_paths: Vec<PathBuf>,
    /// Directories.
    pub directories: u64,
    /// Symbolic links, pipes, sockets, devices and additional hard links.
    pub others: u64,
    /// Hard links that were restored as copies because the target refused the link.
    pub copied: u64,
    /// Bytes written into files.
    pub bytes: u64,
    /// Bytes fetched from the store.
    pub bytes_fetched: u64,
    /// Users and groups that were mapped by name to a different local id.
    pub renumbered: u64,
    /// Users and groups without a local account, whose files now belong to another account with the same id.
    pub mistaken: u64,
    /// Whether the list of accounts was restored, so that all owners kept their ids.
    pub has_accounts: bool,
    /// Users and groups that kept their ids for that reason, although those ids mean something else on this machine.
    pub ids_kept: u64,
    /// Attributes that this process lacked the privileges to restore.
    pub left: Left,
    /// Whether this process has root's privileges, but the target does not store owners.
    pub stores_no_owners: bool,
    /// The names, types and basic attributes that the target cannot store.
    pub limitations: Limitations,
    /// The number of items that lack another attribute because the target can never store it.
    pub unsupported: u64,
    /// One of those items, with the attribute.
    pub unsupported_example: Option<(PathBuf, String)>,
    /// Entries that were not restored, or only in part.
    pub problems: Problems,
    /// The journals that stay beside restored databases. Each is also one of the problems.
    pub stale_journals: Vec<StaleJournal>,
    /// The number of problems caused by a full disk or an exceeded quota.
    pub no_room: u64,
    /// Whether some of the problems are due to stored data that could not be read.
    pub has_damage: bool,
    /// Whether some of that data is archived on purpose.
    pub has_archived: bool,
    /// Whether entries were left out because they belong to other accounts than that of the local user.
    pub has_withheld: bool,
    /// The number of items that the backup could not read, or stored while they changed.
    pub never_saved: u64,
    /// The items that the backup left out because they were cloud-only.
    pub cloud_only: CloudOnlyItems,
    /// The entries that the backup could not read, and has in an older version.
    pub older: OlderEntries,
    /// The selected files that changed while the backup read them, by their paths in the snapshot.
    pub torn_files: Vec<PathBuf>,
    /// Paths that were skipped because a data directory in use is there.
    pub skipped_data_dirs: Vec<PathBuf>,
    /// Whether an exclusion has matched an entry, and no exception has.
    pub has_excluded: bool,
}

impl RestoreOutcome {
    /// Whether no entry other than a directory was restored, unchanged or kept.
    pub fn is_empty(&self) -> bool {
        self.files + self.unchanged + self.kept + self.others == 0
    }

    /// Whether the exclusions have left no file to restore.
    pub fn is_all_excluded(&self) -> bool {
        self.has_excluded && self.is_empty() && self.problems.count == 0
    }

    /// The problems that no limitation of the target explains.
    pub fn other_problems(&self) -> Problems {
        let count = self.problems.count.saturating_sub(self.limitations.problems.count);
        // The problems of the limitations are at the end of the list.
        let named = self.problems.named.iter().take(usize::try_from(count).unwrap_or(usize::MAX));
        Problems { count, named: named.cloned().collect() }
    }

    fn refused(&mut self, path: &Path, message: impl Into<String>, reason: io::ErrorKind) {
        self.no_room += u64::from(write_failures::is_full(reason));
        self.problems.add(path, message);
    }

    /// Records a failure other than one to write file content. `what` is the prefix of the message.
    fn failed(&mut self, path: &Path, error: &io::Error, what: &str) {
        let Some(unsupported) = Unsupported::of(error) else {
            return self.refused(path, format!("{what}{error}"), error.kind());
        };
        for limitation in &unsupported.limitations {
            self.limitations.add(*limitation, path, &format!("{what}{limitation}"));
        }
        if let Some(attribute) = &unsupported.attribute {
            self.note_unsupported(path, attribute);
        }
    }

    fn note_unsupported(&mut self, path: &Path, attribute: &str) {
        self.unsupported += 1;
        self.unsupported_example.get_or_insert_with(|| (path.into(), attribute.into()));
    }

    /// Records the result of setting the attributes of an item, which stays restored in either case.
    fn attributes_set(&mut self, path: &Path, result: io::Result<()>) {
        if let Err(error) = result {
            self.failed(path, &error, "its content was restored, but not all of its attributes: ");
        }
    }

    /// Adds the totals of another part of the same restore.
    pub fn merge(&mut self, more: Self) {
        self.has_excluded |= more.has_excluded;
        self.no_room += more.no_room;
        self.has_damage |= more.has_damage;
        self.has_withheld |= more.has_withheld;
        self.has_archived |= more.has_archived;
        self.stale_journals.extend(more.stale_journals);
        self.never_saved += more.never_saved;
        self.cloud_only.merge(more.cloud_only);
        self.older.merge(more.older);
        self.torn_files.extend(more.torn_files);
        self.renumbered += more.renumbered;
        self.mistaken += more.mistaken;
        self.has_accounts |= more.has_accounts;
        self.ids_kept += more.ids_kept;
        self.files += more.files;
        self.unchanged += more.unchanged;
        self.kept += more.kept;
        self.kept_paths.extend(more.kept_paths);
        self.kept_paths.truncate(protocol::limits::PROBLEMS_NAMED_MAX);
        self.directories += more.directories;
        self.others += more.others;
        self.copied += more.copied;
        self.bytes += more.bytes;
        self.bytes_fetched += more.bytes_fetched;
        self.skipped_data_dirs.extend(more.skipped_data_dirs);
        self.unsupported += more.unsupported;
        self.unsupported_example = self.unsupported_example.take().or(more.unsupported_example);
        self.stores_no_owners |= more.stores_no_owners;
        self.limitations.merge(more.limitations);
        self.left.merge(more.left);
        self.problems.merge(more.problems);
    }
}

/// Runs a restore. Failures of single files are listed in the outcome; an error means that the job was aborted.
#[env::boxed]
pub async fn restore(context: Context, job: RestoreJob, progress: Arc<Progress>) -> Result<RestoreOutcome, RepoError> {
    restore_from(View::new(context, job.segments.clone()), job, progress).await
}

/// Runs a restore as `restore` does. If it takes long, its total size is measured meanwhile and given to `progress`.
#[env::boxed]
pub async fn restore_with_total(
    context: Context,
    job: RestoreJob,
    progress: Arc<Progress>,
) -> Result<RestoreOutcome, RepoError> {
    let view = View::new(context, job.segments.clone());
    let measuring = Box::pin(size_estimate::report(view.sibling(), job.clone(), progress.clone()));
    tokio::select! {
        biased;
        result = restore_from(view, job, progress) => result,
        never = measuring => match never {},
    }
}

async fn restore_from(view: View, job: RestoreJob, progress: Arc<Progress>) -> Result<RestoreOutcome, RepoError> {
    let cancel = job.cancel.clone();
    let ignores_case = view.context.files.system().ignores_case();
    let chooser = select::Chooser::new(&job.options.selection, job.path.as_deref(), &job.target, ignores_case)?;
    let mut outcome = tokio::select! {
        biased;
        () = cancel.cancelled() => Err(RepoError::cancelled()),
        result = Box::pin(plan::run(view, job, chooser.clone(), progress.clone())) => result,
    }?;
    outcome.problems.merge(outcome.limitations.problems.clone());
    outcome.has_excluded = chooser.has_excluded();
    // A damaged directory may be the reason why a pattern matched nothing.
    if outcome.problems.count == 0 || !outcome.is_empty() {
        chooser.conclude(&progress)?;
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcome_with_any_non_directory_entry_is_not_empty() {
        let nothing = RestoreOutcome { directories: 9, copied: 1, ..RestoreOutcome::default() };
        assert!(nothing.is_empty());
        for outcome in [
            RestoreOutcome { files: 1, ..nothing.clone() },
            RestoreOutcome { unchanged: 1, ..nothing.clone() },
            RestoreOutcome { kept: 1, ..nothing.clone() },
            RestoreOutcome { others: 1, ..nothing.clone() },
        ] {
            assert!(!outcome.is_empty(), "{outcome:?}");
        }
    }
}
