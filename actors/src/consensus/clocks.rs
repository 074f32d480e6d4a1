//! Cluster time, derived from the clock readings that voters attach to replication messages.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use control::clocks::{self, are_apart};
use env::Env;
use protocol::{failure::Failure, ids::NodeId, time::UnixMillis};

use crate::net::Peers;

/// This node's clock, and what it knows of the others'. Clones share it.
#[derive(Clone)]
pub struct Clocks {
    env: Env,
    peers: Peers,
    known: Arc<Mutex<clocks::Clocks>>,
}

impl Clocks {
    /// Knows of no other clock yet.
    pub fn new(env: &Env, peers: &Peers) -> Self {
        Self { env: env.clone(), peers: peers.clone(), known: Arc::default() }
    }

    /// What this node's clock shows, right or wrong.
    pub fn own(&self) -> UnixMillis {
        self.env.clock.now()
    }

    /// Waits, by this node's.
    pub async fn sleep(&self, duration: Duration) {
        self.env.clock.sleep(duration).await;
    }

    /// Another's clock shows this, says that one.
    pub fn note(&self, node: NodeId, time: UnixMillis) {
        let at = self.env.clock.monotonic();
        self.known(|known| known.note(node, time, at));
    }

    /// A majority's clocks show this, says the leader.
    pub fn tell(&self, time: UnixMillis) {
        let at = self.env.clock.monotonic();
        self.known(|known| known.tell(time, at));
    }

    /// What a majority of the clocks shows, by their own word.
    pub fn majority(&self) -> Option<UnixMillis> {
        let (others, at) = (self.others(), self.env.clock.monotonic());
        self.known(|known| known.majority(&others, self.own(), at))
    }

    /// What time it is, as far as this node can know.
    pub fn time(&self) -> Option<UnixMillis> {
        let (others, at) = (self.others(), self.env.clock.monotonic());
        self.known(|known| known.time(&others, self.own(), at))
    }

    /// Refuses what needs a clock that is right, if this node's is not.
    pub fn check(&self) -> Result<(), Failure> {
        let own = self.own();
        match self.time().filter(|time| are_apart(own, *time)) {
            None => Ok(()),
            Some(time) => {
                probe::sometimes("an orchestrator sends clients elsewhere, since its clock is wrong");
                Err(Failure::retry(format!(
                    "this orchestrator's clock shows {own}, but the others' show {time}: use another orchestrator \
                     until the clock is corrected"
                )))
            }
        }
    }

    fn others(&self) -> Vec<NodeId> {
        self.peers.others().iter().map(|other| other.id()).collect()
    }

    fn known<T>(&self, look: impl FnOnce(&mut clocks::Clocks) -> T) -> T {
        look(&mut self.known.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
