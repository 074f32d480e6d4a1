//! The health issues of a job whose newest snapshot is too old.

use std::time::Duration;

use protocol::{replicated::HealthIssue, time::UnixMillis};

use super::JobFacts;
use crate::{
    Ledger, RecordSet,
    health::REPORT_INTERVAL,
    ledger::RestorableSummary,
    policy::{OverdueRule, PolicyLayers, SelectedPolicies},
    problem::backups::{self, LateSince, LatenessCause},
};

impl JobFacts<'_> {
    /// The issue of a job that is late, or that only backups by hand keep from being late.
    pub(super) fn lateness_issue(&self, (records, ledger): (&RecordSet, &Ledger)) -> Option<HealthIssue> {
        let overdue = self.policy.overdue?;
        if self.policy.name.is_main() {
            return self.overdue_issue(self.restorable, overdue).or_else(|| self.unscheduled_issue(ledger, overdue));
        }
        let issue = self.overdue_issue(self.restorable_scheduled.unwrap_or(self.restorable), overdue)?;
        let late_before = UnixMillis(self.machine.now.0.saturating_sub(overdue.as_secs().saturating_mul(1000)));
        (!self.was_added_after((records, ledger), late_before)).then_some(issue)
    }

    /// The issue of a job in which the backups of some sources have stopped, while those of others keep it on time. A
    /// current failure already explains that.
    pub(super) fn stopped_series_issue(&self, ledger: &Ledger) -> Option<HealthIssue> {
        if !self.policy.is_run_by_hand() || self.current_failure().is_some() {
            return None;
        }
        let overdue = self.policy.overdue?;
        let machine = self.machine;
        let client = &machine.enrollment.client;
        let recurring = machine.summaries.recurring_series(ledger, client, machine.now);
        let stopped = recurring.iter().find(|series| {
            let is_overdue = series.last_at.plus_secs(overdue.as_secs()) < machine.now;
            let is_kept = || ledger.restorable_summary_by(client, |id| *id == series.id).newest.is_some();
            series.id.job() == self.policy.name.id() && is_overdue && is_kept()
        })?;
        Some(backups::stopped_sources(&stopped.last_snapshot.short(), stopped.last_at, overdue))
    }

    /// The issue of a job whose newest snapshot is older than `overdue`. Without one, the age counts from the
    /// enrollment.
    fn overdue_issue(&self, restorable: RestorableSummary, overdue: Duration) -> Option<HealthIssue> {
        let enrolled_at = self.machine.enrolled_at;
        // An import does not show that the machine backs up, so it can make it late but cannot end that.
        let RestorableSummary { newest, newest_backup: newest_own, .. } = restorable;
        let since = newest.unwrap_or(enrolled_at).min(newest_own.unwrap_or(enrolled_at));
        if self.machine.now <= since.plus_secs(overdue.as_secs()) {
            return None;
        }

        let start = match newest_own.or(newest.filter(|imported| *imported == since)) {
            Some(newest) => LateSince::Backup(newest),
            None if !self.policy.name.is_main() => LateSince::Never,
            None => LateSince::Enrollment(enrolled_at),
        };
        Some(backups::late(
            &self.machine.command_argument(),
            start,
            overdue,
            newest > Some(since),
            self.lateness_cause(),
        ))
    }

    /// The likeliest reason why the job is late.
    fn lateness_cause(&self) -> LatenessCause {
        let machine = self.machine;
        let failed = self.report.backup.and_then(|run| run.failed);
        let is_scheduled = self.report.next_run.is_some();
        let is_silent = |at: &UnixMillis| is_scheduled && at.plus_secs(2 * REPORT_INTERVAL.as_secs()) < machine.now;

        if machine.is_locked_out {
            LatenessCause::Idle(machine.idle_reason())
        } else if self.is_running {
            LatenessCause::Running(machine.wait_cause())
        } else if let Some(at) = machine.reported_at.filter(is_silent) {
            LatenessCause::Silent(at)
        } else if let Some(cause) = self.report.waits {
            LatenessCause::Waiting(cause)
        } else if let Some(cause) = failed
            && !self.has_recovered
        {
            LatenessCause::Failed(cause)
        } else if self.policy.is_manual() {
            LatenessCause::Manual
        } else if !is_scheduled && !machine.is_report_lost {
            LatenessCause::Idle(machine.idle_reason())
        } else {
            LatenessCause::Unknown
        }
    }

    /// Detects overdue scheduled backups of `main`, which snapshots of other paths would hide from the lateness check.
    fn unscheduled_issue(&self, ledger: &Ledger, overdue: Duration) -> Option<HealthIssue> {
        let machine = self.machine;
        // Without a reported series, the later snapshots may well cover the policy's sources.
        let at = match self.restorable_scheduled {
            _ if self.policy.is_manual() => return None,
            Some(scheduled) => scheduled.newest_backup.unwrap_or(machine.enrolled_at),
            None => ledger.corrected_time(machine.totals.overtaken_backup_at?),
        };
        if machine.now <= at.plus_secs(overdue.as_secs()) {
            return None;
        }

        if self.report.next_run.is_some() && self.restorable_scheduled.is_some() {
            return Some(backups::unscheduled(&machine.command_argument(), at, self.lateness_cause()));
        }
        let derived_limit = matches!(self.policy.values.overdue, OverdueRule::Auto).then_some(overdue);
        Some(backups::only_by_hand(&machine.command_argument(), at, self.restorable_scheduled.is_some(), derived_limit))
    }

    /// Whether the machine did not have the job at this time, as far as the history of the policies shows.
    fn was_added_after(&self, (records, ledger): (&RecordSet, &Ledger), time: UnixMillis) -> bool {
        let in_force = ledger.amendments_after(0).rev().find(|amendment| ledger.corrected_time(amendment.at) <= time);
        let amendment = in_force.or(ledger.amendments_after(0).next());
        let Some(index) = amendment.and_then(|amendment| records.index_of_amendment(amendment)) else { return false };
        // A rebuild drops the history, so the oldest known revision may have added a job that has no snapshot.
        if in_force.is_none() && (index.number == 1 || self.restorable.newest.is_none()) {
            return true;
        }
        let Ok(selection) = SelectedPolicies::in_index(records, self.machine.enrollment, Some(&index)) else {
            return false;
        };
        let system = self.machine.report.and_then(|report| report.system()).unwrap_or_default();
        PolicyLayers { system, ..selection.layers() }.job(&self.policy.name).is_none()
    }
}
