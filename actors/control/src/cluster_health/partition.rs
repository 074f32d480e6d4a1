//! Finds the orchestrators that answer the caller but do not reach each other, and the sides that they form.

use protocol::{record::Orchestrator, wire::NodeStatus};

use super::{ClusterIssues, ClusterView, quorum};
use crate::{problem::cluster, voting::quorum::LeaderSupport};

/// Whether the orchestrator with this status receives packets from another one. A peer that it does not list counts as
/// heard.
pub(super) fn hears(status: &NodeStatus, other: &Orchestrator) -> bool {
    status.peers.iter().all(|peer| peer.node != other.id() || peer.alive)
}

/// Each pair of which the first does not hear the second. A link that is broken in both directions is listed once.
pub(super) fn broken_links<'a>(view: &ClusterView<'a>, quorum: &LeaderSupport) -> Vec<[&'a Orchestrator; 2]> {
    // Gossip notices later than Raft that a link works again.
    let follows = |node: &Orchestrator, leader: &Orchestrator| {
        quorum.leader == Some(leader.voter) && quorum.acknowledging.contains(&node.voter)
    };
    let mut links = Vec::new();
    for (node, status) in view.statuses() {
        for (other, _) in view.statuses() {
            let works = hears(status, other) || follows(node, other) || follows(other, node);
            if !works && !links.contains(&[other, node]) {
                links.push([node, other]);
            }
        }
    }
    links
}

/// The groups of orchestrators that working links join. There is one group unless the network is partitioned.
pub(super) fn sides<'a>(view: &ClusterView<'a>, quorum: &LeaderSupport) -> Vec<Vec<&'a Orchestrator>> {
    let broken = broken_links(view, quorum);
    let mut sides: Vec<Vec<&Orchestrator>> = Vec::new();
    for (node, _) in view.statuses() {
        let is_linked = |other: &&Orchestrator| !broken.contains(&[node, other]) && !broken.contains(&[other, node]);
        let mut joined: Vec<_> = sides.extract_if(.., |side| side.iter().any(is_linked)).flatten().collect();
        joined.push(node);
        sides.push(joined);
    }
    sides
}

/// Reports a partition with one sentence for each side, or else each broken link. Returns whether there is a partition.
pub(super) fn check(view: &ClusterView<'_>, issues: &mut ClusterIssues) -> bool {
    let quorum = quorum::leader_support(view);
    let sides = sides(view, &quorum);
    if sides.len() > 1 {
        let sentences: Vec<String> = sides.iter().map(|side| describe_side(side, &quorum)).collect();
        issues.add(cluster::partitioned(&sentences));
        return true;
    }

    for [node, other] in broken_links(view, &quorum) {
        issues.add(cluster::broken_link(&node.name, &other.name, &other.address));
    }
    false
}

fn describe_side(side: &[&Orchestrator], quorum: &LeaderSupport) -> String {
    let names: Vec<&str> = side.iter().map(|node| node.name.as_str()).collect();
    let has_quorum = quorum.has_quorum() && side.iter().any(|node| quorum.acknowledging.contains(&node.voter));
    let ability = if has_quorum { "has the quorum" } else { "has no quorum" };
    format!("The side with {} {ability}.", names.join(" and "))
}
