//! Deterministic time and randomness.

use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use env::{Clock, Rng};
use protocol::time::UnixMillis;

/// A clock that moves only when a test sets it or a task sleeps. A sleep advances it and returns at once.
#[derive(Default)]
pub struct FakeClock {
    /// The wall clock.
    pub wall_ms: AtomicU64,
    /// The monotonic clock.
    pub monotonic_ms: AtomicU64,
}

impl FakeClock {
    /// Starts at this wall time.
    pub fn at(wall_ms: u64) -> Self {
        Self { wall_ms: wall_ms.into(), ..Self::default() }
    }

    /// Advances both the wall clock and the monotonic clock.
    pub fn advance_ms(&self, ms: u64) {
        self.wall_ms.fetch_add(ms, SeqCst);
        self.monotonic_ms.fetch_add(ms, SeqCst);
    }
}

#[env::boxed]
impl Clock for FakeClock {
    fn now(&self) -> UnixMillis {
        UnixMillis(self.wall_ms.load(SeqCst))
    }
    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.monotonic_ms.load(SeqCst))
    }
    async fn sleep(&self, duration: Duration) {
        self.advance_ms(duration.as_millis() as u64);
        tokio::task::yield_now().await;
    }
}

/// Different bytes each time, the same in every run.
#[derive(Default)]
pub struct CountingRng(pub AtomicU64);

impl Rng for CountingRng {
    fn fill(&self, bytes: &mut [u8]) {
        let number = self.0.fetch_add(1, SeqCst);
        blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(bytes);
    }
}
