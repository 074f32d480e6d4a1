//! The issues that are judged from the answers of the orchestrators.

use control::cluster_health::{ClusterView, IssueFormatters, OrchestratorAnswers, check_cluster};
use protocol::{
    ids::Hash,
    record::{Keyset, Orchestrator},
    replicated::IssueKind,
    time::UnixMillis,
    wire::{BackupStatus, DiskSpaceReport, Inspection, NodeDiagnostics, NodeStatus, Readiness, Unreachable},
};

use super::{
    Facts,
    testing::{self, ADMINS, ORCHESTRATORS},
};

const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

/// The answers of one orchestrator.
struct Node {
    status: NodeStatus,
    inspection: Inspection,
    diagnostics: NodeDiagnostics,
}

fn keyset() -> Keyset {
    testing::keyset_of(&ADMINS, &ORCHESTRATORS)
}

fn healthy(node: &Orchestrator) -> Node {
    let status = NodeStatus {
        node: node.id(),
        keyset: 1,
        leader: Some(ORCHESTRATORS[0].into()),
        term: 1,
        applied: 1000,
        decided: NOW,
        clock: NOW,
        records: Hash([1; 32]),
        records_count: 1,
        peers: Vec::new(),
        clients_connected: 0,
        client_bytes_received: 0,
        voters: keyset().orchestrators.iter().map(Orchestrator::id).collect(),
        leases_overdue: 0,
        tokens_overused: 0,
        segments_waiting: 0,
        suspect_objects: 0,
        time_ahead: None,
        clients_shared: 0,
        health_issues: Vec::new(),
        records_backed_up: None,
        storages: None,
        has_alert_target: None,
        acknowledging_voters: Some(keyset().orchestrators.iter().map(|node| node.voter).collect()),
        target_ids: None,
        more: Default::default(),
    };
    let inspection = Inspection {
        agent: "nuthatch/1".into(),
        voter: node.voter,
        readiness: Readiness::Open,
        why: String::new(),
        incarnation: 1,
        importing: false,
        backup: None,
    };
    Node { status, inspection, diagnostics: NodeDiagnostics { disk: None, unreachable: Vec::new() } }
}

impl Facts for Vec<Node> {
    fn advice(&self, kind: &IssueKind) -> Option<String> {
        let keyset = keyset();
        let statuses = self.iter().map(|node| Ok(node.status.clone()));
        let nodes: Vec<_> = keyset.orchestrators.iter().cloned().zip(statuses).collect();
        let view =
            ClusterView::new(&testing::keyset(1), &keyset, &nodes, self[0].status.voters.iter().copied().collect());
        let answers = OrchestratorAnswers {
            inspections: self.iter().map(|node| Ok(node.inspection.clone())).collect(),
            supported_versions: Vec::new(),
            diagnostics: self.iter().map(|node| Ok(node.diagnostics.clone())).collect(),
        };
        let issues = check_cluster(&view, &answers, NOW, &IssueFormatters::PLAIN);
        issues.iter().find(|issue| issue.kind == *kind).map(|issue| issue.advice.clone())
    }
}

#[test]
pub fn the_advised_steps_end_the_issues_of_orchestrators() {
    let mut nodes: Vec<Node> = keyset().orchestrators.iter().map(healthy).collect();

    nodes[1].status.leader = None;
    nodes[2].status.leader = None;
    nodes[0].status.acknowledging_voters = Some(nodes[0].status.leader.into_iter().collect());
    nodes.cure(IssueKind::NoLeader, "check the network", |nodes| {
        *nodes = keyset().orchestrators.iter().map(healthy).collect();
    });

    nodes[0].inspection.importing = true;
    nodes.cure(IssueKind::Rebuilding, "run it again", |nodes| nodes[0].inspection.importing = false);

    let disk = |free| Some(DiskSpaceReport { directory: "/data".into(), free, total: 40 << 30 });
    nodes[1].diagnostics.disk = disk(0);
    nodes.cure(IssueKind::OrchestratorDisk, "Free some space", |nodes| nodes[1].diagnostics.disk = disk(1 << 30));

    nodes[1].diagnostics.unreachable.push(Unreachable { storage: "main".into(), why: "no route".into() });
    nodes.cure(IssueKind::Network, "network of orchestrator 21", |nodes| nodes[1].diagnostics.unreachable.clear());

    nodes[2].status.keyset = 0;
    nodes.cure(IssueKind::Membership, "Wait for it to catch up", |nodes| nodes[2].status.keyset = 1);

    nodes[2].status.applied = 1;
    nodes.cure(IssueKind::Lagging, "its disk or its network", |nodes| nodes[2].status.applied = 990);

    nodes[2].status.clock = NOW.plus_secs(3600);
    nodes.cure(IssueKind::Clocks, "Set its clock", |nodes| nodes[2].status.clock = NOW.plus_secs(1));

    for node in nodes.iter_mut() {
        node.status.leases_overdue = 1;
    }
    nodes.cure(IssueKind::LeasesOverdue, "has a quorum", |nodes| nodes[0].status.leases_overdue = 0);

    let backup = |trouble| Some(BackupStatus { trouble, ..BackupStatus::default() });
    nodes[0].inspection.backup = backup(Some("no answer".into()));
    nodes.cure(IssueKind::LedgerBackup, "it must be running", |nodes| nodes[0].inspection.backup = backup(None));

    for (node, version) in nodes.iter_mut().zip(["0.10.0", "0.9.0", "0.8.0"]) {
        node.inspection.agent = format!("nuthatch/{version}");
    }
    nodes.cure(IssueKind::Versions, "Upgrade orchestrator 21, orchestrator 22, one", |nodes| {
        for node in &mut nodes[1..] {
            node.inspection.agent = "nuthatch/0.10.0".into();
        }
    });
}
