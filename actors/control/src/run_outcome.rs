//! The outcome of a backup, which its exit code, its hooks, the agent's log and the answer to an order all report.
//!
//! Invariant: the outcome follows from the `Run` alone. The ledger stores that `Run`, so a machine and the cluster reach
//! the same outcome, whichever release made the backup.

use protocol::replicated::{Cause, Run};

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::FileErrors;

    #[test]
    fn only_a_run_with_files_and_without_a_failure_protects() {
        for (failed, files, problems, name, protects) in [
            (None, 1, 0, "complete", true),
            (None, 1, 1, "incomplete", true),
            (None, 0, 0, "empty", false),
            (None, 0, 1, "empty", false),
            (Some(Cause::INTERRUPTED), 1, 0, "interrupted", false),
            (Some(Cause::AFTER_HOOK), 1, 0, "failed", false),
            (Some(Cause::OTHER), 0, 0, "failed", false),
        ] {
            let outcome = RunOutcome::of(&Run { failed, files, problems, ..Run::default() });
            assert_eq!((outcome.name(), outcome.protects()), (name, protects));
        }
    }

    #[test]
    fn run_is_mostly_unread_if_it_has_missed_more_files_than_it_has_stored() {
        for (files, problems, torn, expected) in [(2, 3, 0, true), (2, 2, 0, false), (2, 3, 1, false), (0, 3, 0, false)]
        {
            let run = Run { files, problems, ..Run::default() };
            assert_eq!(is_mostly_unread(&run, torn), expected, "{run:?} with {torn} torn");
        }
    }

    #[test]
    fn one_problem_fails_a_run_only_if_the_policy_says_so() {
        let policies = [FileErrors::Ignore, FileErrors::Warn, FileErrors::Fail];
        assert_eq!(policies.map(|policy| policy.fails_run(1)), [false, false, true]);
        assert!(!FileErrors::Fail.fails_run(0));
    }
}
