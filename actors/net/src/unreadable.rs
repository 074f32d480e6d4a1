//! Tracks how long objects have been unreadable while others in the same storage can be read.
//!
//! Only time distinguishes a permanent fault, such as a bad sector, from overload or a wrong setting that is being
//! fixed.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use protocol::{limits, names::ObjectKey};

/// An object is given up after failing for this long while others are readable.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(120);
/// Failures this far apart are treated as unrelated. Some tasks retry only once an hour.
const FORGET_AFTER: Duration = Duration::from_secs(2 * 3600);

/// Objects that could not be read when they were tried last. Clones share what they remember.
#[derive(Debug, Clone, Default)]
pub struct UnreadableObjects(Arc<Mutex<BTreeMap<ObjectKey, FailedReads>>>);

/// The monotonic times of an object's first and last failed read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailedReads {
    /// The first failure.
    pub first: Duration,
    /// The most recent failure.
    pub last: Duration,
}

impl FailedReads {
    /// The remaining time until the object is given up, or `None` if it has been.
    pub fn time_left(&self) -> Option<Duration> {
        GIVE_UP_AFTER.checked_sub(self.last.saturating_sub(self.first)).filter(|left| !left.is_zero())
    }
}

impl UnreadableObjects {
    fn all(&self) -> MutexGuard<'_, BTreeMap<ObjectKey, FailedReads>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a failed read.
    pub fn record_failure(&self, key: &ObjectKey, now: Duration) -> FailedReads {
        let mut all = self.all();
        all.retain(|_, failed_reads| now.saturating_sub(failed_reads.last) < FORGET_AFTER);
        let first = all.get(key).map_or(now, |failed_reads| failed_reads.first);
        let failed_reads = FailedReads { first, last: now };
        // More failures than this indicate a storage fault, so further objects are never given up.
        if all.len() < limits::DAMAGED_OBJECTS_MAX || all.contains_key(key) {
            all.insert(*key, failed_reads);
        }
        failed_reads
    }

    /// Clears the failures of an object that was read.
    pub fn record_success(&self, key: &ObjectKey) {
        self.all().remove(key);
    }

    /// The times of an object's failed reads, if its last read failed.
    pub fn failed_reads(&self, key: &ObjectKey) -> Option<FailedReads> {
        self.all().get(key).copied()
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::{DomainId, LeaseId, Sha256},
        names::{ObjectName, ObjectPrefix},
    };

    use super::*;

    #[test]
    fn object_is_given_up_only_after_sustained_failures() {
        let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([1; 32]) };
        let segment = ObjectPrefix::Index(DomainId([0; 16])).object(name);
        let unread = UnreadableObjects::default();
        let now = Duration::from_secs(10);
        let left = |after: u64| {
            unread.record_failure(&segment, now + Duration::from_secs(after)).time_left().map(|left| left.as_secs())
        };
        assert_eq!([left(0), left(30), left(120), left(600)], [Some(120), Some(90), None, None]);
        assert_eq!(left(4200), None, "who looks once an hour");
        assert_eq!(left(12_000), Some(120), "that was another trouble");
        unread.record_success(&segment);
        assert_eq!(left(12_120), Some(120), "it was read since");
    }
}
