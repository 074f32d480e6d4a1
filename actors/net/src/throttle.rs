//! Paces transfers to a number of bytes per second.

use std::{sync::Arc, time::Duration};

use env::{Clock, store::Throttle};
use tokio::sync::Mutex;

/// The most credit that accrues while idle, to make up for imprecise timers.
const IDLE_CREDIT_MAX: Duration = Duration::from_millis(50);

/// The time at which more bytes may be sent. A waiter holds the mutex, so transfers take turns.
#[derive(Default)]
pub struct RatePacer(Mutex<Duration>);

impl RatePacer {
    /// Waits until `bytes` may be sent at `rate` bytes per second.
    pub async fn admit(&self, clock: &dyn Clock, bytes: usize, rate: u64) {
        let mut free_at = self.0.lock().await;
        let now = clock.monotonic();
        let duration = Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
        *free_at = now.saturating_sub(IDLE_CREDIT_MAX).max(*free_at) + duration;
        if let Some(wait) = free_at.checked_sub(now) {
            clock.sleep(wait).await;
        }
    }
}

/// A limit that does not depend on the time of day.
pub struct FixedRate {
    clock: Arc<dyn Clock>,
    rate: u64,
    pacer: RatePacer,
}

impl FixedRate {
    /// A limit of `rate` bytes per second.
    pub fn new(clock: Arc<dyn Clock>, rate: u64) -> Self {
        Self { clock, rate, pacer: RatePacer::default() }
    }
}

#[env::boxed]
impl Throttle for FixedRate {
    async fn admit(&self, bytes: usize) {
        self.pacer.admit(&*self.clock, bytes, self.rate).await;
    }
}
