//! Domains: clients that share deduplication.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::Extensions,
    crypto::sign::Signed,
    format::escrow::{Escrow, EscrowKey},
    ids::{DomainId, Hash, PublicKey, RepositoryId},
};

/// Clients that agreed to share deduplication, and the choices that make their
/// bytes agree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domain {
    /// Its id.
    pub id: DomainId,
    /// For people; unique among the living.
    pub name: String,
    /// The repository in which its clients store.
    pub repository: RepositoryId,
    /// What its members may do to each other.
    pub trust: Trust,
    /// How files are cut.
    pub chunker: Chunker,
    /// How chunks are compressed.
    pub codec: Codec,
    /// Which generation of the convergence secret new chunks use.
    pub generation: u32,
    /// Which index keys orchestrators share: the `Committed::hash`.
    pub index: Hash,
    /// Room to grow.
    pub more: Extensions,
}

impl Domain {
    /// The extension that has an `Escrow`, signed by the root. Who skips it seals to nobody.
    const ESCROW: u32 = 2;
    /// The empty extension of a domain that an admin has removed.
    const REMOVED: u32 = 4;

    /// Whether an admin has removed it. Its record stays, so that its data can still be pruned.
    pub fn is_removed(&self) -> bool {
        self.more.get(Self::REMOVED).is_some()
    }

    /// The same domain, marked as removed.
    pub fn removed(mut self) -> Self {
        self.more.set(Self::REMOVED, &());
        self
    }

    /// The key to which its members are to seal what opens their backups, if this root key says so.
    pub fn escrow(&self, root: &PublicKey) -> Option<EscrowKey> {
        let signed: Signed = self.more.read("escrow", Self::ESCROW).ok()??;
        Escrow::open(&signed, root, &self.id).ok()
    }

    /// Has it say this of escrow, or nothing.
    pub fn set_escrow(&mut self, escrow: Option<Signed>) {
        match escrow {
            Some(signed) => self.more.set(Self::ESCROW, &signed),
            None => self.more.remove(Self::ESCROW),
        }
    }
}

/// Whether the members of a domain trust each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trust {
    /// One company: what one member stored, the others reuse at once.
    Trusting,
    /// Strangers: what one member stored is read and hashed before another reuses it.
    Untrusting,
}

/// FastCDC (Xia et al., 2020) with a gear table derived from the domain's secret.
/// Sizes in bytes, even, `min <= average <= max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunker {
    /// No chunk but a file's last is smaller.
    pub min: u32,
    /// What chunk sizes gather around.
    pub average: u32,
    /// No chunk is larger.
    pub max: u32,
}

impl Default for Chunker {
    /// What new domains get. Cuts around 1 MiB: a 64-GiB machine has some 65,000 chunks, whose references fit
    /// in a few megabytes, and an edit costs about a mebibyte. Small files are one chunk each.
    fn default() -> Self {
        Self { min: 256 << 10, average: 1 << 20, max: 4 << 20 }
    }
}

/// How chunks are compressed. Changing it costs what members share, and what a client has under other
/// names; files that are only changed keep their chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Codec {
    /// Not at all.
    Raw,
    /// zstd at this level, where that makes the chunk smaller.
    Zstd(i32),
}

impl Default for Codec {
    /// What new domains get. The fast end of zstd: on source text it saves nearly what level 3 does, at 1.6 times
    /// the speed.
    fn default() -> Self {
        Self::Zstd(1)
    }
}
