//! The trust anchors and known orchestrator addresses of a client, operator or guest.

use control::{RecordSet, network::address_book};
use protocol::{
    ids::{ClusterId, PublicKey},
    token::Token,
};
use serde::{Deserialize, Serialize};

/// The trust anchors and addresses that a link starts with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustAnchors {
    /// The cluster's first root key, by which it is named.
    pub root: PublicKey,
    /// The newest known root key, if the first has been rotated.
    pub later_root: Option<PublicKey>,
    /// The lowest acceptable keyset number.
    pub keyset_floor: u64,
    /// One entry per orchestrator, in the format of `control::network::address_book`.
    pub addresses: Vec<String>,
}

impl TrustAnchors {
    /// Creates trust anchors without a rotated root key.
    pub fn new(root: PublicKey, keyset_floor: u64, addresses: Vec<String>) -> Self {
        Self { root, later_root: None, keyset_floor, addresses }
    }

    /// The trust anchors in a token.
    pub fn of(token: &Token) -> Self {
        Self { later_root: token.later_root, ..Self::new(token.root, token.keyset_floor, token.addresses.clone()) }
    }

    /// Creates a token with this secret and these trust anchors.
    pub fn new_token(&self, secret: [u8; 32]) -> Token {
        let mut token = Token::new(secret, self.root, self.keyset_floor, self.addresses.clone());
        token.later_root = self.later_root;
        token
    }

    /// Adopts a link's trust anchors, unless a newer keyset is known. Addresses that another process has saved for the
    /// same orchestrators are kept. Returns whether anything changed.
    pub fn merge_if_newer(&mut self, learned: Self) -> bool {
        let merged = Self { addresses: address_book::merge(&learned.addresses, &self.addresses), ..learned };
        let is_new = merged.keyset_floor >= self.keyset_floor && merged != *self;
        if is_new {
            *self = merged;
        }
        is_new
    }

    /// The cluster's id.
    pub fn cluster(&self) -> ClusterId {
        ClusterId::of_root(&self.root)
    }

    /// The newest known root key. Its successors are trusted too.
    pub fn newest_root(&self) -> PublicKey {
        self.later_root.unwrap_or(self.root)
    }

    /// An empty record set that accepts only records trusted under this root.
    pub fn empty_record_set(&self) -> RecordSet {
        RecordSet::new(self.cluster(), self.newest_root())
    }
}
