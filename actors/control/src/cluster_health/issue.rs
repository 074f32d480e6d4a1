//! The results of the cluster's health checks, and the verdict that they add up to.

use std::fmt;

use protocol::replicated::{HealthIssue, IssueKind, Severity};

use crate::{
    advice::sentences::OutageCause,
    health::{
        table::describe_kind,
        verdict::{FleetCoverage, Tone},
    },
    problem::{ProblemText, storages},
};

/// One health issue of the cluster. It displays as its whole text, followed by its whole advice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterIssue {
    /// The check that failed.
    pub kind: IssueKind,
    /// The storage or orchestrator that has the issue. It is empty for the cluster as a whole.
    pub about: String,
    /// `Critical` for a problem, `Warning`, or `Info` for a note.
    pub severity: Severity,
    /// The issue, in whole sentences.
    pub text: String,
    /// The remedies, which may be empty.
    pub advice: String,
    /// Whether it often ends by itself within seconds, as an election does.
    pub is_transient: bool,
    /// The cause, if no orchestrator reaches a storage.
    pub outage: Option<OutageCause>,
}

impl ClusterIssue {
    /// A health issue of a storage or an orchestrator.
    pub fn of(about: &str, HealthIssue { kind, severity, text, advice }: HealthIssue) -> Self {
        let is_transient = describe_kind(kind.clone()).is_transient;
        Self { kind, about: about.into(), severity, text, advice, is_transient, outage: None }
    }

    /// Its parts, for people.
    pub fn problem(&self) -> ProblemText {
        ProblemText::from_issue_text(&self.text, &self.advice)
    }

    /// Replaces the text and the advice with those that `reword` returns, to add a fact that the detector did not have.
    pub(super) fn reword(&mut self, reword: impl FnOnce(&HealthIssue) -> HealthIssue) {
        let Self { kind, severity, text, advice, .. } = self.clone();
        let reworded = reword(&HealthIssue { kind, severity, text, advice });
        self.text = reworded.text;
        self.advice = reworded.advice;
    }

    pub(super) fn set_subject(&mut self, name: &str) {
        self.about = name.into();
    }
}

impl fmt::Display for ClusterIssue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let space = if self.advice.is_empty() { "" } else { " " };
        write!(f, "{}{space}{}", self.text, self.advice)
    }
}

/// The overall health of a cluster, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterVerdict {
    /// The ledger is being restored, so all backups are blocked.
    Rebuilding,
    /// No quorum follows a leader, so all backups are blocked.
    NoQuorum,
    /// Some or all backups fail, or cannot be relied on.
    Failing,
    /// There is no storage to back up to.
    NoStorage,
    /// The cluster works, but a machine has a critical issue that does not stop its backups.
    Unprotected,
    /// Backups work, but the cluster or a client has a warning.
    NeedsAttention,
    /// No check failed, but a machine has no snapshot yet.
    AwaitingBackups,
    /// No check failed, and every machine is protected.
    Healthy,
}

impl ClusterVerdict {
    /// The colour of the headline.
    pub fn tone(self) -> Tone {
        match self {
            Self::Rebuilding | Self::NoQuorum | Self::Failing | Self::Unprotected => Tone::Critical,
            Self::NoStorage | Self::NeedsAttention => Tone::Warning,
            Self::AwaitingBackups => Tone::Neutral,
            Self::Healthy => Tone::Good,
        }
    }

    /// Whether a problem stops some or all backups. `status` then exits with 1.
    pub fn stops_backups(self) -> bool {
        match self {
            Self::Rebuilding | Self::NoQuorum | Self::Failing => true,
            Self::NoStorage | Self::Unprotected | Self::NeedsAttention | Self::AwaitingBackups | Self::Healthy => false,
        }
    }
}

/// All health issues of a cluster, in the order of the checks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterIssues(Vec<ClusterIssue>);

impl FromIterator<ClusterIssue> for ClusterIssues {
    fn from_iter<I: IntoIterator<Item = ClusterIssue>>(issues: I) -> Self {
        Self(issues.into_iter().collect())
    }
}

impl ClusterIssues {
    /// All issues.
    pub fn iter(&self) -> impl Iterator<Item = &ClusterIssue> {
        self.0.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut ClusterIssue> {
        self.0.iter_mut()
    }

    /// The issues that stop some or all backups.
    pub fn problems(&self) -> impl Iterator<Item = &ClusterIssue> {
        self.0.iter().filter(|issue| issue.severity == Severity::Critical)
    }

    /// The issues that need attention although backups work.
    pub fn warnings(&self) -> impl Iterator<Item = &ClusterIssue> {
        self.0.iter().filter(|issue| issue.severity == Severity::Warning)
    }

    /// The issues that do not affect the verdict.
    pub fn notes(&self) -> impl Iterator<Item = &ClusterIssue> {
        self.0.iter().filter(|issue| issue.severity == Severity::Info)
    }

    /// Whether an issue only follows from another one, so that people need not see both.
    pub fn is_consequence(&self, issue: &ClusterIssue) -> bool {
        let stops_writes =
            |other: &ClusterIssue| matches!(other.kind, IssueKind::StorageUnreachable | IssueKind::StorageFull);
        issue.kind == IssueKind::LedgerBackup && self.problems().any(stops_writes)
    }

    /// Explains the outage of a storage by this directory, which is missing on the storage's machine.
    pub fn blame_missing_disk(&mut self, storage: &str, directory: &str) {
        for issue in
            self.iter_mut().filter(|issue| issue.kind == IssueKind::StorageUnreachable && issue.about == storage)
        {
            issue.reword(|unreachable| storages::not_mounted(unreachable, directory));
        }
    }

    /// Whether the cluster can commit changes.
    pub fn can_commit(&self) -> bool {
        !self.0.iter().any(|issue| describe_kind(issue.kind.clone()).blocks_commits)
    }

    /// Whether some issue may be gone in a few seconds, so that checking again is worthwhile.
    pub fn is_transient(&self) -> bool {
        self.0.iter().any(|issue| issue.is_transient)
    }

    /// Sums up the issues, and the clients' health if that is known.
    pub fn verdict(&self, coverage: Option<FleetCoverage>) -> ClusterVerdict {
        let coverage = coverage.unwrap_or_default();
        let has = |kind: IssueKind| self.0.iter().any(|issue| issue.kind == kind);
        if has(IssueKind::Rebuilding) {
            ClusterVerdict::Rebuilding
        } else if !self.can_commit() {
            ClusterVerdict::NoQuorum
        } else if self.problems().next().is_some() || coverage.blocked > 0 {
            ClusterVerdict::Failing
        } else if has(IssueKind::NoStorage) {
            ClusterVerdict::NoStorage
        } else if coverage.critical > 0 {
            ClusterVerdict::Unprotected
        } else if self.warnings().next().is_some() || coverage.with_issues > 0 {
            ClusterVerdict::NeedsAttention
        } else if coverage.protected < coverage.total {
            ClusterVerdict::AwaitingBackups
        } else {
            ClusterVerdict::Healthy
        }
    }

    /// The colour of a headline about the machines. It is green only if some are known to be protected.
    pub fn tone(&self, coverage: Option<FleetCoverage>) -> Tone {
        let best = if coverage.is_some_and(|coverage| coverage.protected > 0) { Tone::Good } else { Tone::Neutral };
        self.verdict(coverage).tone().min(best)
    }

    /// Adds an issue of the cluster as a whole.
    pub fn add(&mut self, issue: HealthIssue) -> &mut ClusterIssue {
        let index = self.0.len();
        self.0.push(ClusterIssue::of("", issue));
        &mut self.0[index]
    }
}
