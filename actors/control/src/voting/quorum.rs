//! The one fact about the quorum: which voters have recently acknowledged the current leader.
//!
//! Neither Raft's role nor gossip can stand in for it. A leader that is cut off keeps its role, and orchestrators that
//! are all alive may be unable to reach each other.

use std::collections::BTreeSet;

use crate::cluster_health::quorum::size;

/// A leader, and the voters that have recently acknowledged it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Acknowledged {
    /// The leader's voter id, if one is known and alive.
    pub leader: Option<u64>,
    /// The number of voters.
    pub voters: usize,
    /// The ids of the acknowledging voters, with the leader's own.
    pub acknowledging: BTreeSet<u64>,
}

impl Acknowledged {
    /// The state of a cluster without a leader.
    pub fn none(voters: usize) -> Self {
        Self { voters, ..Self::default() }
    }

    /// Whether the leader can commit.
    pub fn has_quorum(&self) -> bool {
        self.leader.is_some() && self.acknowledging.len() >= size(self.voters)
    }

    /// Whether more voters acknowledge the leader than it needs.
    pub fn may_lose_one(&self) -> bool {
        self.leader.is_some() && self.acknowledging.len() > size(self.voters)
    }
}
