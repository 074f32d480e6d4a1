//! Linearizable read barrier; concurrent callers share one round trip.
//!
//! Invariant: a caller only uses a round trip that started after its call, and so sees all earlier commits. One round
//! trip is in flight at a time, so many callers do not cause many heartbeats.

use std::sync::atomic::{AtomicU64, Ordering};

use protocol::failure::Failure;
use tokio::sync::Mutex;

/// The barrier's sequence numbers.
#[derive(Debug, Default)]
pub struct Syncs {
    /// The latest round trip that started.
    begun: AtomicU64,
    /// The latest round trip that succeeded. Locked while one is in flight.
    succeeded: Mutex<u64>,
}

impl Syncs {
    /// Makes a round trip, unless one that started after this call has succeeded meanwhile.
    pub async fn join<L, F>(&self, round_trip: L) -> Result<(), Failure>
    where
        L: FnOnce() -> F,
        F: Future<Output = Result<(), Failure>>,
    {
        let on_arrival = self.begun.load(Ordering::SeqCst);
        let mut succeeded = self.succeeded.lock().await;
        if *succeeded > on_arrival {
            probe::sometimes("a look at the leader is shared");
            return Ok(());
        }
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        round_trip().await?;
        *succeeded = number;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
