//! Shares as the ledger stores them.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{blob::Blob, extensions::Extensions},
    ids::{ClientId, PublicKey},
    time::UnixMillis,
};

/// A client's word about one of its shares, signed by its commit key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Which client.
    pub client: ClientId,
    /// One more than were decided: one that comes late brings back nothing that was ended.
    pub number: u64,
    /// Whose share it is about.
    pub guest: PublicKey,
    /// What that is from now on. None: it ends.
    pub share: Option<Share>,
    /// What later programs add.
    pub more: Extensions,
}

impl Offer {
    /// The extension with the `SnapshotId` that the share reads. Retention keeps that snapshot.
    pub const SNAPSHOT: u32 = 2;
}

/// A share, as the log knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// Random: its owner makes the share's token of it.
    pub salt: [u8; 16],
    /// When it ends.
    pub expires: UnixMillis,
    /// A sealed `share::Excerpt`.
    pub sealed: Blob,
}
