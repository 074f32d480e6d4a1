//! Leadership transfer, which openraft 0.9 lacks.
//!
//! The leader stops writing, waits until the successor has its whole log, and asks it to start an election. The old
//! leader's vote completes a quorum of three at once. With more voters, the others vote when the leader's lease ends.
//!
//! Invariant: the transfer is an ordinary election, so an interrupted one costs no more than a leader's failure.

use std::time::Duration;

use protocol::{failure::Failure, ids::NodeId, wire};

use super::{RaftLog, early_election::LEADER_LEASE_WAIT, types::Raft};

/// The bound on a transfer, which spans all of its elections. Writes wait meanwhile.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(4);
/// The time for each election. The other voters reject every candidate during the leader's lease, which ends later if
/// the leader has sent another heartbeat before it stepped down.
const ELECTION_TIMEOUTS: [Duration; 3] = [LEADER_LEASE_WAIT, Duration::from_millis(700), LEADER_LEASE_WAIT];

/// Keeps a node from starting elections, in which the old leader could win its role back.
struct ElectionAbstention<'a>(&'a Raft);

impl<'a> ElectionAbstention<'a> {
    fn begin(raft: &'a Raft) -> Self {
        raft.runtime_config().elect(false);
        Self(raft)
    }
}

impl Drop for ElectionAbstention<'_> {
    fn drop(&mut self) {
        self.0.runtime_config().elect(true);
    }
}

impl RaftLog {
    /// The voters that could take over from this node, with their ids. There are none unless it leads a quorum.
    pub fn successors(&self) -> Vec<(u64, NodeId)> {
        let quorum = self.quorum();
        if !quorum.has_quorum() || quorum.leader != Some(self.core.voter) {
            return Vec::new();
        }
        let others = self.core.peers.others().into_iter().map(|other| (other.voter, other.id()));
        others.filter(|(voter, _)| quorum.acknowledging.contains(voter)).collect()
    }

    /// Hands the leadership to the first of these voters that has the whole log, and returns its node.
    #[env::boxed]
    pub async fn hand_over(&self, successors: &[(u64, NodeId)]) -> Result<NodeId, Failure> {
        let core = &self.core;
        let transfer = async {
            let _no_writes = core.write_lock.write().await;
            let _abstention = ElectionAbstention::begin(&core.raft);
            let node = self.first_with_whole_log(successors).await?;
            core.peers.call(node, wire::TakeOver {}, HANDOVER_TIMEOUT).await.map(|()| node)
        };
        let timed_out = |_| Failure::retry("no other orchestrator took over in time");
        tokio::time::timeout(HANDOVER_TIMEOUT, transfer).await.map_err(timed_out)?
    }

    /// Waits until one of these voters has replicated the last entry, and returns its node. Fails if this node stops
    /// leading.
    async fn first_with_whole_log(&self, successors: &[(u64, NodeId)]) -> Result<NodeId, Failure> {
        let mut successor = None;
        let mut metrics = self.core.raft.metrics();
        let waiting = metrics.wait_for(|metrics| {
            // Only a leader has replication metrics, so without them there is nothing to wait for.
            let Some(replication) = &metrics.replication else { return true };
            let matched = |voter: &u64| replication.get(voter).copied().flatten().map(|matched| matched.index);
            successor =
                successors.iter().find(|(voter, _)| matched(voter) == metrics.last_log_index).map(|(_, node)| *node);
            successor.is_some()
        });
        drop(waiting.await);
        successor.ok_or_else(|| Failure::retry("this orchestrator is not the leader"))
    }

    /// Answers `TakeOver`, and returns once another voter than the caller leads.
    pub async fn take_over(&self, caller: NodeId) -> Result<(), Failure> {
        let Some((old_leader, _)) = self.core.leader().filter(|(_, node)| *node == caller) else {
            return Err(Failure::retry("only the current leader can hand over"));
        };
        let mut metrics = self.core.raft.server_metrics();
        for timeout in ELECTION_TIMEOUTS {
            let stopped = |error| Failure::retry(format!("Raft has stopped on this orchestrator: {error}"));
            self.core.raft.trigger().elect().await.map_err(stopped)?;
            let elected = metrics.wait_for(|metrics| metrics.current_leader.is_some_and(|voter| voter != old_leader));
            if tokio::time::timeout(timeout, elected).await.is_ok_and(|elected| elected.is_ok()) {
                return Ok(());
            }
        }
        Err(Failure::retry("this orchestrator was not elected"))
    }
}
