//! The tasks and results of [`ObjectStore::locks`](crate::ObjectStore::locks), which reads and extends Object Lock.

use protocol::{limits::LOCK_DAYS_MIN, time::UnixMillis};

use super::StoreError;

/// A task that concerns the locks of a repository's objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockTask {
    /// Extends the lock of a test object, and counts the objects.
    Test,
    /// Reads the marker's lock, which dates the last complete pass.
    ReadMarker,
    /// Reads the locks of the marker and of a random sample of the other objects.
    ReadSample,
    /// Locks every version of each undeleted object for the bucket's default retention, and the marker last.
    Renew,
}

/// The result of a task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LockReport {
    /// Whether the bucket's default mode is compliance. Otherwise it is governance.
    pub is_compliance: bool,
    /// The bucket's default retention.
    pub period_days: u32,
    /// The end of the marker's lock, if it was read or renewed and has one.
    pub marker_until: Option<UnixMillis>,
    /// The end of the earliest lock that was read or renewed. None if one of those objects has no lock.
    pub until: Option<UnixMillis>,
    /// The number of versions that were counted, read or renewed.
    pub objects: u64,
    /// The length of those that were counted.
    pub bytes: u64,
    /// Whether a test stopped counting before the end of a long listing.
    pub is_partial: bool,
}

/// The reason why a task failed. Each text is a clause that follows "because".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LockError {
    /// The storage is no bucket with Object Lock.
    #[error("it is not a bucket with Object Lock")]
    NoObjectLock,
    /// The bucket does not lock new objects.
    #[error("its bucket has no default retention")]
    NoDefaultRetention,
    /// The default retention has only so many days.
    #[error("its bucket's default retention is under {LOCK_DAYS_MIN} days")]
    ShortPeriod(u32),
    /// The credential lacks a permission.
    #[error("its credential lacks {permission}")]
    Denied {
        /// The name of the permission.
        permission: &'static str,
        /// The bucket's default retention, if the credential may read it.
        period_days: Option<u32>,
    },
    /// A request failed for another reason.
    #[error(transparent)]
    Store(#[from] StoreError),
}
