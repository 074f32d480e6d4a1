//! Key custody: the data deposited with the orchestrators in case a machine is lost, and the replacement of that
//! machine.

use serde::{Deserialize, Serialize};

use super::ClientKeys;
use crate::{
    codec::extensions::Extensions,
    format::{
        escrow::EscrowKey,
        kit::{KitKeys, WrappedRing},
    },
    ids::{ClientId, ClusterId},
};

/// The ownership of a machine, which determines who decides about escrow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ownership {
    /// The user owns it. Escrow needs consent on the machine.
    #[default]
    Personal,
    /// The company owns it. It uses the escrow key that the root names for its domain.
    Company,
}

/// A client's report of how its backups can be decrypted without the machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Custody {
    /// Whether its recovery kit was read back, and is not on its disk any more.
    pub kit_kept: bool,
    /// The escrow key for which it wraps its ring key.
    pub escrow: Option<EscrowKey>,
    /// The machine's ownership.
    pub ownership: Ownership,
    /// The newest generation of its domain that it has.
    pub generation: u32,
}

/// A key ring that a client deposits with the orchestrators, signed by its commit key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deposition {
    /// The client.
    pub client: ClientId,
    /// Its key ring.
    pub ring: WrappedRing,
    /// The state of its recovery kit and escrow.
    pub custody: Custody,
    /// Extension fields.
    pub more: Extensions,
}

/// A client's keys and key ring under one key certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    /// The number of the key certificate.
    pub number: u64,
    /// The machine's keys.
    pub keys: ClientKeys,
    /// The recovery kit's public keys.
    pub kit: KitKeys,
    /// The first ring that the client deposited under this certificate, if any.
    pub ring: Option<WrappedRing>,
}

/// A request to replace a client's keys, signed by its recovery kit or by a recovery token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    /// The cluster for which it is meant.
    pub cluster: ClusterId,
    /// The client.
    pub client: ClientId,
    /// The new keys.
    pub keys: ClientKeys,
    /// The new key ring with the next key certificate, which may name another kit.
    pub ring: WrappedRing,
    /// Extension fields.
    pub more: Extensions,
}

impl Succession {
    /// The critical, empty extension of a succession that a recovery token has signed.
    pub const BY_TOKEN: u32 = 1;
}

/// A proof that the caller has a client's recovery kit or a recovery token, signed by that kit or token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KitProof {
    /// The prefix of the client's id. It is zero for a token, whose terms name the client.
    pub client: [u8; 4],
    /// Keying material of the TLS session over which it was sent.
    pub exporter: [u8; 32],
}
