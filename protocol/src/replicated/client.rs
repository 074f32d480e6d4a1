//! Client enrollments in the ledger, and the messages that create them.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::Extensions,
    crypto::sign::{Signature, Signed},
    format::kit::KitKeys,
    ids::{ClientId, ClusterId, DomainId, EncryptionKey, LeaseId, MarkId, PublicKey, TokenId},
    time::UnixMillis,
};

/// What redeeming a token says, signed by the token's key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redemption {
    /// The cluster it is meant for.
    pub cluster: ClusterId,
    /// Which token.
    pub token: TokenId,
    /// The new client's keys.
    pub keys: ClientKeys,
    /// An `KeyCertificate` of number 1, signed by the new client's recovery kit.
    pub authority: Signed,
    /// The new client's name, for people.
    pub name: String,
    /// Keying material of the TLS session over which it was sent: a copied
    /// redemption is worth nothing on another connection.
    pub exporter: [u8; 32],
    /// What later programs add.
    pub more: Extensions,
}

/// What a machine says of itself when it begins to work as a client.
///
/// Each time it has a new mark. A copy of its disk has the mark of that moment, so from then on
/// at most one of the two goes on from the last one that the log knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presence {
    /// The mark that it had last. None if it never had one.
    pub last: Option<MarkId>,
    /// The one that it has from now on: on its disk before it is shown to anyone.
    pub next: MarkId,
    /// Its name, for people.
    pub host: String,
}

/// A machine that works as a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// Its name, for people.
    pub host: String,
    /// Since when it is known, by decided time.
    pub since: UnixMillis,
    /// When it was last heard of.
    pub seen: UnixMillis,
}

/// Who else works as the same client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clones {
    /// The other machines. None: the caller is alone, as it should be.
    pub others: Vec<Machine>,
    /// Whether they were heard of after the caller had been. If not, the caller's disk may just
    /// have been put back to an earlier state, and they are what it was before that.
    pub at_work: bool,
}

/// What a machine says that is to be a client of its own, signed by its new TLS key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Separation {
    /// The cluster for which it is meant.
    pub cluster: ClusterId,
    /// Which client it is until then.
    pub client: ClientId,
    /// Its last mark as that one.
    pub mark: Option<MarkId>,
    /// Its new keys.
    pub keys: ClientKeys,
    /// An `KeyCertificate` of number 1, signed by its new recovery kit.
    pub authority: Signed,
    /// Its new name, for people.
    pub name: String,
    /// The old client's commit key signs the new TLS key: nobody else becomes what this client was.
    pub warrant: Signature,
    /// What later programs add.
    pub more: Extensions,
}

/// The three public keys of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientKeys {
    /// Proves who it is on a connection.
    pub tls: PublicKey,
    /// Signs its commits and index segments.
    pub commit: PublicKey,
    /// What others seal for it is sealed to this.
    pub sealing: EncryptionKey,
}

/// A client, as the log knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrollment {
    /// Its id.
    pub client: ClientId,
    /// Its keys.
    pub keys: ClientKeys,
    /// Its recovery kit's.
    pub kit: KitKeys,
    /// The number of the newest authority that the kit has signed.
    pub authority: u64,
    /// Its name, for people.
    pub name: String,
    /// The token it redeemed.
    pub token: TokenId,
    /// The domain it joined.
    pub domain: DomainId,
    /// Its tags.
    pub tags: Vec<String>,
    /// When, by decided time.
    pub at: UnixMillis,
    /// Which client the machine was before, if it has separated from another one.
    pub former: Option<Former>,
    /// What later programs add.
    pub more: Extensions,
}

impl Enrollment {
    /// The empty extension by which the answer to `Redeem` says that another client has the same name.
    pub const NAME_IN_USE: u32 = 2;
}

/// The client that a machine was, until it became one of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Former {
    /// Which.
    pub client: ClientId,
    /// What was made as that one under a lease before this one may still be read.
    pub until: LeaseId,
}
