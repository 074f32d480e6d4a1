//! The delay between two rounds of a periodic task.
//!
//! Delays end on whole seconds of the monotonic clock, so an idle orchestrator wakes once for all of its tasks.

use std::time::Duration;

use env::Clock;

/// Waits for the next round, which begins after at most `interval`.
pub async fn wait(clock: &dyn Clock, interval: Duration) {
    clock.sleep(aligned_delay(clock.monotonic(), interval)).await;
}

/// Shortens `interval` so that it ends on a whole second, if one lies within it.
fn aligned_delay(now: Duration, interval: Duration) -> Duration {
    let end = Duration::from_secs(now.saturating_add(interval).as_secs());
    if end > now { end - now } else { interval }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_ends_on_a_whole_second_and_is_never_longer_or_empty() {
        let cases = [(7_000, 1_000, 1_000), (7_002, 1_000, 998), (7_900, 3_000, 2_100), (7_100, 200, 200)];
        for (now, interval, expected) in cases {
            let found = aligned_delay(Duration::from_millis(now), Duration::from_millis(interval));
            assert_eq!(found, Duration::from_millis(expected), "{interval} ms from {now} ms");
        }
    }
}
