//! What this orchestrator knows about its own address.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use protocol::ids::NodeId;

/// This node's configured and observed addresses. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct AddressSightings {
    /// The configured address.
    pub configured: Option<String>,
    /// The address at which each peer reports reaching this node.
    by_peer: Arc<Mutex<BTreeMap<NodeId, String>>>,
}

impl AddressSightings {
    /// Starts with only the configured address.
    pub fn new(configured: Option<String>) -> Self {
        Self { configured, by_peer: Arc::default() }
    }

    /// Records where a peer reaches this node, and returns the reports of all peers.
    pub fn record_sighting(&self, reporter: NodeId, address: &str) -> BTreeMap<NodeId, String> {
        let mut sightings = self.by_peer.lock().unwrap_or_else(PoisonError::into_inner);
        sightings.insert(reporter, address.to_owned());
        sightings.clone()
    }
}
