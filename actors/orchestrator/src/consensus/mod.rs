//! The replicated Raft log, and its interface to the rest of an orchestrator.
//!
//! Any orchestrator accepts proposals and batches them into an entry, which the leader writes. A proposal with an
//! unclear outcome is retried; commands are idempotent.
//!
//! Invariant: `propose` returns after the command is committed and applied here, so later reads of the ledger see it.

mod clocks;
mod cluster_version;
pub(crate) mod disk_epoch;
pub(crate) mod disk_rollback;
mod early_election;
mod forgery;
mod handover;
mod leader;
pub(crate) mod log_marker;
mod membership;
mod network;
mod promises;
mod proposer;
mod quorum;
mod raft_snapshot;
mod read_barrier;
mod retries;
mod state_machine;
mod store;
pub mod types;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use actors_net::{PeerDialer, PeerProcess, shared::SingleWriter};
use control::ledger::Ledger;
use env::Env;
use openraft::{
    Config, SnapshotPolicy,
    error::{InitializeError, RaftError},
};
use probe::Point;
use protocol::{
    codec,
    failure::Failure,
    ids::{ClientId, NodeId, PublicKey},
    limits,
    replicated::{Applied, Command, cluster_version::ClusterVersions},
    time::UnixMillis,
    wire,
};
use ractor::{Actor, ActorCell, ActorRef};
use tokio::sync::{RwLock, Semaphore, watch};

pub use self::forgery::LedgerForgery;
use self::{
    clocks::VoterClocks,
    forgery::ForgeryLog,
    network::{ReplicationNetwork, SnapshotReceiver},
    proposer::{PendingProposal, ProposerActor, ProposerMessage},
    quorum::AcknowledgementTracker,
    read_barrier::ReadBarrier,
    state_machine::LedgerStateMachine,
    store::RaftLogStore,
    types::{Raft, RaftMember},
};

/// This is also the timeout of an append, so it is well above a round trip plus an fsync on a slow disk.
const HEARTBEAT_MS: u64 = 250;
/// Short enough for clients to resume within 5 seconds of a leader's failure.
const ELECTION_MS: std::ops::Range<u64> = 900..1500;
/// Entries after which a Raft snapshot is written and the log is compacted.
const ENTRIES_PER_SNAPSHOT: u64 = 2_000;
/// Entries kept after compaction for lagging voters. They must cover the duration of a snapshot transfer.
const ENTRIES_KEPT: u64 = 2 * ENTRIES_PER_SNAPSHOT;
/// Entries in one message of replication: together they fit in a frame.
const ENTRIES_PER_MESSAGE: u64 = 8;
/// The retry budget of a proposal, which spans several elections.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(12);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// A handle to the log. Clones are cheap.
#[derive(Clone)]
pub struct RaftLog {
    proposer: ActorRef<ProposerMessage>,
    core: RaftCore,
    network: ReplicationNetwork,
    proposal_permits: Arc<Semaphore>,
    read_barrier: Arc<ReadBarrier>,
    is_lost: bool,
    forgeries: ForgeryLog,
}

/// State shared by the handle and the actor.
#[derive(Clone)]
pub struct RaftCore {
    env: Env,
    raft: Raft,
    ledger: SingleWriter<Ledger>,
    applied_index: watch::Receiver<u64>,
    peers: PeerDialer,
    clocks: VoterClocks,
    voter: u64,
    supported_versions: ClusterVersions,
    /// The last term against whose leader this node has started an early election.
    contested_term: Arc<AtomicU64>,
    /// Signals that the ledger may have dropped records.
    records_dropped: Arc<tokio::sync::Notify>,
    acknowledgements: AcknowledgementTracker,
    /// Writes share this lock, and a leader that hands over takes it exclusively.
    write_lock: Arc<RwLock<()>>,
}

/// This node's view of the Raft state.
#[derive(Debug, Clone)]
pub struct RaftStatus {
    /// Raft's term.
    pub term: u64,
    /// Index applied here.
    pub applied: u64,
    /// Nodes that vote.
    pub voters: Vec<NodeId>,
}

/// The parameters of `RaftLog::start`.
pub struct RaftLogOptions {
    /// This node's voter id.
    pub voter: u64,
    /// The ledger before the first entry.
    pub empty_ledger: Ledger,
    /// Whether the disk may have been rolled back, so that all peers must be consulted first.
    pub may_be_rolled_back: bool,
    /// The cluster versions that this program supports.
    pub versions: ClusterVersions,
}

impl RaftLog {
    /// Opens the log from disk and starts its actor under `supervisor`.
    pub async fn start(
        env: &Env,
        options: RaftLogOptions,
        peers: PeerDialer,
        supervisor: &ActorCell,
    ) -> Result<Self, Failure> {
        let RaftLogOptions { voter, empty_ledger, may_be_rolled_back, versions } = options;
        let start_failure = |error: &dyn std::fmt::Display| Failure::internal(format!("cannot start Raft: {error}"));
        let store = RaftLogStore::open(env, voter, versions, empty_ledger).await?;
        store.promises().set_rollback_suspected(may_be_rolled_back);
        let (applied_sender, applied_receiver) = watch::channel(0);
        let forgeries = ForgeryLog::open(env)?;
        let machine = LedgerStateMachine::restore(store.clone(), forgeries.clone(), env.clock.clone(), applied_sender);
        let ledger = machine.ledger();
        let records_dropped = machine.records_dropped();
        let (entries_per_snapshot, entries_kept) =
            if probe::buggify(Point::SnapshotEarly) { (8, 2) } else { (ENTRIES_PER_SNAPSHOT, ENTRIES_KEPT) };
        let config = Config {
            cluster_name: "nuthatch".into(),
            heartbeat_interval: HEARTBEAT_MS,
            election_timeout_min: ELECTION_MS.start,
            election_timeout_max: ELECTION_MS.end,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(entries_per_snapshot),
            max_in_snapshot_log_to_keep: entries_kept,
            max_payload_entries: ENTRIES_PER_MESSAGE,
            ..Config::default()
        };
        let config = Arc::new(config.validate().map_err(|error| start_failure(&error))?);
        let clocks = VoterClocks::new(env, &peers);
        let promises = store.promises().clone();
        let version_marker = store.version_marker().clone();
        let is_lost = store.is_lost();
        let snapshot_receiver =
            SnapshotReceiver::new(store.snapshots().clone(), store.version_marker().clone(), env.blocking.clone());
        let acknowledgements = AcknowledgementTracker::new(env.clock.clone());
        let network = ReplicationNetwork {
            peers: peers.clone(),
            promises,
            version_marker,
            clocks: clocks.clone(),
            snapshot_receiver,
            acknowledgements: acknowledgements.clone(),
        };
        let raft = Raft::new(voter, config, network.clone(), store.clone(), machine).await;
        let raft = raft.map_err(|error| start_failure(&error))?;
        let core = RaftCore {
            env: env.clone(),
            raft,
            ledger,
            applied_index: applied_receiver,
            peers,
            clocks,
            voter,
            supported_versions: versions,
            contested_term: Arc::default(),
            records_dropped,
            acknowledgements,
            write_lock: Arc::default(),
        };
        let (proposer, _) = Actor::spawn_linked(None, ProposerActor, (core.clone(), store), supervisor.clone())
            .await
            .map_err(|error| start_failure(&error))?;
        let proposal_permits = Arc::new(Semaphore::new(limits::PROPOSALS_WAITING_MAX));
        Ok(Self { proposer, core, network, proposal_permits, read_barrier: Arc::default(), is_lost, forgeries })
    }

    /// Whether this disk has a Raft snapshot but has lost its log.
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// The index of the last entry that was on this disk at startup.
    pub fn last_index_at_start(&self) -> u64 {
        self.network.promises.own_promise().index
    }

    /// The first forged Raft snapshot that this node received.
    pub fn forgery(&self) -> Option<LedgerForgery> {
        self.forgeries.first()
    }

    /// Whether the log has entries, or had some, or has voted.
    pub async fn is_initialized(&self) -> bool {
        self.core.raft.is_initialized().await.unwrap_or(false)
    }

    /// Initializes the log with these voters, unless it is initialized already. Every one of them may call this, with
    /// the same members.
    pub async fn initialize(&self, members: BTreeMap<u64, NodeId>) -> Result<(), Failure> {
        let members: BTreeMap<u64, RaftMember> =
            members.into_iter().map(|(voter, node)| (voter, RaftMember { node })).collect();
        if self.is_initialized().await {
            return Ok(());
        }
        match self.core.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(Failure::internal(format!("cannot initialize the Raft log: {error}"))),
        }
    }

    /// The ledger as applied here.
    pub fn ledger(&self) -> &SingleWriter<Ledger> {
        &self.core.ledger
    }

    /// Commits a command. If the future is dropped, the command may or may not be committed.
    #[env::boxed]
    pub async fn propose(&self, command: Command) -> Result<Applied, Failure> {
        self.queue_and_await(command.caller(), command).await
    }

    /// Like `propose`, on behalf of the client with this TLS key.
    pub async fn propose_for(&self, key: &PublicKey, command: Command) -> Result<Applied, Failure> {
        let client = command.caller();
        let command = self.ledger().read().with_key_certificate(key, command)?;
        self.queue_and_await(client, command).await
    }

    /// Queues a command for the proposer, and waits until it is committed and applied here. If it grants a lease, the
    /// lease's view for `client` is filled in from the local ledger.
    async fn queue_and_await(&self, client: Option<ClientId>, command: Command) -> Result<Applied, Failure> {
        check_entry_size(std::slice::from_ref(&command))?;
        let permit = self.proposal_permits.clone().try_acquire_owned().map_err(|_| {
            Failure::retry(
                "too many requests are waiting to be committed on this orchestrator: try again, or try another \
                 orchestrator",
            )
        })?;
        let restarting = || Failure::retry("Raft is restarting on this orchestrator: try again");
        let result = ractor::call!(self.proposer, |reply| ProposerMessage::Propose(Box::new(PendingProposal::new(
            command, reply, permit
        ))));
        let (index, outcome) = result.map_err(|_| restarting())??;
        self.core.await_applied(index).await?;
        match (outcome?, client) {
            (Applied::Granted(lease), Some(client)) => self.core.fill_lease_view(&client, lease).map(Applied::Granted),
            (result, _) => Ok(result),
        }
    }

    /// Waits until this node has applied everything that was committed before the call.
    #[env::boxed]
    pub async fn catch_up(&self) -> Result<(), Failure> {
        self.read_barrier.share_round_trip(|| self.core.catch_up()).await
    }

    /// Waits until the ledger meets a condition, which is tested whenever entries have been applied.
    pub async fn wait_until(&self, is_met: impl Fn(&Ledger) -> bool) {
        let mut progress = self.core.applied_index.clone();
        while !is_met(&self.ledger().read()) {
            if progress.changed().await.is_err() {
                // Raft has stopped, and the supervisor is about to stop the caller.
                std::future::pending::<()>().await;
            }
        }
    }

    /// The commit index, if this node is the leader.
    pub async fn read_index(&self) -> Result<u64, Failure> {
        self.core.read_index().await
    }

    /// Commits another orchestrator's commands, if this node is the leader.
    pub async fn handle_proposals(&self, mut commands: Vec<Command>) -> Result<wire::ProposalResult, Failure> {
        if commands.len() > limits::COMMANDS_PER_ENTRY_MAX {
            return Err(Failure::invalid(format!("a proposal with {} commands exceeds the limit", commands.len())));
        }
        check_entry_size(&commands)?;
        // Only the leader may update alerts, or a compromised follower could mark them all as delivered.
        for command in &mut commands {
            if let Command::UpdateAlerts { changes } = command {
                changes.clear();
            }
        }
        self.core.write_as_leader(commands).await
    }

    /// Handles a Raft message from a peer.
    pub async fn handle_raft_message(
        &self,
        from: (NodeId, PeerProcess),
        call: &wire::Raft,
    ) -> Result<Vec<u8>, Failure> {
        if call.to != self.core.voter {
            return Err(Failure::denied(format!("voter {} is no longer at this node: its disk was replaced", call.to)));
        }
        network::handle_message(&self.core.raft, &self.network, from, &call.message).await
    }

    /// The latest vote and acknowledgement that this node has seen from a voter.
    pub fn promise_of(&self, voter: u64) -> Option<wire::Promise> {
        self.network.promises.promise_of(voter)
    }

    /// Whether this node must still consult all peers about a possible rollback.
    pub fn rollback_suspected(&self) -> watch::Receiver<bool> {
        self.network.promises.rollback_suspected()
    }

    /// The reason why this node must stop voting, once a peer has revealed a rollback.
    pub fn rollback_verdict(&self) -> watch::Receiver<Option<String>> {
        self.network.promises.rollback_verdict()
    }

    /// Cluster time, or `None` if too few clocks agree.
    pub fn agreed_time(&self) -> Option<UnixMillis> {
        self.core.clocks.agreed_time()
    }

    /// Fails if the local clock disagrees with cluster time.
    pub fn check_clock(&self) -> Result<(), Failure> {
        self.core.clocks.check_local_clock()
    }

    /// Whether this node has the role of the leader, which it keeps while it is cut off. See `quorum`.
    pub fn is_leader(&self) -> bool {
        self.core.leader().is_some_and(|(voter, _)| voter == self.core.voter)
    }

    /// This node's view of the Raft state.
    pub fn status(&self) -> RaftStatus {
        let metrics = self.core.raft.metrics().borrow().clone();
        let membership = metrics.membership_config.membership();
        let node_of = |voter| membership.get_node(&voter).map(|member| member.node);
        let voters = membership.voter_ids().filter_map(node_of).collect();
        RaftStatus { term: metrics.current_term, applied: *self.core.applied_index.borrow(), voters }
    }

    /// Stops replication.
    pub async fn stop(&self) {
        // Stop the actor first, or it would treat Raft's shutdown as a failure.
        let _ = self.proposer.stop_and_wait(None, None).await;
        let _ = self.core.raft.shutdown().await;
    }
}

/// Checks that the commands fit in a frame, both when forwarded and when replicated.
fn check_entry_size(commands: &[Command]) -> Result<(), Failure> {
    let bytes: usize = commands.iter().map(|command| codec::encode(command).len()).sum();
    if bytes <= limits::ENTRY_BYTES_MAX {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "a log entry of {bytes} bytes is too large: the limit is {}; commit in smaller parts",
        limits::ENTRY_BYTES_MAX
    )))
}

/// The error for a result that does not match the proposed command.
pub fn unexpected_result(decided: &Applied) -> Failure {
    Failure::internal(format!("the ledger returned an unexpected result: {decided:?}"))
}
