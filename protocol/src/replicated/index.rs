//! Published index segments and suspect objects.

use serde::{Deserialize, Serialize};

use crate::{
    ids::{ClientId, DomainId, LeaseId, RepositoryId},
    names::{ObjectKey, ObjectName},
};

/// An object that nothing is to rely on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspect {
    /// Which.
    pub key: ObjectKey,
    /// Whether it was not in the storage: then it is enough that it is there again. What is
    /// damaged has to be read whole.
    pub is_missing: bool,
}

/// Index segments that a publisher wrote, and what they replace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The claim under which the segments are named.
    pub claim: LeaseId,
    /// Where they lie.
    pub repository: RepositoryId,
    /// Whose they are.
    pub domain: DomainId,
    /// Who may use them. None: every member of the domain.
    pub scope: Option<ClientId>,
    /// The segments: one sorted row of chunk ids, cut into objects.
    pub segments: Vec<NewSegment>,
    /// Clients' own segments that they replace.
    pub covers_own: Vec<(ClientId, ObjectName)>,
    /// Published segments of the same scope that they replace.
    pub covers: Vec<ObjectName>,
    /// Leases whose segments were lost, and are made up for by these.
    pub mends: Vec<(ClientId, LeaseId)>,
}

/// One index segment to be published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSegment {
    /// Its name, under the claim.
    pub name: ObjectName,
    /// How many rows it has.
    pub rows: u64,
    /// The first 32 bits, big-endian, of its first chunk id.
    pub first: u32,
    /// The first 32 bits, big-endian, of its last chunk id.
    pub last: u32,
}
