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
    ledger::difference::{PartHash, ReceivedChanges},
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

use super::{AppendResult, RaftMessage, Vote, VoterRoute, promise_for, unreachable};
use crate::{
    consensus,
    consensus::{
        cluster_version::VersionMarker,
        raft_snapshot::{RaftSnapshot, RaftSnapshotStore},
        types::{LogId, Raft, RaftMember, SnapshotMeta},
    },
};

/// The size and timeout of one piece. 0.5 Mbit/s is enough for it and the concurrent heartbeats.
const PIECE_BYTES: usize = 128 << 10;
const PIECE_TIMEOUT: Duration = Duration::from_secs(12);
const PIECE_ATTEMPTS_MAX: usize = 5;
/// Hashes in one answer: as many bytes as a piece has.
const HASHES_PER_PAGE: usize = 8 << 10;
/// An upper bound on the number of parts in a ledger.
const PARTS_MAX: u64 = 16 << 20;
const PART_BYTES_MAX: usize = 64 << 20;
/// The number of parts compared between yields to the runtime.
const PARTS_PER_YIELD: usize = 256;
/// The time allowed for a voter to hash or save a large ledger, and the polling interval meanwhile.
const WORK_TIMEOUT: Duration = Duration::from_secs(600);
const WORK_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// openraft sends no heartbeats during a snapshot transfer, so this module does.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(consensus::HEARTBEAT_MS);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// One message to the voter.
#[derive(Serialize, Deserialize)]
pub struct SnapshotStep {
    pub vote: Vote,
    meta: SnapshotMeta,
    request: SnapshotRequest,
}

#[derive(Serialize, Deserialize)]
enum SnapshotRequest {
    /// List the voter's part hashes from this offset. Offset 0 is polled until they are computed.
    ListParts(u64),
    /// A piece of the encoded changes, with its sequence number from 0.
    Piece(u64, Blob),
    /// Install the snapshot. Polled until that is done.
    Install,
}

/// The voter's reply to a step.
#[derive(Serialize, Deserialize)]
pub enum SnapshotReply {
    /// A page of part hashes. An empty page ends the list.
    Parts(Vec<PartHash>),
    /// The piece was received, or the requested work is still in progress.
    Accepted,
    /// The transfer's state is missing or unusable, so the sender must start over.
    StartOver,
    /// The snapshot is installed or, if this vote is higher, the sender is no longer the leader.
    Finished(Vote),
}

type StepResult = Result<SnapshotReply, RPCError<u64, RaftMember, Fatal<u64>>>;
pub type SnapshotResult = Result<SnapshotResponse<u64>, RPCError<u64, RaftMember, Fatal<u64>>>;

impl VoterRoute {
    /// Sends a Raft snapshot, and records the voter's acknowledgement.
    pub async fn send_raft_snapshot(&self, vote: Vote, meta: SnapshotMeta, snapshot: &RaftSnapshot) -> SnapshotResult {
        let transfer_lost =
            || Err(unreachable(&Failure::retry("the voter has lost the partly transferred Raft snapshot")));
        let finish = |voters_vote: Vote| {
            self.network.check_term(&voters_vote).map_err(|failure| unreachable(&failure))?;
            if voters_vote == vote {
                self.network.promises.record(self.target, promise_for(&vote, meta.last_log_id));
            }
            Ok(SnapshotResponse::new(voters_vote))
        };
        let step = |request| RaftMessage::Snapshot(SnapshotStep { vote, meta: meta.clone(), request });

        // Ask which parts of the ledger the voter has already.
        let mut voter_has = BTreeSet::new();
        let mut listed_count = 0;
        loop {
            let answer = if listed_count == 0 {
                self.poll_until_done(&step(SnapshotRequest::ListParts(0))).await?
            } else {
                self.send_step(step(SnapshotRequest::ListParts(listed_count))).await?
            };
            match answer {
                SnapshotReply::Parts(parts) if parts.is_empty() || listed_count >= PARTS_MAX => break,
                SnapshotReply::Parts(parts) => {
                    listed_count += parts.len() as u64;
                    voter_has.extend(parts);
                }
                SnapshotReply::Finished(voters_vote) => return finish(voters_vote),
                SnapshotReply::StartOver | SnapshotReply::Accepted => return transfer_lost(),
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
                match self.send_step(step(SnapshotRequest::Piece(piece_number, piece))).await? {
                    SnapshotReply::Accepted => piece_number += 1,
                    SnapshotReply::Finished(voters_vote) => return finish(voters_vote),
                    SnapshotReply::Parts(_) | SnapshotReply::StartOver => return transfer_lost(),
                }
            }
        }

        match self.poll_until_done(&step(SnapshotRequest::Install)).await? {
            SnapshotReply::Finished(voters_vote) => finish(voters_vote),
            _ => transfer_lost(),
        }
    }

    /// Polls until the voter has finished. Tolerates lost connections, which a busy disk can cause.
    async fn poll_until_done(&self, message: &RaftMessage) -> StepResult {
        let done = tokio::time::timeout(WORK_TIMEOUT, async {
            loop {
                match self.send(message, PIECE_TIMEOUT).await {
                    Ok(SnapshotReply::Accepted) | Err(RPCError::Unreachable(_)) => {
                        self.network.clocks.sleep(WORK_POLL_INTERVAL).await
                    }
                    answer => return answer,
                }
            }
        });
        done.await.unwrap_or_else(|_| {
            Err(unreachable(&Failure::retry("the voter did not install the Raft snapshot in time")))
        })
    }

    /// Sends one step, and retries while the voter is unreachable, up to `PIECE_ATTEMPTS_MAX` attempts.
    async fn send_step(&self, message: RaftMessage) -> StepResult {
        for _ in 1..PIECE_ATTEMPTS_MAX {
            match self.send(&message, PIECE_TIMEOUT).await {
                Err(RPCError::Unreachable(_)) => self.network.clocks.sleep(super::UNREACHABLE_DELAY).await,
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
            let _: AppendResult =
                self.send::<AppendEntriesResponse<u64>, _>(&RaftMessage::Append(heartbeat), HEARTBEAT_TIMEOUT).await;
            self.network.clocks.sleep(HEARTBEAT_INTERVAL).await;
        }
    }
}

/// Receives Raft snapshots. Clones share the transfer in progress.
#[derive(Clone)]
pub struct SnapshotReceiver {
    snapshots: RaftSnapshotStore,
    marker: VersionMarker,
    blocking: Arc<dyn Blocking>,
    incoming: Arc<Mutex<Option<IncomingSnapshot>>>,
}

/// A partly received Raft snapshot.
struct IncomingSnapshot {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// The local snapshot that the changes apply to.
    base: RaftSnapshot,
    phase: TransferPhase,
    pieces_received: u64,
    /// The beginning of a change whose rest has not come yet.
    undecoded: Vec<u8>,
    changes: ReceivedChanges,
}

/// The phase of a transfer.
enum TransferPhase {
    /// Hashing the parts of the base.
    Hashing(JoinSet<Vec<PartHash>>),
    Receiving(Vec<PartHash>),
    Installing(JoinSet<Result<SnapshotResponse<u64>, InstallError>>),
    /// Installed, or refused because of this vote. Kept in case the reply is lost.
    Done(Vote),
}

/// A failure to install a Raft snapshot.
enum InstallError {
    Raft(Fatal<u64>),
    Unreadable(Failure),
}

impl SnapshotReceiver {
    pub fn new(snapshots: RaftSnapshotStore, marker: VersionMarker, blocking: Arc<dyn Blocking>) -> Self {
        Self { snapshots, marker, blocking, incoming: Arc::default() }
    }

    /// Discards the transfer's state, once the voter receives entries again.
    pub fn discard_transfer(&self) {
        if let Ok(mut incoming) = self.incoming.try_lock() {
            *incoming = None;
        }
    }

    /// Handles one step of a transfer.
    pub async fn handle_step(
        &self,
        raft: &Raft,
        step: SnapshotStep,
    ) -> Result<Result<SnapshotReply, Fatal<u64>>, Failure> {
        let SnapshotStep { vote, meta, request } = step;
        let last_log_id = meta.last_log_id;
        let mut incoming = self.incoming.lock().await;
        // Skip this check for `Install`: openraft does not respond while it installs a snapshot.
        if !matches!(request, SnapshotRequest::Install) {
            match raft.with_raft_state(|state| *state.vote_ref()).await {
                Ok(own_vote) if own_vote > vote => return Ok(Ok(SnapshotReply::Finished(own_vote))),
                // Prepare nothing until the sender's heartbeat has established it as the leader.
                Ok(own_vote) if own_vote != vote => {
                    let is_first_step = matches!(request, SnapshotRequest::ListParts(0));
                    return Ok(Ok(if is_first_step { SnapshotReply::Accepted } else { SnapshotReply::StartOver }));
                }
                Ok(_) => {}
                Err(error) => return Ok(Err(error)),
            }
        }
        let is_same_transfer =
            |transfer: &&mut IncomingSnapshot| (transfer.vote, transfer.last_log_id) == (vote, last_log_id);
        if matches!(request, SnapshotRequest::ListParts(0)) {
            let is_already_installed = raft.metrics().borrow().snapshot >= last_log_id;
            if is_already_installed {
                *incoming = None;
                return Ok(Ok(SnapshotReply::Finished(vote)));
            }
            // A new listing after the first piece restarts the transfer.
            if incoming.as_mut().filter(is_same_transfer).is_none_or(|transfer| transfer.pieces_received > 0) {
                *incoming = Some(self.begin_transfer(vote, last_log_id));
            }
        }
        let Some(transfer) = incoming.as_mut().filter(is_same_transfer) else {
            return Ok(Ok(SnapshotReply::StartOver));
        };
        let answer = match request {
            SnapshotRequest::ListParts(from) => Ok(transfer.list_parts(from)),
            SnapshotRequest::Piece(number, Blob(bytes)) => Ok(transfer.receive_piece(number, bytes)),
            SnapshotRequest::Install => self.install_or_poll(transfer, raft, meta),
        };
        match answer {
            // The sender will start over.
            Ok(SnapshotReply::StartOver) => {
                *incoming = None;
                Ok(Ok(SnapshotReply::StartOver))
            }
            Ok(answer) => Ok(Ok(answer)),
            Err(install_error) => {
                *incoming = None;
                match install_error {
                    InstallError::Raft(error) => Ok(Err(error)),
                    InstallError::Unreadable(failure) => Err(failure),
                }
            }
        }
    }

    fn begin_transfer(&self, vote: Vote, last_log_id: Option<LogId>) -> IncomingSnapshot {
        let base = self.snapshots.current().map_or_else(|| self.snapshots.empty(), |saved| saved.snapshot);
        let to_hash = base.clone();
        let blocking = self.blocking.clone();
        let mut hashing = JoinSet::new();
        hashing.spawn(async move { run_blocking(&*blocking, move || to_hash.0.part_hashes().collect()).await });
        let undecoded = Vec::new();
        let changes = ReceivedChanges::default();
        IncomingSnapshot {
            vote,
            last_log_id,
            base,
            phase: TransferPhase::Hashing(hashing),
            pieces_received: 0,
            undecoded,
            changes,
        }
    }

    /// Starts the installation, or polls its progress.
    fn install_or_poll(
        &self,
        transfer: &mut IncomingSnapshot,
        raft: &Raft,
        meta: SnapshotMeta,
    ) -> Result<SnapshotReply, InstallError> {
        let vote = transfer.vote;
        match &mut transfer.phase {
            TransferPhase::Done(own_vote) => Ok(SnapshotReply::Finished(*own_vote)),
            TransferPhase::Installing(installing) => match installing.try_join_next() {
                None => Ok(SnapshotReply::Accepted),
                Some(Ok(response)) => {
                    let own_vote = response?.vote;
                    transfer.phase = TransferPhase::Done(own_vote);
                    transfer.base = self.snapshots.empty();
                    Ok(SnapshotReply::Finished(own_vote))
                }
                Some(Err(_)) => Err(InstallError::Raft(Fatal::Panicked)),
            },
            TransferPhase::Hashing(_) | TransferPhase::Receiving(_) if !transfer.changes.are_complete() => {
                Ok(SnapshotReply::StartOver)
            }
            TransferPhase::Hashing(_) | TransferPhase::Receiving(_) => {
                let changes = std::mem::take(&mut transfer.changes);
                let base = transfer.base.clone();
                let empty = self.snapshots.empty();
                let blocking = self.blocking.clone();
                let raft = raft.clone();
                let marker = self.marker.clone();
                let mut installing = JoinSet::new();
                installing.spawn(async move {
                    let apply_changes = move || base.0.with_changes(changes, Ledger::clone(&empty.0));
                    let ledger = run_blocking(&*blocking, apply_changes).await;
                    let ledger =
                        ledger.map_err(|error| InstallError::Unreadable(Failure::invalid(error.to_string())))?;
                    marker.check_supported(ledger.cluster_version()).map_err(InstallError::Unreadable)?;
                    let snapshot = Snapshot { meta, snapshot: Box::new(RaftSnapshot(Arc::new(ledger))) };
                    raft.install_full_snapshot(vote, snapshot).await.map_err(InstallError::Raft)
                });
                transfer.phase = TransferPhase::Installing(installing);
                Ok(SnapshotReply::Accepted)
            }
        }
    }
}

impl IncomingSnapshot {
    /// Returns a page of the base's part hashes from the offset `from`, or `Accepted` while they are still being
    /// computed.
    fn list_parts(&mut self, from: u64) -> SnapshotReply {
        if let TransferPhase::Hashing(hashing) = &mut self.phase {
            match hashing.try_join_next() {
                Some(Ok(hashes)) => self.phase = TransferPhase::Receiving(hashes),
                Some(Err(_)) => return SnapshotReply::StartOver,
                None => return SnapshotReply::Accepted,
            }
        }
        let TransferPhase::Receiving(hashes) = &self.phase else { return SnapshotReply::StartOver };
        let rest = hashes.iter().skip(usize::try_from(from).unwrap_or(usize::MAX));
        SnapshotReply::Parts(rest.take(HASHES_PER_PAGE).copied().collect())
    }

    /// Appends a piece, and decodes the changes that it completes.
    fn receive_piece(&mut self, number: u64, bytes: Vec<u8>) -> SnapshotReply {
        if number != self.pieces_received {
            // An earlier piece is a harmless repetition, but a later one would leave a gap.
            return if number < self.pieces_received { SnapshotReply::Accepted } else { SnapshotReply::StartOver };
        }
        self.pieces_received += 1;
        self.undecoded.extend(bytes);
        let mut rest = &self.undecoded[..];
        while let Some((change, after)) = codec::decode_first(rest) {
            self.changes.add(change);
            rest = after;
        }
        self.undecoded = rest.to_vec();
        if self.undecoded.len() > PART_BYTES_MAX { SnapshotReply::StartOver } else { SnapshotReply::Accepted }
    }
}
