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

use actors_net::Peers;
use control::voting::promises::{Promises, is_forgotten};
use protocol::{
    failure::{Code, Failure},
    ids::NodeId,
    wire::{GetPromise, Promise},
};
use tokio::sync::watch;

/// Short, because the peer answers from memory.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// The peers' promises, and the state of this node's own rollback check. Clones share it.
#[derive(Clone)]
pub struct Memory(Arc<Inner>);

struct Inner {
    voter: u64,
    /// This node's latest promise on disk at startup.
    kept: Promise,
    others: Mutex<Others>,
    /// The peers consulted since startup.
    met: Mutex<BTreeSet<NodeId>>,
    /// The explanation, once a peer has revealed a rollback.
    verdict: watch::Sender<Option<String>>,
    /// Whether a rollback is suspected, so that all peers must be consulted.
    rollback_suspected: watch::Sender<bool>,
}

struct Others {
    promises: Promises,
    unsaved: bool,
}

impl Memory {
    /// Starts from this node's saved promise `own_promise` and the peers' saved `promises`.
    pub fn new(voter: u64, own_promise: Promise, promises: Promises) -> Self {
        let others = Mutex::new(Others { promises, unsaved: false });
        let verdict = watch::Sender::new(None);
        let rollback_suspected = watch::Sender::new(false);
        Self(Arc::new(Inner { voter, kept: own_promise, others, met: Mutex::default(), verdict, rollback_suspected }))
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
    pub fn note(&self, voter: u64, promise: Promise) {
        if voter != self.0.voter {
            let mut others = lock(&self.0.others);
            others.unsaved |= others.promises.note(voter, promise);
        }
    }

    /// A voter's latest known promise.
    pub fn of(&self, voter: u64) -> Option<Promise> {
        lock(&self.0.others).promises.of(voter)
    }

    /// The promises to save, if they have changed since the last call.
    pub fn unsaved(&self) -> Option<Promises> {
        let mut others = lock(&self.0.others);
        std::mem::take(&mut others.unsaved).then(|| others.promises.clone())
    }

    /// Watches for a detected rollback, which forbids voting.
    pub fn verdict(&self) -> watch::Receiver<Option<String>> {
        self.0.verdict.subscribe()
    }

    /// Consults a peer once per run, or all peers if a rollback is suspected. Fails if one does not respond or reveals
    /// a rollback.
    pub async fn consult(&self, peers: &Peers, node: NodeId) -> Result<(), Failure> {
        if *self.0.rollback_suspected.borrow() {
            for other in peers.others() {
                self.ask(peers, other.id()).await?;
            }
            self.0.rollback_suspected.send_replace(false);
        }
        self.ask(peers, node).await
    }

    /// Compares this disk with the promise that a peer remembers of it, once per run. Fails if the peer does not
    /// answer, or if any peer has revealed a rollback.
    async fn ask(&self, peers: &Peers, node: NodeId) -> Result<(), Failure> {
        if let Some(why) = &*self.0.verdict.borrow() {
            return Err(Failure::retry(why));
        }
        if lock(&self.0.met).contains(&node) {
            return Ok(());
        }
        let remembered = interpret_reply(peers.call(node, GetPromise { voter: self.0.voter }, TIMEOUT).await)?;
        let kept = self.0.kept;
        let mut consulted = lock(&self.0.met);
        // A concurrent call may have finished first. This reply may then include promises made since startup.
        if consulted.contains(&node) {
            return Ok(());
        }
        if is_forgotten(kept, remembered) {
            let Promise { term, index, .. } = remembered.unwrap_or_default();
            let why = format!(
                "orchestrator {node} recorded that this node acknowledged log entry {index} in term {term}, but this \
                 node's disk holds only entry {} in term {}: the disk was rolled back to an earlier state",
                kept.index, kept.term
            );
            self.0.verdict.send_replace(Some(why.clone()));
            return Err(Failure::retry(why));
        }
        consulted.insert(node);
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Interprets a `GetPromise` reply. No response is an error, since the peer may remember anything.
fn interpret_reply(answer: Result<Option<Promise>, Failure>) -> Result<Option<Promise>, Failure> {
    match answer {
        // An older program that does not know this call.
        Err(failure) if failure.code == Code::Invalid => Ok(None),
        answer => answer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unanswered_promise_query_is_an_error() {
        assert!(interpret_reply(Err(Failure::retry("nobody there"))).is_err());
        assert_eq!(interpret_reply(Err(Failure::invalid("what is this?"))), Ok(None));
        let promise = Promise::default();
        assert_eq!(interpret_reply(Ok(Some(promise))), Ok(Some(promise)));
    }
}
