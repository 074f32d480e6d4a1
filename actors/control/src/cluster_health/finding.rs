//! The results of the cluster's health checks, and the verdict that they add up to.

use std::fmt;

use protocol::replicated::Severity;

use super::Coverage;

/// The health check that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Too few voters answer.
    NoQuorum,
    /// Enough voters answer, but they agree on no leader.
    NoLeader,
    /// The ledger is being restored from its backup.
    Rebuilding,
    /// An orchestrator does not answer, and the others do not hear it either.
    Offline,
    /// An orchestrator runs but refuses to take part, or was removed.
    NotParticipating,
    /// An orchestrator is starting, or has an empty disk.
    Starting,
    /// The network between two machines fails.
    Network,
    /// A change of orchestrators is in progress.
    MembershipChange,
    /// An orchestrator lacks recent records or log entries.
    Lagging,
    /// A clock, or the cluster's time, is wrong.
    Clock,
    /// An orchestrator's disk is nearly full.
    DiskSpace,
    /// The orchestrators run different versions.
    Version,
    /// The cluster has no storage.
    NoStorage,
    /// A storage is full.
    StorageFull,
    /// No orchestrator reaches a storage.
    StorageUnreachable,
    /// Some orchestrators do not reach a storage.
    StoragePartlyReachable,
    /// The ledger backup failed.
    LedgerBackup,
    /// Too many machines presented one token.
    TokenOverused,
    /// Several machines use one client's keys.
    Clones,
    /// Leases stay open after they expired.
    LeasesOverdue,
    /// Objects in a storage are missing or damaged.
    Damage,
    /// An issue that an orchestrator or the caller found and described itself.
    Reported,
}

impl Kind {
    /// Whether the cluster can commit nothing while this lasts.
    pub fn blocks_commits(self) -> bool {
        matches!(self, Self::NoQuorum | Self::NoLeader | Self::Rebuilding)
    }

    /// Whether this often ends by itself within seconds, as an election does.
    pub fn is_transient(self) -> bool {
        matches!(
            self,
            Self::NoLeader
                | Self::Rebuilding
                | Self::Starting
                | Self::Network
                | Self::MembershipChange
                | Self::Lagging
                | Self::LeasesOverdue
        )
    }
}

/// One health issue of the cluster. It displays as its text, followed by its next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The check that failed.
    pub kind: Kind,
    /// `Critical` for a problem, and lower for a warning.
    pub severity: Severity,
    /// The issue, in whole sentences.
    pub text: String,
    /// The remedy. It is empty if the text already contains it.
    pub next_step: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let space = if self.next_step.is_empty() { "" } else { " " };
        write!(f, "{}{space}{}", self.text, self.next_step)
    }
}

/// The overall health of a cluster, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The ledger is being restored, so all backups are blocked.
    Rebuilding,
    /// No quorum follows a leader, so all backups are blocked.
    NoQuorum,
    /// Some or all backups fail, or cannot be relied on.
    Failing,
    /// There is no storage to back up to.
    NoStorage,
    /// Backups work, but the cluster or a client has a warning.
    NeedsAttention,
    /// No check failed.
    Healthy,
}

/// All health issues of a cluster, in the order of the checks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings(Vec<Finding>);

impl Findings {
    /// The findings that stop some or all backups.
    pub fn problems(&self) -> impl Iterator<Item = &Finding> {
        self.0.iter().filter(|finding| finding.severity == Severity::Critical)
    }

    /// The other findings.
    pub fn warnings(&self) -> impl Iterator<Item = &Finding> {
        self.0.iter().filter(|finding| finding.severity != Severity::Critical)
    }

    /// Whether the cluster can commit changes.
    pub fn can_commit(&self) -> bool {
        !self.0.iter().any(|finding| finding.kind.blocks_commits())
    }

    /// Whether some finding may be gone in a few seconds, so that checking again is worthwhile.
    pub fn is_transient(&self) -> bool {
        self.0.iter().any(|finding| finding.kind.is_transient())
    }

    /// Sums up the findings, and the clients' health if that is known.
    pub fn verdict(&self, coverage: Option<Coverage>) -> Verdict {
        let has = |kind| self.0.iter().any(|finding| finding.kind == kind);
        if has(Kind::Rebuilding) {
            Verdict::Rebuilding
        } else if !self.can_commit() {
            Verdict::NoQuorum
        } else if self.problems().next().is_some() {
            Verdict::Failing
        } else if has(Kind::NoStorage) {
            Verdict::NoStorage
        } else if !self.0.is_empty() || coverage.is_some_and(|coverage| coverage.with_issues > 0) {
            Verdict::NeedsAttention
        } else {
            Verdict::Healthy
        }
    }

    /// Adds a warning.
    pub fn warn(&mut self, kind: Kind, text: impl Into<String>, next_step: impl Into<String>) {
        self.add(kind, Severity::Warning, text.into(), next_step.into());
    }

    pub(super) fn problem(&mut self, kind: Kind, text: impl Into<String>, next_step: impl Into<String>) {
        self.add(kind, Severity::Critical, text.into(), next_step.into());
    }

    pub(super) fn add(&mut self, kind: Kind, severity: Severity, text: String, next_step: String) {
        self.0.push(Finding { kind, severity, text, next_step });
    }
}
