//! The health of each job of a machine.
//!
//! Invariant: a job is judged by its own snapshots and runs. No other backup refreshes it, or ends its failure.

mod last_run;
mod lateness;
#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use protocol::{
    job::JobName,
    replicated::{Cause, HealthIssue, IssueKind, JobReport},
    time::UnixMillis,
    wire::{EarlierGood, JobHealth},
};

use super::{Case, summaries::HeldSnapshots, terms::JobTerms};
use crate::{Ledger, RecordSet, ledger::Protection, problem::Problem, run_outcome::is_mostly_unread};

/// The causes of failure about which a backup of named paths says nothing.
const OF_POLICY: [Cause; 6] =
    [Cause::SOURCE_MISSING, Cause::FILE_ERRORS, Cause::BEFORE, Cause::AFTER, Cause::STALLED, Cause::FS_SNAPSHOT];

/// The result of judging all jobs of a machine.
#[derive(Default)]
pub(super) struct Judged {
    /// Their issues, one of each kind.
    pub issues: Vec<HealthIssue>,
    /// The state of each, if the machine has named jobs.
    pub named: Vec<JobHealth>,
    /// The snapshot that stands for the machine: that of `main` if `main` is in use, or else the newest.
    pub leading: Protection,
    /// The time of that snapshot, or of the last one before the current failures of its job.
    pub before_failures: Option<UnixMillis>,
    /// The age at which that snapshot is overdue.
    pub overdue: Option<Duration>,
    /// Whether the newest snapshot of any job has missing chunks.
    pub is_behind: bool,
    /// Whether a job is late, and no job with a limit is on time.
    pub is_all_late: bool,
}

/// The inputs of one job's health checks.
struct JobCase<'a> {
    machine: &'a Case<'a>,
    terms: &'a JobTerms,
    /// The client's report about it.
    runs: JobReport,
    /// Its snapshots, including those that were made by hand.
    protection: Protection,
    /// The snapshots in the series of its scheduled runs, if the client has named that series.
    scheduled: Option<Protection>,
    /// Whether a snapshot made after the last reported run shows that the reported failure is over.
    has_recovered: bool,
    /// The time since which its runs have failed.
    failing: Option<UnixMillis>,
    /// Whether it holds a lease.
    is_running: bool,
}

impl Case<'_> {
    /// Judges each job, and sums them up.
    pub(super) fn judge_jobs(&self, (records, ledger): (&RecordSet, &Ledger), held: &HeldSnapshots) -> Judged {
        let reports = self.report.map(|report| report.jobs()).unwrap_or_default();
        let mut summary = Judged::default();
        let mut by_kind = BTreeMap::<IssueKind, Vec<(Option<&JobName>, HealthIssue)>>::new();
        let mut is_led_by_main = false;
        let mut is_any_on_time = false;
        for policy in &self.terms.jobs {
            let job = JobCase::new(self, policy, &reports, ledger);
            let lateness = job.lateness((records, ledger));
            let is_overdue = lateness.is_some();
            let restorable = match job.scheduled {
                Some(scheduled) if is_overdue || !policy.name.is_main() => scheduled,
                _ => job.protection,
            };
            let own_holds = held.of_job(policy.name.id());
            let before_failures = job.last_backup_before_failures(ledger, restorable.newest);
            let mut issues = Vec::from_iter(lateness.or_else(|| job.stopped_series(ledger)));
            issues.extend(job.last_run());
            issues.extend(job.torn_files());
            issues.extend(self.holds((records, ledger), &own_holds));

            summary.is_behind |= job.protection.is_behind;
            is_any_on_time |= policy.overdue.is_some() && !is_overdue;
            // The machine as a whole shows the times of `main` if that is in use, and otherwise the newest of any job.
            let is_in_use = policy.overdue.is_some() || !policy.is_manual() || restorable.newest.is_some();
            if policy.name.is_main() && is_in_use {
                is_led_by_main = true;
                summary.leading = restorable;
                summary.before_failures = before_failures;
                summary.overdue = policy.overdue;
            } else if !is_led_by_main {
                summary.leading = std::cmp::max_by_key(summary.leading, restorable, |restorable| restorable.newest);
                summary.before_failures = summary.before_failures.max(before_failures);
                summary.overdue = summary.overdue.max(policy.overdue);
            }
            if self.terms.has_named_jobs() {
                let before_loss = own_holds.last_good(ledger, restorable.newest);
                let last_good = before_failures.min(before_loss.or(restorable.newest));
                summary.named.push(job.health(restorable.newest, last_good, &issues));
            }
            for issue in issues {
                by_kind.entry(issue.kind.clone()).or_default().push((Some(&policy.name), issue));
            }
        }
        // A job that does not run can have holds too, as `main` does if it is off and paths are backed up by hand.
        let mut idle_jobs: BTreeSet<_> = held.held.iter().map(|snapshot| snapshot.job).collect();
        idle_jobs.retain(|id| self.terms.jobs.iter().all(|job| job.name.id() != *id));
        for id in idle_jobs {
            for issue in self.holds((records, ledger), &held.of_job(id)) {
                by_kind.entry(issue.kind.clone()).or_default().push((None, issue));
            }
        }
        summary.is_all_late = by_kind.contains_key(&IssueKind::Late) && !is_any_on_time;
        summary.issues = by_kind.into_values().filter_map(|of_kind| self.merge(of_kind)).collect();
        summary
    }

    /// Makes one issue of those of one kind. It describes the worst, and names the other jobs.
    fn merge(&self, mut of_kind: Vec<(Option<&JobName>, HealthIssue)>) -> Option<HealthIssue> {
        of_kind.sort_by_key(|(_, issue)| Reverse(issue.severity));
        let ((job, worst), others) = of_kind.split_first()?;
        let mut problem = Problem::from(worst);
        if !others.is_empty() {
            let names: Vec<&str> =
                others.iter().map(|(job, _)| job.map_or("backups outside these jobs", JobName::as_str)).collect();
            problem = problem.cause(format!("Also affected: {}.", names.join(", ")));
        }
        let text = match job {
            Some(job) if self.terms.has_named_jobs() => format!("Job {job}: {}", problem.text()),
            _ => problem.text(),
        };
        Some(HealthIssue { text, ..worst.clone() })
    }
}

impl<'a> JobCase<'a> {
    /// Gathers the inputs of a job's health checks from the client's report and the ledger.
    fn new(machine: &'a Case<'a>, policy: &'a JobTerms, reports: &[JobReport], ledger: &Ledger) -> Self {
        let client = &machine.enrollment.client;
        let id = policy.name.id();
        let reported = reports.iter().find(|report| report.job == id).copied();
        let job_report = reported.unwrap_or_default();
        // Under a manual schedule, backups of any paths are the job's runs.
        let series = job_report.series.filter(|series| series.job() == id && !policy.is_manual());
        let mut job = Self {
            machine,
            terms: policy,
            runs: job_report,
            protection: ledger.protection_by(client, |series| series.job() == id),
            scheduled: series.map(|scheduled| ledger.protection_by(client, |series| *series == scheduled)),
            has_recovered: false,
            failing: job_report.failing_since,
            is_running: ledger.leases(client).any(|lease| lease.series.job() == id),
        };

        // All releases report `main` in the report's own fields.
        if policy.name.is_main()
            && let Some(stored) = ledger.reported(client)
        {
            let report = &stored.report;
            job.runs.backup = report.backup;
            job.runs.next_run = report.next_run;
            job.runs.waits = report.waits;
            job.runs.torn_files = report.torn_files().by_policy;
            job.failing = stored.failing.map(|since| ledger.corrected(since));

            let newest = ledger.newest_of_main(client);
            let has_later_snapshot = newest.map(|newest| newest.id) != stored.newest;
            let has_agent = reported.is_some() && report.next_run.is_some();
            // A later snapshot ends a failure only if it is in the scheduled series. If that is unknown, any snapshot
            // does, unless an agent has reported the job and announced its next run.
            let is_in_scheduled_series = match series {
                Some(series) => newest.is_some_and(|newest| newest.commit.series == series),
                None => !has_agent,
            };
            job.has_recovered = has_later_snapshot && is_in_scheduled_series && !job.has_failed_by_policy();
        }
        job
    }

    /// Whether a job with a next run has failed for a cause in `POLICY_FAILURE_CAUSES`, or has missed most of its
    /// files. A later backup of named paths does not show that such a failure is over.
    fn has_failed_by_policy(&self) -> bool {
        let Some(run) = self.runs.backup else { return false };
        if self.runs.next_run.is_none() {
            return false;
        }
        match run.failed {
            Some(cause) => OF_POLICY.contains(&cause),
            None => is_mostly_unread(&run, self.runs.torn_files),
        }
    }

    fn health(&self, newest: Option<UnixMillis>, last_good: Option<UnixMillis>, issues: &[HealthIssue]) -> JobHealth {
        let bare = |issue: &HealthIssue| HealthIssue { text: String::new(), advice: String::new(), ..issue.clone() };
        JobHealth {
            name: self.terms.name.clone(),
            newest,
            overdue_secs: self.terms.overdue.map(|overdue| overdue.as_secs()),
            is_manual: self.terms.is_manual(),
            backup: self.runs.backup,
            next_run: self.runs.next_run,
            waits: self.runs.waits,
            issues: issues.iter().map(bare).collect(),
            earlier_good: (last_good < newest).then_some(EarlierGood { at: last_good }),
        }
    }
}
