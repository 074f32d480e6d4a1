//! A node's own keys, made once with its empty data directory.
//!
//! Invariant: the keys are on disk before anyone is told their public halves.

use env::{Disk, Rng};
use protocol::{
    crypto::{encryption::DecryptionKey, sign::Signer},
    failure::Failure,
    ids::{NodeId, PublicKey},
    wire::NodeCard,
};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::small_file;

/// The name of the file in the data directory.
pub const FILE: &str = "identity";

/// The content of the identity file.
#[derive(Clone, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
struct NodeSeeds {
    tls: [u8; 32],
    sealing: [u8; 32],
    voter: u64,
}

/// A node's keys.
#[derive(Clone)]
pub struct NodeIdentity {
    seeds: NodeSeeds,
    key: PublicKey,
}

impl NodeIdentity {
    /// Reads the node's keys, or makes them if the data directory has none.
    pub fn load_or_create(disk: &dyn Disk, rng: &dyn Rng) -> Result<Self, Failure> {
        let seeds = match small_file::read(disk, FILE)? {
            Some(seeds) => seeds,
            None => {
                let seeds = NodeSeeds { tls: rng.array(), sealing: rng.array(), voter: random_voter_id(rng) };
                small_file::write(disk, FILE, &seeds)?;
                seeds
            }
        };
        Ok(Self::from_seeds(seeds))
    }

    /// An identity that is not kept: for an operator, whose key is the admin key.
    pub fn of_operator(admin_seed: [u8; 32]) -> Self {
        Self::from_seeds(NodeSeeds { tls: admin_seed, sealing: [0; 32], voter: 0 })
    }

    /// The identity of a client, whose keys are stored in the client's own file and not in the identity file.
    pub fn of_client(tls_seed: [u8; 32], sealing_seed: [u8; 32]) -> Self {
        Self::from_seeds(NodeSeeds { tls: tls_seed, sealing: sealing_seed, voter: 0 })
    }

    fn from_seeds(seeds: NodeSeeds) -> Self {
        let key = Signer::from_seed(&seeds.tls).public();
        Self { seeds, key }
    }

    /// The public TLS key.
    pub fn key(&self) -> PublicKey {
        self.key
    }

    /// Signs records with the TLS key. The signed messages are domain-separated from TLS.
    pub fn signer(&self) -> Signer {
        Signer::from_seed(&self.seeds.tls)
    }

    /// The secret half of the TLS key.
    pub fn tls_seed(&self) -> &[u8; 32] {
        &self.seeds.tls
    }

    /// The id of a node with these keys.
    pub fn node_id(&self) -> NodeId {
        NodeId::of_key(&self.key)
    }

    /// The node's encryption key and voter id, for its keyset entry.
    pub fn card(&self) -> NodeCard {
        NodeCard { sealing: self.decryption_key().public(), voter: self.seeds.voter }
    }

    /// The node's decryption key.
    pub fn decryption_key(&self) -> DecryptionKey {
        DecryptionKey::from_seed(&self.seeds.sealing)
    }

    /// The voter id.
    pub fn voter_id(&self) -> u64 {
        self.seeds.voter
    }
}

impl std::fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Identity({})", self.node_id())
    }
}

/// Draws a random voter id. It is never 0, so that 0 can stand for "none".
fn random_voter_id(rng: &dyn Rng) -> u64 {
    u64::from_le_bytes(rng.array()).max(1)
}
