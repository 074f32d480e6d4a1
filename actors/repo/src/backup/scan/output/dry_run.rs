//! Lists the paths that a dry run would store or exclude, and measures the excluded ones.

use std::sync::Arc;

use env::files::{Directory, Kind, Name, Names};
use protocol::{
    format::tree::{Entry, EntryContent},
    path::{OsStr, Path, PathBuf},
};
use tokio_util::sync::CancellationToken;

use crate::{backup::scan::is_directory, paths, problems::FileProblems};

/// The size of an excluded directory leaves out deeper levels, because each level takes a stack frame.
const MEASURED_DEPTH_MAX: usize = 64;

/// A path that a backup would store or exclude.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DryRunEntry {
    /// The absolute path.
    pub path: PathBuf,
    /// Whether it is a directory.
    pub is_directory: bool,
    /// The size of a file, or of the files in an excluded directory. Excluded file systems are not measured.
    pub bytes: Option<u64>,
    /// The reason why it is excluded, as a clause. `None` if it would be stored.
    pub exclusion_reason: Option<String>,
}

/// Receives the findings of a dry run in the order of the walk, on any thread.
pub type DryRunListener = Arc<dyn Fn(&DryRunEntry) + Send + Sync>;

/// The totals of a dry run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DryRunOutcome {
    /// Regular files.
    pub files: u64,
    /// Directories, including those that lead to the sources.
    pub directories: u64,
    /// Symbolic links, pipes, sockets and devices.
    pub others: u64,
    /// The length of all files, with hard links counted once.
    pub bytes: u64,
    /// Exclusions. A directory counts as one.
    pub excluded: u64,
    /// The length of the excluded files, as far as they were measured.
    pub bytes_excluded: u64,
    /// The paths that could not be backed up.
    pub problems: FileProblems,
}

/// Passes the paths of a dry run to its listener, and sums them.
pub struct DryRunListing {
    listener: DryRunListener,
    outcome: DryRunOutcome,
    /// Ends the measuring of a large directory.
    cancel: CancellationToken,
}

impl DryRunListing {
    pub fn new(listener: DryRunListener, cancel: CancellationToken) -> Self {
        Self { listener, outcome: DryRunOutcome::default(), cancel }
    }

    pub fn into_outcome(self) -> DryRunOutcome {
        self.outcome
    }

    /// Lists an entry that a backup would store.
    pub fn list_stored(&mut self, directory_path: &Path, entry: &Entry, is_hard_link: bool) {
        let (counter, bytes) = match entry.what {
            EntryContent::File { len, .. } => (&mut self.outcome.files, Some(len)),
            EntryContent::Directory { .. } => (&mut self.outcome.directories, None),
            _ => (&mut self.outcome.others, None),
        };
        *counter += 1;
        // The content of a hard link was counted under its first name.
        if !is_hard_link {
            self.outcome.bytes = self.outcome.bytes.saturating_add(bytes.unwrap_or(0));
        }
        let path = paths::join(directory_path, &entry.name);
        (self.listener)(&DryRunEntry { path, is_directory: is_directory(entry), bytes, exclusion_reason: None });
    }

    /// Lists an excluded entry of `parent_dir`, with the size of all files in it.
    pub fn list_excluded(&mut self, parent_dir: &dyn Directory, path: &Path, reason: &str) {
        let Ok(name) = Name::last_of(path) else { return };
        let Ok(parent_metadata) = parent_dir.metadata() else { return };
        let is_directory = parent_dir.stat_cached(name).is_ok_and(|metadata| metadata.kind == Kind::Directory);
        let bytes = self.total_file_bytes(parent_dir, name, parent_metadata.device, 0);
        self.list_exclusion(DryRunEntry {
            path: path.into(),
            is_directory,
            bytes,
            exclusion_reason: Some(reason.into()),
        });
    }

    /// Lists a directory that is stored without its contents. `contents` are those of them that can be measured.
    pub fn list_excluded_contents(&mut self, path: &Path, contents: Option<(&dyn Directory, &Names)>, reason: &str) {
        let bytes = contents.and_then(|(directory, names)| {
            let device = directory.metadata().ok()?.device;
            let size_of = |name: &OsStr| self.total_file_bytes(directory, Name::new(name).ok()?, device, 0);
            Some(names.iter().filter_map(size_of).fold(0, u64::saturating_add))
        });
        let excluded = Some(format!("its contents are excluded, because {reason}"));
        self.list_exclusion(DryRunEntry { path: path.into(), is_directory: true, bytes, exclusion_reason: excluded });
    }

    fn list_exclusion(&mut self, entry: DryRunEntry) {
        self.outcome.excluded += 1;
        self.outcome.bytes_excluded = self.outcome.bytes_excluded.saturating_add(entry.bytes.unwrap_or(0));
        (self.listener)(&entry);
    }

    /// The length of the files at and below a name. As in the walk, another file system is never asked.
    fn total_file_bytes(&self, parent_dir: &dyn Directory, name: Name<'_>, device: u64, depth: usize) -> Option<u64> {
        let metadata = parent_dir.stat_cached(name).ok()?;
        let may_descend = metadata.device == device && depth < MEASURED_DEPTH_MAX;
        match metadata.kind {
            Kind::File => Some(metadata.len),
            Kind::Directory if may_descend && !self.cancel.is_cancelled() => {
                let directory = parent_dir.directory(name).ok()?;
                let names = directory.names().ok()?;
                let size_of =
                    |name: &OsStr| self.total_file_bytes(&*directory, Name::new(name).ok()?, device, depth + 1);
                Some(names.iter().filter_map(size_of).fold(0, u64::saturating_add))
            }
            _ => None,
        }
    }
}
