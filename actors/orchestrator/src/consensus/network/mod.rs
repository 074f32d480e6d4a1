//! Raft replication over QUIC.
//!
//! openraft cancels and resends a message after one heartbeat interval, so on a slow link no entries would ever arrive.
//! Here the transfer continues in a task, and a resend waits for it. Concurrent heartbeats show that both sides are
//! alive.
//!
//! A voter that needs compacted entries gets a Raft snapshot (`snapshot_transfer`).

mod snapshot_transfer;

use std::{pin::pin, time::Duration};

use actors_net::{PeerDialer, PeerProcess};
use openraft::{
    OptionalSend, RaftNetwork, RaftNetworkFactory,
    error::{Fatal, NetworkError, RPCError, RaftError, RemoteError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption},
    raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse},
    storage::Snapshot,
};
use protocol::{codec, failure::Failure, ids::NodeId, limits, time::UnixMillis, wire, wire::Promise};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::task::JoinSet;

pub use self::snapshot_transfer::SnapshotReceiver;
use self::snapshot_transfer::SnapshotStep;
use super::{
    clocks::VoterClocks,
    cluster_version::VersionMarker,
    promises::PromiseTracker,
    quorum::AcknowledgementTracker,
    types::{LogId, Raft, RaftMember, TypeConfig},
};

/// The delay after a peer was unreachable.
const UNREACHABLE_DELAY: Duration = Duration::from_millis(200);
/// Enough for the largest message of entries at 2 Mbit/s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// A Raft message. On the wire it is prefixed with the sender's cluster version, which says whether it can be decoded,
/// and with cluster time. The reply is prefixed with the callee's clock reading.
#[derive(Serialize, Deserialize)]
enum RaftMessage {
    Append(AppendEntriesRequest<TypeConfig>),
    Vote(VoteRequest<u64>),
    Snapshot(SnapshotStep),
}

/// Makes connections to voters.
#[derive(Clone)]
pub struct ReplicationNetwork {
    pub peers: PeerDialer,
    /// The peers' votes and acknowledgements.
    pub promises: PromiseTracker,
    /// The highest cluster version in this node's log.
    pub version_marker: VersionMarker,
    pub clocks: VoterClocks,
    /// Incoming Raft snapshots.
    pub snapshot_receiver: SnapshotReceiver,
    pub acknowledgements: AcknowledgementTracker,
}

impl RaftNetworkFactory<TypeConfig> for ReplicationNetwork {
    type Network = VoterClient;
    async fn new_client(&mut self, target: u64, member: &RaftMember) -> VoterClient {
        VoterClient { route: VoterRoute { network: self.clone(), target, member: member.clone() }, transfer: None }
    }
}

/// The Raft client for one peer.
pub struct VoterClient {
    route: VoterRoute,
    transfer: Option<EntryTransfer>,
}

/// Sends messages to one voter.
#[derive(Clone)]
struct VoterRoute {
    network: ReplicationNetwork,
    target: u64,
    member: RaftMember,
}

type Vote = openraft::Vote<u64>;
type AppendResult = Result<AppendEntriesResponse<u64>, RPCError<u64, RaftMember, RaftError<u64>>>;

/// Entries in flight to a voter. Dropping it cancels the transfer.
struct EntryTransfer {
    vote: Vote,
    prev_log_id: Option<LogId>,
    last_log_id: Option<LogId>,
    /// The one task that sends them.
    task: JoinSet<AppendResult>,
}

impl EntryTransfer {
    /// Whether this transfer carries the request's entries, or a prefix of them.
    fn carries_prefix_of(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        let has_last = || request.entries.iter().any(|entry| Some(entry.log_id) == self.last_log_id);
        self.vote == request.vote && self.prev_log_id == request.prev_log_id && has_last()
    }

    /// Waits for the result. Cancel-safe.
    async fn await_response(&mut self) -> AppendResult {
        match self.task.join_next().await {
            Some(Ok(answer)) => answer,
            _ => Err(unreachable(&Failure::retry("sending the log entries was cancelled"))),
        }
    }
}

fn unreachable<E: std::error::Error>(failure: &Failure) -> RPCError<u64, RaftMember, E> {
    RPCError::Unreachable(Unreachable::new(failure))
}

impl VoterRoute {
    async fn send<T, E>(&self, message: &RaftMessage, timeout: Duration) -> Result<T, RPCError<u64, RaftMember, E>>
    where
        T: DeserializeOwned,
        E: DeserializeOwned + std::error::Error,
    {
        let ReplicationNetwork { peers, promises, version_marker, clocks, .. } = &self.network;
        // The mark is raised before an entry is stored as durable, so it covers this message.
        let mut bytes = vec![version_marker.highest_version()];
        bytes.extend(clocks.majority_time().unwrap_or_default().0.to_be_bytes());
        bytes.extend(codec::encode(message));
        let call = wire::Raft { to: self.target, message: bytes };
        promises.check_for_rollback(peers, self.member.node).await.map_err(|failure| unreachable(&failure))?;
        let answer = peers.call(self.member.node, call, timeout).await;
        let bytes = answer.map_err(|failure| unreachable(&failure))?;
        let (clock, reply) = split_time(&bytes).map_err(|failure| unreachable(&failure))?;
        clocks.record_reading(self.member.node, clock);
        match codec::decode::<Result<T, E>>("replication reply", reply) {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(RPCError::RemoteError(RemoteError::new(self.target, error))),
            Err(error) => Err(RPCError::Network(NetworkError::new(&error))),
        }
    }

    /// Sends entries, and records the voter's acknowledgement.
    async fn append(&self, request: AppendEntriesRequest<TypeConfig>, timeout: Duration) -> AppendResult {
        let own_vote = request.vote;
        let promise = promise_for(&own_vote, last_log_id_of(&request));
        let answer = self.send(&RaftMessage::Append(request), timeout).await?;
        if let AppendEntriesResponse::HigherVote(vote) = &answer {
            self.network.check_term(vote).map_err(|failure| unreachable(&failure))?;
        } else {
            self.network.acknowledgements.record(self.target, own_vote);
        }
        match answer {
            AppendEntriesResponse::Success => self.network.promises.record(self.target, promise),
            AppendEntriesResponse::PartialSuccess(Some(matched)) => {
                self.network.promises.record(self.target, Promise { index: matched.index, ..promise });
            }
            _ => {}
        }
        Ok(answer)
    }

    fn start_transfer(&self, request: AppendEntriesRequest<TypeConfig>) -> EntryTransfer {
        let vote = request.vote;
        let prev_log_id = request.prev_log_id;
        let last_log_id = last_log_id_of(&request);
        let route = self.clone();
        let mut task = JoinSet::new();
        task.spawn(async move { route.append(request, TRANSFER_TIMEOUT).await });
        EntryTransfer { vote, prev_log_id, last_log_id, task }
    }
}

impl RaftNetwork<TypeConfig> for VoterClient {
    async fn append_entries(&mut self, request: AppendEntriesRequest<TypeConfig>, option: RPCOption) -> AppendResult {
        // Time out before openraft drops the future at its hard limit, so that the missing reply is counted.
        let timeout = option.soft_ttl();
        if request.entries.is_empty() {
            return self.route.append(request, timeout).await;
        }
        let running_transfer = self.transfer.take().filter(|transfer| transfer.carries_prefix_of(&request));
        let vote = request.vote;
        let prev_log_id = request.prev_log_id;
        let last = last_log_id_of(&request);
        // A resend waits for the transfer in flight. Its heartbeat shows meanwhile that both sides are alive.
        let heartbeat = running_transfer.is_some().then(|| {
            probe::sometimes("entries travel for longer than a heartbeat interval");
            AppendEntriesRequest { vote, prev_log_id, leader_commit: request.leader_commit, entries: Vec::new() }
        });
        let transfer = self.transfer.insert(running_transfer.unwrap_or_else(|| self.route.start_transfer(request)));
        let timed_out = || unreachable(&Failure::retry(format!("no reply to log entries within {timeout:?}")));
        // This ends only at the deadline, so that the transfer has the whole timeout to finish first.
        let heartbeat_reply = async {
            let deadline = tokio::time::timeout(timeout, std::future::pending::<()>());
            let Some(heartbeat) = heartbeat else {
                let _ = deadline.await;
                return Err(timed_out());
            };
            tokio::join!(self.route.append(heartbeat, timeout), deadline).0
        };
        let answer = tokio::select! {
            biased;
            arrived = transfer.await_response() => match arrived {
                // The request may now have more entries than the transfer carried.
                Ok(AppendEntriesResponse::Success) if transfer.last_log_id != last => {
                    Ok(AppendEntriesResponse::PartialSuccess(transfer.last_log_id))
                }
                answer => answer,
            },
            heartbeat_reply = heartbeat_reply => match heartbeat_reply {
                Ok(AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_)) => {
                    // openraft does not accept a partial success without a log id.
                    let nothing_new = AppendEntriesResponse::PartialSuccess(prev_log_id);
                    return prev_log_id.map(|_| nothing_new).ok_or_else(timed_out);
                }
                Err(failed) => return Err(failed),
                answer => answer,
            },
        };
        self.transfer = None;
        answer
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        Snapshot { meta, snapshot }: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let sent = tokio::select! {
            biased;
            closed = pin!(cancel) => return Err(closed.into()),
            sent = self.route.send_raft_snapshot(vote, meta, &snapshot) => sent,
            never = self.route.send_heartbeats(vote) => match never {},
        };
        sent.map_err(|error| match error {
            RPCError::Timeout(error) => error.into(),
            RPCError::Unreachable(error) => error.into(),
            RPCError::Network(error) => error.into(),
            RPCError::RemoteError(error) => error.into(),
            RPCError::PayloadTooLarge(error) => Unreachable::new(&error).into(),
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RPCError<u64, RaftMember, RaftError<u64>>> {
        let vote = request.vote;
        let answer: VoteResponse<u64> = self.route.send(&RaftMessage::Vote(request), option.soft_ttl()).await?;
        self.route.network.check_term(&answer.vote).map_err(|failure| unreachable(&failure))?;
        if answer.vote_granted {
            self.route.network.promises.record(self.route.target, promise_for(&vote, None));
        }
        Ok(answer)
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(UNREACHABLE_DELAY))
    }
}

impl ReplicationNetwork {
    /// Rejects a term above the current time in milliseconds, since `u64::MAX` would prevent all future elections. Real
    /// terms never come close, because an election takes over a millisecond. The limit keeps rising, so a peer that
    /// claims the highest allowed term blocks elections only for a moment.
    fn check_term(&self, vote: &Vote) -> Result<(), Failure> {
        if vote.leader_id().term <= self.clocks.local_time().0.max(limits::CLOCK_MS_MIN) {
            Ok(())
        } else {
            Err(Failure::invalid("a replication message has an implausibly high term"))
        }
    }
}

/// The promise that a voter makes by accepting `vote` and the entries up to `last`.
fn promise_for(vote: &Vote, last: Option<LogId>) -> Promise {
    let leader = vote.leader_id();
    let candidate = leader.voted_for().unwrap_or_default();
    Promise { term: leader.term, candidate, index: last.map_or(0, |last| last.index) }
}

fn last_log_id_of(request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

/// Whether the entries are consecutive and the commit index is consistent with its term. openraft assumes both and
/// stops otherwise, so a malicious leader could stop the very followers that should report it.
fn is_in_order(request: &AppendEntriesRequest<TypeConfig>) -> bool {
    let first = request.prev_log_id.map_or(0, |last| last.index.saturating_add(1));
    let is_consecutive = request.entries.iter().zip(first..=u64::MAX).all(|(entry, index)| entry.log_id.index == index);
    let (Some(commit), Some(last)) = (request.leader_commit, last_log_id_of(request)) else { return is_consecutive };
    // Log ids compare by term first. An entry with an older term cannot have a higher index.
    let is_commit_impossible = commit < last && commit.index > last.index;
    is_consecutive && !is_commit_impossible
}

/// Handles a Raft message from node `from`, and returns the encoded reply.
pub async fn handle_message(
    raft: &Raft,
    network: &ReplicationNetwork,
    (from, process): (NodeId, PeerProcess),
    message: &[u8],
) -> Result<Vec<u8>, Failure> {
    let (sender_version, message) = message.split_first().ok_or_else(truncated_message)?;
    network.version_marker.check_supported(*sender_version)?;
    let (time, message) = split_time(message)?;
    let message = codec::decode("replication message", message)?;
    if let RaftMessage::Append(request) = &message {
        network.version_marker.check_entries(&request.entries)?;
        if !is_in_order(request) {
            return Err(Failure::invalid("the log entries and the commit index in this message are inconsistent"));
        }
    }
    network.promises.check_for_rollback(&network.peers, from).await?;
    // `check_for_rollback` may have opened the first connection to that node, which may lead to a different process.
    network.peers.refuse_duplicate_process(from, process).await?;
    // A message is also a promise by its sender: a candidate has voted for itself, and a leader has its own entries.
    let (vote, last) = match &message {
        RaftMessage::Append(request) => (&request.vote, last_log_id_of(request)),
        RaftMessage::Vote(request) => (&request.vote, None),
        RaftMessage::Snapshot(step) => (&step.vote, None),
    };
    let promise = promise_for(vote, last);
    network.check_term(vote)?;
    // Record a promise only for the sender's own voter id. (A voter can still lie about others' promises when asked.)
    let is_own = network.peers.others().iter().any(|other| (other.id(), other.voter) == (from, promise.candidate));
    if is_own {
        network.promises.record(promise.candidate, promise);
    } else if matches!(message, RaftMessage::Snapshot(_)) {
        return Err(Failure::denied("only the leader may send a Raft snapshot"));
    }
    // A sender that knows no majority time sends zero.
    if time != UnixMillis::default() {
        network.clocks.record_majority(time);
    }
    let answer = match message {
        RaftMessage::Append(request) => {
            let has_entries = !request.entries.is_empty();
            let answer = raft.append_entries(request).await;
            if has_entries && matches!(answer, Ok(AppendEntriesResponse::Success)) {
                network.snapshot_receiver.discard_transfer();
            }
            codec::encode(&answer)
        }
        RaftMessage::Vote(request) => codec::encode(&raft.vote(request).await),
        RaftMessage::Snapshot(step) => codec::encode(&network.snapshot_receiver.handle_step(raft, step).await?),
    };
    Ok([&network.clocks.local_time().0.to_be_bytes()[..], &answer].concat())
}

/// Splits off the eight-byte timestamp.
fn split_time(bytes: &[u8]) -> Result<(UnixMillis, &[u8]), Failure> {
    let (time, rest) = bytes.split_first_chunk().ok_or_else(truncated_message)?;
    Ok((UnixMillis(u64::from_be_bytes(*time)), rest))
}

fn truncated_message() -> Failure {
    Failure::invalid("a replication message is truncated")
}

#[cfg(test)]
mod tests {
    use openraft::{CommittedLeaderId, EntryPayload};

    use super::*;
    use crate::consensus::types::RaftEntry;

    #[test]
    fn inconsistent_append_requests_are_rejected() {
        let id = |(term, index)| LogId::new(CommittedLeaderId::new(term, 1), index);
        let taken = |indexes: &[u64], decided| {
            let entry = |index: &u64| RaftEntry { log_id: id((2, *index)), payload: EntryPayload::Blank };
            let vote = Vote::new_committed(2, 1);
            let entries = indexes.iter().map(entry).collect();
            is_in_order(&AppendEntriesRequest {
                vote,
                prev_log_id: Some(id((1, 5))),
                entries,
                leader_commit: Some(id(decided)),
            })
        };
        assert!(taken(&[6, 7], (1, 5)) && taken(&[6], (2, 900)) && taken(&[], (1, 900)));
        assert!(!taken(&[7], (1, 5)) && !taken(&[6, 8], (1, 5)) && !taken(&[6], (1, 900)));
    }
}
