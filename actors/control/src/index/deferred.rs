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
const BACKOFF_MAX: Duration = Duration::from_secs(1800);
/// The time after the backoff for which the work keeps a low priority.
const LOW_PRIORITY_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// A piece of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum IndexWorkItem {
    /// Reindexing the packs of a lease whose segment was lost.
    Lost(ClientId, LeaseId),
    /// Publishing a client's segment.
    Own(ClientId, ObjectName),
    /// Merging runs, identified by the first segment of the first run.
    Runs(ObjectName),
}

/// The scheduling state of a piece of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkReadiness {
    /// It can run now.
    Ready,
    /// Its backoff ended at this time. It runs when no other work is waiting.
    RetryWhenIdle(Duration),
    /// It is in backoff, or this publisher cannot do it.
    InBackoff,
}

/// The work that one publisher has deferred, with the end of each backoff.
#[derive(Debug, Clone, Default)]
pub struct DeferredIndexWork(BTreeMap<IndexWorkItem, Duration>);

impl DeferredIndexWork {
    /// The scheduling state of a piece at `now`.
    pub fn readiness(&self, item: IndexWorkItem, now: Duration) -> WorkReadiness {
        match self.0.get(&item) {
            None => WorkReadiness::Ready,
            Some(until) if *until > now => WorkReadiness::InBackoff,
            Some(until) => WorkReadiness::RetryWhenIdle(*until),
        }
    }

    /// Defers a piece whose attempt failed after `took`.
    pub fn record_failure(&mut self, item: IndexWorkItem, took: Duration, now: Duration) {
        self.0.insert(item, now + took.saturating_mul(BACKOFF_FACTOR).min(BACKOFF_MAX));
    }

    /// Defers a piece for the lifetime of this publisher.
    pub fn defer_forever(&mut self, item: IndexWorkItem) {
        self.0.insert(item, Duration::MAX);
    }

    /// Drops the entries whose backoff ended long ago.
    pub fn drop_old_entries(&mut self, now: Duration) {
        self.0.retain(|_, until| until.saturating_add(LOW_PRIORITY_PERIOD) > now);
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
        let lost = |number| IndexWorkItem::Lost(ClientId([number; 16]), LeaseId { incarnation: 1, index: 1 });
        let at = Duration::from_secs;
        let mut aside = DeferredIndexWork::default();
        aside.record_failure(lost(1), at(3), at(70));
        aside.defer_forever(lost(2));
        let turns = |aside: &DeferredIndexWork, now| [1, 2, 3].map(|number| aside.readiness(lost(number), at(now)));
        assert_eq!(turns(&aside, 99), [WorkReadiness::InBackoff, WorkReadiness::InBackoff, WorkReadiness::Ready]);
        assert_eq!(
            turns(&aside, 100),
            [WorkReadiness::RetryWhenIdle(at(100)), WorkReadiness::InBackoff, WorkReadiness::Ready]
        );
        aside.drop_old_entries(at(100) + LOW_PRIORITY_PERIOD);
        assert_eq!(turns(&aside, 100), [WorkReadiness::Ready, WorkReadiness::InBackoff, WorkReadiness::Ready]);
    }
}
