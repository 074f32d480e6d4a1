//! Writes and linearizable reads at the leader, which is this node or a peer that they are forwarded to.

use control::ledger::min_cluster_version;
use openraft::error::{ClientWriteError, RaftError};
use protocol::{
    failure::Failure,
    ids::{ClientId, NodeId},
    replicated::{Applied, Command, Entry, Lease, Outcome, View},
    wire,
};

use super::{ATTEMPT_TIMEOUT, PROPOSAL_TIMEOUT, RaftCore, retries};

impl RaftCore {
    pub(super) fn leader(&self) -> Option<(u64, NodeId)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let voter = metrics.current_leader?;
        let member = metrics.membership_config.membership().get_node(&voter)?;
        Some((voter, member.node))
    }

    /// Waits until this node has applied `index`.
    pub(super) async fn await_applied(&self, index: u64) -> Result<(), Failure> {
        let mut progress = self.applied_index.clone();
        let caught_up = tokio::time::timeout(PROPOSAL_TIMEOUT, progress.wait_for(|applied| *applied >= index)).await;
        match caught_up {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Failure::retry("this orchestrator lags behind the others: try another orchestrator")),
        }
    }

    /// Writes one entry, if this node leads.
    pub(super) async fn write_as_leader(&self, commands: Vec<Command>) -> Result<wire::ProposalResult, Failure> {
        self.check_versions(&commands)?;
        let _writing = self.write_lock.read().await;
        let entry = Entry { at: self.clocks.majority_time(), commands };
        match self.raft.client_write(entry).await {
            Ok(written) => {
                let outcomes = written.data.into_iter().map(without_view).collect();
                Ok(wire::ProposalResult { index: written.log_id.index, outcomes })
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err(Failure::retry("this orchestrator is not the leader"))
            }
            Err(RaftError::APIError(error)) => Err(Failure::internal(error.to_string())),
            Err(RaftError::Fatal(error)) => {
                Err(Failure::retry(format!("Raft has stopped on this orchestrator: {error}")))
            }
        }
    }

    /// Rejects commands above the cluster version, which some voter might be unable to decode.
    fn check_versions(&self, commands: &[Command]) -> Result<(), Failure> {
        let version = self.ledger.read().cluster_version();
        let is_unsupported = |command: &&Command| match command {
            Command::RaiseVersion { level, .. } => !self.supported_versions.supports(*level),
            command => min_cluster_version(command) > version,
        };
        match commands.iter().find(is_unsupported) {
            None => Ok(()),
            Some(command) => Err(Failure::retry(format!(
                "this needs cluster version {}, but this orchestrator is at {version}: try again after all \
                 orchestrators are upgraded",
                min_cluster_version(command)
            ))),
        }
    }

    /// Fills the view of a lease whose grant was applied here.
    pub(super) fn fill_lease_view(&self, client: &ClientId, lease: Lease) -> Result<Lease, Failure> {
        let ledger = self.ledger.read();
        match ledger.open_lease(&lease.id).and_then(|open| ledger.lease_view(open)) {
            Some(view) => Ok(Lease { view, ..lease }),
            None => Err(ledger.lease_ended_failure(client, &lease.id)),
        }
    }

    /// An index that covers everything committed before this call. It is read first, and then a quorum confirms that
    /// this node is still the leader.
    pub(super) async fn read_index(&self) -> Result<u64, Failure> {
        let read = self.raft.get_read_log_id().await;
        let (read, _) =
            read.map_err(|error| Failure::retry(format!("this orchestrator is not the leader: {error}")))?;
        Ok(read.map_or(0, |read| read.index))
    }

    /// Runs `run_here` if this node is the leader and `call_leader` otherwise, retrying until the timeout or a cut-off.
    async fn run_at_leader<T, Here, There, A, B>(&self, run_here: Here, call_leader: There) -> Result<T, Failure>
    where
        Here: Fn() -> A,
        There: Fn(NodeId) -> B,
        A: Future<Output = Result<T, Failure>>,
        B: Future<Output = Result<T, Failure>>,
    {
        let attempt = || async {
            match self.leader() {
                Some((voter, _)) if voter == self.voter => tokio::time::timeout(ATTEMPT_TIMEOUT, run_here()).await.ok(),
                Some((voter, node)) => {
                    tokio::select! {
                        biased;
                        answer = call_leader(node) => Some(answer),
                        () = Box::pin(self.until_leader_replaced(voter, node)) => None,
                    }
                }
                None => None,
            }
        };
        tokio::select! {
            biased;
            answer = retries::until_answered(&*self.env.clock, PROPOSAL_TIMEOUT, attempt) => answer,
            () = self.until_cut_off() => Err(retries::no_quorum()),
        }
    }

    /// Asks the leader for its read index, and waits until this node has applied it.
    pub(super) async fn catch_up(&self) -> Result<(), Failure> {
        let index = self
            .run_at_leader(|| self.read_index(), |node| self.peers.call(node, wire::ReadIndex {}, ATTEMPT_TIMEOUT))
            .await?;
        self.await_applied(index).await
    }

    /// Has the leader commit these commands as one entry.
    pub(super) async fn commit_at_leader(&self, commands: Vec<Command>) -> Result<wire::ProposalResult, Failure> {
        self.run_at_leader(
            || self.write_as_leader(commands.clone()),
            |node| self.peers.call(node, wire::Propose { commands: commands.clone() }, ATTEMPT_TIMEOUT),
        )
        .await
    }
}

/// Strips a lease's view. One view can fill a frame and a reply can hold many leases, so each proposer restores the
/// view from its own ledger.
fn without_view(outcome: Outcome) -> Outcome {
    match outcome {
        Ok(Applied::Granted(mut lease)) => {
            let View { epoch, index, .. } = lease.view;
            lease.view = View { epoch, index, ..View::default() };
            Ok(Applied::Granted(lease))
        }
        other => other,
    }
}
