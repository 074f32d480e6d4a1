//! Cluster health: turns the orchestrators' answers into issues, each with a severity and a next step.
//!
//! Invariant: a problem means that some or all backups cannot be made now, or not be relied on; everything else
//! is a warning or a note. `nuthatch status`, the web page and every orchestrator run the same `check_cluster`.

mod configuration;
mod consensus;
mod erasures;
mod issue;
mod ledger;
pub mod limits;
mod locations;
mod orchestrators;
mod partition;
pub mod quorum;
#[cfg(test)]
mod quorum_tests;
pub mod redundancy;
pub mod space;
mod storage_state;
#[cfg(test)]
mod storage_tests;
mod storages;
#[cfg(test)]
mod tests;
pub mod time;
mod watchlist;

use std::collections::BTreeSet;

use protocol::{
    failure::Failure,
    ids::NodeId,
    record::{Keyset, Orchestrator, Record},
    time::UnixMillis,
    wire::{BackupStatus, Inspection, NodeDiagnostics, NodeStatus, StorageHealth, SupportedVersions},
};

pub use self::{
    configuration::{duplicate_domain_warnings, duplicate_name_warnings, duplicate_storage_warnings},
    issue::{ClusterIssue, ClusterIssues, ClusterVerdict},
    locations::LocationFindings,
    storage_state::describe_storages,
    watchlist::IssueWatchlist,
};
use crate::quota;

/// The orchestrators of the newest keyset, and the status that each returned.
#[derive(Debug)]
pub struct ClusterView<'a> {
    keyset_number: u64,
    keyset: &'a Keyset,
    nodes: &'a [(Orchestrator, Result<NodeStatus, Failure>)],
    voters: BTreeSet<NodeId>,
}

impl<'a> ClusterView<'a> {
    /// Builds the view from a keyset, its record, the orchestrators' statuses and the Raft voters.
    pub fn new(
        record: &Record,
        keyset: &'a Keyset,
        nodes: &'a [(Orchestrator, Result<NodeStatus, Failure>)],
        voters: BTreeSet<NodeId>,
    ) -> Self {
        Self { keyset_number: record.version().keyset, keyset, nodes, voters }
    }

    /// The state of the storages, as the leader or else the most up-to-date orchestrator reports it.
    pub fn storages(&self) -> Vec<StorageHealth> {
        let reports = self.statuses().filter_map(|(node, status)| {
            let is_leader = status.leader == Some(node.voter);
            let rank = (is_leader, status.applied);
            Some((rank, status.storages.clone()?))
        });
        reports.max_by_key(|(rank, _)| *rank).map(|(_, storages)| storages).unwrap_or_default()
    }

    fn statuses(&self) -> impl Iterator<Item = (&'a Orchestrator, &'a NodeStatus)> + use<'a> {
        self.nodes.iter().filter_map(|(node, status)| Some((node, status.as_ref().ok()?)))
    }

    fn answering_nodes(&self) -> BTreeSet<NodeId> {
        self.statuses().map(|(node, _)| node.id()).collect()
    }

    /// The highest value of a counter on any orchestrator.
    fn highest(&self, counter: impl Fn(&NodeStatus) -> u64) -> u64 {
        self.statuses().map(|(_, status)| counter(status)).max().unwrap_or(0)
    }
}

/// Each orchestrator's answers about itself, in the order of the view's nodes.
#[derive(Debug)]
pub struct OrchestratorAnswers {
    /// Its version, its readiness and the state of the ledger backup.
    pub inspections: Vec<Result<Inspection, Failure>>,
    /// The cluster versions that it supports.
    pub supported_versions: Vec<Result<SupportedVersions, Failure>>,
    /// Its disk space and the storages that it cannot reach. Older versions do not report these.
    pub diagnostics: Vec<Result<NodeDiagnostics, Failure>>,
}

impl OrchestratorAnswers {
    /// The state of the ledger backup, as the leader reports it.
    pub fn ledger_backup(&self) -> Option<&BackupStatus> {
        self.inspections.iter().find_map(|inspection| inspection.as_ref().ok()?.backup.as_ref())
    }

    /// The highest cluster version that any orchestrator has applied.
    pub fn cluster_version(&self) -> Option<u8> {
        self.supported_versions.iter().flatten().filter_map(|supported| supported.active).max()
    }
}

/// The parts of an issue's text that depend on the caller, such as its time zone.
///
/// Findings contain names and messages from other machines unescaped. The caller escapes them for its medium.
#[derive(Debug, Clone, Copy)]
pub struct IssueFormatters {
    /// Formats a point in time.
    pub time: fn(UnixMillis) -> String,
    /// Formats a duration in milliseconds.
    pub span: fn(u64) -> String,
    /// Formats a size in bytes.
    pub bytes: fn(u64) -> String,
    /// Formats a number with a noun, which is given in the singular.
    pub counted: fn(u64, &str) -> String,
}

impl IssueFormatters {
    /// UTC and unrounded numbers, for callers that act on an issue's kind and only log its text.
    pub const PLAIN: Self = Self {
        time: |at| at.to_string(),
        span: |ms| format!("{} s", ms / 1000),
        bytes: |bytes| format!("{bytes} B"),
        counted: |number, noun| format!("{number} {noun}{}", if number == 1 { "" } else { "s" }),
    };

    /// UTC and rounded sizes, for alerts.
    pub const ALERT: Self = Self { time: UnixMillis::utc, bytes: quota::size_for_message, ..Self::PLAIN };
}

/// Runs every health check. `now` is the caller's clock.
pub fn check_cluster(
    view: &ClusterView<'_>,
    answers: &OrchestratorAnswers,
    now: UnixMillis,
    wording: &IssueFormatters,
) -> ClusterIssues {
    let mut issues = ClusterIssues::default();
    orchestrators::check_offline(view, answers, &mut issues);
    quorum::check(view, &mut issues);
    consensus::check_membership(view, wording, &mut issues);
    // The sides of a partition are expected to differ.
    if !partition::check(view, &mut issues) {
        consensus::check_replication(view, wording, &mut issues);
    }
    time::check(view, now, wording, &mut issues);
    ledger::check_counters(view, wording, &mut issues);
    orchestrators::add_reported_issues(view, &mut issues);
    storages::check_state(view, answers, &mut issues);
    ledger::check_backup(answers, wording, &mut issues);
    orchestrators::check_disks(view, answers, wording, &mut issues);
    storages::check_reachability(view, answers, &mut issues);
    redundancy::advise_promotion(view, wording, &mut issues);
    orchestrators::check_versions(view, answers, &mut issues);
    consensus::check_cluster_version(view, answers, &mut issues);
    issues
}
