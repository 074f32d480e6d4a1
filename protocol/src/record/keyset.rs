//! Keysets: the lists of a cluster's admins and orchestrators.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::{Extensible, Extensions},
    ids::{EncryptionKey, NodeId, PublicKey},
    limits,
};

/// The cluster's admins and orchestrators. It is the only record that the root signs; a higher number replaces a lower.
#[derive(Debug, Clone, Default, PartialEq, Eq, Extensible)]
pub struct Keyset {
    /// The name of the cluster, for people.
    pub name: String,
    /// The admins, who may sign records.
    pub admins: Vec<Admin>,
    /// The roster of orchestrators. Raft membership determines which of them vote.
    pub orchestrators: Vec<Orchestrator>,
    /// Whether the ledger begins with this keyset, with all of its orchestrators as voters.
    pub founds: bool,
    /// The key whose releases clients install.
    #[tag(2)]
    pub release_key: Option<PublicKey>,
    /// The other extensions.
    pub more: Extensions,
}

/// A person, or a program, that may sign records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admin {
    /// The display name.
    pub name: String,
    /// The key for both records and TLS. The signed messages of the two cannot be confused.
    pub key: PublicKey,
    /// Extension fields.
    pub more: Extensions,
}

/// A node that may be an orchestrator.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
pub struct Orchestrator {
    /// The display name.
    pub name: String,
    /// Its TLS key.
    pub key: PublicKey,
    /// The key to which shared secrets are encrypted for it.
    pub sealing: EncryptionKey,
    /// Its Raft voter id, chosen at random when its data directory is initialized.
    pub voter: u64,
    /// Its `host:port`. A node that moves announces its new address in a `NodeAddress`.
    pub address: String,
    /// The unchecked text of [`Self::public_address`].
    #[tag(2)]
    pub public: Option<String>,
    /// The other extensions.
    pub more: Extensions,
}

/// An orchestrator's self-signed current addresses, which supplement the one in the keyset.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
pub struct NodeAddress {
    /// The orchestrator.
    pub node: NodeId,
    /// `host:port`, as its configuration names it.
    pub named: Option<String>,
    /// `host:port`, as the others reach it, or as it sees itself while it reaches nobody.
    pub seen: Option<String>,
    /// An address that was observed before `seen`. It is kept while no majority has confirmed `seen`.
    #[tag(2)]
    pub earlier: Option<String>,
    /// The other extensions.
    pub more: Extensions,
}

impl Admin {
    /// The admin who has this key.
    pub fn new(name: impl Into<String>, key: PublicKey) -> Self {
        Self { name: name.into(), key, more: Extensions::default() }
    }
}

/// Whether the text has the form `host:port` and is safe to display.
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
