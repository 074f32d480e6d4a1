//! Exponential backoff: a delay that doubles up to a limit.
//!
//! It only computes delays. The caller counts the failures, adds any jitter, and sleeps.

use std::time::Duration;

/// A series of delays, each twice as long as the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
}

impl Backoff {
    /// Delays that start at `first`. None exceeds `max`, not even the first.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// Delays without a limit, for a caller that bounds its attempts or its total time.
    pub const fn uncapped(first: Duration) -> Self {
        Self::new(first, Duration::MAX)
    }

    /// The first delay, doubled so many times.
    pub fn delay(self, doublings: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(doublings)).min(self.max)
    }

    /// The delay that follows `previous`. The first delay follows zero.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.first).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit() {
        let backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(30));
        let mut previous = Duration::ZERO;
        for (doublings, seconds) in [(0, 5), (1, 10), (2, 20), (3, 30), (u32::MAX, 30)] {
            let expected = Duration::from_secs(seconds);
            assert_eq!(backoff.delay(doublings), expected);
            assert_eq!(backoff.after(previous), expected);
            previous = expected;
        }
    }

    #[test]
    fn uncapped_delays_do_not_overflow() {
        let backoff = Backoff::uncapped(Duration::MAX);
        assert_eq!(backoff.delay(u32::MAX), Duration::MAX);
        assert_eq!(backoff.after(Duration::MAX), Duration::MAX);
    }
}
