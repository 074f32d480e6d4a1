//! Health checks of the Raft group: membership, replication and the cluster version.

use protocol::{ids::NodeId, replicated::IssueKind, wire::NodeStatus};

use super::{Answers, ClusterIssues, ClusterView, Wording};

/// The number of log entries by which an orchestrator may trail the newest without counting as slow.
const LAG_ENTRIES_MAX: u64 = 200;

pub(super) fn is_lagging(status: &NodeStatus, newest: u64) -> bool {
    status.applied.saturating_add(LAG_ENTRIES_MAX) < newest
}

pub(super) fn membership(view: &ClusterView<'_>, wording: &Wording, issues: &mut ClusterIssues) {
    for (node, _) in view.statuses().filter(|(node, _)| !view.voters.contains(&node.id())) {
        issues.raise(
            IssueKind::Membership,
            format!("{} does not vote yet. It will once it has caught up.", node.name),
            "If that takes long, read its log.",
        );
    }
    let is_removed = |voter: &&NodeId| view.keyset.orchestrators.iter().all(|node| node.id() != **voter);
    let removed = view.voters.iter().filter(is_removed).count() as u64;
    if removed > 0 {
        issues.raise(
            IssueKind::Membership,
            format!("The voters still include {}.", (wording.counted)(removed, "removed orchestrator")),
            "Wait for the change to finish.",
        );
    }
    for (node, status) in view.statuses().filter(|(_, status)| status.keyset < view.keyset_number) {
        issues.raise(
            IssueKind::Membership,
            format!("{} still has keyset {}; the newest is {}.", node.name, status.keyset, view.keyset_number),
            "Wait for it to catch up.",
        );
    }
}

pub(super) fn replication(view: &ClusterView<'_>, wording: &Wording, issues: &mut ClusterIssues) {
    let mut digests: Vec<_> = view.statuses().map(|(_, status)| status.records).collect();
    digests.dedup();
    if digests.len() > 1 {
        issues.raise(
            IssueKind::Lagging,
            "The orchestrators' records differ. They normally synchronize within seconds.",
            "If this persists, check the network between the orchestrators.",
        );
    }
    let newest = view.highest(|status| status.applied);
    for (node, status) in view.statuses().filter(|(_, status)| is_lagging(status, newest)) {
        issues.raise(
            IssueKind::Lagging,
            format!("{} is {} behind the others.", node.name, (wording.counted)(newest - status.applied, "change")),
            "Unless it has just started, check whether its disk or its network is slow.",
        );
    }
}

/// Finds orchestrators that are too old for the cluster version, or that hold back the next one.
pub(super) fn cluster_version(view: &ClusterView<'_>, answers: &Answers, issues: &mut ClusterIssues) {
    let Some(active) = answers.cluster_version() else { return };
    let next = active.saturating_add(1);
    let mut obstacles = Vec::new();
    let mut is_upgrading = false;
    for ((node, _), supported) in view.nodes.iter().zip(&answers.supported_versions) {
        match supported {
            Ok(supported) if !supported.levels.speaks(active) => {
                issues.raise(
                    IssueKind::Versions,
                    format!(
                        "{} cannot take part: the cluster version is {active}, and its program supports {} to {}.",
                        node.name, supported.levels.first, supported.levels.last
                    ),
                    "Upgrade Nuthatch on that machine.",
                );
            }
            Ok(supported) if supported.levels.speaks(next) => is_upgrading = true,
            Ok(_) => obstacles.push(format!("{} is not up to date", node.name)),
            Err(_) => obstacles.push(format!("{} does not answer", node.name)),
        }
    }
    if is_upgrading && !obstacles.is_empty() {
        issues.raise(
            IssueKind::Versions,
            format!(
                "The cluster version stays at {active} until all orchestrators support version {next}: {}.",
                obstacles.join(", ")
            ),
            "Upgrade or start them to enable the new features.",
        );
    }
}
