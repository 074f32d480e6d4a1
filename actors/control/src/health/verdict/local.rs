//! The verdict as a machine shows it to its own users.
//!
//! Invariant: while the orchestrators answer, it is their verdict. Otherwise it is their last answer, updated with the
//! runs and the time since, and it is never green.

use protocol::{
    local::Status,
    replicated::{HealthIssue, IssueKind, Run, Severity},
    time::UnixMillis,
    wire::{Health, JobHealth},
};
use serde::{Deserialize, Serialize};

use super::{HealthGrade, MachineVerdict, Tone};
use crate::{
    health::table::{describe_kind, new_issue},
    run_outcome::{RunOutcome, is_mostly_unread},
};

/// The age up to which an assessment is current. It outlasts the interval between two inquiries and their timeout.
const CURRENT_SECS: u64 = 20;
/// The age from which the headline says that a backup is old, if the policy has no limit.
const OLD_AFTER_SECS: u64 = 30 * 86_400;

/// The part of a machine's health that the machine may see. Texts are for admins, and may be about other machines.
pub fn without_texts(health: Health) -> Health {
    let without_text = |issue| HealthIssue { text: String::new(), advice: String::new(), ..issue };
    // The fields are listed, so that a new one is not shown to the machine by accident.
    Health {
        newest: health.newest,
        is_present: health.is_present,
        lacking: health.lacking,
        overdue_secs: health.overdue_secs,
        issues: health.issues.into_iter().map(without_text).collect(),
        report: health.report,
        before_change: health.before_change,
        listed_jobs: health.listed_jobs,
        earlier_good: health.earlier_good,
        before_failures: health.before_failures,
        ..Health::default()
    }
}

/// The orchestrators' last answer to a machine about its own health. The agent saves it, and gives it to its users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterAssessment {
    /// The time of the answer, by the machine's clock. It is 0 if this has only the machine's own findings.
    pub at: UnixMillis,
    /// The health, without the machine's report.
    pub health: Option<Health>,
    /// The start of the last backup by policy that had been reported.
    pub reported_backup: Option<UnixMillis>,
}

impl ClusterAssessment {
    /// The extension of a status that has it.
    pub const EXTENSION: u32 = 4;

    /// Records an answer.
    pub fn new(at: UnixMillis, mut health: Option<Health>) -> Self {
        let report = health.as_mut().and_then(|health| health.report.take());
        let reported_backup = report.and_then(|(_, report)| report.backup).map(|run| run.at);
        Self { at, health, reported_backup }
    }

    /// Adds that the machine's recovery is unfinished, which the machine knows first.
    pub fn add_unfinished_recovery(&mut self) {
        add_issue_once(self.health.get_or_insert_default(), Some(IssueKind::Recovering));
    }

    /// Adds that a recent backup has torn files, which the machine knows first.
    pub fn add_torn_files(&mut self) {
        add_issue_once(self.health.get_or_insert_default(), Some(IssueKind::Inconsistent));
    }

    /// Adds that the last check has failed, unless the answer is recent enough to include that.
    pub fn add_failed_check(&mut self, now: UnixMillis) {
        if !self.is_recent(now) {
            add_issue_once(self.health.get_or_insert_default(), Some(IssueKind::CheckFailed));
        }
    }

    fn is_recent(&self, now: UnixMillis) -> bool {
        self.at.0.abs_diff(now.0) <= CURRENT_SECS * 1000
    }

    /// Records that the orchestrators refuse the machine's keys, so that every backup fails.
    pub fn locked_out(at: UnixMillis, last: Option<Self>) -> Self {
        let reported_backup = last.as_ref().and_then(|last| last.reported_backup);
        let mut health = last.and_then(|last| last.health).unwrap_or_default();
        health.issues.retain(|issue| issue.kind != IssueKind::Failing);
        health.issues.push(critical_issue(IssueKind::Failing));
        Self { at, health: Some(health), reported_backup }
    }
}

/// How much of a user's home directory the backups cover. Variants may only be appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HomeCoverage {
    /// It is in no source, or it is excluded.
    Outside,
    /// The policy covers it, but no backup has followed that policy yet.
    Pending,
    /// Only some directories in it are covered.
    Partial,
    /// It is covered, apart from the exclusions within it.
    Covered,
}

impl HomeCoverage {
    /// The extension of a status that has it.
    pub const EXTENSION: u32 = 6;

    /// Combines the coverage by the policy of the last complete backup with that by the current one.
    pub fn of(backed_up: Option<Self>, planned: Option<Self>) -> Option<Self> {
        match (backed_up, planned) {
            (Some(Self::Outside), Some(Self::Partial | Self::Covered)) => Some(Self::Pending),
            _ => backed_up.into_iter().chain(planned).min(),
        }
    }

    /// The name on which scripts match.
    pub fn name(self) -> &'static str {
        match self {
            Self::Outside => "outside",
            Self::Pending => "pending",
            Self::Partial => "partial",
            Self::Covered => "covered",
        }
    }
}

/// What a machine knows of the orchestrators' verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AssessmentAge {
    /// They have just given it.
    Current,
    /// They last answered at this time.
    AsOf(UnixMillis),
    /// No answer is known.
    Absent,
}

/// The one thing that a user most needs to know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalHeadline {
    /// The machine is late.
    Late,
    /// It has another critical issue.
    Unprotected,
    /// It has a warning, and its last backup failed or was empty.
    Failed,
    /// It has another warning.
    NeedsAttention,
    /// It has no complete snapshot yet.
    NotYet,
    /// It is good, but this user's home is not fully covered.
    Home(HomeCoverage),
    /// It is good only because its policy has no age limit.
    Old,
    /// It is good as far as it knows, without a current answer from the orchestrators.
    Unconfirmed,
    /// It is good.
    BackedUp,
}

/// The verdict on a machine, for one of its users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalVerdict {
    /// The verdict on the machine.
    pub machine: MachineVerdict,
    /// The age of the knowledge behind it.
    pub knowledge: AssessmentAge,
    /// The coverage of the user's home, if the agent could determine it.
    pub home: Option<HomeCoverage>,
    /// The heading.
    pub headline: LocalHeadline,
    /// Whether it is worth a desktop notification.
    pub is_urgent: bool,
}

impl LocalVerdict {
    /// Judges an agent's status.
    pub fn of(status: &Status, now: UnixMillis) -> Self {
        let assessment: Option<ClusterAssessment> =
            status.more.read("status", ClusterAssessment::EXTENSION).ok().flatten();
        let home = status.more.read("status", HomeCoverage::EXTENSION).ok().flatten();
        let knowledge = match &assessment {
            None | Some(ClusterAssessment { health: None, .. } | ClusterAssessment { at: UnixMillis(0), .. }) => {
                AssessmentAge::Absent
            }
            Some(assessment) if status.is_connected && assessment.is_recent(now) => AssessmentAge::Current,
            Some(assessment) => AssessmentAge::AsOf(assessment.at),
        };

        let mut health = assessment.as_ref().and_then(|answer| answer.health.clone()).unwrap_or_default();
        add_later_runs(&mut health, assessment.as_ref(), status, now);
        if knowledge != AssessmentAge::Current {
            add_own_lateness(&mut health, status, now);
        }
        add_issues_of_jobs(&mut health, status);
        let machine = MachineVerdict::of(&health);

        let has_limit = health.overdue_secs.is_some() || status.late_from.is_some();
        let is_old = !has_limit && health.newest.is_some_and(|at| at.plus_secs(OLD_AFTER_SECS) < now);
        let headline = match machine.grade {
            HealthGrade::Late => LocalHeadline::Late,
            HealthGrade::Critical | HealthGrade::Revoked => LocalHeadline::Unprotected,
            HealthGrade::Warning if status.backup.and_then(issue_of_run).is_some() => LocalHeadline::Failed,
            HealthGrade::Warning => LocalHeadline::NeedsAttention,
            HealthGrade::New => LocalHeadline::NotYet,
            HealthGrade::Good | HealthGrade::Unknown => match home {
                Some(home) if home != HomeCoverage::Covered => LocalHeadline::Home(home),
                _ if is_old => LocalHeadline::Old,
                _ if knowledge != AssessmentAge::Current => LocalHeadline::Unconfirmed,
                _ => LocalHeadline::BackedUp,
            },
        };
        let is_urgent = is_urgent(&health, status, now);
        Self { machine, knowledge, home, headline, is_urgent }
    }

    /// The colour of the heading.
    pub fn tone(&self) -> Tone {
        match self.headline {
            LocalHeadline::Home(HomeCoverage::Outside) | LocalHeadline::Old => Tone::Warning,
            LocalHeadline::Home(_) | LocalHeadline::Unconfirmed => Tone::Neutral,
            _ => self.machine.tone(),
        }
    }
}

impl MachineVerdict {
    /// The verdict that follows from one backup alone, whatever snapshots the machine has made before it.
    pub fn of_backup(run: &Run, overdue_secs: Option<u64>, now: UnixMillis) -> Self {
        let newest = RunOutcome::of(run).protects().then_some(run.at);
        let mut health = Health { newest, ..Health::default() };
        if overdue_secs.is_some_and(|limit| run.at.plus_secs(limit) < now) {
            health.issues.push(critical_issue(IssueKind::Late));
        }
        if is_mostly_unread(run, 0) {
            health.issues.push(critical_issue(IssueKind::FileErrors));
        }
        Self::of(&health)
    }
}

/// Applies the runs of which the orchestrators did not know when they answered.
fn add_later_runs(health: &mut Health, assessment: Option<&ClusterAssessment>, status: &Status, now: UnixMillis) {
    let answered_at = assessment.filter(|answer| answer.health.is_some()).map(|answer| answer.at);
    let reported_backup = assessment.and_then(|answer| answer.reported_backup);
    // A backup that is dated in the future ran under a wrong clock, and may be older than the answer.
    let has_backed_up_since_answer = status.last_complete.filter(|at| *at <= now) > answered_at;
    if has_backed_up_since_answer {
        remove_issues_that_a_backup_ends(health);
    }
    if status.last_complete > reported_backup {
        health.newest = health.newest.max(status.last_complete);
        health.before_failures = None;
    }

    let unreported = status.backup.filter(|run| Some(run.at) != reported_backup);
    add_issue_once(health, unreported.and_then(issue_of_run));
}

/// Adds the issues of the named jobs, which a backup of `main` does not end.
fn add_issues_of_jobs(health: &mut Health, status: &Status) {
    for issue in status.jobs().into_iter().filter(|job| !job.name.is_main()).flat_map(|job| job.issues) {
        if health.issues.iter().all(|existing| existing.kind != issue.kind) {
            health.issues.push(issue);
        }
    }
}

/// Applies the machine's own record of a job to the orchestrators' last answer about it, which was given at
/// `answered_at`. `own` has the start of the last complete run as its `newest`.
pub fn with_later_runs(mut job: JobHealth, own: &JobHealth, answered_at: UnixMillis, now: UnixMillis) -> JobHealth {
    let mut health = Health { issues: std::mem::take(&mut job.issues), ..Health::default() };
    if own.backup != job.backup && own.backup.is_some() {
        let has_completed_since = own.newest > job.backup.map(|run| run.at) && own.newest <= Some(now);
        if has_completed_since {
            job.newest = job.newest.max(own.newest);
            // While a hold lasts, the last good backup is the held one, however many follow it.
            let has_hold = health.issues.iter().any(|issue| issue.kind == IssueKind::Held);
            if !has_hold {
                job.earlier_good = None;
            }
            remove_issues_that_a_backup_ends(&mut health);
        }
        health.issues.retain(|issue| issue.kind != IssueKind::Failing);
        add_issue_once(&mut health, own.backup.and_then(issue_of_run));
        job.backup = own.backup;
    }
    // Lateness that began before the answer is in the answer.
    let late_from = job.newest.zip(job.overdue_secs).map(|(newest, limit)| newest.plus_secs(limit));
    if late_from.is_some_and(|from| answered_at < from && from < now) {
        add_issue_once(&mut health, Some(IssueKind::Late));
    }
    JobHealth { next_run: own.next_run, waits: own.waits, issues: health.issues, ..job }
}

/// Adds the lateness that the machine can find out without the orchestrators.
fn add_own_lateness(health: &mut Health, status: &Status, now: UnixMillis) {
    let late_from = health.newest.zip(health.overdue_secs).map(|(newest, limit)| newest.plus_secs(limit));
    // The agent's limit is from the newest policy, but a machine without an agent has none.
    let is_late = status.late_from.or(late_from).is_some_and(|from| from < now);
    add_issue_once(health, is_late.then_some(IssueKind::Late));
}

fn issue_of_run(run: Run) -> Option<IssueKind> {
    match RunOutcome::of(&run) {
        RunOutcome::Failed(_) | RunOutcome::Interrupted => Some(IssueKind::Failing),
        RunOutcome::Empty => Some(IssueKind::Empty),
        // Whether unread files are an issue depends on the policy, so the orchestrators decide it.
        RunOutcome::Complete | RunOutcome::Incomplete => None,
    }
}

/// Adds an issue with its usual severity, unless the orchestrators have found it too.
fn add_issue_once(health: &mut Health, kind: Option<IssueKind>) {
    let Some(kind) = kind else { return };
    if health.issues.iter().all(|issue| issue.kind != kind) {
        health.issues.push(new_issue(kind, "", ""));
    }
}

fn critical_issue(kind: IssueKind) -> HealthIssue {
    HealthIssue { severity: Severity::Critical, ..new_issue(kind, "", "") }
}

fn remove_issues_that_a_backup_ends(health: &mut Health) {
    health.issues.retain(|issue| !describe_kind(issue.kind.clone()).ends_with_backup);
}

/// Whether the health deserves a desktop notification. A critical issue does, unless a running backup is about to end
/// it, as after a holiday.
fn is_urgent(health: &Health, status: &Status, now: UnixMillis) -> bool {
    if status.running.is_some_and(|backup| backup.waits.is_none()) {
        let mut afterwards = health.clone();
        remove_issues_that_a_backup_ends(&mut afterwards);
        return MachineVerdict::of(&afterwards).is_critical();
    }
    // Snapshots that were made by hand reduce an overdue backup by policy to a warning.
    let verdict = MachineVerdict::of(health);
    verdict.is_critical() || (verdict.needs_attention() && status.is_late(now))
}
