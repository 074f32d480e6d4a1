//! The audit trail: the log's record of administrative acts, with their authors and times.
//!
//! Invariant: the entry for a signed record holds that record or its hash. The log dates it, but cannot forge it.

use serde::{Deserialize, Serialize};

use crate::{
    ids::{ClientId, Hash, NodeId, PublicKey, RepositoryId},
    record::{SignedRecord, Subject, Version},
    replicated::{DispositionAction, PruneAction},
    time::UnixMillis,
};

/// One entry of the audit trail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Its number, from 1, without gaps.
    pub number: u64,
    /// The cluster time of the act.
    pub at: UnixMillis,
    /// The act.
    pub act: Act,
}

/// A change in who can read one client's backups, for which no admin signs a record.
///
/// It is the subject of an [`Act::Signed`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AccessChange {
    /// The share whose guest key starts with these bytes was created or extended, and expires at this time.
    Shared([u8; 4], UnixMillis),
    /// That share was ended before its time.
    ShareEnded([u8; 4]),
    /// A personal machine that has snapshots has begun to use its domain's escrow key.
    EnteredEscrow,
    /// A company's machine that was in escrow has become a personal one.
    BecamePersonal,
    /// The client's further changes of this UTC day have no entries.
    Unlisted,
}

/// An administrative act. Variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "most acts are signed ones, and few thousand are kept")]
pub enum Act {
    /// Somebody signed a record.
    Signed {
        /// The key that signed it.
        author: PublicKey,
        /// The author's name at that time.
        name: String,
        /// The record's subject.
        subject: Subject,
        /// Its version.
        version: Version,
        /// The record's hash.
        hash: Hash,
        /// The record itself, unless it is longer than `limits::AUDIT_RECORD_BYTES_MAX`.
        record: Option<SignedRecord>,
    },
    /// From now on these nodes vote in the log.
    Voters(Vec<NodeId>),
    /// The ledger was rebuilt, with this incarnation.
    Rebuilt(u32),
    /// The cluster version was raised to this number.
    ClusterVersion(u8),
    /// The cluster time was set back to the clocks. Earlier entries keep the date that they
    /// were given.
    TimeSet {
        /// The cluster time before.
        from: UnixMillis,
        /// The cluster time afterwards.
        to: UnixMillis,
    },
    /// A clone became a separate client.
    Separated {
        /// The old client.
        from: ClientId,
        /// The new client.
        client: ClientId,
        /// Its new name.
        name: String,
    },
    /// A recovery kit or a recovery token has given its client new keys.
    Succeeded {
        /// The client.
        client: ClientId,
        /// Its name.
        name: String,
        /// Whether it has a new kit, too.
        new_kit: bool,
    },
    /// A person has changed the marks of snapshots.
    DispositionChanged {
        /// The person's name.
        by: String,
        /// The client.
        client: ClientId,
        /// Its name.
        name: String,
        /// The change.
        action: DispositionAction,
        /// The number of snapshots.
        snapshots: u64,
    },
    /// An admin has started, scheduled or stopped pruning.
    Pruning {
        /// The admin's name.
        by: String,
        /// The storage.
        repository: RepositoryId,
        /// The instruction.
        action: PruneAction,
    },
}
