//! The one fact about the quorum: which voters have recently acknowledged the current leader.
//!
//! Neither Raft's role nor gossip can stand in for it. A leader that is cut off keeps its role, and orchestrators that
//! are all alive may be unable to reach each other.

use std::collections::BTreeSet;

/// The number of orchestrators that form a quorum of `voters`.
pub fn quorum_size(voters: usize) -> usize {
    voters / 2 + 1
}

/// A leader, and the voters that have recently acknowledged it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaderSupport {
    /// The leader's voter id, if one is known and alive.
    pub leader: Option<u64>,
    /// The number of voters.
    pub voter_count: usize,
    /// The ids of the acknowledging voters, with the leader's own.
    pub acknowledging: BTreeSet<u64>,
}

impl LeaderSupport {
    /// The state of a cluster without a leader.
    pub fn without_leader(voters: usize) -> Self {
        Self { voter_count: voters, ..Self::default() }
    }

    /// Whether the leader can commit.
    pub fn has_quorum(&self) -> bool {
        self.leader.is_some() && self.acknowledging.len() >= quorum_size(self.voter_count)
    }

    /// Whether more voters acknowledge the leader than it needs.
    pub fn may_lose_one(&self) -> bool {
        self.leader.is_some() && self.acknowledging.len() > quorum_size(self.voter_count)
    }
}
