//! Domains: clients that share deduplication.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{
        self,
        extensions::{Extensible, Extensions},
    },
    crypto::sign::Signed,
    format::escrow::{Escrow, EscrowKey},
    ids::{DomainId, Hash, PublicKey, RepositoryId},
};

/// A group of clients that deduplicate against each other, and the parameters that make their chunks identical.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
pub struct Domain {
    /// Its id.
    pub id: DomainId,
    /// The display name, unique among domains that are not removed.
    pub name: String,
    /// The repository in which its clients store.
    pub repository: RepositoryId,
    /// Whether members trust each other's uploads.
    pub trust: Trust,
    /// The chunking parameters.
    pub chunker: Chunker,
    /// The compression of chunks.
    pub codec: Codec,
    /// The generation of the convergence secret that new chunks use.
    pub generation: u32,
    /// The `Committed::hash` of the index keys that orchestrators share.
    pub index: Hash,
    /// Its `Escrow`, which counts only if the root has signed it.
    #[tag(2)]
    pub escrow: Option<Signed>,
    /// Whether an admin has removed it. Its record stays, so that its data can still be pruned.
    #[tag(4)]
    pub is_removed: bool,
    /// The other extensions.
    pub more: Extensions,
}

impl Domain {
    /// The domain's escrow key, if it has one that `root` signed.
    pub fn escrow_key(&self, root: &PublicKey) -> Option<EscrowKey> {
        self.verified_escrow(root).map(|escrow| escrow.key)
    }

    /// The domain's `Escrow`, if it has one that `root` signed.
    pub fn verified_escrow(&self, root: &PublicKey) -> Option<Escrow> {
        Escrow::verify(self.escrow.as_ref()?, root, &self.id).ok()
    }

    /// The domain's `Escrow`, whoever signed it. Nothing may be encrypted to its key.
    pub fn unverified_escrow(&self) -> Option<Escrow> {
        codec::decode("escrow", &self.escrow.as_ref()?.body).ok()
    }
}

/// Whether the members of a domain trust each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trust {
    /// Members reuse each other's uploads at once, as within one company.
    Trusting,
    /// An orchestrator reads and hashes a member's uploads before others reuse them.
    Untrusting,
}

/// FastCDC (Xia et al., 2020) with a gear table derived from the domain's secret.
/// Sizes in bytes, even, `min <= average <= max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunker {
    /// No chunk but a file's last is smaller.
    pub min: u32,
    /// The target chunk size.
    pub average: u32,
    /// No chunk is larger.
    pub max: u32,
}

impl Default for Chunker {
    /// Chunks of about 1 MiB: a 64-GiB machine has some 65,000, whose references fit in a few megabytes, and an edit
    /// costs about a mebibyte. Small files are one chunk each.
    fn default() -> Self {
        Self { min: 256 << 10, average: 1 << 20, max: 4 << 20 }
    }
}

/// The compression of chunks. Changing it loses deduplication against existing chunks of other members and of other
/// paths; a file that is only modified keeps its chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Codec {
    /// No compression.
    Raw,
    /// zstd at this level, where that makes the chunk smaller.
    Zstd(i32),
}

impl Default for Codec {
    /// On source trees and programs, zstd level 3 stores 4 to 10% less than level 1, and is 18 to 36% slower.
    fn default() -> Self {
        Self::Zstd(3)
    }
}
