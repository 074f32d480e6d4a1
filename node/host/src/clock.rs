//! Time and randomness, from the operating system.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ::env::{Clock, Rng};
use protocol::time::UnixMillis;

/// The machine's clocks and tokio's timers.
#[derive(Debug)]
pub struct SystemClock {
    start: Instant,
}

impl SystemClock {
    /// A clock whose monotonic time starts now.
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    pub fn new() -> Self {
        Self { start: Instant::now() }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

#[env::boxed]
impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    fn now(&self) -> UnixMillis {
        // A clock before 1970 reads as 1970, which a comparison with other clocks then shows to be wrong.
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        UnixMillis(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }

    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

/// The kernel's random number generator.
#[derive(Debug, Clone, Copy)]
pub struct OsRandom;

impl Rng for OsRandom {
    fn fill(&self, bytes: &mut [u8]) {
        if let Err(error) = getrandom::fill(bytes) {
            // No key may be made without real randomness. The process aborts, because a panic could be caught.
            tracing::error!(%error, "cannot get random bytes from the kernel; stopping");
            std::process::abort();
        }
    }
}
