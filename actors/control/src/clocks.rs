//! Estimates the time from several clocks, some of which may be wrong.
//!
//! Invariant: a clock that no majority of the orchestrators agrees with dates nothing and
//! ends nothing. Others' clocks are known by their own word; between two of them the
//! monotonic clock says how far they have gone.

use std::{collections::BTreeMap, time::Duration};

use protocol::{ids::NodeId, limits, time::UnixMillis};

/// How long another's word counts. Voters say it with each message of replication.
const FRESH: Duration = Duration::from_secs(60);

/// What an orchestrator knows of the others' clocks.
#[derive(Debug, Clone, Default)]
pub struct Clocks {
    shown: BTreeMap<NodeId, Shown>,
    /// What the leader said of them all.
    told: Option<Shown>,
}

/// What a clock showed.
#[derive(Debug, Clone, Copy)]
struct Shown {
    time: UnixMillis,
    /// When, by this node's monotonic clock.
    at: Duration,
}

impl Shown {
    /// What it shows by now, unless that was too long ago.
    fn by(&self, at: Duration) -> Option<UnixMillis> {
        let since = at.checked_sub(self.at).filter(|since| *since <= FRESH)?;
        Some(UnixMillis(self.time.0.saturating_add(since.as_millis() as u64)))
    }
}

impl Clocks {
    /// Another's clock shows this, says that one.
    pub fn note(&mut self, node: NodeId, time: UnixMillis, at: Duration) {
        self.shown.insert(node, Shown { time, at });
    }

    /// A majority's clocks show this, says the leader, which hears of them all.
    pub fn tell(&mut self, time: UnixMillis, at: Duration) {
        self.told = Some(Shown { time, at });
    }

    /// What a majority of the clocks shows: this node's, if it is one of them. `others` are the
    /// other orchestrators, `own` what this one's shows.
    pub fn majority(&self, others: &[NodeId], own: UnixMillis, at: Duration) -> Option<UnixMillis> {
        let theirs = others.iter().filter_map(|node| self.shown.get(node)?.by(at));
        let shown: Vec<UnixMillis> =
            std::iter::once(own).chain(theirs).filter(|time| time.0 >= limits::CLOCK_MS_MIN).collect();
        let needed = others.len().div_ceil(2) + 1;
        let agree = |time: &UnixMillis| shown.iter().filter(|other| !are_apart(*time, **other)).count();
        shown.iter().copied().find(|time| agree(time) >= needed)
    }

    /// What time it is, as far as this node can know.
    pub fn time(&self, others: &[NodeId], own: UnixMillis, at: Duration) -> Option<UnixMillis> {
        self.majority(others, own, at).or_else(|| self.told?.by(at))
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

    /// What the others' clocks showed at `AT`.
    fn clocks(times: &[u64]) -> Clocks {
        let mut clocks = Clocks::default();
        let shown = nodes(times.len() as u8).into_iter().zip(times);
        shown.for_each(|(node, time)| clocks.note(node, UnixMillis(*time), AT));
        clocks
    }

    #[test]
    fn one_that_is_off_is_outvoted_and_goes_by_the_others() {
        let others = nodes(2);
        let right = clocks(&[NOW.0 + 1000, NOW.0 + YEARS]);
        assert_eq!(right.majority(&others, NOW, AT), Some(NOW));
        let ahead = UnixMillis(NOW.0 + YEARS);
        let wrong = clocks(&[NOW.0 + 1000, NOW.0]);
        assert_eq!(wrong.majority(&others, ahead, AT), Some(UnixMillis(NOW.0 + 1000)));
        // As that one goes on, so does what is known of it.
        let later = AT + Duration::from_secs(30);
        assert_eq!(wrong.majority(&others, ahead, later), Some(UnixMillis(NOW.0 + 31_000)));
    }

    #[test]
    fn without_a_majority_nobody_knows() {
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
    fn who_hears_one_alone_goes_by_what_that_one_hears() {
        let (others, ahead) = (nodes(4), UnixMillis(NOW.0 + YEARS));
        let mut clocks = Clocks::default();
        assert_eq!(clocks.time(&others, ahead, AT), None);
        clocks.tell(NOW, AT);
        assert_eq!(clocks.time(&others, ahead, AT), Some(NOW));
        assert!(are_apart(NOW, ahead) && !are_apart(NOW, UnixMillis(NOW.0 + limits::CLOCKS_APART_MS_MAX)));
        assert_eq!(clocks.time(&others, ahead, AT + FRESH * 2), None);
    }
}
