//! Estimates the time from several clocks, some of which may be wrong.
//!
//! Invariant: timestamps and expiry use only a clock that a majority of the orchestrators agrees with. Peers report
//! their own clocks, and the local monotonic clock extrapolates between reports.

use std::{collections::BTreeMap, time::Duration};

use protocol::{ids::NodeId, limits, time::UnixMillis};

/// The time for which a reading stays valid. Voters send one with every replication message.
const FRESH: Duration = Duration::from_secs(60);

/// The latest readings of the other orchestrators' clocks.
#[derive(Debug, Clone, Default)]
pub struct Clocks {
    readings: BTreeMap<NodeId, Shown>,
    /// The majority time that the leader reported.
    reported: Option<Shown>,
}

/// A reading of a remote clock.
#[derive(Debug, Clone, Copy)]
struct Shown {
    time: UnixMillis,
    /// The local monotonic time at which it arrived.
    at: Duration,
}

impl Shown {
    /// Extrapolates the reading to `now`, unless it is stale.
    fn by(&self, now: Duration) -> Option<UnixMillis> {
        let elapsed = now.checked_sub(self.at).filter(|elapsed| *elapsed <= FRESH)?;
        Some(UnixMillis(self.time.0.saturating_add(elapsed.as_millis() as u64)))
    }
}

impl Clocks {
    /// Records a reading that a peer reported of its own clock.
    pub fn note(&mut self, node: NodeId, time: UnixMillis, received_at: Duration) {
        self.readings.insert(node, Shown { time, at: received_at });
    }

    /// Records the majority time reported by the leader, which has readings of all clocks.
    pub fn record_majority(&mut self, time: UnixMillis, received_at: Duration) {
        self.reported = Some(Shown { time, at: received_at });
    }

    /// A time on which a majority of this node and the `others` agrees. The local time `own_time` is preferred.
    pub fn majority(&self, others: &[NodeId], own_time: UnixMillis, now: Duration) -> Option<UnixMillis> {
        let mut times = vec![own_time];
        times.extend(others.iter().filter_map(|node| self.readings.get(node)?.by(now)));
        times.retain(|time| time.0 >= limits::CLOCK_MS_MIN);

        // This is more than half of all nodes, which are the `others` and this one.
        let majority = others.len().div_ceil(2) + 1;
        let agreeing = |time: UnixMillis| times.iter().filter(|other| !are_apart(time, **other)).count();
        times.iter().copied().find(|time| agreeing(*time) >= majority)
    }

    /// The majority time from this node's readings, or else the one that the leader reported.
    pub fn time(&self, others: &[NodeId], own_time: UnixMillis, now: Duration) -> Option<UnixMillis> {
        self.majority(others, own_time, now).or_else(|| self.reported?.by(now))
    }
}

/// Whether two clocks disagree.
pub fn are_apart(one: UnixMillis, other: UnixMillis) -> bool {
    one.0.abs_diff(other.0) > limits::CLOCKS_APART_MS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMillis = UnixMillis(limits::CLOCK_MS_MIN + 1_000_000_000);
    const YEARS: u64 = 10 * 365 * 86_400_000;
    const AT: Duration = Duration::from_secs(1000);

    fn nodes(count: u8) -> Vec<NodeId> {
        (0..count).map(|number| NodeId([number; 16])).collect()
    }

    /// Readings of the other clocks, all taken at `AT`.
    fn clocks(times: &[u64]) -> Clocks {
        let mut clocks = Clocks::default();
        let shown = nodes(times.len() as u8).into_iter().zip(times);
        for (node, time) in shown {
            clocks.note(node, UnixMillis(*time), AT);
        }
        clocks
    }

    #[test]
    fn wrong_clock_is_outvoted() {
        let others = nodes(2);
        let right = clocks(&[NOW.0 + 1000, NOW.0 + YEARS]);
        assert_eq!(right.majority(&others, NOW, AT), Some(NOW));
        let ahead = UnixMillis(NOW.0 + YEARS);
        let wrong = clocks(&[NOW.0 + 1000, NOW.0]);
        assert_eq!(wrong.majority(&others, ahead, AT), Some(UnixMillis(NOW.0 + 1000)));
        // The reading advances with the monotonic clock.
        let later = AT + Duration::from_secs(30);
        assert_eq!(wrong.majority(&others, ahead, later), Some(UnixMillis(NOW.0 + 31_000)));
    }

    #[test]
    fn time_is_unknown_without_a_majority() {
        let others = nodes(2);
        assert_eq!(clocks(&[]).majority(&others, NOW, AT), None);
        assert_eq!(clocks(&[NOW.0 + YEARS, NOW.0 - YEARS / 100]).majority(&others, NOW, AT), None);
        let old = clocks(&[NOW.0, NOW.0]);
        assert_eq!(old.majority(&others, UnixMillis(NOW.0 + 61_000), AT + Duration::from_secs(61)), None);
        // Two are no majority of four, and three are.
        let four = nodes(3);
        assert_eq!(clocks(&[NOW.0, NOW.0 + YEARS, NOW.0 + YEARS]).majority(&four, NOW, AT), None);
        assert_eq!(clocks(&[NOW.0, NOW.0, NOW.0 + YEARS]).majority(&four, NOW, AT), Some(NOW));
        assert_eq!(clocks(&[]).majority(&[], NOW, AT), Some(NOW), "one alone goes by its own");
    }

    #[test]
    fn clocks_without_a_battery_are_no_majority() {
        assert_eq!(clocks(&[1000, 2000]).majority(&nodes(2), UnixMillis(3000), AT), None);
        assert_eq!(clocks(&[1000, 2000]).majority(&nodes(2), NOW, AT), None);
        assert_eq!(clocks(&[]).majority(&[], UnixMillis(3000), AT), None);
    }

    #[test]
    fn follower_falls_back_on_the_leaders_majority_time() {
        let others = nodes(4);
        let ahead = UnixMillis(NOW.0 + YEARS);
        let mut clocks = Clocks::default();
        assert_eq!(clocks.time(&others, ahead, AT), None);
        clocks.record_majority(NOW, AT);
        assert_eq!(clocks.time(&others, ahead, AT), Some(NOW));
        assert!(are_apart(NOW, ahead) && !are_apart(NOW, UnixMillis(NOW.0 + limits::CLOCKS_APART_MS_MAX)));
        assert_eq!(clocks.time(&others, ahead, AT + FRESH * 2), None);
    }
}
