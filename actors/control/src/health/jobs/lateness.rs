//! The health issues of a job whose newest snapshot is too old.

use std::time::Duration;

use protocol::{
    replicated::{HealthIssue, IssueKind, Severity},
    time::UnixMillis,
};

use super::JobCase;
use crate::{
    Ledger, RecordSet,
    advice::Cure,
    health::{REPORT_INTERVAL, table::new_issue},
    ledger::Protection,
    policy::{self, JOBS_SINCE, Layers, Overdue, Selection},
    units::duration_text,
};

impl JobCase<'_> {
    /// The issue of a job that is late, or that only backups by hand keep from being late.
    pub(super) fn lateness(&self, (records, ledger): (&RecordSet, &Ledger)) -> Option<HealthIssue> {
        let overdue = self.terms.overdue?;
        if self.terms.name.is_main() {
            return self.late(self.protection, overdue).or_else(|| self.unscheduled(ledger, overdue));
        }
        let issue = self.late(self.scheduled.unwrap_or(self.protection), overdue)?;
        let limit = UnixMillis(self.machine.now.0.saturating_sub(overdue.as_secs().saturating_mul(1000)));
        (!self.was_added_after((records, ledger), limit)).then_some(issue)
    }

    fn late(&self, protection: Protection, overdue: Duration) -> Option<HealthIssue> {
        let joined = self.machine.joined;
        // An import does not show that the machine backs up, so it can make it late but cannot end that.
        let Protection { newest, newest_own, .. } = protection;
        let since = newest.unwrap_or(joined).min(newest_own.unwrap_or(joined));
        if self.machine.now <= since.plus_secs(overdue.as_secs()) {
            return None;
        }

        let allowed = duration_text(overdue);
        let mut text = match newest_own.or(newest.filter(|imported| *imported == since)) {
            Some(newest) => format!("The last backup was at {}; the age limit is {allowed}.", newest.utc()),
            None if !self.terms.name.is_main() => format!("It has made no backup within {allowed}."),
            None => format!("The client enrolled at {} and has made no backup within {allowed}.", joined.utc()),
        };
        if newest > Some(since) {
            text += " Later snapshots were imported, and do not count.";
        }
        let (reason, advice) = self.reason();
        Some(new_issue(IssueKind::Late, text + &reason, advice))
    }

    /// The likeliest reason why the job is late, and the advice for it.
    fn reason(&self) -> (String, String) {
        let machine = self.machine;
        let failed = self.runs.backup.and_then(|run| run.failed).filter(|_| !self.has_recovered);
        let is_scheduled = self.runs.next_run.is_some();
        let is_silent = |at: &UnixMillis| is_scheduled && at.plus_secs(2 * REPORT_INTERVAL.as_secs()) < machine.now;
        let is_too_old = machine.report.is_some_and(|report| policy::is_older(Some(&report.agent), &JOBS_SINCE));
        match (machine.reported_at.filter(is_silent), self.runs.waits, failed) {
            _ if machine.is_locked_out => (" Its keys are revoked.".to_owned(), machine.start_advice()),
            _ if self.is_at_work => match machine.waits_for().map(|cause| machine.explain(cause)) {
                Some((why, advice)) => (format!(" The running backup is waiting because {why}."), advice),
                None => (" A backup is running now.".into(), "Wait for it to finish.".into()),
            },
            _ if is_too_old && !self.terms.name.is_main() => {
                (format!(" Jobs need nuthatch {JOBS_SINCE} or later."), "Upgrade nuthatch on the machine.".into())
            }
            (Some(at), ..) => (
                format!(" The client last reported at {}.", at.utc()),
                format!(
                    "Check whether the machine is off or offline. If it is gone for good, run {}.",
                    Cure::RevokeClient(&machine.word())
                ),
            ),
            (_, Some(cause), _) => {
                let (why, advice) = machine.explain(cause);
                (format!(" The next backup is waiting because {why}."), advice)
            }
            (.., Some(cause)) => {
                let (why, advice) = machine.explain(cause);
                (format!(" The last attempt failed: {why}."), advice)
            }
            _ if self.terms.is_manual() => {
                (" Its schedule is manual.".into(), "Check the timer or cron job that starts it on the machine.".into())
            }
            _ if !is_scheduled => (" No backup is scheduled on the machine.".into(), machine.start_advice()),
            _ => (
                String::new(),
                format!(
                    "Check whether the machine is off or offline, or its agent has stopped. Once the agent is \
                     connected, {} shows why it does not back up.",
                    Cure::Diagnose(&machine.word())
                ),
            ),
        }
    }

    /// Detects overdue scheduled backups of `main`, which snapshots of other paths would hide from the lateness check.
    fn unscheduled(&self, ledger: &Ledger, overdue: Duration) -> Option<HealthIssue> {
        let machine = self.machine;
        // Without the series, as from releases before 0.6.0, the later snapshots may well cover the policy's sources.
        let (at, severity, later) = match self.scheduled {
            _ if self.terms.is_manual() => return None,
            Some(scheduled) => {
                (scheduled.newest_own.unwrap_or(machine.joined), Severity::Critical, "have other paths or exclusions")
            }
            None => (ledger.corrected(machine.totals.overtaken?), Severity::Warning, "may cover other paths"),
        };
        if machine.now <= at.plus_secs(overdue.as_secs()) {
            return None;
        }

        let text = format!(
            "No backup has followed the policy since {}. Later snapshots were made by hand, and {later}.",
            at.utc()
        );
        if self.runs.next_run.is_some() && self.scheduled.is_some() {
            let (reason, advice) = self.reason();
            return Some(HealthIssue { severity, ..new_issue(IssueKind::Unscheduled, text + &reason, advice) });
        }
        let word = machine.word();
        let mut advice = format!(
            "Check that the agent is running on the machine. If a timer is to start all its backups, run {}",
            Cure::SetForClient(&word, "schedule=manual")
        );
        if matches!(self.terms.values.overdue, Overdue::Auto) {
            let limit = format!("overdue={}", duration_text(overdue));
            advice += &format!(" and {}", Cure::SetForClient(&word, &limit));
        }
        Some(HealthIssue { severity, ..new_issue(IssueKind::Unscheduled, text, advice + ".") })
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
