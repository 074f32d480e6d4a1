//! Tracks how long objects have been unreadable while others in the same storage can be read.
//!
//! A bad sector stays bad. But a storage may also be too busy for some of what it has, or refuse it by
//! a setting that somebody is just mending: only time tells these apart.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use protocol::{limits, names::ObjectKey};

/// For how long the storage has to give others, and not this one, until it is given up.
pub const UNREAD_MIN: Duration = Duration::from_secs(120);
/// If nobody tried it for as long as this, it was another trouble. Some look once an hour only.
const UNSEEN_MAX: Duration = Duration::from_secs(2 * 3600);

/// Objects that could not be read when they were tried last. Clones share what they remember.
#[derive(Debug, Clone, Default)]
pub struct UnreadableObjects(Arc<Mutex<BTreeMap<ObjectKey, Tried>>>);

/// When an object was tried in vain, by the monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tried {
    pub first: Duration,
    pub last: Duration,
}

impl Tried {
    /// For how long it must go on until the object is given up; none if it is.
    pub fn left(&self) -> Option<Duration> {
        UNREAD_MIN.checked_sub(self.last.saturating_sub(self.first)).filter(|left| !left.is_zero())
    }
}

impl UnreadableObjects {
    fn all(&self) -> MutexGuard<'_, BTreeMap<ObjectKey, Tried>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An object was tried in vain.
    pub fn note(&self, key: &ObjectKey, now: Duration) -> Tried {
        let mut all = self.all();
        all.retain(|_, tried| now.saturating_sub(tried.last) < UNSEEN_MAX);
        let first = all.get(key).map_or(now, |tried| tried.first);
        let tried = Tried { first, last: now };
        // Where there are more, the storage is out of order, and none of the others is given up.
        if all.len() < limits::DAMAGED_OBJECTS_MAX || all.contains_key(key) {
            all.insert(*key, tried);
        }
        tried
    }

    /// An object can be read.
    pub fn was_read(&self, key: &ObjectKey) {
        self.all().remove(key);
    }

    /// When an object was tried, if it could not be read.
    pub fn tried(&self, key: &ObjectKey) -> Option<Tried> {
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
    fn nothing_is_given_up_for_a_moment() {
        let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([1; 32]) };
        let segment = ObjectPrefix::Index(DomainId([0; 16])).object(name);
        let (unread, now) = (UnreadableObjects::default(), Duration::from_secs(10));
        let left =
            |after: u64| unread.note(&segment, now + Duration::from_secs(after)).left().map(|left| left.as_secs());
        assert_eq!([left(0), left(30), left(120), left(600)], [Some(120), Some(90), None, None]);
        assert_eq!(left(4200), None, "who looks once an hour");
        assert_eq!(left(12_000), Some(120), "that was another trouble");
        unread.was_read(&segment);
        assert_eq!(left(12_120), Some(120), "it was read since");
    }
}
