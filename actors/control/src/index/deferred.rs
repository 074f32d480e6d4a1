//! Backoff for work that failed and is retried later.
//!
//! Invariant: what fails for ever holds up nothing else, and what can be done again is done in the end.

use std::{collections::BTreeMap, time::Duration};

use protocol::{
    ids::{ClientId, LeaseId},
    names::ObjectName,
};

/// Work that failed waits for so many times as long as it took.
const PAUSE_SHARE: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(1800);
/// For how long others go before it after that.
const REMEMBERED: Duration = Duration::from_secs(24 * 3600);

/// A piece of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Piece {
    /// What a client stored under a lease whose segment was lost is to be indexed again.
    Lost(ClientId, LeaseId),
    /// A client's own segment is to be published.
    Own(ClientId, ObjectName),
    /// Runs are to be merged, of which the first begins with this segment.
    Runs(ObjectName),
}

/// When a piece has its turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// Now.
    Now,
    /// When nothing else waits, since then: it failed before.
    Last(Duration),
    /// Not yet, or never with this publisher.
    Later,
}

/// What one publisher left aside, and until when.
#[derive(Debug, Clone, Default)]
pub struct Deferred(BTreeMap<Piece, Duration>);

impl Deferred {
    /// When a piece has its turn.
    pub fn turn(&self, piece: Piece, now: Duration) -> Turn {
        match self.0.get(&piece) {
            None => Turn::Now,
            Some(until) if *until > now => Turn::Later,
            Some(until) => Turn::Last(*until),
        }
    }

    /// A piece failed, and that took so long.
    pub fn failed(&mut self, piece: Piece, took: Duration, now: Duration) {
        self.0.insert(piece, now + took.saturating_mul(PAUSE_SHARE).min(PAUSE_MAX));
    }

    /// This publisher never can do it.
    pub fn never(&mut self, piece: Piece) {
        self.0.insert(piece, Duration::MAX);
    }

    /// Forgets what has long had its turn.
    pub fn forget(&mut self, now: Duration) {
        self.0.retain(|_, until| until.saturating_add(REMEMBERED) > now);
    }

    /// Takes over what another left aside.
    pub fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_failed_is_tried_again_behind_the_others() {
        let lost = |number| Piece::Lost(ClientId([number; 16]), LeaseId { incarnation: 1, index: 1 });
        let (at, mut aside) = (Duration::from_secs, Deferred::default());
        aside.failed(lost(1), at(3), at(70));
        aside.never(lost(2));
        let turns = |aside: &Deferred, now| [1, 2, 3].map(|number| aside.turn(lost(number), at(now)));
        assert_eq!(turns(&aside, 99), [Turn::Later, Turn::Later, Turn::Now]);
        assert_eq!(turns(&aside, 100), [Turn::Last(at(100)), Turn::Later, Turn::Now]);
        aside.forget(at(100) + REMEMBERED);
        assert_eq!(turns(&aside, 100), [Turn::Now, Turn::Later, Turn::Now]);
    }
}
