//! One orchestrator's own observations of a client's backups in the storage.
//!
//! Invariant: it goes by that node's monotonic clock, and by what the client has signed. No date of the ledger counts, nor
//! what time its leader says it is.

use std::time::Duration;

use protocol::ids::LeaseId;

/// After a read that got no answer.
const RETRY: Duration = Duration::from_secs(600);

/// What came of reading the commit that the ledger has as a client's newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Read {
    /// The ledger has none.
    Nothing,
    /// It is as the client has signed it, under this lease.
    Genuine(LeaseId),
    /// What the ledger has under this lease is not there, or is something else.
    Unfounded(LeaseId),
}

impl Read {
    fn lease(self) -> Option<LeaseId> {
        match self {
            Self::Nothing => None,
            Self::Genuine(lease) | Self::Unfounded(lease) => Some(lease),
        }
    }
}

/// Of one client.
#[derive(Debug, Clone, Copy)]
pub struct Sighting {
    /// The last read that the storage has answered.
    last: Read,
    /// When one was last tried, and whether it was answered.
    tried: (Duration, bool),
    /// The latest lease of a genuine commit, and when that was first seen.
    latest: (Option<LeaseId>, Duration),
}

impl Sighting {
    /// Nothing is known before this moment.
    pub fn new(now: Duration) -> Self {
        Self { last: Read::Nothing, tried: (now, true), latest: (None, now) }
    }

    /// From when on to read the newest commit, which the ledger has under this lease: after a `wait`, sooner if the
    /// storage has not answered, and before all others if it may end a concern.
    pub fn due(&self, newest: Option<LeaseId>, overdue: Option<Duration>, wait: Duration) -> Duration {
        let may_end = newest != self.last.lease() && (self.is_unfounded() || self.is_late(overdue));
        match self.tried {
            (at, false) => at + wait.min(RETRY),
            _ if may_end => Duration::ZERO,
            (at, true) => at + wait,
        }
    }

    /// Notes a read; none, if the storage has not answered.
    pub fn note(&mut self, read: Option<Read>, now: Duration) {
        (self.last, self.tried) = (read.unwrap_or(self.last), (now, read.is_some()));
        if matches!(self.last, Read::Genuine(lease) if Some(lease) > self.latest.0) {
            self.latest = (self.last.lease(), now);
        }
    }

    /// Whether the ledger has a newest snapshot that the storage does not bear out.
    pub fn is_unfounded(&self) -> bool {
        matches!(self.last, Read::Unfounded(_))
    }

    /// Whether it was tried in vain, for longer than so, to see a new commit. A leader chooses where one is said to lie:
    /// a storage that does not answer is no excuse.
    pub fn is_late(&self, overdue: Option<Duration>) -> bool {
        overdue.is_some_and(|overdue| self.tried.0.saturating_sub(self.latest.1) > overdue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hours of a week in which a client is late that may be 36 hours old, if this is read of it in each.
    fn late_hours(read: impl Fn(u64) -> Read) -> Vec<u64> {
        late_hours_if(|_| true, read)
    }

    fn late_hours_if(answers: impl Fn(u64) -> bool, read: impl Fn(u64) -> Read) -> Vec<u64> {
        let hours = |hours: u64| Duration::from_secs(hours * 3600);
        let (mut sighting, overdue) = (Sighting::new(hours(0)), Some(hours(36)));
        let mut look = |hour: u64| {
            if sighting.due(read(hour).lease(), overdue, hours(18)) <= hours(hour) {
                sighting.note(answers(hour).then(|| read(hour)), hours(hour));
            }
            sighting.is_late(overdue)
        };
        (0..168).filter(|hour| look(*hour)).collect()
    }

    fn lease(index: u64) -> LeaseId {
        LeaseId { incarnation: 1, index }
    }

    #[test]
    fn only_a_later_commit_that_the_client_has_signed_ends_being_late() {
        assert_eq!(late_hours(|hour| Read::Genuine(lease(hour / 24))), []);
        let from = |first: u64| (first..168).collect::<Vec<_>>();
        assert_eq!(late_hours(|_| Read::Nothing), from(54));
        assert_eq!(late_hours(|_| Read::Genuine(lease(1))), from(72), "however it is dated");
        assert_eq!(late_hours(|hour| Read::Genuine(lease(200 - hour))), from(72), "older ones");
        assert_eq!(late_hours(|hour| Read::Unfounded(lease(hour))), from(37), "made up");
        let returns = late_hours(|hour| Read::Genuine(lease(if hour < 100 { 1 } else { hour })));
        assert_eq!(returns, (72..100).collect::<Vec<_>>());
        let daily = |hour| Read::Genuine(lease(hour / 24));
        assert_eq!(late_hours_if(|hour| hour % 18 != 0, daily), [], "a storage that fails now and then");
        assert_eq!(late_hours_if(|_| false, daily), from(37), "and one that never answers");
    }
}
