//! The trust anchors and known orchestrator addresses of a client, operator or guest.

use control::RecordSet;
use protocol::{
    ids::{ClusterId, PublicKey},
    token::Token,
};
use serde::{Deserialize, Serialize};

/// What a link believes before it has seen anything.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    /// The cluster's first root key, by which it is named.
    pub root: PublicKey,
    /// The newest that was seen, if that one was followed by others.
    pub later_root: Option<PublicKey>,
    /// The lowest keyset number that is believed.
    pub keyset_floor: u64,
    /// Where to look for orchestrators, one address for each (`control::network::addresses`).
    pub addresses: Vec<String>,
}

impl Trust {
    /// What who knows of no later root key believes.
    pub fn new(root: PublicKey, keyset_floor: u64, addresses: Vec<String>) -> Self {
        Self { root, later_root: None, keyset_floor, addresses }
    }

    /// What a token says.
    pub fn of(token: &Token) -> Self {
        Self { later_root: token.later_root, ..Self::new(token.root, token.keyset_floor, token.addresses.clone()) }
    }

    /// A token of these random bits that says this.
    pub fn token(&self, secret: [u8; 32]) -> Token {
        let mut token = Token::new(secret, self.root, self.keyset_floor, self.addresses.clone());
        token.later_root = self.later_root;
        token
    }

    /// The cluster.
    pub fn cluster(&self) -> ClusterId {
        ClusterId::of_root(&self.root)
    }

    /// The root key that is believed, with those that follow it.
    pub fn newest_root(&self) -> PublicKey {
        self.later_root.unwrap_or(self.root)
    }

    /// No records yet, of which those will be kept that are believed.
    pub fn records(&self) -> RecordSet {
        RecordSet::new(self.cluster(), self.newest_root())
    }
}
