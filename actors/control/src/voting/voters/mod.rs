//! Plans the membership changes from the current voters to those in the admitted keyset.
//!
//! Invariant: a new node votes only after it has caught up, and a majority of the new voters must be alive. A badly
//! timed roster change therefore waits, and loses no committed entry (I3).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use protocol::ids::NodeId;

/// The Raft membership, as the leader sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftMembership {
    /// The current sets of voters: two during joint consensus.
    pub configs: Vec<BTreeSet<u64>>,
    /// Everyone that the log is replicated to, learners included.
    pub members: BTreeMap<u64, NodeId>,
    /// Those that have nearly all of the log.
    pub caught_up: BTreeSet<u64>,
}

/// The leader's next membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    /// Replicate the log to a newcomer that does not vote yet.
    Learn(u64, NodeId),
    /// Let these vote, and no others.
    Vote(BTreeSet<u64>),
    /// Remove these learners, which are not in the roster.
    Forget(BTreeSet<u64>),
}

/// The next step towards a roster (voter ids and their nodes), if one can be taken
/// now. `alive` are the nodes that answer, the leader among them.
pub fn next_step(
    membership: &RaftMembership,
    roster: &BTreeMap<u64, NodeId>,
    alive: &BTreeSet<NodeId>,
) -> Option<MembershipChange> {
    if let Some((voter, node)) = roster.iter().find(|(voter, _)| !membership.members.contains_key(voter)) {
        return Some(MembershipChange::Learn(*voter, *node));
    }
    let voting = membership.configs.last()?;
    let answers = |voter: &u64| roster.get(voter).is_some_and(|node| alive.contains(node));
    let ready = |voter: &u64| voting.contains(voter) || (answers(voter) && membership.caught_up.contains(voter));
    let target: BTreeSet<u64> = roster.keys().copied().filter(ready).collect();
    if membership.configs.len() > 1 || target != *voting {
        let removes_voter = voting.iter().any(|voter| !target.contains(voter));
        let is_learner_catching_up = roster.keys().any(|voter| answers(voter) && !target.contains(voter));
        // If a replacement is catching up, wait and swap in one step: fewer voters would tolerate fewer failures.
        let awaits_replacement = removes_voter && is_learner_catching_up && membership.configs.len() == 1;
        let has_quorum = target.iter().filter(|voter| answers(voter)).count() > target.len() / 2;
        return (has_quorum && !awaits_replacement).then_some(MembershipChange::Vote(target));
    }

    let removed: BTreeSet<u64> =
        membership.members.keys().copied().filter(|voter| !roster.contains_key(voter)).collect();
    (!removed.is_empty()).then_some(MembershipChange::Forget(removed))
}

/// Whether the `leaving` nodes can be removed. The reachable nodes that remain must be a majority both of the current
/// `voters`, who commit the change, and of the `staying` ones.
pub fn may_leave(
    leaving: &BTreeSet<NodeId>,
    voters: &BTreeSet<NodeId>,
    staying: &BTreeSet<NodeId>,
    answering: &BTreeSet<NodeId>,
) -> bool {
    let keeps_majority = |set: &BTreeSet<NodeId>| {
        let remaining = set.iter().filter(|node| answering.contains(node) && !leaving.contains(node)).count();
        remaining > set.len() / 2
    };
    keeps_majority(voters) && keeps_majority(staying)
}
