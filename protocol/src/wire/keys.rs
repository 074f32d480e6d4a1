//! Calls for key changes, made by a client, the holder of its recovery kit, an admin or a guest.

use serde::{Deserialize, Serialize};

use super::{ClientStatus, Page};
use crate::{
    codec::extensions::Extensions,
    crypto::sign::Signed,
    format::kit::WrappedRing,
    ids::ClientId,
    record::{SignedRecord, TokenTerms},
    replicated::{Machine, Share, Tenure},
};

/// Deposits a key ring with the orchestrators.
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

/// A client whose machine is about to be replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// Its status.
    pub status: ClientStatus,
    /// Its key ring.
    pub ring: WrappedRing,
    /// The configuration records for its domain, and its `MemberSecrets`.
    pub records: Vec<SignedRecord>,
    /// The machine that last worked as it.
    pub machine: Option<Machine>,
    /// The ids and names of unrevoked clients that separated from it. The replacement does not affect them.
    pub copies: Vec<(ClientId, String)>,
    /// Extension fields.
    pub more: Extensions,
}

/// Asks for the client of a recovery token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindByToken {
    /// A `replicated::KitProof`, signed by the token's key.
    pub proof: Signed,
    /// Only tenures with a higher key certificate number are returned.
    pub after: u64,
}

/// The client of a recovery token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recoverable {
    /// The client, with its current key ring.
    pub client: Predecessor,
    /// The token's terms.
    pub terms: TokenTerms,
    /// The client's key history, oldest first.
    pub tenures: Page<Tenure>,
}

/// Gives a client the caller's keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceKeys {
    /// A `replicated::Succession`, signed by the client's recovery kit or by a recovery token.
    pub succession: Signed,
}

/// Asks for the keys that a client has had.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListTenures {
    /// The client.
    pub client: ClientId,
    /// Only tenures with a higher key certificate number.
    pub after: u64,
}

/// Asks for the secrets that rotations have added to the caller's domain since it enrolled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetSecrets {}

/// The secrets that rotations have added to a domain.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaterSecrets {
    /// The caller's `MemberSecrets`, if an admin has issued any.
    pub generations: Option<SignedRecord>,
    /// Salt and index keys: the shared secret to which the domain's record commits.
    pub index: Vec<u8>,
}

impl std::fmt::Debug for LaterSecrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LaterSecrets(..)")
    }
}

/// Commits the next generation of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotate {
    /// `AdminSecrets` with that generation, signed by an admin.
    pub secrets: SignedRecord,
}

/// Begins, renews or ends a share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutShare {
    /// A `replicated::Offer`, signed by the caller's commit key or admin key.
    pub offer: Signed,
}

/// Asks for shares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListShares {}

/// The shares of a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shares {
    /// The client.
    pub owner: ClientId,
    /// The number of its committed offers.
    pub offers: u64,
    /// All its shares. A guest sees only its own.
    pub shares: Vec<Share>,
}

/// Asks to admit the caller's TLS key as a reader of a client's snapshots, or to renew that admission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmitReader {
    /// A `reader::Admission`, signed by the client's recovery kit or by a recovery token.
    pub admission: Signed,
}
