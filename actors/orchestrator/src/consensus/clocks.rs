//! Cluster time, derived from the clock readings that voters attach to replication messages.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_net::Peers;
use control::clocks::{self, are_apart};
use env::Env;
use protocol::{failure::Failure, ids::NodeId, time::UnixMillis};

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

    /// The local clock's time, which may be wrong.
    pub fn own(&self) -> UnixMillis {
        self.env.clock.now()
    }

    pub async fn sleep(&self, duration: Duration) {
        self.env.clock.sleep(duration).await;
    }

    /// Records a peer's clock reading.
    pub fn note(&self, node: NodeId, time: UnixMillis) {
        let now = self.env.clock.monotonic();
        self.known(|readings| readings.note(node, time, now));
    }

    /// Records the majority time that the leader reports.
    pub fn record_majority(&self, time: UnixMillis) {
        let now = self.env.clock.monotonic();
        self.known(|readings| readings.record_majority(time, now));
    }

    /// The time that a majority agrees on, from the peers' own readings.
    pub fn majority(&self) -> Option<UnixMillis> {
        let peer_ids = self.others();
        let now = self.env.clock.monotonic();
        self.known(|readings| readings.majority(&peer_ids, self.own(), now))
    }

    /// This node's best estimate of cluster time.
    pub fn time(&self) -> Option<UnixMillis> {
        let peer_ids = self.others();
        let now = self.env.clock.monotonic();
        self.known(|readings| readings.time(&peer_ids, self.own(), now))
    }

    /// Fails if the local clock disagrees with cluster time.
    pub fn check(&self) -> Result<(), Failure> {
        let local_time = self.own();
        match self.time().filter(|time| are_apart(local_time, *time)) {
            None => Ok(()),
            Some(time) => {
                probe::sometimes("an orchestrator sends clients elsewhere, since its clock is wrong");
                Err(Failure::retry(format!(
                    "this orchestrator's clock shows {local_time}, but the others' show {time}: use another \
                     orchestrator until the clock is corrected"
                )))
            }
        }
    }

    fn others(&self) -> Vec<NodeId> {
        self.peers.others().iter().map(|other| other.id()).collect()
    }

    fn known<T>(&self, access: impl FnOnce(&mut clocks::Clocks) -> T) -> T {
        access(&mut self.known.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
