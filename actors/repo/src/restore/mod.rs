//! The restore job, which processes files in memory-bounded batches called waves.
//!
//! While one wave is written, the chunks of the next ones are fetched, and the trees
//! of those after them are walked, and what is there already is looked at.
//!
//! Invariant: nothing outside the target is written. Names come from trees that
//! refuse anything but single components, and an existing link in the way of a
//! directory is replaced, or refused, but never followed.

mod case_sensitivity;
mod compare;
mod copy;
mod data_dirs;
mod delete;
mod destination;
mod file;
mod flush;
pub(crate) mod hard_links;
mod owners;
mod parents;
mod plan;
mod prepare;
mod privileges;
mod read_only;
mod select;
mod steps;
mod survey;
mod toctou_guard;
mod wave;
mod write;
mod write_failures;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use env::files::{Attributes, BEGUN, BEGUN_DIRECTORY, Kind, Metadata, UnsupportedAttribute};
use protocol::{limits, names::ObjectName};
use tokio_util::sync::CancellationToken;

pub use self::{
    data_dirs::DataDirGuard,
    delete::{DeletionOutcome, DeletionPlan, plan_deletion},
    privileges::Left,
    select::Selection,
};
use crate::{context::Context, error::RepoError, index::Segments, problems::Problems, progress::Progress};

/// What becomes of what is there already.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Overwrite {
    /// Nothing may be there.
    #[default]
    Refuse,
    /// It is kept, whatever it is: only what is missing is written.
    Never,
    /// It is kept unless the snapshot's is newer, by its time of modification.
    IfNewer,
    /// A file of the same length and time of modification counts as the same; the content
    /// of others is compared, and what differs is written.
    IfChanged,
    /// The content of every file is compared, and what differs is written.
    Always,
}

impl Overwrite {
    /// Whether it keeps anything at all.
    fn may_keep(self) -> bool {
        matches!(self, Self::Never | Self::IfNewer)
    }

    /// Whether what is `found` stays as it is. Not what a restore began and did not finish.
    fn keeps(self, found: &Metadata, wanted: &Attributes) -> bool {
        !is_begun(found) && (self == Self::Never || self == Self::IfNewer && found.mtime >= wanted.mtime)
    }
}

const SETGID: u32 = 0o2000;

/// Whether a restore began this, and did not finish it.
fn is_begun(found: &Metadata) -> bool {
    match found.kind {
        Kind::File => found.mode == BEGUN,
        // In some directories, all that is made gets this bit.
        Kind::Directory => found.mode & !SETGID == BEGUN_DIRECTORY,
        _ => false,
    }
}

/// What a restore does, or would do, to a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreAction {
    /// Nothing is there: it is made.
    Made,
    /// What is there differs: it is replaced.
    Replaced,
    /// Only its attributes differ, and are set.
    Adjusted,
    /// What is there is kept.
    Kept,
}

type Listener = dyn Fn(RestoreAction, &Path) + Send + Sync;

/// Who is told what a dry run would do.
#[derive(Clone)]
pub struct Listing(Arc<Listener>);

impl Listing {
    /// Tells `listener`, from any thread.
    pub fn new(listener: impl Fn(RestoreAction, &Path) + Send + Sync + 'static) -> Self {
        Self(Arc::new(listener))
    }

    fn tell(&self, deed: RestoreAction, path: &Path) {
        (self.0)(deed, path);
    }
}

impl fmt::Debug for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listing(..)")
    }
}

/// How to restore.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// What becomes of what is there already. Nothing else in the target is touched.
    pub overwrite: Overwrite,
    /// What of it is restored.
    pub selection: Selection,
    /// Only tell what would be done.
    pub dry_run: Option<Listing>,
    /// Whether files belong to the same numbers as before. If not, to the same names, where there are such.
    pub numeric_owners: bool,
    /// The data directories in use. Nothing is restored into them.
    pub data_dirs: Vec<PathBuf>,
    /// Turns off the guard against directories that other users may have swapped.
    pub trust_directories: bool,
}

/// What to restore, and where.
#[derive(Debug, Clone)]
pub struct RestoreJob {
    /// The commit object of the snapshot.
    pub snapshot: ObjectName,
    /// The segments in which its chunks are.
    pub segments: Segments,
    /// None: everything, below `target` under its absolute path. Otherwise an
    /// absolute path in the snapshot: a directory's content goes directly into
    /// `target`, anything else becomes `target/<its name>`.
    pub path: Option<PathBuf>,
    /// An absolute path. Must not exist, or be an empty directory, unless `options.overwrite`
    /// says what to do with what is there.
    pub target: PathBuf,
    /// How.
    pub options: RestoreOptions,
    /// Memory for chunks on their way, in bytes; at least `limits::MEMORY_BYTES_MIN`.
    pub memory_bytes: usize,
    /// Objects read at the same time.
    pub downloads: usize,
    /// Ends the job early.
    pub cancel: CancellationToken,
}

/// What a restore came to. After a dry run: what it would come to, as far as that can
/// be told without fetching anything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreOutcome {
    /// Files written, and whole.
    pub files: u64,
    /// Files that were there already with the same content.
    pub unchanged: u64,
    /// Names that kept what was there, as the job asked.
    pub kept: u64,
    /// Directories.
    pub directories: u64,
    /// Links, pipes, sockets and devices, and further names of anything.
    pub others: u64,
    /// Further names that became copies, since the target can have none.
    pub copied: u64,
    /// Bytes written into files.
    pub bytes: u64,
    /// Bytes fetched from the store.
    pub bytes_fetched: u64,
    /// Users and groups that have another number here, and get what was theirs.
    pub renumbered: u64,
    /// Users and groups that are not known here, and whose numbers others have: these got what was theirs.
    pub mistaken: u64,
    /// What this process had no right to put back.
    pub left: Left,
    /// The number of items that lack an attribute because the target can never store it.
    pub unsupported: u64,
    /// One of those items, with the attribute.
    pub unsupported_example: Option<(PathBuf, String)>,
    /// What could not be restored, or not completely.
    pub problems: Problems,
    /// How many of these names had no room.
    pub no_room: u64,
    /// How many files could not be read when the snapshot was made, and are not in it.
    pub never_saved: u64,
    /// Paths that were skipped because a data directory in use is there.
    pub skipped_data_dirs: Vec<PathBuf>,
}

impl RestoreOutcome {
    /// Whether there is anything of the snapshot in the target.
    pub fn is_empty(&self) -> bool {
        self.files + self.unchanged + self.kept + self.others == 0
    }

    fn refused(&mut self, path: &Path, told: impl Into<String>, reason: io::ErrorKind) {
        self.no_room += u64::from(write_failures::is_full(reason));
        self.problems.add(path, told);
    }

    /// Something failed that is no file's content.
    fn failed(&mut self, path: &Path, error: &io::Error, what: &str) {
        if let Some(UnsupportedAttribute(attribute)) = error.get_ref().and_then(|inner| inner.downcast_ref()) {
            self.unsupported += 1;
            self.unsupported_example.get_or_insert_with(|| (path.into(), attribute.clone()));
        } else {
            self.refused(path, format!("{what}{error}"), error.kind());
        }
    }

    /// Records the result of setting the attributes of an item, which stays restored in either case.
    fn attributes_set(&mut self, path: &Path, result: io::Result<()>) {
        if let Err(error) = result {
            self.failed(path, &error, "its content was restored, but not all of its attributes: ");
        }
    }

    fn merge(&mut self, more: Self) {
        self.no_room += more.no_room;
        self.never_saved += more.never_saved;
        self.renumbered += more.renumbered;
        self.mistaken += more.mistaken;
        self.files += more.files;
        self.unchanged += more.unchanged;
        self.kept += more.kept;
        self.directories += more.directories;
        self.others += more.others;
        self.copied += more.copied;
        self.bytes += more.bytes;
        self.bytes_fetched += more.bytes_fetched;
        self.skipped_data_dirs.extend(more.skipped_data_dirs);
        self.unsupported += more.unsupported;
        self.unsupported_example = self.unsupported_example.take().or(more.unsupported_example);
        self.left.merge(more.left);
        self.problems.merge(more.problems);
    }
}

/// Restores. Files that cannot be restored are problems of the outcome; an error
/// means that the rest was not tried.
pub async fn restore(
    context: Context,
    mut job: RestoreJob,
    progress: Arc<Progress>,
) -> Result<RestoreOutcome, RepoError> {
    job.memory_bytes = job.memory_bytes.max(limits::MEMORY_BYTES_MIN);
    let cancel = job.cancel.clone();
    let chooser = select::Chooser::new(&job.options.selection, job.path.as_deref(), &job.target)?;
    let outcome = tokio::select! {
        biased;
        () = cancel.cancelled() => Err(RepoError::cancelled()),
        result = Box::pin(plan::run(context, job, chooser.clone(), progress.clone())) => result,
    }?;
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
    fn anything_that_is_there_counts() {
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
