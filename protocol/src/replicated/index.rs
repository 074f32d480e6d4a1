//! Published index segments and suspect objects.

use serde::{Deserialize, Serialize};

use crate::{
    ids::{ClientId, DomainId, LeaseId, RepositoryId},
    names::{ObjectKey, ObjectName},
};

/// A missing or damaged object, which backups must not reuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspect {
    /// The object's key.
    pub key: ObjectKey,
    /// Whether it was missing. A missing object is cleared when it reappears, a damaged one only after a full read.
    pub is_missing: bool,
}

/// Index segments that a publisher wrote, and what they replace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The claim under which the segments are named.
    pub claim: LeaseId,
    /// The repository.
    pub repository: RepositoryId,
    /// The domain.
    pub domain: DomainId,
    /// The only client that may use them, or `None` for all members of the domain.
    pub scope: Option<ClientId>,
    /// The segments: one run sorted by chunk id, split into objects.
    pub segments: Vec<NewSegment>,
    /// Clients' own segments that they replace.
    pub covers_own: Vec<(ClientId, ObjectName)>,
    /// Published segments of the same scope that they replace.
    pub covers: Vec<ObjectName>,
    /// Leases that lost their segments, and whose packs these segments index again.
    pub repairs: Vec<(ClientId, LeaseId)>,
}

/// One index segment to be published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSegment {
    /// Its name, under the claim.
    pub name: ObjectName,
    /// The number of rows.
    pub rows: u64,
    /// The first 32 bits, big-endian, of its first chunk id.
    pub first: u32,
    /// The first 32 bits, big-endian, of its last chunk id.
    pub last: u32,
}
