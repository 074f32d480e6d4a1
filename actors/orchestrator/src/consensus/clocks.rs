//! Cluster time, derived from the clock readings that voters attach to replication messages.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_net::PeerDialer;
use control::clocks::{self, disagree};
use env::Env;
use protocol::{failure::Failure, ids::NodeId, time::UnixMillis};

/// This node's clock, and what it knows of the others'. Clones share it.
#[derive(Clone)]
pub struct VoterClocks {
    env: Env,
    peers: PeerDialer,
    readings: Arc<Mutex<clocks::PeerClocks>>,
}

impl VoterClocks {
    /// Knows of no other clock yet.
    pub fn new(env: &Env, peers: &PeerDialer) -> Self {
        Self { env: env.clone(), peers: peers.clone(), readings: Arc::default() }
    }

    /// The local clock's time, which may be wrong.
    pub fn local_time(&self) -> UnixMillis {
        self.env.clock.now()
    }

    pub async fn sleep(&self, duration: Duration) {
        self.env.clock.sleep(duration).await;
    }

    /// Records a peer's clock reading.
    pub fn record_reading(&self, node: NodeId, time: UnixMillis) {
        let now = self.env.clock.monotonic();
        self.with_readings(|readings| readings.record_reading(node, time, now));
    }

    /// Records the majority time that the leader reports.
    pub fn record_majority(&self, time: UnixMillis) {
        let now = self.env.clock.monotonic();
        self.with_readings(|readings| readings.record_majority(time, now));
    }

    /// The time that a majority agrees on, from the peers' own readings.
    pub fn majority_time(&self) -> Option<UnixMillis> {
        let peer_ids = self.peer_ids();
        let now = self.env.clock.monotonic();
        self.with_readings(|readings| readings.majority_time(&peer_ids, self.local_time(), now))
    }

    /// This node's best estimate of cluster time.
    pub fn agreed_time(&self) -> Option<UnixMillis> {
        let peer_ids = self.peer_ids();
        let now = self.env.clock.monotonic();
        self.with_readings(|readings| readings.agreed_time(&peer_ids, self.local_time(), now))
    }

    /// Fails if the local clock disagrees with cluster time.
    pub fn check_local_clock(&self) -> Result<(), Failure> {
        let local_time = self.local_time();
        match self.agreed_time().filter(|time| disagree(local_time, *time)) {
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

    fn peer_ids(&self) -> Vec<NodeId> {
        self.peers.others().iter().map(|other| other.id()).collect()
    }

    fn with_readings<T>(&self, access: impl FnOnce(&mut clocks::PeerClocks) -> T) -> T {
        access(&mut self.readings.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
