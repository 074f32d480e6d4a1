//! The verdict on one machine. Commands, pages, the report, metrics and notifications only render it.
//!
//! Invariant: it follows from a `Health` alone, which orchestrators of earlier releases send too. `local` derives that
//! `Health` on the machine itself.

mod local;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use protocol::{
    replicated::{HealthIssue, IssueKind, Severity},
    time::UnixMillis,
    wire::{ClientStatus, EarlierGood, Health, JobHealth, MachineReport},
};

pub use self::local::{
    AssessmentAge, ClusterAssessment, HomeCoverage, LocalHeadline, LocalVerdict, with_later_runs, without_texts,
};
use super::table::describe_kind;

/// The groups of machines, in the order in which they need attention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthGrade {
    /// Its newest snapshot is too old.
    Late,
    /// It has another critical issue.
    Critical,
    /// Its worst issue is a warning.
    Warning,
    /// It has no complete snapshot yet.
    New,
    /// The orchestrator is too old to judge health.
    Unknown,
    /// It has a complete snapshot, and nothing needs attention.
    Good,
    /// It is permanently revoked, so no backups are expected.
    Revoked,
}

/// How much attention something needs, the most first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    /// Something is not protected.
    Critical,
    /// Somebody should look.
    Warning,
    /// It is neither good nor bad news.
    Neutral,
    /// All is well.
    Good,
}

impl Tone {
    /// The name of its class in stylesheets.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Neutral => "neutral",
            Self::Good => "good",
        }
    }

    /// The tone of an issue with this severity.
    pub fn of(severity: Severity) -> Self {
        match severity {
            Severity::Critical => Self::Critical,
            Severity::Warning => Self::Warning,
            Severity::Info => Self::Neutral,
        }
    }
}

/// The newest snapshot that is complete and undamaged, that precedes the current failures, and that no hold suspects of
/// having lost data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastGoodBackup {
    /// There is none.
    Never,
    /// It is the newest complete and undamaged snapshot.
    Newest(UnixMillis),
    /// Later snapshots lack much of its data. Older orchestrators do not give its time.
    BeforeChange(Option<UnixMillis>),
    /// Later snapshots were made while runs failed. There may be no earlier one.
    BeforeFailures(Option<UnixMillis>),
    /// The newest backup has no files, and no hold names an earlier one.
    Empty,
}

impl LastGoodBackup {
    fn of(health: &Health) -> Self {
        let has = |kind: IssueKind| health.issues.iter().any(|issue| issue.kind == kind);
        let before_change = health.before_change;
        if let Some(EarlierGood { at }) = health.before_failures
            && (before_change.is_none() || at < before_change)
        {
            return Self::BeforeFailures(at);
        }
        if has(IssueKind::Held) || before_change.is_some() {
            return Self::BeforeChange(before_change);
        }
        if has(IssueKind::Empty) {
            return Self::Empty;
        }
        health.newest.map_or(Self::Never, Self::Newest)
    }

    /// Its time, if that is known.
    pub fn time(self) -> Option<UnixMillis> {
        match self {
            Self::Never | Self::Empty => None,
            Self::Newest(at) => Some(at),
            Self::BeforeChange(at) | Self::BeforeFailures(at) => at,
        }
    }

    /// Its time, if there are later snapshots, so that the newest one must not be taken for it.
    pub fn time_if_earlier(self) -> Option<UnixMillis> {
        if matches!(self, Self::Newest(_)) { None } else { self.time() }
    }

    /// The words that stand in for a missing time. `never` is the caller's word for a machine without snapshots.
    pub fn placeholder(self, never: &str) -> &str {
        match self {
            Self::Never => never,
            Self::Empty => "the last is empty",
            Self::Newest(_) | Self::BeforeChange(_) => "see the hold",
            Self::BeforeFailures(_) => "see the failure",
        }
    }
}

/// The summary of a machine's health.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineVerdict {
    /// Its group.
    pub grade: HealthGrade,
    /// The kinds of its warnings and critical issues, the worst first.
    pub issues: Vec<IssueKind>,
    /// Its last good backup.
    pub last_good: LastGoodBackup,
    /// Whether it has a complete snapshot and no critical issue, its last backup has files and no torn ones,
    /// no recovery is unfinished, it is not locked out, and it has come back after a rebuild.
    pub is_protected: bool,
    /// Whether it is unprotected only because it has not come back since a rebuild.
    pub is_not_back: bool,
    /// Whether its keys are revoked, so that it makes no backups until it is recovered.
    pub is_locked_out: bool,
    /// Whether a critical issue stops its backups.
    pub is_blocked: bool,
    /// Whether nothing is scheduled on it, so that it is backed up only when somebody starts a backup.
    pub is_manual: bool,
    /// Whether the alerts about it are silenced.
    pub is_silenced: bool,
}

impl MachineVerdict {
    /// Sums up a machine's health.
    pub fn of(health: &Health) -> Self {
        let has = |kind: IssueKind| health.issues.iter().any(|issue| issue.kind == kind);
        let stops_backups = |issue: &HealthIssue| {
            issue.severity == Severity::Critical && describe_kind(issue.kind.clone()).stops_backups
        };
        let mut serious: Vec<&HealthIssue> =
            health.issues.iter().filter(|issue| issue.severity > Severity::Info).collect();
        serious.sort_by_key(|issue| (Reverse(issue.severity), issue.kind.clone()));

        let is_awaited = health.is_awaited_since_rebuild;
        let is_locked_out = health.is_locked_out;
        let grade = match serious.first() {
            Some(worst) if worst.severity == Severity::Warning => HealthGrade::Warning,
            Some(worst) if worst.kind == IssueKind::Late => HealthGrade::Late,
            Some(_) => HealthGrade::Critical,
            None if is_locked_out => HealthGrade::Warning,
            None if health.newest.is_none() => HealthGrade::New,
            None if is_awaited => HealthGrade::Warning,
            None => HealthGrade::Good,
        };
        let lacks_files = has(IssueKind::Empty) || has(IssueKind::Recovering) || has(IssueKind::Inconsistent);
        let is_backed_up = health.newest.is_some() && grade > HealthGrade::Critical && !lacks_files && !is_locked_out;
        Self {
            grade,
            issues: serious.iter().map(|issue| issue.kind.clone()).collect(),
            last_good: LastGoodBackup::of(health),
            is_protected: is_backed_up && !is_awaited,
            is_not_back: is_backed_up && is_awaited,
            is_locked_out,
            is_blocked: health.issues.iter().any(stops_backups),
            is_manual: has(IssueKind::Manual),
            is_silenced: has(IssueKind::Silenced),
        }
    }

    /// The verdict on a listed client.
    pub fn of_client(client: &ClientStatus) -> Self {
        match &client.health {
            _ if client.is_permanently_revoked() => Self::unjudged(HealthGrade::Revoked, client.newest),
            None => Self::unjudged(HealthGrade::Unknown, client.newest),
            Some(health) => Self::of(health),
        }
    }

    /// The verdict on one job of a machine.
    pub fn of_job(job: &JobHealth) -> Self {
        let mut health = Health { newest: job.newest, issues: job.issues.clone(), ..Health::default() };
        let is_failing = job.issues.iter().any(|issue| issue.kind == IssueKind::Failing);
        match job.earlier_good {
            Some(EarlierGood { at: Some(at) }) if !is_failing => health.before_change = Some(at),
            earlier => health.before_failures = earlier,
        }
        Self::of(&health)
    }

    /// The verdict on a machine in a report.
    pub fn of_report(machine: &MachineReport) -> Self {
        machine.health.as_ref().map_or_else(|| Self::unjudged(HealthGrade::Revoked, None), Self::of)
    }

    fn unjudged(grade: HealthGrade, newest: Option<UnixMillis>) -> Self {
        Self { grade, is_protected: false, ..Self::of(&Health { newest, ..Health::default() }) }
    }

    /// The verdict in one word, on which scripts match. For a machine that needs attention, it is the worst issue.
    pub fn name(&self) -> &str {
        match self.grade {
            HealthGrade::Warning if self.is_locked_out && self.issues.is_empty() => "locked_out",
            HealthGrade::Warning if self.is_not_back && self.issues.is_empty() => "not_back",
            HealthGrade::Late | HealthGrade::Critical | HealthGrade::Warning => {
                self.issues.first().map_or("", IssueKind::name)
            }
            HealthGrade::New => "new",
            HealthGrade::Unknown => "unknown",
            HealthGrade::Good => "good",
            HealthGrade::Revoked => "revoked",
        }
    }

    /// The colour in which it is shown.
    pub fn tone(&self) -> Tone {
        match self.grade {
            HealthGrade::Late | HealthGrade::Critical => Tone::Critical,
            HealthGrade::Warning => Tone::Warning,
            HealthGrade::Good if !self.is_manual => Tone::Good,
            HealthGrade::Good | HealthGrade::New | HealthGrade::Unknown | HealthGrade::Revoked => Tone::Neutral,
        }
    }

    /// Whether it has a critical issue.
    pub fn is_critical(&self) -> bool {
        self.grade <= HealthGrade::Critical
    }

    /// Whether it has a warning or a critical issue.
    pub fn needs_attention(&self) -> bool {
        self.grade <= HealthGrade::Warning
    }
}

/// The job whose newest snapshot stands for the machine, if the machine has named jobs.
pub fn leading_job(health: &Health) -> Option<JobHealth> {
    health.jobs().into_iter().find(|job| job.newest == health.newest)
}

/// The verdicts on all machines that are expected to back up, counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FleetCoverage {
    /// The machines that are protected.
    pub protected: u64,
    /// The machines that are not permanently revoked.
    pub total: u64,
    /// The machines that need attention.
    pub with_issues: u64,
    /// The machines with a critical issue.
    pub critical: u64,
    /// Those of them that are late.
    pub late: u64,
    /// Those of them whose backups are stopped.
    pub blocked: u64,
    /// The protected machines on which nothing is scheduled.
    pub manual: u64,
}

impl FleetCoverage {
    /// Counts the clients. Returns `None` if the orchestrator did not report the health of all of them.
    pub fn of(clients: &[ClientStatus]) -> Option<Self> {
        Self::count(clients.iter().map(MachineVerdict::of_client))
    }

    /// Counts verdicts. Returns `None` if one is unknown.
    pub fn count(verdicts: impl Iterator<Item = MachineVerdict>) -> Option<Self> {
        let mut coverage = Self::default();
        for verdict in verdicts.filter(|verdict| verdict.grade != HealthGrade::Revoked) {
            if verdict.grade == HealthGrade::Unknown {
                return None;
            }
            coverage.total += 1;
            coverage.protected += u64::from(verdict.is_protected);
            coverage.with_issues += u64::from(verdict.needs_attention());
            coverage.critical += u64::from(verdict.is_critical());
            coverage.late += u64::from(verdict.grade == HealthGrade::Late);
            coverage.blocked += u64::from(verdict.is_blocked);
            coverage.manual += u64::from(verdict.is_protected && verdict.is_manual);
        }
        Some(coverage)
    }
}
