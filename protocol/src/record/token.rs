//! The terms of a token.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::{Extensible, Extensions},
    ids::{ClientId, DomainId, TokenId},
    time::UnixMillis,
};

/// The conditions under which a token enrolls clients.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
pub struct TokenTerms {
    /// The token's public key, which verifies redemptions.
    pub token: TokenId,
    /// The display name.
    pub name: String,
    /// The number of clients that may redeem it.
    pub uses: u32,
    /// The cluster time at which it expires.
    pub expires: UnixMillis,
    /// The domain that its clients join.
    pub domain: DomainId,
    /// Tags that its clients get, for policies.
    pub tags: Vec<String>,
    /// The domain's secrets, encrypted with a key derived from the token and its enrollment secret.
    #[serde(with = "serde_bytes")]
    pub welcome: Vec<u8>,
    /// The additional terms, if this is a recovery token.
    #[tag(1)]
    pub recovery: Option<RecoveryTerms>,
    /// The other extensions.
    pub more: Extensions,
}

/// The additional terms of a recovery token (`crate::recovery_token`), which enrolls nobody.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryTerms {
    /// The client whose backups it is for.
    pub client: ClientId,
    /// The number of the client's current key certificate. The token ends with that certificate.
    pub certificate: u64,
    /// Whether it may replace the client's keys. Otherwise it only admits a reader.
    pub may_replace: bool,
    /// The client's revocation when the token was created. A further revocation ends the token.
    pub revoked: Revoked,
}

/// The extent of a client's revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Revoked {
    /// The client is not revoked.
    No,
    /// Its current keys are revoked.
    Keys,
    /// It is revoked permanently.
    Client,
}
