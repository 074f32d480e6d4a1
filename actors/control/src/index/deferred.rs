//! Backoff for work that failed and is retried later.
//!
//! Invariant: work that always fails blocks nothing else, and work that can succeed is eventually retried.

use std::{collections::BTreeMap, time::Duration};

use protocol::{
    ids::{ClientId, LeaseId},
    names::ObjectName,
};

/// The backoff, as a multiple of the failed attempt's duration.
const BACKOFF_FACTOR: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(1800);
/// The time after the backoff for which the work keeps a low priority.
const REMEMBERED: Duration = Duration::from_secs(24 * 3600);

/// A piece of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Piece {
    /// Reindexing the packs of a lease whose segment was lost.
    Lost(ClientId, LeaseId),
    /// Publishing a client's segment.
    Own(ClientId, ObjectName),
    /// Merging runs, identified by the first segment of the first run.
    Runs(ObjectName),
}

/// The scheduling state of a piece of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// It can run now.
    Now,
    /// Its backoff ended at this time. It runs when no other work is waiting.
    Last(Duration),
    /// It is in backoff, or this publisher cannot do it.
    Later,
}

/// The work that one publisher has deferred, with the end of each backoff.
#[derive(Debug, Clone, Default)]
pub struct Deferred(BTreeMap<Piece, Duration>);

impl Deferred {
    /// The scheduling state of a piece at `now`.
    pub fn turn(&self, item: Piece, now: Duration) -> Turn {
        match self.0.get(&item) {
            None => Turn::Now,
            Some(until) if *until > now => Turn::Later,
            Some(until) => Turn::Last(*until),
        }
    }

    /// Defers a piece whose attempt failed after `took`.
    pub fn failed(&mut self, item: Piece, took: Duration, now: Duration) {
        self.0.insert(item, now + took.saturating_mul(BACKOFF_FACTOR).min(PAUSE_MAX));
    }

    /// Defers a piece for the lifetime of this publisher.
    pub fn never(&mut self, item: Piece) {
        self.0.insert(item, Duration::MAX);
    }

    /// Drops the entries whose backoff ended long ago.
    pub fn forget(&mut self, now: Duration) {
        self.0.retain(|_, until| until.saturating_add(REMEMBERED) > now);
    }

    /// Adds the entries of `other`.
    pub fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_work_is_retried_with_low_priority() {
        let lost = |number| Piece::Lost(ClientId([number; 16]), LeaseId { incarnation: 1, index: 1 });
        let at = Duration::from_secs;
        let mut aside = Deferred::default();
        aside.failed(lost(1), at(3), at(70));
        aside.never(lost(2));
        let turns = |aside: &Deferred, now| [1, 2, 3].map(|number| aside.turn(lost(number), at(now)));
        assert_eq!(turns(&aside, 99), [Turn::Later, Turn::Later, Turn::Now]);
        assert_eq!(turns(&aside, 100), [Turn::Last(at(100)), Turn::Later, Turn::Now]);
        aside.forget(at(100) + REMEMBERED);
        assert_eq!(turns(&aside, 100), [Turn::Now, Turn::Later, Turn::Now]);
    }
}
