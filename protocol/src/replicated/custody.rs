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

/// Whose a machine is: who decides that its keys go into escrow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ownership {
    /// Whoever works at it: nothing is switched on later without consent there.
    #[default]
    Personal,
    /// The company's: it follows what the root key says for its domain.
    Company,
}

/// Who, beside the machine, can open a client's backups: as the client says.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Custody {
    /// Whether its recovery kit was read back, and is not on its disk any more.
    pub kit_kept: bool,
    /// To which key it seals what opens its key rings.
    pub escrow: Option<EscrowKey>,
    /// Whose the machine is.
    pub ownership: Ownership,
    /// The newest generation of its domain that it has.
    pub generation: u32,
}

/// What a client leaves with the orchestrators, signed by its commit key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deposition {
    /// Which client.
    pub client: ClientId,
    /// Its key ring.
    pub ring: WrappedRing,
    /// Who can open that.
    pub custody: Custody,
    /// What later programs add.
    pub more: Extensions,
}

/// The keys that a client has had under one authority, and its key ring of then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    /// The number of the authority.
    pub number: u64,
    /// The machine's keys.
    pub keys: ClientKeys,
    /// The kit's.
    pub kit: KitKeys,
    /// The first ring that was left. None if the client never left one.
    pub ring: Option<WrappedRing>,
}

/// A recovery kit's word that other keys speak for its client from now on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    /// The cluster for which it is meant.
    pub cluster: ClusterId,
    /// Which client.
    pub client: ClientId,
    /// The new keys.
    pub keys: ClientKeys,
    /// Their authority, which has the next number and may name another kit, and their key ring.
    pub ring: WrappedRing,
    /// What later programs add.
    pub more: Extensions,
}

/// Shows that whoever asks for a client has its recovery kit, which signs this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KitProof {
    /// How the client's id begins.
    pub client: [u8; 4],
    /// Keying material of the TLS session over which it was sent.
    pub exporter: [u8; 32],
}
