//! The built-in storage's connection limits: `STORAGE_CONNECTIONS_MAX`, and a few for unauthenticated peers.
//!
//! Invariant: idle connections whose last request was not authorized share a few slots, divided fairly among networks
//! (`control::network::slots`). A peer without a credential or ticket therefore cannot lock others out.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ::env::Clock;
use control::network::slots::Slots;
use protocol::limits::STORAGE_CONNECTIONS_MAX;
use repo::CancellationToken;
use tokio::sync::watch;

const UNAUTHENTICATED_MAX: usize = STORAGE_CONNECTIONS_MAX / 4;

/// All connections that are open.
pub struct Connections {
    clock: Arc<dyn Clock>,
    unauthenticated: Mutex<Slots<CancellationToken>>,
    /// The number of connections that are authorized or have a request in progress.
    others: watch::Sender<usize>,
}

/// A connection, which is counted until it is dropped.
pub struct Connection {
    all: Arc<Connections>,
    from: IpAddr,
    state: Mutex<State>,
    /// Cancelled to evict the connection.
    pub leave: CancellationToken,
}

struct State {
    /// Its unauthenticated slot, if it holds one.
    slot: Option<u64>,
    /// Whether its last request was allowed.
    is_known: bool,
}

impl Connections {
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let unauthenticated = Mutex::new(Slots::new(UNAUTHENTICATED_MAX));
        let others = watch::Sender::new(0);
        Arc::new(Self { clock, unauthenticated, others })
    }

    /// Waits until fewer than `STORAGE_CONNECTIONS_MAX` connections are authorized or have a request in progress.
    pub async fn wait_for_capacity(&self) {
        // `self` holds the sender, so the wait cannot fail.
        let _ = self.others.subscribe().wait_for(|others| *others < STORAGE_CONNECTIONS_MAX).await;
    }

    /// Registers a connection that was just accepted. Returns `None` if it gets no unauthenticated slot.
    pub fn open(self: &Arc<Self>, peer: IpAddr) -> Option<Connection> {
        let evict = CancellationToken::new();
        let state = State { slot: Some(self.take_slot(peer, &evict)?), is_known: false };
        Some(Connection { all: self.clone(), from: peer, state: Mutex::new(state), leave: evict })
    }

    /// Takes an unauthenticated slot, possibly by evicting its holder.
    fn take_slot(&self, peer: IpAddr, evict: &CancellationToken) -> Option<u64> {
        let slot = lock(&self.unauthenticated).take(evict.clone(), peer, self.clock.monotonic())?;
        slot.evicted.inspect(CancellationToken::cancel);
        Some(slot.number)
    }
}

impl Connection {
    /// Marks the start of a request, during which the connection cannot be evicted.
    pub fn begin(&self) {
        if let Some(number) = lock(&self.state).slot.take() {
            lock(&self.all.unauthenticated).give_back(number);
            self.all.others.send_modify(|others| *others += 1);
        }
    }

    /// Marks the end of a request. After a refusal, the connection needs an unauthenticated slot again.
    pub fn end(&self, is_allowed: bool) {
        let mut state = lock(&self.state);
        state.is_known = is_allowed;
        if !state.is_known {
            state.slot = self.all.take_slot(self.from, &self.leave);
            match state.slot {
                Some(_) => self.all.others.send_modify(|others| *others -= 1),
                None => self.leave.cancel(),
            }
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        match lock(&self.state).slot {
            Some(number) => drop(lock(&self.all.unauthenticated).give_back(number)),
            None => self.all.others.send_modify(|others| *others -= 1),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
