//! What one orchestrator has seen for itself of a client's backups, in the storage.
//!
//! Invariant: it goes by that node's monotonic clock, and by what the client has signed. No date of the ledger counts, nor
//! what time its leader says it is.

use std::time::Duration;

use protocol::ids::LeaseId;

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
    /// The last read, and when that was.
    last: (Read, Duration),
    /// The latest lease of a genuine commit, and when that was first seen.
    latest: (Option<LeaseId>, Duration),
    tried: Duration,
}

impl Sighting {
    /// Nothing is known before this moment.
    pub fn new(now: Duration) -> Self {
        Self { last: (Read::Nothing, now), latest: (None, now), tried: now }
    }

    /// Whether to read the newest commit, which the ledger has under this lease: after a `wait`, and at once if it may end
    /// a concern.
    pub fn is_due(&self, newest: Option<LeaseId>, overdue: Option<Duration>, wait: Duration, now: Duration) -> bool {
        self.tried + wait <= now || newest != self.last.0.lease() && (self.is_unfounded() || self.is_late(overdue))
    }

    /// When it was last tried to read.
    pub fn tried(&self) -> Duration {
        self.tried
    }

    /// Notes a read; none, if the storage has not answered.
    pub fn note(&mut self, read: Option<Read>, now: Duration) {
        self.tried = now;
        let Some(read) = read else { return };
        self.last = (read, now);
        if matches!(read, Read::Genuine(lease) if Some(lease) > self.latest.0) {
            self.latest = (read.lease(), now);
        }
    }

    /// Whether the ledger has a newest snapshot that the storage does not bear out.
    pub fn is_unfounded(&self) -> bool {
        matches!(self.last.0, Read::Unfounded(_))
    }

    /// Whether no new commit was seen for longer than so.
    pub fn is_late(&self, overdue: Option<Duration>) -> bool {
        overdue.is_some_and(|overdue| self.last.1.saturating_sub(self.latest.1) > overdue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hours of a week in which a client is late that may be 36 hours old, if this is read of it in each.
    fn late_hours(read: impl Fn(u64) -> Read) -> Vec<u64> {
        let hours = |hours: u64| Duration::from_secs(hours * 3600);
        let (mut sighting, overdue) = (Sighting::new(hours(0)), Some(hours(36)));
        let mut look = |hour: u64| {
            if sighting.is_due(read(hour).lease(), overdue, hours(18), hours(hour)) {
                sighting.note(Some(read(hour)), hours(hour));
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
    }
}
