//! Leases: a time-limited permission to write, and the data that may be reused under it.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::Extensions,
    ids::{DomainId, LeaseId, LineageId, RepositoryId, SnapshotId},
    names::ObjectName,
    time::UnixMillis,
};

/// The right of a client to write, and what it may reuse.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Its id.
    pub id: LeaseId,
    /// Where.
    pub repository: RepositoryId,
    /// The domain whose packs it may write.
    pub domain: DomainId,
    /// When it was granted, by decided time.
    pub granted: UnixMillis,
    /// When others are prompted to close it.
    pub expires: UnixMillis,
    /// What may be reused.
    pub view: View,
    /// The lineage it goes on with.
    pub lineage: LineageId,
    /// The snapshot it builds on, pinned while the lease is open: the newest of the
    /// lineage, or the newest of all if the lineage is new.
    pub parent: Option<ParentSnapshot>,
    /// While the parent is partial: the last complete one, pinned as well.
    pub parent_complete: Option<ParentSnapshot>,
    /// The newest commit of the client's chain, which the next one follows.
    pub previous: Option<SnapshotId>,
    /// The sequence number of the commit that ends this lease.
    pub sequence: u64,
}

/// What a lease may reuse: fixed when it is granted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The epoch of doubt: nothing doubted up to here may be reused.
    pub epoch: u64,
    /// The log index of the grant.
    pub index: u64,
    /// The client's own index segments that no published one replaces yet. Signed by
    /// its commit key.
    pub own: Vec<ObjectName>,
    /// Published segments. Signed by any orchestrator: it is the log that says that
    /// they count, by their name, which is the hash of their bytes.
    pub shared: Vec<SharedSegment>,
    /// The client's leases that ended without a commit since its last one: what it
    /// stored under them is there to be used.
    pub left: Vec<LeaseId>,
    /// Objects that are missing or damaged: not to be reused, whatever names them. Who reads
    /// tries them all the same.
    pub doubted: Vec<SuspectObject>,
    /// What later programs add.
    pub more: Extensions,
}

/// A published index segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SharedSegment {
    /// Its name.
    pub name: ObjectName,
    /// The first 32 bits, big-endian, of its first chunk id.
    pub first: u32,
    /// The first 32 bits, big-endian, of its last chunk id: it is asked for no others.
    pub last: u32,
    /// Whether only this client may use it.
    pub private: bool,
}

/// An object that was doubted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SuspectObject {
    /// Its name.
    pub name: ObjectName,
    /// The epoch that began with it. A snapshot made under a lease of this epoch or a
    /// later one does not need it.
    pub epoch: u64,
    /// Whether it is an index segment of which not everything stands in others: as long as
    /// that is so, nobody can say which chunks an earlier snapshot needs and has lost.
    pub is_segment: bool,
}

/// A snapshot to build on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParentSnapshot {
    /// Its id.
    pub id: SnapshotId,
    /// Its commit object.
    pub object: ObjectName,
    /// The epoch of doubt of the lease it was made under.
    pub epoch: u64,
}
