//! The health issues that follow from a job's last run, as the client reports it.

use protocol::replicated::{Cause, HealthIssue, Severity};

use super::JobCase;
use crate::{
    policy::FileErrors,
    problem::backups,
    run_outcome::{RunOutcome, is_mostly_unread},
};

impl JobCase<'_> {
    /// The issues of the last run, unless a later snapshot shows that they are over.
    pub(super) fn last_run(&self) -> Vec<HealthIssue> {
        let Some(run) = self.runs.backup else { return Vec::new() };
        if self.has_recovered {
            return Vec::new();
        }

        let ignores_errors = self.terms.values.file_errors == FileErrors::Ignore;
        let mut issues = Vec::new();
        let unread = run.problems.saturating_sub(self.runs.torn_files);
        let client = || self.machine.word();
        match run.failed {
            Some(cause) => {
                // Snapshots of the remaining sources keep a failing job from being late, so the failure itself escalates.
                let limit =
                    self.failing.zip(self.terms.overdue).map(|(since, overdue)| since.plus_secs(overdue.as_secs()));
                let is_overdue = limit.is_some_and(|limit| limit < self.machine.now);
                let severity = match cause {
                    _ if is_overdue => Severity::Critical,
                    // A laptop loses its network every day, and an outage of the cluster has its own alert.
                    Cause::UNREACHABLE if self.terms.overdue.is_some() => Severity::Info,
                    _ => Severity::Warning,
                };
                issues.push(backups::failed(&client(), cause, severity));
            }
            None if RunOutcome::of(&run) == RunOutcome::Empty => issues.push(backups::empty(&client(), unread > 0)),
            // A policy that tolerates some unreadable files does not accept a backup of next to nothing.
            None if is_mostly_unread(&run, self.runs.torn_files) => {
                issues.push(backups::mostly_unread(&client(), unread, run.files));
            }
            None if unread > 0 && !ignores_errors => issues.push(backups::unread(&client(), unread)),
            None => {}
        }
        // A job that waits for a disk misses runs by design.
        if run.missed > 0 && self.terms.values.wait_for.is_none() {
            issues.push(backups::missed(run.missed));
        }
        issues
    }

    /// The torn files of a named job. Those of `main` are counted together with those of backups of named paths.
    pub(super) fn torn_files(&self) -> Option<HealthIssue> {
        if self.runs.torn_files == 0 || self.terms.name.is_main() {
            return None;
        }
        let values = &self.terms.values;
        let severity = if values.file_errors == FileErrors::Ignore { Severity::Info } else { Severity::Warning };
        Some(backups::torn_in_job(&self.machine.word(), self.runs.torn_files, severity))
    }
}
