//! Quorum arithmetic, and the check that a quorum follows one leader.

use std::collections::BTreeSet;

use protocol::{record::Orchestrator, wire::NodeStatus};

use super::{ClusterIssues, ClusterView, OrchestratorAnswers, consensus::is_lagging, partition};
pub use crate::voting::quorum::quorum_size;
use crate::{problem::cluster, voting::quorum::LeaderSupport};

/// The number of orchestrators that a cluster of `voters` can lose and keep its quorum.
pub fn tolerated_failures(voters: usize) -> usize {
    voters.saturating_sub(quorum_size(voters))
}

/// The current leader and the voters that acknowledge it. A follower's report counts if its leader does not answer.
pub fn leader_support(view: &ClusterView<'_>) -> LeaderSupport {
    let reports = view.statuses().filter_map(|(node, status)| {
        let leader = status.leader?;
        let has_leader_answered = view.statuses().any(|(other, _)| other.voter == leader);
        let acknowledging = match status.acknowledging_voters.clone() {
            Some(voters) if node.voter == leader || !has_leader_answered => voters,
            None if node.voter == leader => followers_of_older_program(view, node, status),
            _ => return None,
        };
        Some((status.term, LeaderSupport { leader: Some(leader), voter_count: status.voters.len(), acknowledging }))
    });
    let newest = reports.max_by_key(|(term, report)| (report.has_quorum(), *term));
    newest.map_or_else(|| LeaderSupport::without_leader(view.voters.len()), |(_, report)| report)
}

/// Estimates the voters that acknowledge a leader of release 0.4.0 or earlier, which does not report them. They are
/// those that name it as their leader, and from which it receives packets.
fn followers_of_older_program(view: &ClusterView<'_>, leader: &Orchestrator, of_leader: &NodeStatus) -> BTreeSet<u64> {
    let follows = |(node, status): &(&Orchestrator, &NodeStatus)| {
        status.leader == Some(leader.voter) && view.voters.contains(&node.id()) && partition::hears(of_leader, node)
    };
    view.statuses().filter(follows).map(|(node, _)| node.voter).collect()
}

/// Whether backups would go on if any one orchestrator were stopped now, as far as that depends on the orchestrators.
///
/// The others must be able to elect a leader, so they must be up to date and reach each other.
pub fn may_lose_one(view: &ClusterView<'_>, answers: &OrchestratorAnswers, issues: &ClusterIssues) -> bool {
    let mut quorum = leader_support(view);
    let newest = view.highest(|status| status.applied);
    let acknowledges = |node: &Orchestrator| quorum.acknowledging.contains(&node.voter);
    let broken_links = partition::broken_links(view, &quorum);
    let is_well_connected = |node: &Orchestrator| {
        let mut among_quorum = broken_links.iter().filter(|link| link.iter().all(|end| acknowledges(end)));
        !among_quorum.any(|link| link.contains(&node))
    };

    let is_dependable = |(node, status): &(&Orchestrator, &NodeStatus)| {
        acknowledges(node) && is_well_connected(node) && !is_lagging(status, newest)
    };
    quorum.acknowledging = view.statuses().filter(is_dependable).map(|(node, _)| node.voter).collect();
    issues.can_commit() && quorum.may_lose_one() && !is_a_storage_reached_by_only_one(answers)
}

/// Whether all but one of the orchestrators that answered cannot reach some storage.
fn is_a_storage_reached_by_only_one(answers: &OrchestratorAnswers) -> bool {
    let diagnostics: Vec<_> = answers.diagnostics.iter().flatten().collect();
    let failures: Vec<_> = diagnostics.iter().flat_map(|of_node| &of_node.unreachable).collect();
    failures.iter().any(|failure| {
        let failing_count = failures.iter().filter(|other| other.storage == failure.storage).count();
        failing_count + 1 == diagnostics.len()
    })
}

/// Reports a missing quorum with its cause: too few voters answer, too few reach each other, or they have no leader.
pub(super) fn check(view: &ClusterView<'_>, issues: &mut ClusterIssues) {
    let quorum = leader_support(view);
    if quorum.has_quorum() {
        return;
    }

    let voters = view.voters.len();
    let needed = quorum_size(voters);
    let online = view.voters.intersection(&view.answering_nodes()).count();
    let votes_of = |side: &Vec<&Orchestrator>| side.iter().filter(|node| view.voters.contains(&node.id())).count();
    let largest_side = partition::sides(view, &quorum).iter().map(votes_of).max().unwrap_or(0);
    if online < needed {
        issues.add(cluster::too_few_orchestrators(voters, online, needed));
    } else if largest_side < needed {
        issues.add(cluster::no_connected_quorum(voters, needed));
    } else {
        issues.add(cluster::no_leader());
    }
}
