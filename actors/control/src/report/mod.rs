//! The report about a period. The command, the page and the weekly message all take it from here, so that they agree.
//!
//! An orchestrator gathers the figures with a [`ReportCollector`]. A [`ReportDocument`] puts them into words and tables.
//!
//! Invariant: backups are counted from the ledger's snapshots, and never from a client's word.

mod csv;
mod document;
mod html;
mod missed;
mod tables;
#[cfg(test)]
mod tests;
pub mod weekly;

use protocol::{
    ids::{ClientId, RepositoryId},
    job::JobId,
    limits,
    replicated::{Custody, Enrollment, IssueKind},
    time::UnixMillis,
    wire::{Health, JobFigures, MachineReport, Page, ReportPeriod},
};

use self::missed::ScheduleHistory;
pub use self::{
    csv::csv,
    document::{AdminChange, ReportDocument, ReportFigure, ReportTotals},
    tables::{ReportCell, ReportColumn, ReportTable},
};
pub use crate::health::verdict::Tone;
use crate::{Ledger, RecordSet, health::HealthJudge};

/// Gathers the machines' figures for one page of a report.
pub struct ReportCollector<'a> {
    records: &'a RecordSet,
    ledger: &'a Ledger,
    judge: HealthJudge,
    schedules: ScheduleHistory<'a>,
    period: ReportPeriod,
    now: UnixMillis,
}

impl<'a> ReportCollector<'a> {
    /// A reporter that evaluates the machines' health with `judge`.
    pub fn new(
        records: &'a RecordSet,
        ledger: &'a Ledger,
        judge: HealthJudge,
        period: ReportPeriod,
        now: UnixMillis,
    ) -> Self {
        let elapsed = ReportPeriod { until: period.until.min(now), ..period };
        Self { records, ledger, judge, schedules: ScheduleHistory::new(records, ledger, elapsed), period, now }
    }

    /// The machines after a client. The page ends early if their schedules take long to evaluate.
    pub fn page(mut self, after: Option<ClientId>) -> Page<MachineReport> {
        let mut enrollments = self.ledger.enrollments_after(after).peekable();
        let mut machines = Vec::new();
        while machines.len() < limits::REPORT_PAGE_MACHINES_MAX
            && self.schedules.work_done() < limits::REPORT_PAGE_SLOTS_MAX
            && let Some(enrollment) = enrollments.next()
        {
            machines.extend(self.machine_report(enrollment));
        }
        let page = Page::of(machines);
        Page { more: page.more || enrollments.peek().is_some(), ..page }
    }

    /// Gathers one machine's figures. Returns `None` for a permanently revoked client that has no snapshots left, and
    /// has made no backup in the period.
    fn machine_report(&mut self, enrollment: &Enrollment) -> Option<MachineReport> {
        let ledger = self.ledger;
        let client = &enrollment.client;
        let mut backups = Vec::new();
        let mut bytes_added: u64 = 0;
        for snapshot in ledger.committed_since(client, self.period.from) {
            let at = ledger.corrected_time(snapshot.at);
            if !self.period.contains(at) {
                continue;
            }
            bytes_added = bytes_added.saturating_add(snapshot.commit.bytes_stored);
            if snapshot.commit.complete && snapshot.original_time().is_none() {
                backups.push((snapshot.commit.series.job(), at));
            }
        }
        let count = backups.len() as u64;
        let complete_from = ledger.records_complete_from(client);

        let mut health = self.judge.health(self.records, ledger, enrollment, self.now).map(|(health, _)| health);
        let totals = self.judge.summaries().totals(ledger, client);
        let mut jobs = Vec::new();
        let mut guests = Vec::new();
        if let Some(health) = &mut health {
            guests = health.report.take().map(|(_, report)| report.guest_boots()).unwrap_or_default();
            jobs = self.job_figures(enrollment, &backups);
        } else if count == 0 && totals.snapshots == 0 {
            return None;
        }

        let missed = jobs.iter().filter_map(|job| job.missed).reduce(u64::saturating_add);
        jobs.sort_by_key(|job| !job.name.is_main());
        if jobs.iter().all(|job| job.name.is_main()) {
            jobs.clear();
        }
        Some(MachineReport {
            client: *client,
            name: self.records.client_name(enrollment).to_owned(),
            backups: count,
            missed,
            bytes: totals.bytes,
            bytes_added,
            custody: ledger.custody(client),
            check: ledger.last_passed_check(client),
            health,
            complete_from: complete_from.filter(|from| *from > self.period.from),
            jobs,
            guests,
            more: Default::default(),
        })
    }

    /// The figures of each job that a machine has had in the period. `backups` are those of all jobs.
    fn job_figures(&mut self, enrollment: &Enrollment, backups: &[(Option<JobId>, UnixMillis)]) -> Vec<JobFigures> {
        let client = &enrollment.client;
        // Without its record, a backup would look like a missed one.
        let complete_from = self.ledger.records_complete_from(client);
        let known_from = self.ledger.corrected_time(enrollment.at).max(complete_from.unwrap_or_default());
        let is_known = complete_from.is_none_or(|from| from < self.period.until);

        let mut jobs = Vec::new();
        for (name, periods) in self.schedules.periods_by_job(enrollment) {
            let id = name.id();
            let mut times: Vec<UnixMillis> = backups.iter().filter(|(job, _)| *job == id).map(|(_, at)| *at).collect();
            let backups = times.len() as u64;
            times.extend(self.ledger.last_backup_before(client, id, self.period.from));
            times.sort_unstable();
            let missed = if is_known { self.schedules.count_missed(client, periods, known_from, &times) } else { None };
            jobs.push(JobFigures { name, backups, missed });
        }
        jobs
    }
}

/// The change of a repository's stored bytes over the UTC days that a period touches. None if the daily history begins
/// too late, as it does after a rebuild.
pub fn storage_growth(
    ledger: &Ledger,
    repository: &RepositoryId,
    period: ReportPeriod,
    now: UnixMillis,
) -> Option<i64> {
    let history = ledger.usage_history(repository, now);
    let stored_before = |time: UnixMillis| {
        if let Some(sample) = history.iter().rev().find(|sample| sample.day < time) {
            return i64::try_from(sample.stored).ok();
        }
        let first_backup = ledger.first_backup_bytes(repository).into_keys().next();
        first_backup.is_none_or(|day| UnixMillis::of_day(day) >= time).then_some(0)
    };
    Some(stored_before(period.until)? - stored_before(UnixMillis::of_day(period.from.day()))?)
}

/// Names the means by which a client's backups can be decrypted without the machine.
pub fn recovery_label(custody: Option<Custody>, health: Option<&Health>) -> &'static str {
    recovery_words(custody, health, health.is_some_and(|health| health.has_recovery_key))
}

/// Like `recovery_label`, but in the released words that scripts match, in which a recovery key counts as escrow.
fn recovery_for_scripts(custody: Option<Custody>, health: Option<&Health>) -> &'static str {
    recovery_words(custody, health, false)
}

fn recovery_words(custody: Option<Custody>, health: Option<&Health>, is_recovery_key: bool) -> &'static str {
    let lacks_kit = health.is_some_and(|health| health.issues.iter().any(|issue| issue.kind == IssueKind::NoKit));
    match custody.map(|custody| (custody.kit_kept, custody.escrow.is_some())) {
        Some((true, true)) if is_recovery_key => "kit, recovery key",
        Some((true, true)) => "kit, escrow",
        Some((true, false)) => "kit",
        // A client that uses a key has that issue only if the domain has changed to another one.
        Some((false, true)) if lacks_kit && is_recovery_key => "old recovery key",
        Some((false, true)) if lacks_kit => "old escrow key",
        Some((false, true)) if is_recovery_key => "recovery key",
        Some((false, true)) => "escrow",
        Some((false, false)) | None => "no kit",
    }
}
