//! Starts an election as soon as it can succeed, when a request waits for a leader that sends no more packets,
//! and starts none while it cannot succeed.
//!
//! Raft's own timer waits for the leader's lease and then for a random election timeout. Two candidates at once do no
//! harm here, because openraft orders the votes of one term by voter.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use openraft::Instant;
use protocol::ids::NodeId;

use super::{ELECTION_MS, RaftCore};
use crate::rounds;

/// Voters reject candidates during the leader's lease, which is the longest election timeout. The margin allows for
/// another voter having received the last heartbeat a little later.
pub(super) const LEADER_LEASE_WAIT: Duration = Duration::from_millis(ELECTION_MS.end + 25);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

impl RaftCore {
    /// Returns once this leader is silent and another one has been elected.
    pub(super) async fn until_leader_replaced(&self, voter: u64, node: NodeId) {
        loop {
            self.env.clock.sleep(POLL_INTERVAL).await;
            let Some((current_leader, _)) = self.leader() else { continue };
            if !self.peers.is_silent(node) {
                continue;
            }
            if current_leader != voter {
                return;
            }
            if self.reaches_majority() {
                self.elect_after_lease().await;
            }
        }
    }

    /// A node that is cut off cannot win, and its higher term would depose a healthy leader when it returns.
    fn reaches_majority(&self) -> bool {
        let stored = self.raft.metrics().borrow().membership_config.clone();
        let membership = stored.membership();
        let is_reachable = |voter: &u64| {
            *voter == self.voter || membership.get_node(voter).is_some_and(|member| !self.peers.is_silent(member.node))
        };
        let has_majority =
            |voters: &BTreeSet<u64>| 2 * voters.iter().filter(|voter| is_reachable(voter)).count() > voters.len();
        membership.get_joint_config().iter().all(|voters| voters.is_empty() || has_majority(voters))
    }

    /// Stops Raft's own elections while this node reaches no majority, which stands in for a pre-vote.
    pub(super) async fn suspend_hopeless_elections(self) {
        let mut is_enabled = true;
        let mut reached_before = true;
        loop {
            rounds::wait(&*self.env.clock, Duration::from_secs(1)).await;
            let reaches_now = self.reaches_majority();
            // A node that returns waits one round more, in which a healthy leader reaches it.
            let may_elect = reaches_now && reached_before;
            if may_elect != is_enabled {
                self.raft.runtime_config().elect(may_elect);
                is_enabled = may_elect;
            }
            reached_before = reaches_now;
        }
    }

    /// Starts at most one election against a leader, however many requests wait for it.
    async fn elect_after_lease(&self) {
        let state = self.raft.with_raft_state(|state| (*state.vote_ref(), state.vote_last_modified())).await;
        let Ok((vote, Some(heartbeat))) = state else { return };
        let term = vote.leader_id.term;
        let has_lease_expired = vote.committed && Instant::elapsed(&heartbeat) >= LEADER_LEASE_WAIT;
        if has_lease_expired && self.contested_term.fetch_max(term, Ordering::Relaxed) < term {
            tracing::info!(term, "the leader does not respond; starting an election");
            // This fails only if Raft has stopped, which the waiting request reports.
            let _ = self.raft.trigger().elect().await;
        }
    }
}
