//! Announces this orchestrator's address to the other orchestrators and the clients.
//!
//! Invariant: an observed address is announced only if most peers report it or this node has verified it itself.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use control::network::addresses;
use protocol::{
    failure::Failure,
    ids::NodeId,
    record::{Payload, Record, Subject},
    wire,
};

use super::context::Context;

/// This node's configured and observed addresses. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Address {
    /// The configured address.
    named: Option<String>,
    /// The address at which each peer reports reaching this node.
    sightings: Arc<Mutex<BTreeMap<NodeId, String>>>,
}

impl Address {
    /// Starts with only the configured address.
    pub fn new(named: Option<String>) -> Self {
        Self { named, sightings: Arc::default() }
    }

    /// Records where a peer reaches this node. Returns whether most of the `others` agree.
    pub fn note(&self, by: NodeId, at: &str, others: usize) -> bool {
        let mut sightings = self.sightings.lock().unwrap_or_else(PoisonError::into_inner);
        sightings.insert(by, at.to_owned());
        addresses::is_agreed(&sightings, at, others)
    }
}

/// Signs and distributes a new address record if this node's address has changed.
pub async fn announce_address(context: &Context, seen: Option<&str>) -> Result<(), Failure> {
    let record = {
        let records = context.records.set().read();
        let Some((_, keyset)) = records.keyset() else { return Ok(()) };
        let own = keyset.orchestrators.iter().find(|node| node.id() == context.me);
        let Some(own) = own else { return Ok(()) };
        let Some(news) =
            addresses::announcement(own, records.address(&context.me), context.address.named.as_deref(), seen)
        else {
            return Ok(());
        };
        tracing::info!(named = news.named, seen = news.seen, "announcing this orchestrator's new address");
        let version = records.winner(&Subject::Address(context.me)).map(Record::version).unwrap_or_default();
        // Do not bind it to the current keyset, so that a peer that missed a keyset change accepts it too.
        let Some(version) = version.next(version.keyset) else { return Ok(()) };
        let cluster = *context.log.ledger().read().cluster();
        Record::sign(&context.identity.signer(), cluster, version, Payload::Address(news))
    };
    let push = wire::Push { records: vec![record.signed().clone()] };
    context.records.insert(vec![record]).await?;
    let _ = context.peers.broadcast(push).await;
    Ok(())
}
