//! Announces this orchestrator's address to the other orchestrators and the clients.
//!
//! Invariant: it says nothing of itself that one other alone has claimed. Most of the others
//! say so, or it has found itself there.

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

/// What is known of where this node is. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Address {
    /// As the configuration names it.
    named: Option<String>,
    /// Where the others say that they reach it.
    sightings: Arc<Mutex<BTreeMap<NodeId, String>>>,
}

impl Address {
    /// Nobody has said anything yet but the configuration.
    pub fn new(named: Option<String>) -> Self {
        Self { named, sightings: Arc::default() }
    }

    /// Notes where another one reaches this node. Whether most of `others` say the same.
    pub fn note(&self, by: NodeId, at: &str, others: usize) -> bool {
        let mut sightings = self.sightings.lock().unwrap_or_else(PoisonError::into_inner);
        sightings.insert(by, at.to_owned());
        addresses::is_agreed(&sightings, at, others)
    }
}

/// Signs where this node is reached, if that is news, and tells it.
pub async fn tell_address(context: &Context, seen: Option<&str>) -> Result<(), Failure> {
    let record = {
        let records = context.records.set().read();
        let Some((_, keyset)) = records.keyset() else { return Ok(()) };
        let own = keyset.orchestrators.iter().find(|node| node.id() == context.me);
        let Some(own) = own else { return Ok(()) };
        let Some(news) = addresses::news(own, records.address(&context.me), context.address.named.as_deref(), seen)
        else {
            return Ok(());
        };
        tracing::info!(named = news.named, seen = news.seen, "announcing this orchestrator's new address");
        let version = records.winner(&Subject::Address(context.me)).map(Record::version).unwrap_or_default();
        // Under no keyset: one that was away while there was a new one believes it as well.
        let Some(version) = version.next(version.keyset) else { return Ok(()) };
        let cluster = *context.log.ledger().read().cluster();
        Record::sign(&context.identity.signer(), cluster, version, Payload::Address(news))
    };
    let push = wire::Push { records: vec![record.signed().clone()] };
    context.records.insert(vec![record]).await?;
    let _ = context.peers.tell_all(push).await;
    Ok(())
}
