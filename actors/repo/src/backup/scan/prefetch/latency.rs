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
    files::{Directory, Names, SourceFile},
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
/// Few workers suffice until slow calls outweigh the files that the system fetches in the background by this many.
const FETCH_LEAD_INITIAL: u32 = 128;
const FETCH_LEAD_MAX: u32 = 1024;
/// The weight of a slow call against such a file. A server makes at least one call for each file slow.
const SLOW_CALL_WEIGHT: u32 = 2;

/// The score of the recent calls of the walk and its prefetcher.
pub struct LatencyScore {
    clock: Arc<dyn Clock>,
    score: AtomicU32,
    fetch_lead: AtomicU32,
}

impl LatencyScore {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, score: AtomicU32::new(0), fetch_lead: AtomicU32::new(FETCH_LEAD_INITIAL) }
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

    /// Has the system fetch the start of a file. A fast disk answers within `SLOW_CALL`, and a fetched file at once, so
    /// the score rises for each file that was not in memory.
    pub fn start_fetching(&self, file: &dyn SourceFile, len: u64) {
        if file.start_fetching(len) {
            self.score.store(SCORE_MAX.min(self.score.load(Relaxed) + POINTS_MAX), Relaxed);
            self.fetch_lead.store(FETCH_LEAD_MAX.min(self.fetch_lead.load(Relaxed) + 1), Relaxed);
        }
    }

    /// Whether the workers mostly wait in their calls, so that it takes many to keep the file system busy.
    pub fn needs_many_workers(&self) -> bool {
        self.fetch_lead.load(Relaxed) == 0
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
            self.fetch_lead.store(self.fetch_lead.load(Relaxed).saturating_sub(SLOW_CALL_WEIGHT), Relaxed);
            score + POINTS_MAX.min(elapsed.div_duration_f32(HANDOVER_COST) as u32)
        } else {
            score.saturating_sub(1)
        };
        self.score.store(score.min(SCORE_MAX), Relaxed);
    }
}
