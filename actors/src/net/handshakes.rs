//! Tracks and limits the handshakes in progress.
//!
//! A caller that begins one and does not go on costs nothing but its place, for as long as
//! an honest one may take. So places are what is fought for, and they are given fairly.
//!
//! Invariant: beyond a few, only who has shown that it receives at its address takes one;
//! nobody keeps out who comes from elsewhere (`control::network::slots`); and orchestrators have
//! places of their own, which nobody takes who is not where they are.
//!
//! What is left to an attacker: to hold up those who share his address, strangers and clients
//! if he has more networks than there are places, and what handshakes cost to compute.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use control::network::slots::Slots;
use protocol::limits;
use quinn::Connection;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// How long a handshake may take: a few round trips, some of them lost.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The handshakes that are under way. Clones share them.
#[derive(Clone)]
pub struct Handshakes {
    /// From so many on, callers must first show that they are where they say: a flood from
    /// invented addresses then takes no place.
    trusting: usize,
    /// Whoever loses a place hears of it by the end of what is kept there.
    places: Arc<Mutex<Slots<oneshot::Sender<()>>>>,
    of_peers: Arc<Semaphore>,
}

/// A handshake that may go on.
pub(super) struct Handshake {
    incoming: quinn::Incoming,
    right: Right,
}

enum Right {
    /// One of the places that all callers share.
    Shared(HandshakeSlot),
    /// One of those for orchestrators.
    Peer(#[expect(dead_code, reason = "given back when it is dropped")] OwnedSemaphorePermit),
}

struct HandshakeSlot {
    handshakes: Handshakes,
    number: u64,
    lost: oneshot::Receiver<()>,
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.handshakes.places().give_back(self.number);
    }
}

impl Handshakes {
    /// So many places for all callers; an orchestrator has `limits::HANDSHAKES_MAX`.
    pub fn new(places: usize) -> Self {
        Self {
            trusting: places / 4,
            places: Arc::new(Mutex::new(Slots::new(places))),
            of_peers: Arc::new(Semaphore::new(limits::HANDSHAKES_OF_PEERS_MAX)),
        }
    }

    fn places(&self) -> MutexGuard<'_, Slots<oneshot::Sender<()>>> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets somebody in who knocks, or turns it away. `is_peer` says whether an orchestrator
    /// is at an address.
    pub(super) fn admit(
        &self,
        incoming: quinn::Incoming,
        is_peer: impl Fn(SocketAddr) -> bool,
        now: Duration,
    ) -> Option<Handshake> {
        let from = incoming.remote_address();
        let crowded = self.places().taken() >= self.trusting;
        if crowded && !incoming.remote_address_validated() {
            // It fails only for addresses that were validated.
            let _ = incoming.retry();
            return None;
        }
        if crowded
            && is_peer(from)
            && let Ok(permit) = self.of_peers.clone().try_acquire_owned()
        {
            return Some(Handshake { incoming, right: Right::Peer(permit) });
        }
        let Some(place) = self.take(from, now) else {
            incoming.refuse();
            return None;
        };
        Some(Handshake { incoming, right: Right::Shared(place) })
    }

    fn take(&self, from: SocketAddr, now: Duration) -> Option<HandshakeSlot> {
        let (stay, lost) = oneshot::channel();
        let number = self.places().take(stay, from.ip(), now)?.number;
        Some(HandshakeSlot { handshakes: self.clone(), number, lost })
    }
}

impl Handshake {
    /// Waits for its end. None if it fails, takes too long, or loses its place.
    pub(super) async fn done(mut self) -> Option<Connection> {
        let shaken = tokio::time::timeout(TIMEOUT, self.incoming);
        let lost = async {
            match &mut self.right {
                // Nothing is ever sent.
                Right::Shared(place) => drop((&mut place.lost).await),
                Right::Peer(_) => std::future::pending().await,
            }
        };
        tokio::select! {
            shaken = shaken => shaken.ok()?.ok(),
            () = lost => None,
        }
    }
}
