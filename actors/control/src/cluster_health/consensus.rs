//! Health checks of the Raft group: membership, replication and the cluster version.

use protocol::{ids::NodeId, replicated::cluster_version::OLDEST_SERVED, wire::NodeStatus};

use super::{ClusterIssues, ClusterView, IssueFormatters, OrchestratorAnswers};
use crate::problem::cluster;

/// The number of log entries by which an orchestrator may trail the newest without counting as slow.
const LAG_ENTRIES_MAX: u64 = 200;

pub(super) fn is_lagging(status: &NodeStatus, newest: u64) -> bool {
    status.applied.saturating_add(LAG_ENTRIES_MAX) < newest
}

/// Reports orchestrators that do not vote or have an old keyset, and voters that the keyset no longer lists.
pub(super) fn check_membership(view: &ClusterView<'_>, wording: &IssueFormatters, issues: &mut ClusterIssues) {
    for (node, _) in view.statuses().filter(|(node, _)| !view.voters.contains(&node.id())) {
        issues.add(cluster::not_voting(&node.name));
    }
    let is_removed = |voter: &&NodeId| view.keyset.orchestrators.iter().all(|node| node.id() != **voter);
    let removed = view.voters.iter().filter(is_removed).count() as u64;
    if removed > 0 {
        issues.add(cluster::removed_voters(&(wording.counted)(removed, "removed orchestrator")));
    }
    for (node, status) in view.statuses().filter(|(_, status)| status.keyset < view.keyset_number) {
        issues.add(cluster::old_keyset(&node.name, status.keyset, view.keyset_number));
    }
}

/// Reports orchestrators whose records differ, and those that lag behind in the log.
pub(super) fn check_replication(view: &ClusterView<'_>, wording: &IssueFormatters, issues: &mut ClusterIssues) {
    let mut digests: Vec<_> = view.statuses().map(|(_, status)| status.records).collect();
    digests.dedup();
    if digests.len() > 1 {
        issues.add(cluster::records_differ());
    }
    let newest = view.highest(|status| status.applied);
    for (node, status) in view.statuses().filter(|(_, status)| is_lagging(status, newest)) {
        issues.add(cluster::lagging(&node.name, &(wording.counted)(newest - status.applied, "change")));
    }
}

/// Finds orchestrators that are too old for the cluster version, or that hold back the next one.
pub(super) fn check_cluster_version(view: &ClusterView<'_>, answers: &OrchestratorAnswers, issues: &mut ClusterIssues) {
    let Some(active) = answers.cluster_version() else { return };
    let next = active.saturating_add(1);
    let mut obstacles = Vec::new();
    let mut is_upgrading = false;
    for ((node, _), supported) in view.nodes.iter().zip(&answers.supported_versions) {
        match supported {
            Ok(supported) if !supported.levels.supports(active) => {
                issues.add(cluster::too_old(&node.name, active, supported.levels.first, supported.levels.last));
            }
            Ok(supported) if supported.levels.supports(next) => is_upgrading = true,
            Ok(_) => obstacles.push(format!("{} is not up to date", node.name)),
            Err(_) => obstacles.push(format!("{} does not answer", node.name)),
        }
    }
    if !is_upgrading || obstacles.is_empty() {
        return;
    }
    let obstacles = obstacles.join(", ");
    if active < OLDEST_SERVED {
        issues.add(cluster::version_blocks_backups(&obstacles));
    } else {
        issues.add(cluster::version_held_back(active, next, &obstacles));
    }
}
