//! The call and the answers about renewed Object Lock. Cluster version 10.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::StorageHealth;
use crate::{ids::RepositoryId, record::Slot, replicated::LocationState, time::UnixMillis};

/// The extension of a location's state, and of a storage's health, that describes locks.
const LOCKS: u32 = 40;

/// Asks whether the cluster's credential can renew the locks of a location. Only a test object is written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestLocks {
    /// The repository.
    pub repository: RepositoryId,
    /// The primary or the copy.
    pub slot: Slot,
}

/// The terms on which a location's locks would be renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockTrial {
    /// Whether the mode is compliance, in which nobody can lift a lock. Otherwise it is governance.
    pub is_compliance: bool,
    /// The bucket's default retention.
    pub period_days: u32,
    /// The number of objects that a pass renews. It is an estimate for a large repository.
    pub objects: u64,
    /// Their length.
    pub bytes: u64,
}

/// The locks of a location, as an orchestrator last read them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockStatus {
    /// The bucket's default retention.
    pub period_days: u32,
    /// The end of the earliest lock that was read. None if an object has no lock.
    pub until: Option<UnixMillis>,
}

impl LocationState {
    /// The locks of a location that renews them, in the answer to `GetCopies`.
    pub fn locks(&self) -> Option<LockStatus> {
        self.more.read("location state", LOCKS).ok().flatten()
    }

    /// Adds the location's locks to the answer to `GetCopies`.
    pub fn set_locks(&mut self, locks: &LockStatus) {
        self.more.set(LOCKS, locks);
    }
}

impl StorageHealth {
    /// The locks of each location that renews them, by the location's name.
    pub fn locks(&self) -> BTreeMap<String, LockStatus> {
        self.more.read("storage health", LOCKS).ok().flatten().unwrap_or_default()
    }

    /// Adds the locks of a location.
    pub fn add_locks(&mut self, name: &str, locks: LockStatus) {
        let mut all = self.locks();
        all.insert(name.to_owned(), locks);
        self.more.set(LOCKS, &all);
    }
}
