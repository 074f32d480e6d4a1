//! The share of a backup or restore that is done, and the time that it still needs. Both are only displayed.

use std::{collections::VecDeque, time::Duration};

use protocol::wire::{RunningBackup, RunningRestore};

/// The speed is that of this last period, so that the estimate follows a change of the link or of its limit.
const RATE_WINDOW: Duration = Duration::from_secs(300);
/// The least time between two samples that are kept, which bounds their number.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(15);
/// A shorter measurement says too little.
const SPAN_MIN: Duration = Duration::from_secs(3);

/// Measures the recent speed of a backup or restore.
#[derive(Debug, Clone, Default)]
pub struct RateWindow {
    /// Times and the bytes done by then, oldest first.
    samples: VecDeque<(Duration, u64)>,
}

impl RateWindow {
    /// Adds a sample, and returns the bytes per second. A wait starts the measurement anew, because its length says
    /// nothing about the speed afterwards.
    pub fn measure(&mut self, now: Duration, done: u64, is_waiting: bool) -> Option<u64> {
        if is_waiting {
            self.samples.clear();
            return None;
        }
        if self.samples.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= SAMPLE_INTERVAL) {
            self.samples.push_back((now, done));
        }
        while self.samples.front().is_some_and(|(at, _)| now.saturating_sub(*at) > RATE_WINDOW) {
            self.samples.pop_front();
        }

        let (since, done_then) = *self.samples.front()?;
        let span = now.saturating_sub(since);
        (span >= SPAN_MIN).then(|| (done.saturating_sub(done_then) as f64 / span.as_secs_f64()) as u64)
    }
}

/// The position of a backup or restore that has not outgrown its expected total.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProgressEstimate {
    /// The share that is done, from 0 to 99.
    pub percent: u64,
    /// The expected size of all files.
    pub bytes_expected: u64,
    /// The time left, unless the run waits or its speed is unknown.
    pub ms_left: Option<u64>,
}

impl ProgressEstimate {
    /// Returns `None` without a total, and once the run has reached it.
    pub fn new(done: u64, expected: Option<u64>, bytes_per_sec: Option<u64>) -> Option<Self> {
        let bytes_expected = expected.filter(|expected| *expected > done)?;
        let percent = (u128::from(done) * 100 / u128::from(bytes_expected)) as u64;
        let secs_left = bytes_per_sec.filter(|rate| *rate > 0).map(|rate| (bytes_expected - done).div_ceil(rate));
        Some(Self { percent, bytes_expected, ms_left: secs_left.map(|secs| secs.saturating_mul(1000)) })
    }

    /// That of a backup that advances at this rate.
    pub fn of_backup(backup: &RunningBackup, bytes_per_sec: Option<u64>) -> Option<Self> {
        // The length of a wait is unknown, so a backup that waits has no time left to show.
        let bytes_per_sec = if backup.waits.is_none() { bytes_per_sec } else { None };
        Self::new(backup.bytes, backup.bytes_expected, bytes_per_sec)
    }

    /// That of a restore.
    pub fn of_restore(restore: &RunningRestore) -> Option<Self> {
        Self::new(restore.bytes, restore.bytes_expected, restore.bytes_per_sec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_follows_the_last_five_minutes_and_forgets_a_wait() {
        let mut window = RateWindow::default();
        let mut done = 0;
        let mut run = |seconds: std::ops::Range<u64>, rate: u64, is_waiting: bool| {
            let mut measured = None;
            for second in seconds {
                done += rate;
                measured = window.measure(Duration::from_secs(second), done, is_waiting);
                assert!(window.samples.len() <= 21);
            }
            measured
        };
        assert_eq!(run(0..2, 1000, false), None);
        assert_eq!(run(2..3600, 1000, false), Some(1000));
        assert_eq!(run(3600..3901, 10, false), Some(10));
        assert_eq!(run(3901..4000, 0, true), None);
        assert_eq!(run(4000..4005, 500, false), Some(500));
    }

    #[test]
    fn completion_promises_nothing_that_is_unknown() {
        let of = |done, expected, rate| ProgressEstimate::new(done, expected, rate).map(|it| (it.percent, it.ms_left));
        assert_eq!(of(100, Some(400), Some(10)), Some((25, Some(30_000))));
        assert_eq!(of(100, Some(400), Some(0)), Some((25, None)));
        assert_eq!(of(u64::MAX - 1, Some(u64::MAX), None), Some((99, None)));
        assert_eq!(of(0, Some(u64::MAX), Some(1)), Some((0, Some(u64::MAX))));
        assert_eq!([of(400, Some(400), Some(10)), of(100, None, Some(10))], [None, None]);
    }
}
