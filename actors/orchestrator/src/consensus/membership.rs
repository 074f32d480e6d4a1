//! Raft membership changes: the leader adjusts the voters to the committed keyset, one step at a time.
//!
//! Invariant: `control::voting::voters` chooses the steps, and each is committed. An interrupted change resumes from
//! the membership in the log.

use std::collections::{BTreeMap, BTreeSet};

use actors_net::shared::SingleWriter;
use control::{
    RecordSet,
    voting::voters::{MembershipChange, RaftMembership, next_step},
};
use openraft::ChangeMembers;
use protocol::{failure::Failure, ids::NodeId, replicated::Command};

use super::{ATTEMPT_TIMEOUT, RaftCore, RaftLog, types::RaftMember};

/// A learner may become a voter when it lags by at most this many entries, which it quickly catches up on.
const LAG_ENTRIES_MAX: u64 = 32;

impl RaftLog {
    /// Commits the newest keyset known here, unless the ledger already has it.
    pub async fn admit_newest_keyset(&self, records: &SingleWriter<RecordSet>) -> Result<(), Failure> {
        let keyset = {
            let admitted = self.ledger().read().keyset().map(|(number, _)| number);
            let records = records.read();
            let newest = records.keyset_record().filter(|record| Some(record.version().keyset) > admitted);
            newest.map(|record| record.signed().clone())
        };
        match keyset {
            Some(keyset) => self.propose(Command::AdmitKeyset { keyset }).await.map(drop),
            None => Ok(()),
        }
    }

    /// Takes one step that brings the Raft membership closer to `roster`, which maps voter ids to nodes. `alive` are
    /// the nodes that answer. Returns the step, or `None` if this node does not lead or no step is possible.
    pub async fn step_towards_roster(
        &self,
        roster: &BTreeMap<u64, NodeId>,
        alive: &BTreeSet<NodeId>,
    ) -> Result<Option<MembershipChange>, Failure> {
        let Some(step) = self.core.voter_progress().and_then(|current| next_step(&current, roster, alive)) else {
            return Ok(None);
        };
        let changes = match &step {
            MembershipChange::Learn(voter, node) => {
                ChangeMembers::AddNodes(BTreeMap::from([(*voter, RaftMember { node: *node })]))
            }
            MembershipChange::Vote(voters) => ChangeMembers::ReplaceAllVoters(voters.clone()),
            MembershipChange::Forget(voters) => ChangeMembers::RemoveNodes(voters.clone()),
        };
        let changed = tokio::time::timeout(ATTEMPT_TIMEOUT, self.core.raft.change_membership(changes, false)).await;
        match changed {
            Ok(Ok(_)) => Ok(Some(step)),
            Ok(Err(error)) => Err(Failure::retry(format!("cannot change the Raft voters: {error}"))),
            Err(_) => Err(Failure::retry("changing the Raft voters timed out: the cluster has no quorum")),
        }
    }

    /// Whether, in this node's view, the voters match the roster and no change is in progress.
    pub fn matches_roster(&self, roster: &BTreeMap<u64, NodeId>) -> bool {
        let metrics = self.core.raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let raft_members = membership.nodes().map(|(voter, member)| (*voter, member.node));
        membership.get_joint_config().len() == 1
            && membership.learner_ids().next().is_none()
            && raft_members.eq(roster.iter().map(|(voter, node)| (*voter, *node)))
    }

    /// Whether this node is a voter or learner, in its own view.
    pub fn is_member(&self) -> bool {
        let metrics = self.core.raft.metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.membership().get_node(&self.core.voter).is_some()
    }
}

impl RaftCore {
    /// The membership and replication progress. `None` unless this node is the leader.
    fn voter_progress(&self) -> Option<RaftMembership> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        if metrics.current_leader != Some(self.voter) {
            return None;
        }
        let index_min = metrics.last_log_index.unwrap_or(0).saturating_sub(LAG_ENTRIES_MAX);
        let replication = metrics.replication.as_ref()?;
        let is_caught_up = |index: Option<u64>| index.is_some_and(|index| index >= index_min);
        let mut caught_up: BTreeSet<u64> = replication
            .iter()
            .filter(|(_, matched)| is_caught_up(matched.map(|matched| matched.index)))
            .map(|(voter, _)| *voter)
            .collect();
        caught_up.insert(self.voter);
        let membership = metrics.membership_config.membership();
        Some(RaftMembership {
            configs: membership.get_joint_config().clone(),
            members: membership.nodes().map(|(voter, member)| (*voter, member.node)).collect(),
            caught_up,
        })
    }
}
