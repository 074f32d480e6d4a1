//! Quorum arithmetic, and the check that a quorum follows one leader.

use protocol::{replicated::IssueKind, wire::NodeStatus};

use super::{ClusterIssues, ClusterView, consensus::is_lagging};
use crate::advice::Cure;

/// The number of orchestrators that form a quorum of `voters`.
pub fn size(voters: usize) -> usize {
    voters / 2 + 1
}

/// The number of orchestrators that a cluster of `voters` can lose and keep its quorum.
pub fn tolerated_failures(voters: usize) -> usize {
    voters.saturating_sub(size(voters))
}

/// Whether an up-to-date quorum would remain if any one orchestrator were stopped now.
pub fn may_lose_one(view: &ClusterView<'_>, issues: &ClusterIssues) -> bool {
    let newest = view.highest(|status| status.applied);
    let current =
        view.statuses().filter(|(node, status)| view.voters.contains(&node.id()) && !is_lagging(status, newest));
    issues.can_commit() && current.count() > size(view.voters.len())
}

pub(super) fn check(view: &ClusterView<'_>, issues: &mut ClusterIssues) {
    let online = view.voters.intersection(&view.answering()).count();
    let needed = size(view.voters.len());
    if online < needed {
        issues.raise(
            IssueKind::NoQuorum,
            format!(
                "The cluster has no quorum: it has {online} of {} voting orchestrators online and needs {} more. \
                 Backups and restores are blocked, but no stored data is lost.",
                view.voters.len(),
                needed - online
            ),
            format!(
                "Start the missing orchestrators. If they have moved, run {reconnect}. If their disks are lost \
                 for good, stop the remaining ones and run {rebuild}.",
                reconnect = Cure::Reconnect,
                rebuild = Cure::Rebuild
            ),
        );
        return;
    }
    let follows_a_voter = |status: &NodeStatus| {
        view.statuses().any(|(node, _)| status.leader == Some(node.voter) && view.voters.contains(&node.id()))
    };
    if view.statuses().filter(|(_, status)| follows_a_voter(status)).count() < needed {
        issues.raise(
            IssueKind::NoLeader,
            "The orchestrators have not elected a leader. An election takes a few seconds after a failure.",
            "If this persists, check the network between the orchestrators (UDP).",
        );
    }
}
