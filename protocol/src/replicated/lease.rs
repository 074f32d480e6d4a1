//! Leases: a time-limited permission to write, and the data that may be reused under it.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::Extensions,
    ids::{DomainId, LeaseId, RepositoryId, SeriesId, SnapshotId},
    names::ObjectName,
    time::UnixMillis,
};

/// The right of a client to write, and what it may reuse.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Its id.
    pub id: LeaseId,
    /// The repository.
    pub repository: RepositoryId,
    /// The domain whose packs it may write.
    pub domain: DomainId,
    /// The cluster time of the grant.
    pub granted: UnixMillis,
    /// The time after which orchestrators close it.
    pub expires: UnixMillis,
    /// The data that the backup may reuse.
    pub view: View,
    /// The series that it continues.
    pub series: SeriesId,
    /// The snapshot it builds on, pinned while the lease is open: the newest of the
    /// series, or the newest of all if the series is new.
    pub parent: Option<ParentSnapshot>,
    /// While the parent is partial: the last complete one, pinned as well.
    pub parent_complete: Option<ParentSnapshot>,
    /// The newest commit of the client's chain, which the next one follows.
    pub previous: Option<SnapshotId>,
    /// The sequence number of the commit that ends this lease.
    pub sequence: u64,
}

/// The data that a backup may reuse, fixed when its lease is granted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The suspect epoch. Objects that were suspect in it must not be reused.
    pub epoch: u64,
    /// The log index of the grant.
    pub index: u64,
    /// The client's own index segments that no published one replaces yet. Signed by
    /// its commit key.
    pub own: Vec<ObjectName>,
    /// Published segments. Any orchestrator may have signed them: the ledger authenticates them by the hash in the
    /// name.
    pub shared: Vec<SharedSegment>,
    /// The client's leases that ended without a commit since its last one. Their packs may be reused.
    pub left: Vec<LeaseId>,
    /// Missing or damaged objects. Backups must not reuse them even if an index lists them, but reads still try them.
    pub suspects: Vec<SuspectObject>,
    /// Extension fields.
    pub more: Extensions,
}

/// A published index segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SharedSegment {
    /// Its name.
    pub name: ObjectName,
    /// The first 32 bits, big-endian, of its first chunk id.
    pub first: u32,
    /// The first 32 bits, big-endian, of its last chunk id. Lookups outside the range skip the segment.
    pub last: u32,
    /// Whether only this client may use it.
    pub private: bool,
}

/// A suspect object, as a view lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SuspectObject {
    /// Its name.
    pub name: ObjectName,
    /// The epoch in which it became suspect. Snapshots under leases of this or a later epoch do not need it.
    pub epoch: u64,
    /// Whether it is an index segment that others do not fully cover, so that it is unknown which chunks of earlier
    /// snapshots are lost. It is also set on the oldest entry of a full list of suspect commits.
    pub is_segment: bool,
}

/// A snapshot to build on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParentSnapshot {
    /// Its id.
    pub id: SnapshotId,
    /// Its commit object.
    pub object: ObjectName,
    /// The suspect epoch of its lease.
    pub epoch: u64,
}
