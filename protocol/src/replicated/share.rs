//! Shares as the ledger stores them.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{blob::Blob, extensions::Extensions},
    ids::{ClientId, PublicKey},
    time::UnixMillis,
};

/// A client's request to create, renew or end a share, signed by its commit key. An admin may sign one that ends a
/// share, and its number is then ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The client.
    pub client: ClientId,
    /// One more than the number of committed offers, so that a delayed offer cannot revive an ended share.
    pub number: u64,
    /// The guest key that identifies the share.
    pub guest: PublicKey,
    /// The new state of the share, or `None` to end it.
    pub share: Option<Share>,
    /// Extension fields.
    pub more: Extensions,
}

impl Offer {
    /// The extension with the `SnapshotId` that the share reads. Retention keeps that snapshot.
    pub const SNAPSHOT: u32 = 2;
}

/// A share, as the log knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// A random salt from which the owner derives the share's token.
    pub salt: [u8; 16],
    /// The time at which it expires.
    pub expires: UnixMillis,
    /// An encrypted `share::Excerpt`.
    pub sealed: Blob,
}
