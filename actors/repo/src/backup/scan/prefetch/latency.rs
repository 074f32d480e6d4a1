//! Decides whether the file system is slow enough for prefetching.
//!
//! Handing an entry from one thread to another costs more than a call that the kernel answers from memory. A score
//! weighs the time that prefetching would save on slow calls against the time that it would add to fast ones.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use env::{
    Clock,
    files::{Directory, Names},
};

/// A call that takes this long has waited for a disk or a server.
const SLOW_CALL: Duration = Duration::from_micros(100);
/// A listing may take as long again for each time that it has so many names.
const NAMES_PER_CALL: usize = 32;
/// An upper estimate of the cost of prefetching one entry. A slow call adds its duration to the score in this unit,
/// and a fast call subtracts 1.
const HANDOVER_COST: Duration = Duration::from_micros(20);
/// The most that one call adds, so that a thread that was preempted does not start the prefetcher.
const POINTS_MAX: u32 = 50;
/// The score at which prefetching starts. It stops at 0.
const START_SCORE: u32 = 8 * POINTS_MAX;
/// The highest score, and so the most fast calls before prefetching stops.
const SCORE_MAX: u32 = 4096;

/// The score of the recent calls of the walk and its prefetcher.
pub struct LatencyScore {
    clock: Arc<dyn Clock>,
    score: AtomicU32,
}

impl LatencyScore {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, score: AtomicU32::new(0) }
    }

    /// Makes one file system call, and records its duration.
    pub fn time_call<T>(&self, call: impl FnOnce() -> T) -> T {
        let started_at = self.clock.monotonic();
        let result = call();
        self.record(started_at, SLOW_CALL);
        result
    }

    /// Lists a directory of at most `count_max` names, and records the duration.
    pub fn timed_sorted_names(&self, directory: &dyn Directory, count_max: usize) -> io::Result<Names> {
        let started_at = self.clock.monotonic();
        let mut names = directory.names_up_to(count_max)?;
        let calls = u32::try_from(1 + names.len() / NAMES_PER_CALL).unwrap_or(u32::MAX);
        self.record(started_at, SLOW_CALL * calls);
        names.sort();
        Ok(names)
    }

    /// Whether prefetching should start.
    pub fn is_high(&self) -> bool {
        self.score.load(Relaxed) >= START_SCORE
    }

    /// Whether prefetching should stop.
    pub fn is_low(&self) -> bool {
        self.score.load(Relaxed) == 0
    }

    /// Raises the score if the call that started at `started_at` took at least `slow_threshold`, and lowers it
    /// otherwise. An update that is lost between two threads does no harm.
    fn record(&self, started_at: Duration, slow_threshold: Duration) {
        let elapsed = self.clock.monotonic().saturating_sub(started_at);
        let score = self.score.load(Relaxed);
        let score = if elapsed >= slow_threshold {
            score + POINTS_MAX.min(elapsed.div_duration_f32(HANDOVER_COST) as u32)
        } else {
            score.saturating_sub(1)
        };
        self.score.store(score.min(SCORE_MAX), Relaxed);
    }
}
