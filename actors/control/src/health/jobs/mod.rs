//! The health of each job of a machine.
//!
//! Invariant: a job is judged by its own snapshots and runs. No other backup refreshes it, or ends its failure.

mod last_run;
mod lateness;
#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use protocol::{
    job::JobName,
    replicated::{Cause, HealthIssue, IssueKind, JobReport},
    time::UnixMillis,
    wire::{EarlierGood, JobHealth},
};

use super::{MachineFacts, held::HeldSnapshots, terms::JobHealthPolicy};
use crate::{Ledger, RecordSet, ledger::RestorableSummary, problem::ProblemText, run_outcome::is_mostly_unread};

/// The causes of failure about which a backup of named paths says nothing.
const POLICY_FAILURE_CAUSES: [Cause; 6] = [
    Cause::SOURCE_MISSING,
    Cause::FILE_ERRORS,
    Cause::BEFORE_HOOK,
    Cause::AFTER_HOOK,
    Cause::STALLED,
    Cause::FS_SNAPSHOT,
];

/// The result of judging all jobs of a machine.
#[derive(Default)]
pub(super) struct JobsSummary {
    /// Their issues, one of each kind.
    pub issues: Vec<HealthIssue>,
    /// The state of each, if the machine has named jobs.
    pub named_jobs: Vec<JobHealth>,
    /// The snapshot that stands for the machine: that of `main` if `main` is in use, or else the newest.
    pub leading: RestorableSummary,
    /// The time of that snapshot, or of the last one before the current failures of its job.
    pub last_before_failures: Option<UnixMillis>,
    /// The age at which that snapshot is overdue.
    pub overdue: Option<Duration>,
    /// Whether the newest snapshot of any job has missing chunks.
    pub has_newer_incomplete: bool,
    /// Whether a job is late, and no job with a limit is on time.
    pub is_all_late: bool,
}

/// The inputs of one job's health checks.
struct JobFacts<'a> {
    machine: &'a MachineFacts<'a>,
    policy: &'a JobHealthPolicy,
    /// The client's report about it.
    report: JobReport,
    /// Its snapshots, including those that were made by hand.
    restorable: RestorableSummary,
    /// The snapshots in the series of its scheduled runs, if the client has named that series.
    restorable_scheduled: Option<RestorableSummary>,
    /// Whether a snapshot made after the last reported run shows that the reported failure is over.
    has_recovered: bool,
    /// The time since which its runs have failed.
    failing_since: Option<UnixMillis>,
    /// Whether it holds a lease.
    is_running: bool,
}

impl MachineFacts<'_> {
    /// Judges each job, and sums them up.
    pub(super) fn judge_jobs(&self, (records, ledger): (&RecordSet, &Ledger), held: &HeldSnapshots) -> JobsSummary {
        let reports = self.report.map(|report| report.jobs.as_slice()).unwrap_or_default();
        let mut summary = JobsSummary::default();
        let mut by_kind = BTreeMap::<IssueKind, Vec<(Option<&JobName>, HealthIssue)>>::new();
        let mut is_led_by_main = false;
        let mut is_any_on_time = false;
        for policy in &self.policy.jobs {
            let job = JobFacts::new(self, policy, reports, ledger);
            let lateness = job.lateness_issue((records, ledger));
            let is_overdue = lateness.is_some();
            let restorable = match job.restorable_scheduled {
                Some(scheduled) if is_overdue || !policy.name.is_main() => scheduled,
                _ => job.restorable,
            };
            let before_failures = job.last_backup_before_failures(ledger, restorable.newest);
            let mut issues = Vec::from_iter(lateness.or_else(|| job.stopped_series_issue(ledger)));
            issues.extend(job.last_run_issues());
            issues.extend(job.torn_files_issue());
            issues.extend(self.hold_issues(ledger, held, policy.name.id()));

            summary.has_newer_incomplete |= job.restorable.has_newer_incomplete;
            is_any_on_time |= policy.overdue.is_some() && !is_overdue;
            // The machine as a whole shows the times of `main` if that is in use, and otherwise the newest of any job.
            let is_in_use = policy.overdue.is_some() || !policy.is_manual() || restorable.newest.is_some();
            if policy.name.is_main() && is_in_use {
                is_led_by_main = true;
                summary.leading = restorable;
                summary.last_before_failures = before_failures;
                summary.overdue = policy.overdue;
            } else if !is_led_by_main {
                summary.leading = std::cmp::max_by_key(summary.leading, restorable, |restorable| restorable.newest);
                summary.last_before_failures = summary.last_before_failures.max(before_failures);
                summary.overdue = summary.overdue.max(policy.overdue);
            }
            if self.policy.has_named_jobs() {
                let before_loss = held.last_good_at(ledger, |job| job == policy.name.id());
                let last_good = before_failures.min(before_loss.or(restorable.newest));
                summary.named_jobs.push(job.health(restorable.newest, last_good, &issues));
            }
            for issue in issues {
                by_kind.entry(issue.kind.clone()).or_default().push((Some(&policy.name), issue));
            }
        }
        // A job that does not run can have holds too, as `main` does if it is off and paths are backed up by hand.
        let mut idle_jobs = held.jobs();
        idle_jobs.retain(|id| self.policy.jobs.iter().all(|job| job.name.id() != *id));
        for id in idle_jobs {
            for issue in self.hold_issues(ledger, held, id) {
                by_kind.entry(issue.kind.clone()).or_default().push((None, issue));
            }
        }
        summary.is_all_late = by_kind.contains_key(&IssueKind::Late) && !is_any_on_time;
        summary.issues = by_kind.into_values().filter_map(|of_kind| self.merge_job_issues(of_kind)).collect();
        summary
    }

    /// Makes one issue of those of one kind. It describes the worst, and names the other jobs.
    fn merge_job_issues(&self, mut of_kind: Vec<(Option<&JobName>, HealthIssue)>) -> Option<HealthIssue> {
        of_kind.sort_by_key(|(_, issue)| Reverse(issue.severity));
        let ((job, worst), others) = of_kind.split_first()?;
        let mut problem = ProblemText::from(worst);
        if !others.is_empty() {
            let names: Vec<&str> =
                others.iter().map(|(job, _)| job.map_or("backups outside these jobs", JobName::as_str)).collect();
            problem = problem.cause(format!("Also affected: {}.", names.join(", ")));
        }
        let text = match job {
            Some(job) if self.policy.has_named_jobs() => format!("Job {job}: {}", problem.text()),
            _ => problem.text(),
        };
        Some(HealthIssue { text, ..worst.clone() })
    }
}

impl<'a> JobFacts<'a> {
    /// Gathers the inputs of a job's health checks from the client's report and the ledger.
    fn new(machine: &'a MachineFacts<'a>, policy: &'a JobHealthPolicy, reports: &[JobReport], ledger: &Ledger) -> Self {
        let client = &machine.enrollment.client;
        let id = policy.name.id();
        let reported = reports.iter().find(|report| report.job == id).copied();
        let job_report = reported.unwrap_or_default();
        // Under a manual schedule, backups of any paths are the job's runs.
        let series = job_report.series.filter(|series| series.job() == id && !policy.is_manual());
        let mut job = Self {
            machine,
            policy,
            report: job_report,
            restorable: ledger.restorable_summary_by(client, |series| series.job() == id),
            restorable_scheduled: series
                .map(|scheduled| ledger.restorable_summary_by(client, |series| *series == scheduled)),
            has_recovered: false,
            failing_since: job_report.failing_since,
            is_running: ledger.open_leases_of(client).any(|lease| lease.series.job() == id),
        };

        // All releases report `main` in the report's own fields.
        if policy.name.is_main()
            && let Some(stored) = ledger.last_report(client)
        {
            let report = &stored.report;
            job.report.backup = report.backup;
            job.report.next_run = report.next_run;
            job.report.waits = report.waits;
            job.report.torn_files = report.torn_files.by_policy;
            job.failing_since = stored.failing_since.map(|since| ledger.corrected_time(since));

            let newest = ledger.newest_of_main(client);
            let has_later_snapshot = newest.map(|newest| newest.id) != stored.newest_at_backup;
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
        let Some(run) = self.report.backup else { return false };
        if self.report.next_run.is_none() {
            return false;
        }
        match run.failed {
            Some(cause) => POLICY_FAILURE_CAUSES.contains(&cause),
            None => is_mostly_unread(&run, self.report.torn_files),
        }
    }

    fn health(&self, newest: Option<UnixMillis>, last_good: Option<UnixMillis>, issues: &[HealthIssue]) -> JobHealth {
        let bare = |issue: &HealthIssue| HealthIssue { text: String::new(), advice: String::new(), ..issue.clone() };
        JobHealth {
            name: self.policy.name.clone(),
            newest,
            overdue_secs: self.policy.overdue.map(|overdue| overdue.as_secs()),
            is_manual: self.policy.is_manual(),
            backup: self.report.backup,
            next_run: self.report.next_run,
            waits: self.report.waits,
            issues: issues.iter().map(bare).collect(),
            earlier_good: (last_good < newest).then_some(EarlierGood { at: last_good }),
        }
    }
}
