//! Linearizable read barrier; concurrent callers share one round trip.
//!
//! Invariant: a caller only uses a round trip that started after its call, and so sees all earlier commits. One round
//! trip is in flight at a time, so many callers do not cause many heartbeats.

use std::sync::atomic::{AtomicU64, Ordering};

use protocol::failure::Failure;
use tokio::sync::Mutex;

/// The barrier's sequence numbers.
#[derive(Debug, Default)]
pub struct ReadBarrier {
    /// The latest round trip that started.
    last_started: AtomicU64,
    /// The latest round trip that succeeded. Locked while one is in flight.
    last_succeeded: Mutex<u64>,
}

impl ReadBarrier {
    /// Makes a round trip, unless one that started after this call has succeeded meanwhile.
    pub async fn share_round_trip<L, F>(&self, round_trip: L) -> Result<(), Failure>
    where
        L: FnOnce() -> F,
        F: Future<Output = Result<(), Failure>>,
    {
        let on_arrival = self.last_started.load(Ordering::SeqCst);
        let mut succeeded = self.last_succeeded.lock().await;
        if *succeeded > on_arrival {
            probe::sometimes("a look at the leader is shared");
            return Ok(());
        }
        let number = self.last_started.fetch_add(1, Ordering::SeqCst) + 1;
        round_trip().await?;
        *succeeded = number;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
