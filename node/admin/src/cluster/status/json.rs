//! The JSON output of `cluster status`.

use std::collections::BTreeMap;

use actors_operator::ClusterRoster;
use control::cluster_health::{ClusterIssue, redundancy::SinglePointOfFailure, time};
use node_session::{
    error::ErrorCode,
    render::{
        protection::IssueText,
        space::{LockJson, SpaceJson},
    },
    storage,
};
use protocol::{
    record::Orchestrator,
    wire::{BackupStatus, Inspection, NodeDiagnostics, NodeStatus, Readiness, StorageHealth, TimeAhead},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{ClusterOverview, issue_line, storage_health};

#[derive(Serialize, JsonSchema)]
pub(super) struct ClusterStatusReport<'a> {
    #[schemars(skip)]
    ok: bool,
    #[serde(flatten)]
    error: Option<StatusErrorJson>,
    name: &'a str,
    cluster: String,
    keyset: u64,
    level: Option<u8>,
    problems: Vec<String>,
    warnings: Vec<String>,
    clients: Option<&'a BTreeMap<String, u64>>,
    concerns: Vec<String>,
    may_lose_one: bool,
    single_points_of_failure: Vec<SinglePointJson<'a>>,
    time: ClusterTimeJson,
    pruning: Option<storage::pruning::PruningJson>,
    backup: Option<LedgerBackupJson<'a>>,
    orchestrators: Vec<NodeStatusJson<'a>>,
    issues: Vec<ClusterIssueJson<'a>>,
    storages: Vec<StorageStatusJson>,
    /// Whether this machine has the root key, and nobody has confirmed a current recovery sheet with it.
    sheet_missing: bool,
}

#[derive(Serialize, JsonSchema)]
struct ClusterIssueJson<'a> {
    kind: &'a str,
    severity: &'static str,
    about: Option<&'a str>,
    text: &'a str,
    advice: &'a str,
}

impl<'a> ClusterIssueJson<'a> {
    fn of(issue: &'a ClusterIssue) -> Self {
        Self {
            kind: issue.kind.name(),
            severity: issue.severity.name(),
            about: Some(issue.about.as_str()).filter(|about| !about.is_empty()),
            text: &issue.text,
            advice: &issue.advice,
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct SinglePointJson<'a> {
    host: &'a str,
    /// The storage that the host serves. Without one, the host has too many of the orchestrators.
    storage: Option<&'a str>,
}

impl<'a> SinglePointJson<'a> {
    fn of(point: &'a SinglePointOfFailure) -> Self {
        match point {
            SinglePointOfFailure::Orchestrators { host, .. } => Self { host, storage: None },
            SinglePointOfFailure::Storage { name, host } => Self { host, storage: Some(name) },
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct StorageStatusJson {
    name: String,
    bytes_stored: u64,
    #[serde(flatten)]
    space: SpaceJson,
    copies: Vec<CopyStatusJson>,
    locks: Vec<LockJson>,
}

#[derive(Serialize, JsonSchema)]
struct CopyStatusJson {
    name: String,
    /// The start of the last complete round.
    complete_ms: Option<u64>,
}

impl StorageStatusJson {
    fn of(storage: StorageHealth) -> Self {
        let space = SpaceJson::of(&storage);
        let locks = LockJson::all(&storage);
        let copies =
            storage.copies.into_iter().map(|(name, at)| CopyStatusJson { name, complete_ms: at.map(|at| at.0) });
        Self { name: storage.name, bytes_stored: storage.stored, space, copies: copies.collect(), locks }
    }
}

/// The keys that every failed command prints.
#[derive(Serialize, JsonSchema)]
struct StatusErrorJson {
    code: &'static str,
    message: String,
}

impl<'a> ClusterStatusReport<'a> {
    pub(super) fn of(status: &'a ClusterOverview) -> Self {
        let problems: Vec<String> = status.cluster_issues.problems().map(issue_line).collect();
        let concerns: Vec<String> = status.client_issues.iter().map(IssueText::line_with_details).collect();
        let is_failure = status.verdict().stops_backups();
        let causes = if problems.is_empty() { &concerns } else { &problems };
        Self {
            ok: !is_failure,
            error: is_failure.then(|| StatusErrorJson { code: ErrorCode::Retry.as_str(), message: causes.join(" ") }),
            // The operator's directory of an admin who was added later does not have the name.
            name: &status.roster.keyset.name,
            cluster: status.cluster.to_string(),
            keyset: status.roster.keyset_record.version().keyset,
            level: status.answers.cluster_version(),
            problems,
            warnings: status.cluster_issues.warnings().map(issue_line).collect(),
            clients: status.client_counts.as_ref(),
            concerns,
            may_lose_one: status.may_lose_one,
            single_points_of_failure: status.single_points.iter().map(SinglePointJson::of).collect(),
            time: ClusterTimeJson::of(&status.roster),
            pruning: status.pruning.as_ref().map(storage::pruning::status_json),
            backup: status.answers.ledger_backup().map(LedgerBackupJson::of),
            orchestrators: nodes_json(status),
            issues: status.cluster_issues.iter().map(ClusterIssueJson::of).collect(),
            storages: storage_health(&status.roster).into_iter().map(StorageStatusJson::of).collect(),
            sheet_missing: status.lacks_sheet,
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct ClusterTimeJson {
    at_ms: Option<u64>,
    ahead: bool,
    #[serde(flatten)]
    misdated: Option<MisdatedJson>,
}

#[derive(Serialize, JsonSchema)]
struct MisdatedJson {
    clients: u64,
    snapshots: u64,
    leases: u64,
}

impl ClusterTimeJson {
    fn of(roster: &ClusterRoster) -> Self {
        let misdated = time::find_time_ahead(&roster.view())
            .map(|(_, TimeAhead { clients, snapshots, leases })| MisdatedJson { clients, snapshots, leases });
        Self { at_ms: roster.statuses().map(|(_, status)| status.decided.0).max(), ahead: misdated.is_some(), misdated }
    }
}

#[derive(Serialize, JsonSchema)]
struct LedgerBackupJson<'a> {
    at_ms: Option<u64>,
    applied: u64,
    clients: u64,
    snapshots: u64,
    trouble: Option<&'a str>,
    full: &'a [String],
}

impl<'a> LedgerBackupJson<'a> {
    fn of(backup: &'a BackupStatus) -> Self {
        Self {
            at_ms: backup.at.map(|at| at.0),
            applied: backup.applied,
            clients: backup.clients,
            snapshots: backup.snapshots,
            trouble: backup.trouble.as_deref(),
            full: &backup.full,
        }
    }
}

/// One orchestrator. The keys of each call that it did not answer are absent.
#[derive(Serialize, JsonSchema)]
struct NodeStatusJson<'a> {
    name: &'a str,
    address: &'a str,
    node: String,
    reachable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    levels: Option<[u8; 2]>,
    #[serde(flatten)]
    process: Option<NodeProcessJson<'a>>,
    #[serde(flatten)]
    resources: Option<NodeResourcesJson<'a>>,
    #[serde(flatten)]
    replica: Option<ReplicaJson>,
}

fn nodes_json(status: &ClusterOverview) -> Vec<NodeStatusJson<'_>> {
    let answers = &status.answers;
    // Each list of answers has the order of the roster.
    let answers = answers.inspections.iter().zip(&answers.supported_versions).zip(&answers.diagnostics);
    let nodes_with_answers = status.roster.nodes.iter().zip(answers);
    nodes_with_answers
        .map(|((node, status), ((inspection, supported), examination))| NodeStatusJson {
            name: &node.name,
            address: &node.address,
            node: node.id().to_string(),
            reachable: status.is_ok(),
            error: status.as_ref().err().map(|failure| failure.message.as_str()),
            levels: supported.as_ref().ok().map(|supported| [supported.levels.first, supported.levels.last]),
            process: inspection.as_ref().ok().map(NodeProcessJson::of),
            resources: examination.as_ref().ok().map(NodeResourcesJson::of),
            replica: status.as_ref().ok().map(|status| ReplicaJson::of(node, status)),
        })
        .collect()
}

#[derive(Serialize, JsonSchema)]
struct NodeProcessJson<'a> {
    agent: &'a str,
    readiness: &'static str,
    /// The earlier name of `readiness`.
    seat: &'static str,
    incarnation: u32,
}

impl<'a> NodeProcessJson<'a> {
    fn of(inspection: &'a Inspection) -> Self {
        let readiness = match inspection.readiness {
            Readiness::Open => "open",
            Readiness::Waiting => "waiting",
            Readiness::Removed => "removed",
            Readiness::Unfit => "unfit",
        };
        Self { agent: &inspection.agent, readiness, seat: readiness, incarnation: inspection.incarnation }
    }
}

#[derive(Serialize, JsonSchema)]
struct NodeResourcesJson<'a> {
    disk: Option<NodeDiskJson>,
    /// The error for each storage, by name.
    storages_unreachable: BTreeMap<&'a str, &'a str>,
}

#[derive(Serialize, JsonSchema)]
struct NodeDiskJson {
    free: u64,
    total: u64,
}

impl<'a> NodeResourcesJson<'a> {
    fn of(examination: &'a NodeDiagnostics) -> Self {
        Self {
            disk: examination.disk.as_ref().map(|disk| NodeDiskJson { free: disk.free, total: disk.total }),
            storages_unreachable: examination
                .unreachable
                .iter()
                .map(|failure| (&*failure.storage, &*failure.why))
                .collect(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct ReplicaJson {
    leader: bool,
    voter: bool,
    keyset: u64,
    term: u64,
    applied: u64,
    records_digest: String,
    records: u64,
    clients_connected: u64,
    client_bytes_received: u64,
    clock_ms: u64,
    segments_waiting: u64,
    objects_doubted: u64,
    /// The earlier name of `objects_doubted`.
    objects_condemned: u64,
}

impl ReplicaJson {
    fn of(node: &Orchestrator, status: &NodeStatus) -> Self {
        Self {
            leader: status.leader == Some(node.voter),
            voter: status.peers.iter().any(|peer| peer.node == node.id() && peer.voter),
            keyset: status.keyset,
            term: status.term,
            applied: status.applied,
            records_digest: status.records.to_string(),
            records: status.records_count,
            clients_connected: status.clients_connected,
            client_bytes_received: status.client_bytes_received,
            clock_ms: status.clock.0,
            segments_waiting: status.segments_waiting,
            objects_doubted: status.suspect_objects,
            objects_condemned: status.suspect_objects,
        }
    }
}
