//! The health issues of a job whose newest snapshot is too old.

use std::time::Duration;

use protocol::{replicated::HealthIssue, time::UnixMillis};

use super::JobCase;
use crate::{
    Ledger, RecordSet,
    health::REPORT_INTERVAL,
    ledger::Protection,
    policy::{self, JOBS_SINCE, Layers, Overdue, Selection},
    problem::backups::{self, Delay, Since},
};

impl JobCase<'_> {
    /// The issue of a job that is late, or that only backups by hand keep from being late.
    pub(super) fn lateness(&self, (records, ledger): (&RecordSet, &Ledger)) -> Option<HealthIssue> {
        let overdue = self.terms.overdue?;
        if self.terms.name.is_main() {
            return self.late(self.protection, overdue).or_else(|| self.unscheduled(ledger, overdue));
        }
        let issue = self.late(self.scheduled.unwrap_or(self.protection), overdue)?;
        let late_before = UnixMillis(self.machine.now.0.saturating_sub(overdue.as_secs().saturating_mul(1000)));
        (!self.was_added_after((records, ledger), late_before)).then_some(issue)
    }

    /// The issue of a job in which the backups of some sources have stopped, while those of others keep it on time. A
    /// current failure already explains that.
    pub(super) fn stopped_series(&self, ledger: &Ledger) -> Option<HealthIssue> {
        if !self.terms.is_run_by_hand() || self.current_failure().is_some() {
            return None;
        }
        let overdue = self.terms.overdue?;
        let machine = self.machine;
        let client = &machine.enrollment.client;
        let recurring = machine.summaries.recurring_series(ledger, client, machine.now);
        let stopped = recurring.iter().find(|series| {
            let is_overdue = series.last_at.plus_secs(overdue.as_secs()) < machine.now;
            let is_kept = || ledger.protection_by(client, |id| *id == series.id).newest.is_some();
            series.id.job() == self.terms.name.id() && is_overdue && is_kept()
        })?;
        Some(backups::stopped_sources(&stopped.last.short(), stopped.last_at, overdue))
    }

    /// The issue of a job whose newest snapshot is older than `overdue`. Without one, the age counts from the
    /// enrollment.
    fn late(&self, restorable: Protection, overdue: Duration) -> Option<HealthIssue> {
        let enrolled_at = self.machine.joined;
        // An import does not show that the machine backs up, so it can make it late but cannot end that.
        let Protection { newest, newest_own, .. } = restorable;
        let since = newest.unwrap_or(enrolled_at).min(newest_own.unwrap_or(enrolled_at));
        if self.machine.now <= since.plus_secs(overdue.as_secs()) {
            return None;
        }

        let start = match newest_own.or(newest.filter(|imported| *imported == since)) {
            Some(newest) => Since::Backup(newest),
            None if !self.terms.name.is_main() => Since::Never,
            None => Since::Enrollment(enrolled_at),
        };
        Some(backups::late(&self.machine.word(), start, overdue, newest > Some(since), self.delay()))
    }

    /// The likeliest reason why the job is late.
    fn delay(&self) -> Delay {
        let machine = self.machine;
        let failed = self.runs.backup.and_then(|run| run.failed);
        let is_scheduled = self.runs.next_run.is_some();
        let is_silent = |at: &UnixMillis| is_scheduled && at.plus_secs(2 * REPORT_INTERVAL.as_secs()) < machine.now;
        let is_too_old = machine.report.is_some_and(|report| policy::is_older(Some(&report.agent), &JOBS_SINCE));

        if machine.is_locked_out {
            Delay::Idle(machine.idle())
        } else if self.is_running {
            Delay::Running(machine.waits_for())
        } else if is_too_old && !self.terms.name.is_main() {
            Delay::TooOld
        } else if let Some(at) = machine.reported_at.filter(is_silent) {
            Delay::Silent(at)
        } else if let Some(cause) = self.runs.waits {
            Delay::Waiting(cause)
        } else if let Some(cause) = failed
            && !self.has_recovered
        {
            Delay::Failed(cause)
        } else if self.terms.is_manual() {
            Delay::Manual
        } else if !is_scheduled && !machine.is_report_lost {
            Delay::Idle(machine.idle())
        } else {
            Delay::Unknown
        }
    }

    /// Detects overdue scheduled backups of `main`, which snapshots of other paths would hide from the lateness check.
    fn unscheduled(&self, ledger: &Ledger, overdue: Duration) -> Option<HealthIssue> {
        let machine = self.machine;
        // Without the series, as from releases before 0.6.0, the later snapshots may well cover the policy's sources.
        let at = match self.scheduled {
            _ if self.terms.is_manual() => return None,
            Some(scheduled) => scheduled.newest_own.unwrap_or(machine.joined),
            None => ledger.corrected(machine.totals.overtaken?),
        };
        if machine.now <= at.plus_secs(overdue.as_secs()) {
            return None;
        }

        if self.runs.next_run.is_some() && self.scheduled.is_some() {
            return Some(backups::unscheduled(&machine.word(), at, self.delay()));
        }
        let derived_limit = matches!(self.terms.values.overdue, Overdue::Auto).then_some(overdue);
        Some(backups::only_by_hand(&machine.word(), at, self.scheduled.is_some(), derived_limit))
    }

    /// Whether the machine did not have the job at this time, as far as the history of the policies shows.
    fn was_added_after(&self, (records, ledger): (&RecordSet, &Ledger), time: UnixMillis) -> bool {
        let in_force = ledger.amendments(0).rev().find(|amendment| ledger.corrected(amendment.at) <= time);
        let amendment = in_force.or(ledger.amendments(0).next());
        let Some(index) = amendment.and_then(|amendment| records.index_of(amendment)) else { return false };
        // A rebuild drops the history, so the oldest known revision may have added a job that has no snapshot.
        if in_force.is_none() && (index.number == 1 || self.protection.newest.is_none()) {
            return true;
        }
        let Ok(selection) = Selection::in_index(records, self.machine.enrollment, Some(&index)) else { return false };
        let system = self.machine.report.and_then(|report| report.system()).unwrap_or_default();
        Layers { system, ..selection.layers() }.job(&self.terms.name).is_none()
    }
}
