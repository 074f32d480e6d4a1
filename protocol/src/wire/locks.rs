//! The call and the answers about renewed Object Lock. Cluster version 10.

use serde::{Deserialize, Serialize};

use crate::{ids::RepositoryId, record::Slot, time::UnixMillis};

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
