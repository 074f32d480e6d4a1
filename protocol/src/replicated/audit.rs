//! The audit trail: the log's record of administrative acts, with their authors and times.
//!
//! Invariant: an act by a person is there with what that person signed, or with its hash:
//! the log dates it, and cannot invent it.

use serde::{Deserialize, Serialize};

use crate::{
    ids::{ClientId, Hash, NodeId, PublicKey, RepositoryId},
    record::{SignedRecord, Subject, Version},
    replicated::{MarkAction, PruneAction},
    time::UnixMillis,
};

/// One entry of the audit trail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Its number, from 1, without gaps.
    pub number: u64,
    /// When, by decided time.
    pub at: UnixMillis,
    /// What.
    pub act: Act,
}

/// An administrative act. Variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "most acts are signed ones, and few thousand are kept")]
pub enum Act {
    /// Somebody signed a record.
    Signed {
        /// Whose key signed it.
        author: PublicKey,
        /// What the keyset in force then called that key.
        name: String,
        /// What it is about.
        subject: Subject,
        /// Its version.
        version: Version,
        /// What tells it from every other record.
        hash: Hash,
        /// The record itself, unless it is longer than `limits::AUDIT_RECORD_BYTES_MAX`.
        record: Option<SignedRecord>,
    },
    /// From now on these nodes vote in the log.
    Voters(Vec<NodeId>),
    /// The ledger began again, in this incarnation.
    Rebuilt(u32),
    /// From now on the log speaks this level (`cluster_version`).
    ClusterVersion(u8),
    /// The decided time was set back to the clocks. Earlier entries keep the date that they
    /// were given.
    TimeSet {
        /// What it was.
        from: UnixMillis,
        /// What it was then.
        to: UnixMillis,
    },
    /// One of the machines that worked as a client has become one of its own.
    Separated {
        /// Which client it was.
        from: ClientId,
        /// Which it is.
        client: ClientId,
        /// Its new name.
        name: String,
    },
    /// A recovery kit has given its client new keys.
    Succeeded {
        /// Which client.
        client: ClientId,
        /// Its name.
        name: String,
        /// Whether it has a new kit, too.
        new_kit: bool,
    },
    /// A person has changed the marks of snapshots. Level 5.
    Marked {
        /// The person's name.
        by: String,
        /// The client.
        client: ClientId,
        /// Its name.
        name: String,
        /// The change.
        action: MarkAction,
        /// The number of snapshots.
        snapshots: u64,
    },
    /// An admin has started, scheduled or stopped pruning. Level 5.
    Pruning {
        /// The admin's name.
        by: String,
        /// The storage.
        repository: RepositoryId,
        /// The instruction.
        action: PruneAction,
    },
}
