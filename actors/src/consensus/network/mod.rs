//! Raft replication over QUIC.
//!
//! openraft gives up a message after one heartbeat interval and sends it anew. Over a link
//! on which it takes longer than that, none would ever arrive; so a message with entries
//! travels on, and whoever asks for it again waits for the one that is under way. Heartbeats
//! beside it tell that both sides live.
//!
//! A voter that lags behind all entries that are left gets the ledger itself (`snapshot_transfer`).

mod snapshot_transfer;

use std::{pin::pin, time::Duration};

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

pub use self::snapshot_transfer::Arrivals;
use self::snapshot_transfer::Step;
use super::{
    clocks::Clocks,
    cluster_version::Mark,
    promises::Memory,
    types::{LogId, Member, Raft, TypeConfig},
};
use crate::net::{Peers, Process};

/// How long replication waits after a peer was unreachable.
const BACKOFF: Duration = Duration::from_millis(200);
/// How long a message with entries may travel: the largest one, over a link of two megabits
/// a second.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// A message of replication, with openraft's types in it. Before it go the level of the
/// sender's log, without which nobody knows whether it can be read, and what time it is; before
/// the answer, what the callee's clock shows.
#[derive(Serialize, Deserialize)]
enum Message {
    Append(AppendEntriesRequest<TypeConfig>),
    Vote(VoteRequest<u64>),
    Snapshot(Step),
}

/// Makes connections to voters.
#[derive(Clone)]
pub struct Network {
    /// The nodes behind them.
    pub peers: Peers,
    /// What they promised.
    pub memory: Memory,
    /// The level of this node's log.
    pub mark: Mark,
    /// What time it is.
    pub clocks: Clocks,
    /// Images of the ledger that others send.
    pub arrivals: Arrivals,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Voter;
    async fn new_client(&mut self, target: u64, member: &Member) -> Voter {
        Voter { route: Route { network: self.clone(), target, member: member.clone() }, transfer: None }
    }
}

/// One voter, as another sees it.
pub struct Voter {
    route: Route,
    transfer: Option<Transfer>,
}

/// The way to a voter.
#[derive(Clone)]
struct Route {
    network: Network,
    target: u64,
    member: Member,
}

type Vote = openraft::Vote<u64>;
type Appended = Result<AppendEntriesResponse<u64>, RPCError<u64, Member, RaftError<u64>>>;

/// Entries on their way to a voter. Dropping it calls them back.
struct Transfer {
    vote: Vote,
    prev: Option<LogId>,
    last: Option<LogId>,
    /// The one task that sends them.
    task: JoinSet<Appended>,
}

impl Transfer {
    /// Whether this is what is to be sent, or the beginning of it.
    fn begins(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        let has_last = || request.entries.iter().any(|entry| Some(entry.log_id) == self.last);
        self.vote == request.vote && self.prev == request.prev_log_id && has_last()
    }

    /// What became of it. May be asked again if this future is dropped.
    async fn answer(&mut self) -> Appended {
        match self.task.join_next().await {
            Some(Ok(answer)) => answer,
            _ => Err(unreachable(&Failure::retry("sending the log entries was cancelled"))),
        }
    }
}

fn unreachable<E: std::error::Error>(failure: &Failure) -> RPCError<u64, Member, E> {
    RPCError::Unreachable(Unreachable::new(failure))
}

impl Route {
    async fn send<T, E>(&self, message: &Message, timeout: Duration) -> Result<T, RPCError<u64, Member, E>>
    where
        T: DeserializeOwned,
        E: DeserializeOwned + std::error::Error,
    {
        let Network { peers, memory, mark, clocks, .. } = &self.network;
        // Taken before anything of the message can be: the mark is there before the entry.
        let mut bytes = vec![mark.get()];
        bytes.extend(clocks.majority().unwrap_or_default().0.to_be_bytes());
        bytes.extend(codec::encode(message));
        let call = wire::Raft { to: self.target, message: bytes };
        memory.meet(peers, self.member.node).await.map_err(|failure| unreachable(&failure))?;
        let answer = peers.call(self.member.node, call, timeout).await;
        let bytes = answer.map_err(|failure| unreachable(&failure))?;
        let (clock, reply) = split_time(&bytes).map_err(|failure| unreachable(&failure))?;
        clocks.note(self.member.node, clock);
        match codec::decode::<Result<T, E>>("replication reply", reply) {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(RPCError::RemoteError(RemoteError::new(self.target, error))),
            Err(error) => Err(RPCError::Network(NetworkError::new(&error))),
        }
    }

    /// Sends entries, and takes down what the voter has promised by taking them.
    async fn append(&self, request: AppendEntriesRequest<TypeConfig>, timeout: Duration) -> Appended {
        let sent = promised(&request.vote, last_of(&request));
        let answer = self.send(&Message::Append(request), timeout).await?;
        if let AppendEntriesResponse::HigherVote(vote) = &answer {
            self.network.check_term(vote).map_err(|failure| unreachable(&failure))?;
        }
        match answer {
            AppendEntriesResponse::Success => self.network.memory.note(self.target, sent),
            AppendEntriesResponse::PartialSuccess(Some(matched)) => {
                self.network.memory.note(self.target, Promise { index: matched.index, ..sent });
            }
            _ => {}
        }
        Ok(answer)
    }

    fn transfer(&self, request: AppendEntriesRequest<TypeConfig>) -> Transfer {
        let (vote, prev, last) = (request.vote, request.prev_log_id, last_of(&request));
        let (route, mut task) = (self.clone(), JoinSet::new());
        task.spawn(async move { route.append(request, TRANSFER_TIMEOUT).await });
        Transfer { vote, prev, last, task }
    }
}

impl RaftNetwork<TypeConfig> for Voter {
    async fn append_entries(&mut self, request: AppendEntriesRequest<TypeConfig>, option: RPCOption) -> Appended {
        // All that waits here ends before openraft drops the future at its hard limit, so that
        // silence is counted.
        let timeout = option.soft_ttl();
        if request.entries.is_empty() {
            return self.route.append(request, timeout).await;
        }
        let under_way = self.transfer.take().filter(|transfer| transfer.begins(&request));
        let (vote, prev_log_id, last) = (request.vote, request.prev_log_id, last_of(&request));
        let heartbeat = under_way.is_some().then(|| {
            probe::sometimes("entries travel for longer than a heartbeat interval");
            AppendEntriesRequest { vote, prev_log_id, leader_commit: request.leader_commit, entries: Vec::new() }
        });
        let transfer = self.transfer.insert(under_way.unwrap_or_else(|| self.route.transfer(request)));
        let slow = || unreachable(&Failure::retry(format!("no reply to log entries within {timeout:?}")));
        let lives = async {
            let late = tokio::time::timeout(timeout, std::future::pending::<()>());
            let Some(heartbeat) = heartbeat else {
                let _ = late.await;
                return Err(slow());
            };
            tokio::join!(self.route.append(heartbeat, timeout), late).0
        };
        let answer = tokio::select! {
            biased;
            arrived = transfer.answer() => match arrived {
                // More may be asked for by now than what was under way.
                Ok(AppendEntriesResponse::Success) if transfer.last != last => {
                    Ok(AppendEntriesResponse::PartialSuccess(transfer.last))
                }
                answer => answer,
            },
            lives = lives => match lives {
                Ok(AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_)) => {
                    // openraft knows no success with nothing.
                    let nothing_new = AppendEntriesResponse::PartialSuccess(prev_log_id);
                    return prev_log_id.map(|_| nothing_new).ok_or_else(slow);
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
            never = self.route.keep_known(vote) => match never {},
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
    ) -> Result<VoteResponse<u64>, RPCError<u64, Member, RaftError<u64>>> {
        let vote = request.vote;
        let answer: VoteResponse<u64> = self.route.send(&Message::Vote(request), option.soft_ttl()).await?;
        self.route.network.check_term(&answer.vote).map_err(|failure| unreachable(&failure))?;
        if answer.vote_granted {
            self.route.network.memory.note(self.route.target, promised(&vote, None));
        }
        Ok(answer)
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}

impl Network {
    /// Refuses a term that there cannot be yet: after the last one there could never be another election. An
    /// election takes longer than a millisecond, so terms never come near the time in milliseconds; and whoever
    /// claims the latest that there may be has it come to nothing a moment later.
    fn check_term(&self, vote: &Vote) -> Result<(), Failure> {
        match vote.leader_id().term <= self.clocks.own().0.max(limits::CLOCK_MS_MIN) {
            true => Ok(()),
            false => Err(Failure::invalid("a replication message has an implausibly high term")),
        }
    }
}

/// What a voter promises under a vote, with the log up to an entry.
fn promised(vote: &Vote, last: Option<LogId>) -> Promise {
    let leader = vote.leader_id();
    let candidate = leader.voted_for().unwrap_or_default();
    Promise { term: leader.term, candidate, index: last.map_or(0, |last| last.index) }
}

fn last_of(request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

/// Whether entries follow each other, and what is decided lies where its term says. openraft believes both, and ends if it
/// is not so: a leader could stop all its voters, who are to tell of it.
fn is_in_order(request: &AppendEntriesRequest<TypeConfig>) -> bool {
    let first = request.prev_log_id.map_or(0, |last| last.index.saturating_add(1));
    let follow = request.entries.iter().zip(first..=u64::MAX).all(|(entry, index)| entry.log_id.index == index);
    let beyond =
        request.leader_commit.zip(last_of(request)).is_some_and(|(it, last)| it < last && it.index > last.index);
    follow && !beyond
}

/// Takes a message of replication from another voter, at node `from`, and makes the answer.
pub async fn take(
    raft: &Raft,
    network: &Network,
    (from, process): (NodeId, Process),
    message: &[u8],
) -> Result<Vec<u8>, Failure> {
    let (level, message) = message.split_first().ok_or_else(too_short)?;
    network.mark.check(*level)?;
    let (time, message) = split_time(message)?;
    let message = codec::decode("replication message", message)?;
    if let Message::Append(request) = &message {
        network.mark.check_entries(&request.entries)?;
        if !is_in_order(request) {
            return Err(Failure::invalid("the log entries and the commit index in this message are inconsistent"));
        }
    }
    network.memory.meet(&network.peers, from).await?;
    // The meeting may have made the first connection to that node, and it may lead to another process.
    network.peers.admit(from, process).await?;
    // Who sends holds to what it sends: it is the first to whom a candidate gives its vote,
    // and the first to whom a leader sends its entries.
    let (vote, last) = match &message {
        Message::Append(request) => (&request.vote, last_of(request)),
        Message::Vote(request) => (&request.vote, None),
        Message::Snapshot(step) => (&step.vote, None),
    };
    let sent = promised(vote, last);
    network.check_term(vote)?;
    // Nobody promises anything in another's name. (What a voter says that others promised, it may still make up.)
    let is_own = network.peers.others().iter().any(|other| (other.id(), other.voter) == (from, sent.candidate));
    if is_own {
        network.memory.note(sent.candidate, sent);
    } else if matches!(message, Message::Snapshot(_)) {
        return Err(Failure::denied("only the leader may send a Raft snapshot"));
    }
    if time != UnixMillis::default() {
        network.clocks.tell(time);
    }
    let answer = match message {
        Message::Append(request) => {
            let has_entries = !request.entries.is_empty();
            let answer = raft.append_entries(request).await;
            if has_entries && matches!(answer, Ok(AppendEntriesResponse::Success)) {
                network.arrivals.forget();
            }
            codec::encode(&answer)
        }
        Message::Vote(request) => codec::encode(&raft.vote(request).await),
        Message::Snapshot(step) => codec::encode(&network.arrivals.take(raft, step).await?),
    };
    Ok([&network.clocks.own().0.to_be_bytes()[..], &answer].concat())
}

/// The eight bytes of a time, and what follows them.
fn split_time(bytes: &[u8]) -> Result<(UnixMillis, &[u8]), Failure> {
    let (time, rest) = bytes.split_first_chunk().ok_or_else(too_short)?;
    Ok((UnixMillis(u64::from_be_bytes(*time)), rest))
}

fn too_short() -> Failure {
    Failure::invalid("a replication message is truncated")
}

#[cfg(test)]
mod tests {
    use openraft::{CommittedLeaderId, EntryPayload};

    use super::*;
    use crate::consensus::types::RaftEntry;

    #[test]
    fn what_no_log_can_have_is_refused() {
        let id = |(term, index)| LogId::new(CommittedLeaderId::new(term, 1), index);
        let taken = |indexes: &[u64], decided| {
            let entry = |index: &u64| RaftEntry { log_id: id((2, *index)), payload: EntryPayload::Blank };
            let (vote, entries) = (Vote::new_committed(2, 1), indexes.iter().map(entry).collect());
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
