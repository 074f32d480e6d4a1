//! The account of the data that a backup's sources have and that it has not read. Backups by policy and of named paths
//! report the same account.

use protocol::replicated::Run;

use super::BackupOutcome;

/// The counts that the problems of a backup do not give.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnreadDataCounts {
    /// The problems about a path that an earlier backup has read, and that was not deleted.
    pub lapsed_paths: u64,
    /// The files that could not be read, and that the snapshot has in their previous version.
    pub kept_files: u64,
    /// The unread files that are no problem of their own, because that of their directory or database covers them.
    pub unnamed_files: u64,
}

impl UnreadDataCounts {
    pub(super) fn add(&mut self, other: Self) {
        self.lapsed_paths += other.lapsed_paths;
        self.kept_files += other.kept_files;
        self.unnamed_files += other.unnamed_files;
    }
}

impl BackupOutcome {
    /// The counts by which the backup is judged. A kept file counts as a problem, and not as a file.
    pub fn run_counts(&self) -> Run {
        let listed = &self.problems.listed;
        let attribute_problems = listed.iter().filter(|problem| problem.is_about_attributes()).count() as u64;
        let file_problems = self.problems.count.saturating_sub(attribute_problems) + self.shortfall.unnamed_files;
        // Lost attributes make a run incomplete, for which a `Run` needs a problem. They never add to the unread files,
        // which could then outnumber the stored ones and leave the machine unprotected.
        let lacks_only_attributes = attribute_problems > 0 && file_problems == self.problems.torn.count;
        Run {
            files: self.stats.files.saturating_sub(self.shortfall.kept_files),
            problems: file_problems + u64::from(lacks_only_attributes),
            ..Run::default()
        }
    }
}
