//! Keysets: the lists of a cluster's admins and orchestrators.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::Extensions,
    ids::{EncryptionKey, NodeId, PublicKey},
    limits,
};

/// Who may do what: the one record that the root key signs. A higher number
/// replaces a lower.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyset {
    /// The name of the cluster, for people.
    pub name: String,
    /// Who may sign records.
    pub admins: Vec<Admin>,
    /// The roster: who may be an orchestrator. The log decides who is a voter.
    pub orchestrators: Vec<Orchestrator>,
    /// Whether the ledger begins with this keyset, with all of its orchestrators as voters.
    pub founds: bool,
    /// Room to grow.
    pub more: Extensions,
}

/// A person, or a program, that may sign records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admin {
    /// For people.
    pub name: String,
    /// Signs records and proves itself in TLS; the two are told apart by what is signed.
    pub key: PublicKey,
    /// Room to grow.
    pub more: Extensions,
}

/// A node that may be an orchestrator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orchestrator {
    /// For people.
    pub name: String,
    /// Its TLS key.
    pub key: PublicKey,
    /// The key to which shared secrets are sealed for it.
    pub sealing: EncryptionKey,
    /// Its voter id: random, made with its empty disk.
    pub voter: u64,
    /// Where it is reached: `host:port`. One that moved says itself where it is since
    /// (`NodeAddress`).
    pub address: String,
    /// Room to grow.
    pub more: Extensions,
}

/// Where an orchestrator is reached by now, in its own words: beside the address that the
/// keyset names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddress {
    /// Which orchestrator.
    pub node: NodeId,
    /// `host:port`, as its configuration names it.
    pub named: Option<String>,
    /// `host:port`, as the others reach it, or as it sees itself while it reaches nobody.
    pub seen: Option<String>,
    /// Room to grow.
    pub more: Extensions,
}

impl Keyset {
    /// The extension that has the release key. Who skips it installs nothing.
    const RELEASE_KEY: u32 = 2;

    /// The key whose releases clients install, if there is one.
    pub fn release_key(&self) -> Option<PublicKey> {
        self.more.read("keyset", Self::RELEASE_KEY).ok().flatten()
    }

    /// Names another, or none.
    pub fn set_release_key(&mut self, key: Option<PublicKey>) {
        match key {
            Some(key) => self.more.set(Self::RELEASE_KEY, &key),
            None => self.more.remove(Self::RELEASE_KEY),
        }
    }
}

impl Admin {
    /// The admin who has this key.
    pub fn new(name: impl Into<String>, key: PublicKey) -> Self {
        Self { name: name.into(), key, more: Extensions::default() }
    }
}

/// Whether this is `host:port`, and nothing that does harm where it is shown.
pub fn is_address(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-_[]:%".contains(c);
    let port = text.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
    text.len() <= limits::ADDRESS_BYTES_MAX && text.chars().all(is_plain) && matches!(port, Some(Ok(1..)))
}

impl Orchestrator {
    /// The node's id.
    pub fn id(&self) -> NodeId {
        NodeId::of_key(&self.key)
    }
}
