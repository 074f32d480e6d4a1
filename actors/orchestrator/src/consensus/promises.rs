//! Rollback detection by peers: voters remember each other's votes and acknowledgements (promises), and notice when one
//! has lost them.
//!
//! Invariant: after each start, this node asks a peer for its record of this voter before exchanging any Raft message
//! with it. If a record is ahead of this disk, all Raft traffic stops. If a rollback is suspected, all peers are asked
//! before the first message.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_net::PeerDialer;
use control::voting::promises::{VoterPromises, has_forgotten_promise};
use protocol::{
    failure::Failure,
    ids::NodeId,
    wire::{GetPromise, Promise},
};
use tokio::sync::watch;

/// Short, because the peer answers from memory.
const PEER_TIMEOUT: Duration = Duration::from_millis(1500);

/// The peers' promises, and the state of this node's own rollback check. Clones share it.
#[derive(Clone)]
pub struct PromiseTracker(Arc<TrackerState>);

struct TrackerState {
    voter: u64,
    /// This node's latest promise on disk at startup.
    own_promise: Promise,
    others: Mutex<PeerPromises>,
    /// The peers consulted since startup.
    consulted: Mutex<BTreeSet<NodeId>>,
    /// The explanation, once a peer has revealed a rollback.
    rollback_verdict: watch::Sender<Option<String>>,
    /// Whether a rollback is suspected, so that all peers must be consulted.
    rollback_suspected: watch::Sender<bool>,
}

struct PeerPromises {
    promises: VoterPromises,
    is_unsaved: bool,
}

impl PromiseTracker {
    /// Starts from this node's saved promise `own_promise` and the peers' saved `promises`.
    pub fn new(voter: u64, own_promise: Promise, promises: VoterPromises) -> Self {
        let others = Mutex::new(PeerPromises { promises, is_unsaved: false });
        let verdict = watch::Sender::new(None);
        let rollback_suspected = watch::Sender::new(false);
        Self(Arc::new(TrackerState {
            voter,
            own_promise,
            others,
            consulted: Mutex::default(),
            rollback_verdict: verdict,
            rollback_suspected,
        }))
    }

    /// This node's latest promise on disk at startup.
    pub fn own_promise(&self) -> Promise {
        self.0.own_promise
    }

    /// Sets whether a rollback is suspected.
    pub fn set_rollback_suspected(&self, is_suspected: bool) {
        self.0.rollback_suspected.send_replace(is_suspected);
    }

    /// Watches whether a rollback is still suspected.
    pub fn rollback_suspected(&self) -> watch::Receiver<bool> {
        self.0.rollback_suspected.subscribe()
    }

    /// Remembers another voter's promise.
    pub fn record(&self, voter: u64, promise: Promise) {
        if voter != self.0.voter {
            let mut others = lock(&self.0.others);
            others.is_unsaved |= others.promises.record(voter, promise);
        }
    }

    /// A voter's latest known promise.
    pub fn promise_of(&self, voter: u64) -> Option<Promise> {
        lock(&self.0.others).promises.latest_of(voter)
    }

    /// The promises to save, if they have changed since the last call.
    pub fn take_unsaved(&self) -> Option<VoterPromises> {
        let mut others = lock(&self.0.others);
        std::mem::take(&mut others.is_unsaved).then(|| others.promises.clone())
    }

    /// Watches for a detected rollback, which forbids voting.
    pub fn rollback_verdict(&self) -> watch::Receiver<Option<String>> {
        self.0.rollback_verdict.subscribe()
    }

    /// Consults a peer once per run, or all peers if a rollback is suspected. Fails if one does not respond or reveals
    /// a rollback.
    pub async fn check_for_rollback(&self, peers: &PeerDialer, node: NodeId) -> Result<(), Failure> {
        if *self.0.rollback_suspected.borrow() {
            for other in peers.others() {
                self.compare_with_peer(peers, other.id()).await?;
            }
            self.0.rollback_suspected.send_replace(false);
        }
        self.compare_with_peer(peers, node).await
    }

    /// Compares this disk with the promise that a peer remembers of it, once per run. Fails if the peer does not
    /// answer, or if any peer has revealed a rollback.
    async fn compare_with_peer(&self, peers: &PeerDialer, node: NodeId) -> Result<(), Failure> {
        if let Some(why) = &*self.0.rollback_verdict.borrow() {
            return Err(Failure::retry(why));
        }
        if lock(&self.0.consulted).contains(&node) {
            return Ok(());
        }
        // No response is an error, since the peer may remember anything.
        let remembered = peers.call(node, GetPromise { voter: self.0.voter }, PEER_TIMEOUT).await?;
        let kept = self.0.own_promise;
        let mut consulted = lock(&self.0.consulted);
        // A concurrent call may have finished first. This reply may then include promises made since startup.
        if consulted.contains(&node) {
            return Ok(());
        }
        if has_forgotten_promise(kept, remembered) {
            let Promise { term, index, .. } = remembered.unwrap_or_default();
            let why = format!(
                "orchestrator {node} recorded that this node acknowledged log entry {index} in term {term}, but this \
                 node's disk holds only entry {} in term {}: the disk was rolled back to an earlier state",
                kept.index, kept.term
            );
            self.0.rollback_verdict.send_replace(Some(why.clone()));
            return Err(Failure::retry(why));
        }
        consulted.insert(node);
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
