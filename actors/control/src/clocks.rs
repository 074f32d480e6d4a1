//! Estimates the time from several clocks, some of which may be wrong.
//!
//! Invariant: timestamps and expiry use only a clock that a majority of the orchestrators agrees with. Peers report
//! their own clocks, and the local monotonic clock extrapolates between reports.

use std::{collections::BTreeMap, time::Duration};

use protocol::{ids::NodeId, limits, time::UnixMillis};

/// The time for which a reading stays valid. Voters send one with every replication message.
const READING_LIFETIME: Duration = Duration::from_secs(60);

/// The latest readings of the other orchestrators' clocks.
#[derive(Debug, Clone, Default)]
pub struct PeerClocks {
    readings: BTreeMap<NodeId, RemoteReading>,
    /// The majority time that the leader reported.
    leader_majority: Option<RemoteReading>,
}

/// A reading of a remote clock.
#[derive(Debug, Clone, Copy)]
struct RemoteReading {
    time: UnixMillis,
    /// The local monotonic time at which it arrived.
    received_at: Duration,
}

impl RemoteReading {
    /// Extrapolates the reading to `now`, unless it is stale.
    fn extrapolated_to(&self, now: Duration) -> Option<UnixMillis> {
        let elapsed = now.checked_sub(self.received_at).filter(|elapsed| *elapsed <= READING_LIFETIME)?;
        Some(UnixMillis(self.time.0.saturating_add(elapsed.as_millis() as u64)))
    }
}

impl PeerClocks {
    /// Records a reading that a peer reported of its own clock.
    pub fn record_reading(&mut self, node: NodeId, time: UnixMillis, received_at: Duration) {
        self.readings.insert(node, RemoteReading { time, received_at });
    }

    /// Records the majority time reported by the leader, which has readings of all clocks.
    pub fn record_majority(&mut self, time: UnixMillis, received_at: Duration) {
        self.leader_majority = Some(RemoteReading { time, received_at });
    }

    /// A time on which a majority of this node and the `others` agrees. The local time `own_time` is preferred.
    pub fn majority_time(&self, others: &[NodeId], own_time: UnixMillis, now: Duration) -> Option<UnixMillis> {
        let mut times = vec![own_time];
        times.extend(others.iter().filter_map(|node| self.readings.get(node)?.extrapolated_to(now)));
        times.retain(|time| time.0 >= limits::CLOCK_MS_MIN);

        // This is more than half of all nodes, which are the `others` and this one.
        let majority = others.len().div_ceil(2) + 1;
        let agreeing = |time: UnixMillis| times.iter().filter(|other| !disagree(time, **other)).count();
        times.iter().copied().find(|time| agreeing(*time) >= majority)
    }

    /// The majority time from this node's readings, or else the one that the leader reported.
    pub fn agreed_time(&self, others: &[NodeId], own_time: UnixMillis, now: Duration) -> Option<UnixMillis> {
        self.majority_time(others, own_time, now).or_else(|| self.leader_majority?.extrapolated_to(now))
    }
}

/// Whether two clocks disagree.
pub fn disagree(one: UnixMillis, other: UnixMillis) -> bool {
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
    fn clocks(times: &[u64]) -> PeerClocks {
        let mut clocks = PeerClocks::default();
        let shown = nodes(times.len() as u8).into_iter().zip(times);
        for (node, time) in shown {
            clocks.record_reading(node, UnixMillis(*time), AT);
        }
        clocks
    }

    #[test]
    fn wrong_clock_is_outvoted() {
        let others = nodes(2);
        let right = clocks(&[NOW.0 + 1000, NOW.0 + YEARS]);
        assert_eq!(right.majority_time(&others, NOW, AT), Some(NOW));
        let ahead = UnixMillis(NOW.0 + YEARS);
        let wrong = clocks(&[NOW.0 + 1000, NOW.0]);
        assert_eq!(wrong.majority_time(&others, ahead, AT), Some(UnixMillis(NOW.0 + 1000)));
        // The reading advances with the monotonic clock.
        let later = AT + Duration::from_secs(30);
        assert_eq!(wrong.majority_time(&others, ahead, later), Some(UnixMillis(NOW.0 + 31_000)));
    }

    #[test]
    fn time_is_unknown_without_a_majority() {
        let others = nodes(2);
        assert_eq!(clocks(&[]).majority_time(&others, NOW, AT), None);
        assert_eq!(clocks(&[NOW.0 + YEARS, NOW.0 - YEARS / 100]).majority_time(&others, NOW, AT), None);
        let old = clocks(&[NOW.0, NOW.0]);
        assert_eq!(old.majority_time(&others, UnixMillis(NOW.0 + 61_000), AT + Duration::from_secs(61)), None);
        // Two are no majority of four, and three are.
        let four = nodes(3);
        assert_eq!(clocks(&[NOW.0, NOW.0 + YEARS, NOW.0 + YEARS]).majority_time(&four, NOW, AT), None);
        assert_eq!(clocks(&[NOW.0, NOW.0, NOW.0 + YEARS]).majority_time(&four, NOW, AT), Some(NOW));
        assert_eq!(clocks(&[]).majority_time(&[], NOW, AT), Some(NOW), "one alone goes by its own");
    }

    #[test]
    fn clocks_without_a_battery_are_no_majority() {
        assert_eq!(clocks(&[1000, 2000]).majority_time(&nodes(2), UnixMillis(3000), AT), None);
        assert_eq!(clocks(&[1000, 2000]).majority_time(&nodes(2), NOW, AT), None);
        assert_eq!(clocks(&[]).majority_time(&[], UnixMillis(3000), AT), None);
    }

    #[test]
    fn follower_falls_back_on_the_leaders_majority_time() {
        let others = nodes(4);
        let ahead = UnixMillis(NOW.0 + YEARS);
        let mut clocks = PeerClocks::default();
        assert_eq!(clocks.agreed_time(&others, ahead, AT), None);
        clocks.record_majority(NOW, AT);
        assert_eq!(clocks.agreed_time(&others, ahead, AT), Some(NOW));
        assert!(disagree(NOW, ahead) && !disagree(NOW, UnixMillis(NOW.0 + limits::CLOCKS_APART_MS_MAX)));
        assert_eq!(clocks.agreed_time(&others, ahead, AT + READING_LIFETIME * 2), None);
    }
}
