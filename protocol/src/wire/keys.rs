//! Calls for key changes, made by a client, the holder of its recovery kit, an admin or a guest.

use serde::{Deserialize, Serialize};

use super::ClientStatus;
use crate::{
    codec::extensions::Extensions,
    crypto::sign::Signed,
    format::kit::WrappedRing,
    ids::ClientId,
    record::SignedRecord,
    replicated::{Machine, Share},
};

/// Leaves a key ring with the orchestrators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DepositKeyRing {
    /// A `replicated::Deposition`, signed by the caller's commit key.
    pub deposition: Signed,
}

/// Asks for the client of a recovery kit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindClient {
    /// A `replicated::KitProof`, signed by the kit.
    pub proof: Signed,
}

/// A client whose place is to be taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// How it is.
    pub status: ClientStatus,
    /// Its key ring.
    pub ring: WrappedRing,
    /// What a client of its domain works by, and the `MemberSecrets` of this one.
    pub records: Vec<SignedRecord>,
    /// The machine that last worked as it.
    pub machine: Option<Machine>,
    /// Copies of it that have become clients of their own and are not revoked, with their names: they go on.
    pub copies: Vec<(ClientId, String)>,
    /// What later programs add.
    pub more: Extensions,
}

/// Gives a client the caller's keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceKeys {
    /// A `replicated::Succession`, signed by the client's recovery kit.
    pub succession: Signed,
}

/// Asks for the keys that a client has had.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListTenures {
    /// Which client.
    pub client: ClientId,
    /// Only those after the authority of this number.
    pub after: u64,
}

/// Asks for the secrets that the caller's domain has got since it joined.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetSecrets {}

/// What a domain has got since a member joined.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaterSecrets {
    /// The caller's `MemberSecrets`, if an admin has sealed any.
    pub generations: Option<SignedRecord>,
    /// Salt and index keys: the shared secret to which the domain's record commits.
    pub index: Vec<u8>,
}

impl std::fmt::Debug for LaterSecrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LaterSecrets(..)")
    }
}

/// Has the log decide the next generation of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotate {
    /// `AdminSecrets` with that generation, signed by an admin.
    pub secrets: SignedRecord,
}

/// Begins, renews or ends a share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutShare {
    /// A `replicated::Offer`, signed by the caller's commit key.
    pub offer: Signed,
}

/// Asks for shares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListShares {}

/// What a client shares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shares {
    /// Which client.
    pub owner: ClientId,
    /// How many of its offers were decided.
    pub offers: u64,
    /// All of them; for a guest, its own.
    pub shares: Vec<Share>,
}
