//! One orchestrator's own observations of a client's backups in the storage.
//!
//! Invariant: only this node's monotonic clock and the client's signatures count, never the ledger's or leader's time.

use std::time::Duration;

use protocol::ids::LeaseId;

/// The delay after a read that the storage did not answer.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// The result of reading the commit that the ledger lists as a client's newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitReadResult {
    /// The ledger has none.
    Nothing,
    /// The commit under this lease has the client's valid signature.
    Genuine(LeaseId),
    /// The commit under this lease is missing, or does not match the ledger.
    Unfounded(LeaseId),
}

impl CommitReadResult {
    fn lease(self) -> Option<LeaseId> {
        match self {
            Self::Nothing => None,
            Self::Genuine(lease) | Self::Unfounded(lease) => Some(lease),
        }
    }
}

/// The observations of one client.
#[derive(Debug, Clone, Copy)]
pub struct CommitWatch {
    /// The last read that the storage has answered.
    last_read: CommitReadResult,
    /// The time of the last attempt to read.
    tried_at: Duration,
    /// Whether the storage answered that attempt.
    was_answered: bool,
    /// The latest lease of a genuine commit.
    latest_lease: Option<LeaseId>,
    /// The time at which that commit was first seen.
    latest_seen_at: Duration,
}

impl CommitWatch {
    /// Starts observing at `now`.
    pub fn new(now: Duration) -> Self {
        Self {
            last_read: CommitReadResult::Nothing,
            tried_at: now,
            was_answered: true,
            latest_lease: None,
            latest_seen_at: now,
        }
    }

    /// The time of the next read: `interval` after the last one, sooner if the storage did not answer, and immediately
    /// if the commit under the lease `newest` may clear a health issue.
    pub fn next_read_at(&self, newest: Option<LeaseId>, overdue: Option<Duration>, interval: Duration) -> Duration {
        let may_clear_issue = newest != self.last_read.lease() && (self.is_unfounded() || self.is_late(overdue));
        if !self.was_answered {
            self.tried_at + interval.min(RETRY_DELAY)
        } else if may_clear_issue {
            Duration::ZERO
        } else {
            self.tried_at + interval
        }
    }

    /// Records a read. `None` means that the storage did not answer.
    pub fn record_read(&mut self, read: Option<CommitReadResult>, now: Duration) {
        self.last_read = read.unwrap_or(self.last_read);
        self.tried_at = now;
        self.was_answered = read.is_some();
        if matches!(self.last_read, CommitReadResult::Genuine(lease) if Some(lease) > self.latest_lease) {
            self.latest_lease = self.last_read.lease();
            self.latest_seen_at = now;
        }
    }

    /// Whether the ledger has a newest snapshot that the storage does not bear out.
    pub fn is_unfounded(&self) -> bool {
        matches!(self.last_read, CommitReadResult::Unfounded(_))
    }

    /// Whether reads have found no new commit for longer than `overdue`. Unanswered reads count, because a dishonest
    /// leader could name an unreachable storage.
    pub fn is_late(&self, overdue: Option<Duration>) -> bool {
        overdue.is_some_and(|overdue| self.tried_at.saturating_sub(self.latest_seen_at) > overdue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hours of a week in which a client with a 36-hour limit is late, given each hour's read result.
    fn late_hours(read: impl Fn(u64) -> CommitReadResult) -> Vec<u64> {
        late_hours_if(|_| true, read)
    }

    fn late_hours_if(answers: impl Fn(u64) -> bool, read: impl Fn(u64) -> CommitReadResult) -> Vec<u64> {
        let hours = |hours: u64| Duration::from_secs(hours * 3600);
        let mut sighting = CommitWatch::new(hours(0));
        let overdue = Some(hours(36));
        let mut poll = |hour: u64| {
            if sighting.next_read_at(read(hour).lease(), overdue, hours(18)) <= hours(hour) {
                sighting.record_read(answers(hour).then(|| read(hour)), hours(hour));
            }
            sighting.is_late(overdue)
        };
        (0..168).filter(|hour| poll(*hour)).collect()
    }

    fn lease(index: u64) -> LeaseId {
        LeaseId { incarnation: 1, index }
    }

    #[test]
    fn only_a_later_commit_that_the_client_has_signed_ends_being_late() {
        assert_eq!(late_hours(|hour| CommitReadResult::Genuine(lease(hour / 24))), []);
        let from = |first: u64| (first..168).collect::<Vec<_>>();
        assert_eq!(late_hours(|_| CommitReadResult::Nothing), from(54));
        assert_eq!(late_hours(|_| CommitReadResult::Genuine(lease(1))), from(72), "however it is dated");
        assert_eq!(late_hours(|hour| CommitReadResult::Genuine(lease(200 - hour))), from(72), "older ones");
        assert_eq!(late_hours(|hour| CommitReadResult::Unfounded(lease(hour))), from(37), "made up");
        let returns = late_hours(|hour| CommitReadResult::Genuine(lease(if hour < 100 { 1 } else { hour })));
        assert_eq!(returns, (72..100).collect::<Vec<_>>());
        let daily = |hour| CommitReadResult::Genuine(lease(hour / 24));
        assert_eq!(late_hours_if(|hour| hour % 18 != 0, daily), [], "a storage that fails now and then");
        assert_eq!(late_hours_if(|_| false, daily), from(37), "and one that never answers");
    }
}
