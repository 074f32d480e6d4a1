//! Transfers a Raft snapshot to a voter that needs entries which the log no longer has.
//!
//! The voter lists the hashes of the ledger parts that it has, and receives only the differences. Each step may be lost
//! or repeated.
//!
//! Invariant: a voter installs a snapshot completely or not at all.

#![expect(clippy::result_large_err, reason = "openraft chose the size of its errors")]

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use control::{
    Ledger,
    ledger::difference::{Changes, PartHash},
};
use env::{Blocking, run_blocking};
use openraft::{
    error::{Fatal, RPCError},
    raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse},
    storage::Snapshot,
};
use protocol::{
    codec::{self, blob::Blob},
    failure::Failure,
};
use serde::{Deserialize, Serialize};
use tokio::{sync::Mutex, task::JoinSet};

use super::{Appended, Message, Route, Vote, promised, unreachable};
use crate::{
    consensus,
    consensus::{
        cluster_version::VersionMarker,
        raft_snapshot::{RaftSnapshot, RaftSnapshotStore},
        types::{LogId, Member, Raft, SnapshotMeta},
    },
};

/// The size and timeout of one piece. 0.5 Mbit/s is enough for it and the concurrent heartbeats.
const PIECE_BYTES: usize = 128 << 10;
const PIECE_TIMEOUT: Duration = Duration::from_secs(12);
const PIECE_TRIES: usize = 5;
/// Hashes in one answer: as many bytes as a piece has.
const LISTED_MAX: usize = 8 << 10;
/// An upper bound on the number of parts in a ledger.
const PARTS_MAX: u64 = 16 << 20;
const PART_BYTES_MAX: usize = 64 << 20;
/// The number of parts compared between yields to the runtime.
const PARTS_PER_YIELD: usize = 256;
/// The time allowed for a voter to hash or save a large ledger, and the polling interval meanwhile.
const WORK_TIMEOUT: Duration = Duration::from_secs(600);
const WORK_PAUSE: Duration = Duration::from_millis(200);
/// openraft sends no heartbeats during a snapshot transfer, so this module does.
const HEARTBEAT: Duration = Duration::from_millis(consensus::HEARTBEAT_MS);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// One message to the voter.
#[derive(Serialize, Deserialize)]
pub struct Step {
    pub vote: Vote,
    meta: SnapshotMeta,
    ask: Ask,
}

#[derive(Serialize, Deserialize)]
enum Ask {
    /// List the voter's part hashes from this offset. Offset 0 is polled until they are computed.
    List(u64),
    /// A piece of the encoded changes, with its sequence number from 0.
    Take(u64, Blob),
    /// Install the snapshot. Polled until that is done.
    End,
}

/// The voter's reply to a step.
#[derive(Serialize, Deserialize)]
pub enum Answer {
    /// A page of part hashes. An empty page ends the list.
    Listed(Vec<PartHash>),
    /// The piece was received, or the requested work is still in progress.
    Taken,
    /// The transfer's state is missing or unusable, so the sender must start over.
    Lost,
    /// The snapshot is installed or, if this vote is higher, the sender is no longer the leader.
    Over(Vote),
}

type Asked = Result<Answer, RPCError<u64, Member, Fatal<u64>>>;
pub type Sent = Result<SnapshotResponse<u64>, RPCError<u64, Member, Fatal<u64>>>;

impl Route {
    /// Sends a Raft snapshot, and records the voter's acknowledgement.
    pub async fn send_raft_snapshot(&self, vote: Vote, meta: SnapshotMeta, snapshot: &RaftSnapshot) -> Sent {
        let transfer_lost =
            || Err(unreachable(&Failure::retry("the voter has lost the partly transferred Raft snapshot")));
        let finish = |voters_vote: Vote| {
            self.network.check_term(&voters_vote).map_err(|failure| unreachable(&failure))?;
            if voters_vote == vote {
                self.network.memory.note(self.target, promised(&vote, meta.last_log_id));
            }
            Ok(SnapshotResponse::new(voters_vote))
        };
        let step = |request| Message::Snapshot(Step { vote, meta: meta.clone(), ask: request });

        // Ask which parts of the ledger the voter has already.
        let mut voter_has = BTreeSet::new();
        let mut listed_count = 0;
        loop {
            let answer = if listed_count == 0 {
                self.await_work(&step(Ask::List(0))).await?
            } else {
                self.ask(step(Ask::List(listed_count))).await?
            };
            match answer {
                Answer::Listed(parts) if parts.is_empty() || listed_count >= PARTS_MAX => break,
                Answer::Listed(parts) => {
                    listed_count += parts.len() as u64;
                    voter_has.extend(parts);
                }
                Answer::Over(voters_vote) => return finish(voters_vote),
                Answer::Lost | Answer::Taken => return transfer_lost(),
            }
        }

        // Send the differences, in pieces of a fixed size.
        let mut bytes = Vec::new();
        let mut piece_number = 0;
        let mut changes = (1..).zip(snapshot.0.changes_for(voter_has)).peekable();
        while let Some((count, change)) = changes.next() {
            if let Some(change) = change {
                bytes.extend_from_slice(&codec::encode(&change));
            }
            if count % PARTS_PER_YIELD == 0 {
                tokio::task::yield_now().await;
            }
            while bytes.len() >= PIECE_BYTES || (changes.peek().is_none() && !bytes.is_empty()) {
                let rest = bytes.split_off(bytes.len().min(PIECE_BYTES));
                let piece = Blob(std::mem::replace(&mut bytes, rest));
                match self.ask(step(Ask::Take(piece_number, piece))).await? {
                    Answer::Taken => piece_number += 1,
                    Answer::Over(voters_vote) => return finish(voters_vote),
                    Answer::Listed(_) | Answer::Lost => return transfer_lost(),
                }
            }
        }

        match self.await_work(&step(Ask::End)).await? {
            Answer::Over(voters_vote) => finish(voters_vote),
            _ => transfer_lost(),
        }
    }

    /// Polls until the voter has finished. Tolerates lost connections, which a busy disk can cause.
    async fn await_work(&self, message: &Message) -> Asked {
        let done = tokio::time::timeout(WORK_TIMEOUT, async {
            loop {
                match self.send(message, PIECE_TIMEOUT).await {
                    Ok(Answer::Taken) | Err(RPCError::Unreachable(_)) => self.network.clocks.sleep(WORK_PAUSE).await,
                    answer => return answer,
                }
            }
        });
        done.await.unwrap_or_else(|_| {
            Err(unreachable(&Failure::retry("the voter did not install the Raft snapshot in time")))
        })
    }

    /// Sends one step, and retries while the voter is unreachable, up to `PIECE_ATTEMPTS_MAX` attempts.
    async fn ask(&self, message: Message) -> Asked {
        for _ in 1..PIECE_TRIES {
            match self.send(&message, PIECE_TIMEOUT).await {
                Err(RPCError::Unreachable(_)) => self.network.clocks.sleep(super::BACKOFF).await,
                answer => return answer,
            }
        }
        self.send(&message, PIECE_TIMEOUT).await
    }

    /// Sends heartbeats until the future is dropped.
    pub async fn send_heartbeats(&self, vote: Vote) -> std::convert::Infallible {
        loop {
            let heartbeat = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
            // Ignore errors: the concurrent transfer notices them.
            let _: Appended =
                self.send::<AppendEntriesResponse<u64>, _>(&Message::Append(heartbeat), HEARTBEAT_TIMEOUT).await;
            self.network.clocks.sleep(HEARTBEAT).await;
        }
    }
}

/// Receives Raft snapshots. Clones share the transfer in progress.
#[derive(Clone)]
pub struct Arrivals {
    snapshots: RaftSnapshotStore,
    marker: VersionMarker,
    blocking: Arc<dyn Blocking>,
    arriving: Arc<Mutex<Option<Arriving>>>,
}

/// A partly received Raft snapshot.
struct Arriving {
    vote: Vote,
    last: Option<LogId>,
    /// The local snapshot that the changes apply to.
    base: RaftSnapshot,
    work: Work,
    /// The number of pieces received.
    pieces: u64,
    /// The beginning of a change whose rest has not come yet.
    rest: Vec<u8>,
    changes: Changes,
}

/// The phase of a transfer.
enum Work {
    /// Hashing the parts of the base.
    Lists(JoinSet<Vec<PartHash>>),
    /// Receiving changes.
    Takes(Vec<PartHash>),
    /// Installing the snapshot.
    Ends(JoinSet<Result<SnapshotResponse<u64>, TransferError>>),
    /// Installed, or refused because of this vote. Kept in case the reply is lost.
    Done(Vote),
}

/// A failure to install a Raft snapshot.
enum TransferError {
    Raft(Fatal<u64>),
    Unreadable(Failure),
}

impl Arrivals {
    pub fn new(snapshots: RaftSnapshotStore, marker: VersionMarker, blocking: Arc<dyn Blocking>) -> Self {
        Self { snapshots, marker, blocking, arriving: Arc::default() }
    }

    /// Discards the transfer's state, once the voter receives entries again.
    pub fn forget(&self) {
        if let Ok(mut incoming) = self.arriving.try_lock() {
            *incoming = None;
        }
    }

    /// Handles one step of a transfer.
    pub async fn take(&self, raft: &Raft, step: Step) -> Result<Result<Answer, Fatal<u64>>, Failure> {
        let Step { vote, meta, ask: request } = step;
        let last_log_id = meta.last_log_id;
        let mut incoming = self.arriving.lock().await;
        // Skip this check for `Install`: openraft does not respond while it installs a snapshot.
        if !matches!(request, Ask::End) {
            match raft.with_raft_state(|state| *state.vote_ref()).await {
                Ok(own_vote) if own_vote > vote => return Ok(Ok(Answer::Over(own_vote))),
                // Prepare nothing until the sender's heartbeat has established it as the leader.
                Ok(own_vote) if own_vote != vote => {
                    let is_first_step = matches!(request, Ask::List(0));
                    return Ok(Ok(if is_first_step { Answer::Taken } else { Answer::Lost }));
                }
                Ok(_) => {}
                Err(error) => return Ok(Err(error)),
            }
        }
        let is_same_transfer = |transfer: &&mut Arriving| (transfer.vote, transfer.last) == (vote, last_log_id);
        if matches!(request, Ask::List(0)) {
            let is_already_installed = raft.metrics().borrow().snapshot >= last_log_id;
            if is_already_installed {
                *incoming = None;
                return Ok(Ok(Answer::Over(vote)));
            }
            // A new listing after the first piece restarts the transfer.
            if incoming.as_mut().filter(is_same_transfer).is_none_or(|transfer| transfer.pieces > 0) {
                *incoming = Some(self.begin(vote, last_log_id));
            }
        }
        let Some(transfer) = incoming.as_mut().filter(is_same_transfer) else { return Ok(Ok(Answer::Lost)) };
        let answer = match request {
            Ask::List(from) => Ok(transfer.list(from)),
            Ask::Take(number, Blob(bytes)) => Ok(transfer.read(number, bytes)),
            Ask::End => self.end(transfer, raft, meta),
        };
        match answer {
            // The sender will start over.
            Ok(Answer::Lost) => {
                *incoming = None;
                Ok(Ok(Answer::Lost))
            }
            Ok(answer) => Ok(Ok(answer)),
            Err(install_error) => {
                *incoming = None;
                match install_error {
                    TransferError::Raft(error) => Ok(Err(error)),
                    TransferError::Unreadable(failure) => Err(failure),
                }
            }
        }
    }

    fn begin(&self, vote: Vote, last_log_id: Option<LogId>) -> Arriving {
        let base = self.snapshots.kept().map_or_else(|| self.snapshots.empty(), |saved| saved.snapshot);
        let to_hash = base.clone();
        let blocking = self.blocking.clone();
        let mut hashing = JoinSet::new();
        hashing.spawn(async move { run_blocking(&*blocking, move || to_hash.0.fingerprints().collect()).await });
        let undecoded = Vec::new();
        let changes = Changes::default();
        Arriving { vote, last: last_log_id, base, work: Work::Lists(hashing), pieces: 0, rest: undecoded, changes }
    }

    /// Starts the installation, or polls its progress.
    fn end(&self, transfer: &mut Arriving, raft: &Raft, meta: SnapshotMeta) -> Result<Answer, TransferError> {
        let vote = transfer.vote;
        match &mut transfer.work {
            Work::Done(own_vote) => Ok(Answer::Over(*own_vote)),
            Work::Ends(installing) => match installing.try_join_next() {
                None => Ok(Answer::Taken),
                Some(Ok(response)) => {
                    let own_vote = response?.vote;
                    transfer.work = Work::Done(own_vote);
                    transfer.base = self.snapshots.empty();
                    Ok(Answer::Over(own_vote))
                }
                Some(Err(_)) => Err(TransferError::Raft(Fatal::Panicked)),
            },
            Work::Lists(_) | Work::Takes(_) if !transfer.changes.are_complete() => Ok(Answer::Lost),
            Work::Lists(_) | Work::Takes(_) => {
                let changes = std::mem::take(&mut transfer.changes);
                let base = transfer.base.clone();
                let empty = self.snapshots.empty();
                let blocking = self.blocking.clone();
                let raft = raft.clone();
                let marker = self.marker.clone();
                let mut installing = JoinSet::new();
                installing.spawn(async move {
                    let apply_changes = move || base.0.changed_by(changes, Ledger::clone(&empty.0));
                    let ledger = run_blocking(&*blocking, apply_changes).await;
                    let ledger =
                        ledger.map_err(|error| TransferError::Unreadable(Failure::invalid(error.to_string())))?;
                    marker.check(ledger.cluster_version()).map_err(TransferError::Unreadable)?;
                    let snapshot = Snapshot { meta, snapshot: Box::new(RaftSnapshot(Arc::new(ledger))) };
                    raft.install_full_snapshot(vote, snapshot).await.map_err(TransferError::Raft)
                });
                transfer.work = Work::Ends(installing);
                Ok(Answer::Taken)
            }
        }
    }
}

impl Arriving {
    /// Returns a page of the base's part hashes from the offset `from`, or `Accepted` while they are still being
    /// computed.
    fn list(&mut self, from: u64) -> Answer {
        if let Work::Lists(hashing) = &mut self.work {
            match hashing.try_join_next() {
                Some(Ok(hashes)) => self.work = Work::Takes(hashes),
                Some(Err(_)) => return Answer::Lost,
                None => return Answer::Taken,
            }
        }
        let Work::Takes(hashes) = &self.work else { return Answer::Lost };
        let rest = hashes.iter().skip(usize::try_from(from).unwrap_or(usize::MAX));
        Answer::Listed(rest.take(LISTED_MAX).copied().collect())
    }

    /// Appends a piece, and decodes the changes that it completes.
    fn read(&mut self, number: u64, bytes: Vec<u8>) -> Answer {
        if number != self.pieces {
            // An earlier piece is a harmless repetition, but a later one would leave a gap.
            return if number < self.pieces { Answer::Taken } else { Answer::Lost };
        }
        self.pieces += 1;
        self.rest.extend(bytes);
        let mut rest = &self.rest[..];
        while let Some((change, after)) = codec::decode_first(rest) {
            self.changes.take(change);
            rest = after;
        }
        self.rest = rest.to_vec();
        if self.rest.len() > PART_BYTES_MAX { Answer::Lost } else { Answer::Taken }
    }
}
