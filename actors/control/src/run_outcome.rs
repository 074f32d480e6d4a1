//! The outcome of a backup, which its exit code, its hooks, the agent's log and the answer to an order all report.
//!
//! Invariant: the outcome follows from the `Run` alone. The ledger stores that `Run`, so a machine and the cluster reach
//! the same outcome, whichever release made the backup.

use protocol::replicated::{Cause, Run};

use crate::policy::FileErrors;

/// The way in which a backup ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunOutcome {
    /// The snapshot has every selected file.
    Complete,
    /// The snapshot lacks files that could not be read, or has some that changed while they were read.
    Incomplete,
    /// The backup has read no file, as when the disk with its sources is not mounted.
    Empty,
    /// The backup was stopped, and is still due.
    Interrupted,
    /// The backup failed. It may still have made a snapshot.
    Failed(Cause),
}

impl RunOutcome {
    /// The outcome of a backup. Checks and restores count their files differently, so it does not apply to them.
    pub fn of(run: &Run) -> Self {
        match run.failed {
            Some(Cause::INTERRUPTED) => Self::Interrupted,
            Some(cause) => Self::Failed(cause),
            None if run.files == 0 => Self::Empty,
            None if run.problems > 0 => Self::Incomplete,
            None => Self::Complete,
        }
    }

    /// Whether the run counts as a backup of the machine.
    pub fn protects(self) -> bool {
        matches!(self, Self::Complete | Self::Incomplete)
    }

    /// The name in JSON, in the log and in `NUTHATCH_OUTCOME`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Incomplete => "incomplete",
            Self::Empty => "empty",
            Self::Interrupted => "interrupted",
            Self::Failed(_) => "failed",
        }
    }
}

/// Whether a backup has missed more files than it has stored, so that it does not protect the machine. `torn` of its
/// problems are files that it did store.
pub fn is_mostly_unread(run: &Run, torn: u64) -> bool {
    run.files > 0 && run.problems.saturating_sub(torn) > run.files
}

impl FileErrors {
    /// Whether so many unreadable or torn files fail a backup by policy.
    pub fn fails_run(self, problems: u64) -> bool {
        self == Self::Fail && problems > 0
    }
}
