//! Tracks and limits the handshakes in progress.
//!
//! A stalled handshake only occupies a slot until the timeout, so slots are the resource to share fairly.
//!
//! Invariant: under load, only a caller with a validated address gets a slot; callers cannot lock out those from other
//! networks (`control::network::slots`); and some slots are reserved for the addresses of orchestrators.
//!
//! An attacker can still delay callers that share its address, delay all but orchestrators if it has more networks than
//! there are slots, and consume CPU time.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use control::network::slots::ConnectionSlots;
use protocol::limits;
use quinn::Connection;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Enough for a few round trips with some packet loss.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The handshakes that are under way. Clones share them.
#[derive(Clone)]
pub struct HandshakePool {
    /// The number of used slots from which addresses are validated, so that a spoofed flood takes no more.
    validation_threshold: usize,
    /// Eviction drops the slot's sender, which cancels its handshake.
    slots: Arc<Mutex<ConnectionSlots<oneshot::Sender<()>>>>,
    peer_permits: Arc<Semaphore>,
}

/// An admitted handshake.
pub(super) struct AdmittedHandshake {
    incoming: quinn::Incoming,
    permit: HandshakePermit,
}

enum HandshakePermit {
    /// A slot from the shared pool.
    Shared(HandshakeSlot),
    /// A slot reserved for orchestrators.
    Peer(#[expect(dead_code, reason = "given back when it is dropped")] OwnedSemaphorePermit),
}

struct HandshakeSlot {
    handshakes: HandshakePool,
    number: u64,
    evicted: oneshot::Receiver<()>,
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.handshakes.slots().release(self.number);
    }
}

impl HandshakePool {
    /// Creates a pool with this many shared slots. An orchestrator uses `limits::HANDSHAKES_MAX`.
    pub fn new(capacity: usize) -> Self {
        Self {
            validation_threshold: capacity / 4,
            slots: Arc::new(Mutex::new(ConnectionSlots::new(capacity))),
            peer_permits: Arc::new(Semaphore::new(limits::HANDSHAKES_OF_PEERS_MAX)),
        }
    }

    fn slots(&self) -> MutexGuard<'_, ConnectionSlots<oneshot::Sender<()>>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Admits or rejects a connection attempt. `is_peer` says whether an address belongs to an orchestrator.
    pub(super) fn admit(
        &self,
        incoming: quinn::Incoming,
        is_peer: impl Fn(SocketAddr) -> bool,
        now: Duration,
    ) -> Option<AdmittedHandshake> {
        let from = crate::canonical_address(incoming.remote_address());
        let is_crowded = self.slots().occupied_count() >= self.validation_threshold;
        if is_crowded && !incoming.remote_address_validated() {
            // It fails only for addresses that were validated.
            let _ = incoming.retry();
            return None;
        }
        if is_crowded
            && is_peer(from)
            && let Ok(permit) = self.peer_permits.clone().try_acquire_owned()
        {
            return Some(AdmittedHandshake { incoming, permit: HandshakePermit::Peer(permit) });
        }
        let Some(slot) = self.take_shared_slot(from, now) else {
            incoming.refuse();
            return None;
        };
        Some(AdmittedHandshake { incoming, permit: HandshakePermit::Shared(slot) })
    }

    fn take_shared_slot(&self, from: SocketAddr, now: Duration) -> Option<HandshakeSlot> {
        let (keep_alive, evicted) = oneshot::channel();
        let number = self.slots().acquire(keep_alive, from.ip(), now)?.number;
        Some(HandshakeSlot { handshakes: self.clone(), number, evicted })
    }
}

impl AdmittedHandshake {
    /// Completes the handshake. Returns `None` on failure, timeout or eviction.
    pub(super) async fn complete(mut self) -> Option<Connection> {
        let connecting = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.incoming);
        let evicted = async {
            match &mut self.permit {
                // This resolves only when the sender is dropped.
                HandshakePermit::Shared(slot) => drop((&mut slot.evicted).await),
                HandshakePermit::Peer(_) => std::future::pending().await,
            }
        };
        tokio::select! {
            connecting = connecting => connecting.ok()?.ok(),
            () = evicted => None,
        }
    }
}
