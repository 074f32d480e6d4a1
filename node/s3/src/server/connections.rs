//! The built-in storage's connection limits: `STORAGE_CONNECTIONS_MAX`, and a few for unauthenticated peers.
//!
//! Invariant: idle connections whose last request was not authorized share a few slots, divided fairly among networks
//! (`control::network::slots`). A peer without a credential or ticket therefore cannot lock others out.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ::env::Clock;
use control::network::slots::ConnectionSlots;
use protocol::limits::STORAGE_CONNECTIONS_MAX;
use repo::CancellationToken;
use tokio::sync::watch;

const UNAUTHENTICATED_MAX: usize = STORAGE_CONNECTIONS_MAX / 4;

/// All connections that are open.
pub struct ConnectionLimiter {
    clock: Arc<dyn Clock>,
    unauthenticated: Mutex<ConnectionSlots<CancellationToken>>,
    /// The number of connections that are authorized or have a request in progress.
    active_count: watch::Sender<usize>,
}

/// A connection, which is counted until it is dropped.
pub struct AdmittedConnection {
    limiter: Arc<ConnectionLimiter>,
    peer: IpAddr,
    state: Mutex<AdmissionState>,
    /// Cancelled to evict the connection.
    pub evict: CancellationToken,
}

struct AdmissionState {
    /// Its unauthenticated slot, if it holds one.
    slot: Option<u64>,
    /// Whether its last request was allowed.
    is_authorized: bool,
}

impl ConnectionLimiter {
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let unauthenticated = Mutex::new(ConnectionSlots::new(UNAUTHENTICATED_MAX));
        let others = watch::Sender::new(0);
        Arc::new(Self { clock, unauthenticated, active_count: others })
    }

    /// Waits until fewer than `STORAGE_CONNECTIONS_MAX` connections are authorized or have a request in progress.
    pub async fn wait_for_capacity(&self) {
        // `self` holds the sender, so the wait cannot fail.
        let _ = self.active_count.subscribe().wait_for(|others| *others < STORAGE_CONNECTIONS_MAX).await;
    }

    /// Registers a connection that was just accepted. Returns `None` if it gets no unauthenticated slot.
    pub fn admit(self: &Arc<Self>, peer: IpAddr) -> Option<AdmittedConnection> {
        let evict = CancellationToken::new();
        let state = AdmissionState { slot: Some(self.take_slot(peer, &evict)?), is_authorized: false };
        Some(AdmittedConnection { limiter: self.clone(), peer, state: Mutex::new(state), evict })
    }

    /// Takes an unauthenticated slot, possibly by evicting its holder.
    fn take_slot(&self, peer: IpAddr, evict: &CancellationToken) -> Option<u64> {
        let slot = lock(&self.unauthenticated).acquire(evict.clone(), peer, self.clock.monotonic())?;
        slot.evicted.inspect(CancellationToken::cancel);
        Some(slot.number)
    }
}

impl AdmittedConnection {
    /// Marks the start of a request, during which the connection cannot be evicted.
    pub fn begin_request(&self) {
        if let Some(number) = lock(&self.state).slot.take() {
            lock(&self.limiter.unauthenticated).release(number);
            self.limiter.active_count.send_modify(|others| *others += 1);
        }
    }

    /// Marks the end of a request. After a refusal, the connection needs an unauthenticated slot again.
    pub fn end_request(&self, is_allowed: bool) {
        let mut state = lock(&self.state);
        state.is_authorized = is_allowed;
        if !state.is_authorized {
            state.slot = self.limiter.take_slot(self.peer, &self.evict);
            match state.slot {
                Some(_) => self.limiter.active_count.send_modify(|others| *others -= 1),
                None => self.evict.cancel(),
            }
        }
    }
}

impl Drop for AdmittedConnection {
    fn drop(&mut self) {
        match lock(&self.state).slot {
            Some(number) => drop(lock(&self.limiter.unauthenticated).release(number)),
            None => self.limiter.active_count.send_modify(|others| *others -= 1),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
