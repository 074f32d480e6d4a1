//! Per-file errors. They are counted and listed, and never stop a run.

pub use protocol::format::manifest::PathProblem;
use protocol::{limits, path::Path};

/// The limit on the total length of the problems in a manifest.
const BYTES_IN_MANIFEST: usize = 256 << 10;

/// A run's problems. The count is exact, and the list is limited to `limits::PROBLEMS_NAMED_MAX`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileProblems {
    /// The total number.
    pub count: u64,
    /// The first of them.
    pub listed: Vec<PathProblem>,
    /// Those of them for which [`PathProblem::is_torn`] holds, whether or not they are listed.
    pub torn: TornProblems,
}

/// The torn files and directories of a run. They are recorded apart, so that unreadable files cannot crowd them out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TornProblems {
    /// The total number.
    pub count: u64,
    /// The first `limits::TORN_PATHS_MAX` paths.
    pub paths: Vec<String>,
}

impl TornProblems {
    fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.paths.extend(other.paths);
        self.paths.truncate(limits::TORN_PATHS_MAX);
    }
}

impl FileProblems {
    /// The reason for a path that is not there.
    pub const ABSENT: &str = "it does not exist";
    /// The first words of the reason for a running database without a consistent copy. The cause and the remedy follow.
    pub const NO_ONLINE_COPY: &str = "it changed while it was read, and ";
    /// The reason of a database in use whose journal the backup leaves out. It starts as [`PathProblem::is_torn`] requires.
    pub const MISSING_JOURNAL: &str =
        "it changed while it was in use, and this backup leaves out its journal; back up both";
    /// The reason of a database whose writer has no journal file. It starts in the same way.
    pub const OPEN_TRANSACTION: &str = "it changed while it was locked by a program that writes no journal file, so it \
        may be stored in the middle of a transaction; stop the program for the backup, or back up a dump";

    /// Counts a problem, and lists it if there is room.
    pub fn add(&mut self, path: &Path, reason: impl Into<String>) {
        let problem = PathProblem { path: path.to_string_lossy().into_owned(), reason: reason.into() };
        self.count += 1;
        if problem.is_torn() {
            self.torn.merge(TornProblems { count: 1, paths: vec![problem.path.clone()] });
        }
        if self.listed.len() < limits::PROBLEMS_NAMED_MAX {
            self.listed.push(problem);
        }
    }

    /// Takes back the problem of a torn file.
    pub(crate) fn withdraw_torn(&mut self, path: &Path) {
        let path = path.to_string_lossy();
        self.count = self.count.saturating_sub(1);
        self.torn.count = self.torn.count.saturating_sub(1);
        self.torn.paths.retain(|torn| *torn != path);
        if let Some(index) = self.listed.iter().position(|problem| problem.is_torn() && problem.path == path) {
            self.listed.remove(index);
        }
    }

    /// The problems that fit in a manifest.
    pub(crate) fn for_manifest(&self) -> Vec<PathProblem> {
        let mut bytes_left = BYTES_IN_MANIFEST;
        let fits = |problem: &&PathProblem| {
            bytes_left = bytes_left.saturating_sub(problem.path.len() + problem.reason.len());
            bytes_left > 0
        };
        self.listed.iter().take_while(fits).cloned().collect()
    }

    /// Adds the problems of another run.
    pub fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.torn.merge(other.torn);
        let free_slots = limits::PROBLEMS_NAMED_MAX.saturating_sub(self.listed.len());
        self.listed.extend(other.listed.into_iter().take(free_slots));
    }
}
