//! The health issues that follow from a job's last run, as the client reports it.

use protocol::{
    replicated::{Cause, HealthIssue, Run, Severity},
    time::UnixMillis,
};

use super::JobFacts;
use crate::{
    Ledger,
    policy::{FileErrors, FsSnapshot},
    problem::backups::{self, TornFileFacts},
    run_outcome::{RunOutcome, is_mostly_unread},
};

impl JobFacts<'_> {
    /// The failed run that the client reports, unless a later snapshot shows that the failure is over.
    pub(super) fn current_failure(&self) -> Option<Run> {
        self.report.backup.filter(|run| run.failed.is_some() && !self.has_recovered)
    }

    /// The time of the last backup before the current failures, because a failed run may have stored a snapshot.
    /// Without a failure it is `newest`.
    pub(super) fn last_backup_before_failures(
        &self,
        ledger: &Ledger,
        newest: Option<UnixMillis>,
    ) -> Option<UnixMillis> {
        let Some(run) = self.current_failure() else { return newest };
        // The ledger's time stands in if the machine has lost its own record of the first failure.
        let since = [self.report.failing_since, self.failing_since].into_iter().flatten().fold(run.at, UnixMillis::min);
        if newest < Some(since) {
            return newest;
        }
        ledger.last_backup_before(&self.machine.enrollment.client, self.policy.name.id(), since)
    }

    /// The issues of the last run, unless a later snapshot shows that they are over.
    pub(super) fn last_run_issues(&self) -> Vec<HealthIssue> {
        let Some(run) = self.report.backup else { return Vec::new() };
        if self.has_recovered {
            return Vec::new();
        }

        let ignores_errors = self.policy.values.file_errors == FileErrors::Ignore;
        let mut issues = Vec::new();
        let unread = run.problems.saturating_sub(self.report.torn_files);
        let client = || self.machine.command_argument();
        match run.failed {
            Some(cause) => {
                // Snapshots of the remaining sources keep a failing job from being late, so the failure itself escalates.
                let limit = self
                    .failing_since
                    .zip(self.policy.overdue)
                    .map(|(since, overdue)| since.plus_secs(overdue.as_secs()));
                // Sources that were tried only once, as after a typing error, do not escalate while others are backed up.
                let is_passed_over = self.policy.is_run_by_hand() && self.restorable.newest > Some(run.at);
                let lasts_until = if is_passed_over { run.at } else { self.machine.now };
                let is_overdue = limit.is_some_and(|limit| limit < lasts_until);
                let severity = match cause {
                    _ if is_overdue => Severity::Critical,
                    // A laptop loses its network every day, and an outage of the cluster has its own alert.
                    Cause::UNREACHABLE if self.policy.overdue.is_some() => Severity::Info,
                    _ => Severity::Warning,
                };
                let describe = if is_passed_over { backups::failed_sources } else { backups::failed };
                issues.push(describe(&client(), cause, severity));
            }
            None if RunOutcome::of(&run) == RunOutcome::Empty => issues.push(backups::empty(&client(), unread > 0)),
            // A policy that tolerates some unreadable files does not accept a backup of next to nothing.
            None if is_mostly_unread(&run, self.report.torn_files) => {
                issues.push(backups::mostly_unread(&client(), unread, run.files));
            }
            None if unread > 0 && !ignores_errors => issues.push(backups::unread(&client(), unread)),
            None => {}
        }
        // A job that waits for a disk misses runs by design.
        if run.missed > 0 && self.policy.values.wait_for.is_none() {
            issues.push(backups::missed(run.missed));
        }
        issues
    }

    /// The torn files of a named job. Those of `main` are counted together with those of backups of named paths.
    pub(super) fn torn_files_issue(&self) -> Option<HealthIssue> {
        if self.report.torn_files == 0 || self.policy.name.is_main() {
            return None;
        }
        let facts = TornFileFacts {
            files: self.report.torn_files,
            is_in_named_paths: false,
            system: self.machine.report.and_then(|report| report.system()).unwrap_or_default(),
            are_snapshots_off: self.policy.values.fs_snapshot == FsSnapshot::Off,
        };
        Some(backups::torn_in_job(&self.machine.command_argument(), &self.policy.name, facts))
    }
}
