//! Client enrollments in the ledger, and the messages that create them.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::Extensions,
    crypto::sign::{Signature, Signed},
    format::kit::KitKeys,
    ids::{ClientId, ClusterId, DomainId, EncryptionKey, LeaseId, MarkerId, PublicKey, TokenId},
    time::UnixMillis,
};

/// An enrollment request, signed by the token's key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redemption {
    /// The cluster it is meant for.
    pub cluster: ClusterId,
    /// The token.
    pub token: TokenId,
    /// The new client's keys.
    pub keys: ClientKeys,
    /// The first `KeyCertificate`, signed by the new client's recovery kit.
    pub key_certificate: Signed,
    /// The new client's name, for people.
    pub name: String,
    /// Keying material exported from the TLS session, which prevents a replay on another connection.
    pub exporter: [u8; 32],
    /// Extension fields.
    pub more: Extensions,
}

/// A machine's announcement that it starts to act as a client.
///
/// Each announcement replaces the machine's mark. A copy of its disk starts with the same mark, and only one of the two
/// can continue from it, which exposes the clone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presence {
    /// The previous mark, if there was one.
    pub last: Option<MarkerId>,
    /// The new marker. The machine writes it to disk before sending it.
    pub next: MarkerId,
    /// Its name, for people.
    pub host: String,
}

/// A machine that works as a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// Its name, for people.
    pub host: String,
    /// The cluster time of its first report.
    pub since: UnixMillis,
    /// The cluster time of its last report.
    pub seen: UnixMillis,
}

/// The other machines that act as the same client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clones {
    /// The other machines, normally none.
    pub others: Vec<Machine>,
    /// Whether they are known to run alongside the caller. If not, the caller's disk may have been rolled back, and the
    /// other machine may be the caller itself before the rollback.
    pub are_concurrent: bool,
}

/// A clone's request to become a separate client, signed by its new TLS key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Separation {
    /// The cluster for which it is meant.
    pub cluster: ClusterId,
    /// The client that it separates from.
    pub client: ClientId,
    /// Its last marker as that client.
    pub marker: Option<MarkerId>,
    /// Its new keys.
    pub keys: ClientKeys,
    /// The first `KeyCertificate`, signed by its new recovery kit.
    pub key_certificate: Signed,
    /// Its new name, for people.
    pub name: String,
    /// The old commit key's signature over the new TLS key, which proves that the machine has the old client's keys.
    pub warrant: Signature,
    /// Extension fields.
    pub more: Extensions,
}

/// The three public keys of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientKeys {
    /// Authenticates its connections.
    pub tls: PublicKey,
    /// Signs its commits and index segments.
    pub commit: PublicKey,
    /// The key to which secrets for the client are encrypted.
    pub sealing: EncryptionKey,
}

/// A client, as the log knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrollment {
    /// Its id.
    pub client: ClientId,
    /// Its keys.
    pub keys: ClientKeys,
    /// The public keys of its recovery kit.
    pub kit: KitKeys,
    /// The number of its current key certificate.
    pub certificate_number: u64,
    /// Its name, for people.
    pub name: String,
    /// The token it redeemed.
    pub token: TokenId,
    /// The domain it joined.
    pub domain: DomainId,
    /// Its tags.
    pub tags: Vec<String>,
    /// The cluster time of the enrollment.
    pub at: UnixMillis,
    /// The client that it separated from, if any.
    pub former: Option<Former>,
    /// Extension fields.
    pub more: Extensions,
}

impl Enrollment {
    /// The empty extension by which the answer to `Redeem` says that another client has the same name.
    pub const NAME_IN_USE: u32 = 2;
    /// The empty extension of a personal machine that was in escrow as the company's.
    pub const WAS_COMPANY: u32 = 4;
}

/// A client's identity before its separation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Former {
    /// The old client.
    pub client: ClientId,
    /// The old client's objects under leases before this one remain readable.
    pub until: LeaseId,
}
