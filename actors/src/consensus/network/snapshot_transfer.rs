//! Transfers a Raft snapshot to a voter that needs entries which the log no longer has.
//!
//! The voter lists what stands for the parts that it has, and gets what it lacks: little, if it was
//! away for an hour. Each step may be lost or repeated.
//!
//! Invariant: a voter takes over a whole image, or nothing of it.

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
use crate::consensus::{
    self,
    cluster_version::Mark,
    raft_snapshot::{RaftSnapshot, RaftSnapshotStore},
    types::{LogId, Member, Raft, SnapshotMeta},
};

/// Bytes that go at once, and how long they may take: a link of half a megabit a second is enough, also
/// for the heartbeats beside them.
const PIECE_BYTES: usize = 128 << 10;
const PIECE_TIMEOUT: Duration = Duration::from_secs(12);
/// How often a piece is sent that gets no answer.
const PIECE_TRIES: usize = 5;
/// Hashes in one answer: as many bytes as a piece has.
const LISTED_MAX: usize = 8 << 10;
/// More parts no ledger has.
const PARTS_MAX: u64 = 16 << 20;
/// No part is longer.
const PART_BYTES_MAX: usize = 64 << 20;
/// Parts that are looked at without a pause.
const LOOKED_AT_MAX: usize = 256;
/// How long a voter may take to look through a large ledger, or to write it to its disk, and how often it is asked.
const WORK_TIMEOUT: Duration = Duration::from_secs(600);
const WORK_PAUSE: Duration = Duration::from_millis(200);
/// openraft sends no heartbeats to a voter that an image is on its way to.
const HEARTBEAT: Duration = Duration::from_millis(consensus::HEARTBEAT_MS);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// One message to the voter.
#[derive(Serialize, Deserialize)]
pub struct Step {
    pub vote: Vote,
    /// Of the image.
    meta: SnapshotMeta,
    ask: Ask,
}

#[derive(Serialize, Deserialize)]
enum Ask {
    /// What stands for the parts that are there, from this place on. Asked for the first until they are known.
    List(u64),
    /// The next bytes of the changes, and their place from 0.
    Take(u64, Blob),
    /// That was all: the image is to be taken over. Asked until it is.
    End,
}

/// What the voter says.
#[derive(Serialize, Deserialize)]
pub enum Answer {
    /// What stands for its parts. None are left if this is empty.
    Listed(Vec<PartHash>),
    /// It has that; or it is at work on what it was asked for.
    Taken,
    /// It has nothing of what came before, or cannot use it: whoever sends begins anew.
    Lost,
    /// The image is taken over; or, by its vote, whoever sends it does not lead any more.
    Over(Vote),
}

type Asked = Result<Answer, RPCError<u64, Member, Fatal<u64>>>;
pub type Sent = Result<SnapshotResponse<u64>, RPCError<u64, Member, Fatal<u64>>>;

impl Route {
    /// Sends an image, and takes down what the voter has promised by taking it.
    pub async fn send_raft_snapshot(&self, vote: Vote, meta: SnapshotMeta, image: &RaftSnapshot) -> Sent {
        let lost = || Err(unreachable(&Failure::retry("the voter has lost the partly transferred Raft snapshot")));
        let over = |own: Vote| {
            self.network.check_term(&own).map_err(|failure| unreachable(&failure))?;
            if own == vote {
                self.network.memory.note(self.target, promised(&vote, meta.last_log_id));
            }
            Ok(SnapshotResponse::new(own))
        };
        let step = |ask| Message::Snapshot(Step { vote, meta: meta.clone(), ask });
        let (mut there, mut listed) = (BTreeSet::new(), 0);
        loop {
            let answer = if listed == 0 {
                self.await_work(&step(Ask::List(0))).await?
            } else {
                self.ask(step(Ask::List(listed))).await?
            };
            match answer {
                Answer::Listed(some) if some.is_empty() || listed >= PARTS_MAX => break,
                Answer::Listed(some) => {
                    listed += some.len() as u64;
                    there.extend(some);
                }
                Answer::Over(own) => return over(own),
                Answer::Lost | Answer::Taken => return lost(),
            }
        }
        let (mut bytes, mut number) = (Vec::new(), 0);
        let mut changes = (1..).zip(image.0.changes_for(there)).peekable();
        while let Some((count, change)) = changes.next() {
            if let Some(change) = change {
                bytes.extend_from_slice(&codec::encode(&change));
            }
            if count % LOOKED_AT_MAX == 0 {
                tokio::task::yield_now().await;
            }
            while bytes.len() >= PIECE_BYTES || (changes.peek().is_none() && !bytes.is_empty()) {
                let rest = bytes.split_off(bytes.len().min(PIECE_BYTES));
                let piece = Blob(std::mem::replace(&mut bytes, rest));
                match self.ask(step(Ask::Take(number, piece))).await? {
                    Answer::Taken => number += 1,
                    Answer::Over(own) => return over(own),
                    Answer::Listed(_) | Answer::Lost => return lost(),
                }
            }
        }
        match self.await_work(&step(Ask::End)).await? {
            Answer::Over(own) => over(own),
            _ => lost(),
        }
    }

    /// Asks until the voter has done what it is asked for. Its connection may end while its disk is busy.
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

    async fn ask(&self, message: Message) -> Asked {
        for _ in 1..PIECE_TRIES {
            match self.send(&message, PIECE_TIMEOUT).await {
                Err(RPCError::Unreachable(_)) => self.network.clocks.sleep(super::BACKOFF).await,
                answer => return answer,
            }
        }
        self.send(&message, PIECE_TIMEOUT).await
    }

    /// Tells a voter who leads, for as long as this is polled.
    pub async fn keep_known(&self, vote: Vote) -> std::convert::Infallible {
        loop {
            let heartbeat = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
            // Whether it is heard shows in what is sent beside it.
            let _: Appended =
                self.send::<AppendEntriesResponse<u64>, _>(&Message::Append(heartbeat), HEARTBEAT_TIMEOUT).await;
            self.network.clocks.sleep(HEARTBEAT).await;
        }
    }
}

/// Takes images from others. Clones share what has arrived.
#[derive(Clone)]
pub struct Arrivals {
    images: RaftSnapshotStore,
    mark: Mark,
    blocking: Arc<dyn Blocking>,
    arriving: Arc<Mutex<Option<Arriving>>>,
}

/// An image of which something is here.
struct Arriving {
    vote: Vote,
    last: Option<LogId>,
    /// What is changed.
    base: RaftSnapshot,
    work: Work,
    /// How many pieces are here.
    pieces: u64,
    /// The beginning of a change whose rest has not come yet.
    rest: Vec<u8>,
    changes: Changes,
}

/// What is done about it.
enum Work {
    /// The base is looked through.
    Lists(JoinSet<Vec<PartHash>>),
    /// Changes arrive.
    Takes(Vec<PartHash>),
    /// It is taken over.
    Ends(JoinSet<Result<SnapshotResponse<u64>, TransferError>>),
    /// It was taken over, or refused by this vote. Kept for the case that this answer is lost.
    Done(Vote),
}

/// Why an image is not taken over.
enum TransferError {
    Raft(Fatal<u64>),
    Unreadable(Failure),
}

impl Arrivals {
    /// For a voter that keeps its images there.
    pub fn new(images: RaftSnapshotStore, mark: Mark, blocking: Arc<dyn Blocking>) -> Self {
        Self { images, mark, blocking, arriving: Arc::default() }
    }

    /// Lets go of what has arrived: the voter gets entries again.
    pub fn forget(&self) {
        if let Ok(mut arriving) = self.arriving.try_lock() {
            *arriving = None;
        }
    }

    /// Takes one step.
    pub async fn take(&self, raft: &Raft, step: Step) -> Result<Result<Answer, Fatal<u64>>, Failure> {
        let Step { vote, meta, ask } = step;
        let last = meta.last_log_id;
        let mut arriving = self.arriving.lock().await;
        // While it takes an image over, openraft answers nothing.
        if !matches!(ask, Ask::End) {
            match raft.with_raft_state(|state| *state.vote_ref()).await {
                Ok(own) if own > vote => return Ok(Ok(Answer::Over(own))),
                // Who leads says so beside this. Until that is heard, nothing is made ready for it.
                Ok(own) if own != vote => {
                    let begins = matches!(ask, Ask::List(0));
                    return Ok(Ok(if begins { Answer::Taken } else { Answer::Lost }));
                }
                Ok(_) => {}
                Err(error) => return Ok(Err(error)),
            }
        }
        let is_this = |begun: &&mut Arriving| (begun.vote, begun.last) == (vote, last);
        if matches!(ask, Ask::List(0)) {
            if raft.metrics().borrow().snapshot >= last {
                *arriving = None;
                return Ok(Ok(Answer::Over(vote)));
            }
            // Whoever lists again after the first piece begins anew.
            if arriving.as_mut().filter(is_this).is_none_or(|begun| begun.pieces > 0) {
                *arriving = Some(self.begin(vote, last));
            }
        }
        let Some(begun) = arriving.as_mut().filter(is_this) else { return Ok(Ok(Answer::Lost)) };
        let answer = match ask {
            Ask::List(from) => Ok(begun.list(from)),
            Ask::Take(number, Blob(bytes)) => Ok(begun.read(number, bytes)),
            Ask::End => self.end(begun, raft, meta),
        };
        match answer {
            // Whoever hears this begins anew.
            Ok(Answer::Lost) => {
                *arriving = None;
                Ok(Ok(Answer::Lost))
            }
            Ok(answer) => Ok(Ok(answer)),
            Err(trouble) => {
                *arriving = None;
                match trouble {
                    TransferError::Raft(error) => Ok(Err(error)),
                    TransferError::Unreadable(failure) => Err(failure),
                }
            }
        }
    }

    fn begin(&self, vote: Vote, last: Option<LogId>) -> Arriving {
        let base = self.images.kept().map_or_else(|| self.images.empty(), |kept| kept.image);
        let (listed, blocking, mut lists) = (base.clone(), self.blocking.clone(), JoinSet::new());
        lists.spawn(async move { run_blocking(&*blocking, move || listed.0.fingerprints().collect()).await });
        let (rest, changes) = (Vec::new(), Changes::default());
        Arriving { vote, last, base, work: Work::Lists(lists), pieces: 0, rest, changes }
    }

    /// Begins to take the image over, or looks how that goes.
    fn end(&self, begun: &mut Arriving, raft: &Raft, meta: SnapshotMeta) -> Result<Answer, TransferError> {
        let vote = begun.vote;
        match &mut begun.work {
            Work::Done(own) => Ok(Answer::Over(*own)),
            Work::Ends(ends) => match ends.try_join_next() {
                None => Ok(Answer::Taken),
                Some(Ok(taken)) => {
                    let own = taken?.vote;
                    (begun.work, begun.base) = (Work::Done(own), self.images.empty());
                    Ok(Answer::Over(own))
                }
                Some(Err(_)) => Err(TransferError::Raft(Fatal::Panicked)),
            },
            Work::Lists(_) | Work::Takes(_) if !begun.changes.are_whole() => Ok(Answer::Lost),
            Work::Lists(_) | Work::Takes(_) => {
                let (changes, base) = (std::mem::take(&mut begun.changes), begun.base.clone());
                let (empty, blocking, raft) = (self.images.empty(), self.blocking.clone(), raft.clone());
                let mark = self.mark.clone();
                let mut ends = JoinSet::new();
                ends.spawn(async move {
                    let make = move || base.0.changed_by(changes, Ledger::clone(&empty.0));
                    let made = run_blocking(&*blocking, make).await;
                    let made = made.map_err(|error| TransferError::Unreadable(Failure::invalid(error.to_string())))?;
                    mark.check(made.level()).map_err(TransferError::Unreadable)?;
                    let snapshot = Snapshot { meta, snapshot: Box::new(RaftSnapshot(Arc::new(made))) };
                    raft.install_full_snapshot(vote, snapshot).await.map_err(TransferError::Raft)
                });
                begun.work = Work::Ends(ends);
                Ok(Answer::Taken)
            }
        }
    }
}

impl Arriving {
    fn list(&mut self, from: u64) -> Answer {
        if let Work::Lists(lists) = &mut self.work {
            match lists.try_join_next() {
                Some(Ok(there)) => self.work = Work::Takes(there),
                Some(Err(_)) => return Answer::Lost,
                None => return Answer::Taken,
            }
        }
        let Work::Takes(there) = &self.work else { return Answer::Lost };
        let rest = there.iter().skip(usize::try_from(from).unwrap_or(usize::MAX));
        Answer::Listed(rest.take(LISTED_MAX).copied().collect())
    }

    /// Reads the changes that are whole with this piece.
    fn read(&mut self, number: u64, bytes: Vec<u8>) -> Answer {
        if number != self.pieces {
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
