//! Announces this orchestrator's address to the other orchestrators and the clients.
//!
//! Invariant: a reported address is announced only if most peers report it, this node has verified it itself, or an
//! admin reports it while no peer is reachable.

use control::network::addresses::{self, OwnAddress};
use protocol::{
    failure::Failure,
    ids::NodeId,
    record::{Payload, Record, Subject},
    wire,
};

use crate::context::Context;

/// Handles a peer's report that it has reached this node at `address`.
pub async fn handle_peer_report(context: &Context, reporter: NodeId, address: &str) -> Result<(), Failure> {
    let sightings = context.address.record_sighting(reporter, address);
    if addresses::is_agreed(&sightings, address, context.peers.others().len()) {
        announce_address(context, Some(OwnAddress::Proved(address))).await?;
    } else if context.peers.has_key_at(address, context.identity.key()).await {
        // This proves little, since the node also reaches itself at a loopback address.
        announce_address(context, Some(addresses::classify_minority_address(&sightings, address))).await?;
    }
    Ok(())
}

/// Handles an admin's report that it has reached this node at `address`. The admin may be on another network than the
/// peers, so the report counts only while there is no peer to ask.
pub async fn handle_admin_report(context: &Context, address: &str) -> Result<(), Failure> {
    let roster = context.records.set().read().roster();
    let own_entry = roster.iter().find(|node| node.id() == context.me);
    let is_listed =
        own_entry.is_some_and(|own_entry| addresses::split_list(&own_entry.address).any(|listed| listed == address));
    if !is_listed && context.peers.is_alone() {
        announce_address(context, Some(OwnAddress::Proved(address))).await?;
    }
    Ok(())
}

/// Signs and distributes a new address record if this node's address has changed.
#[env::boxed]
pub async fn announce_address(context: &Context, learned: Option<OwnAddress<'_>>) -> Result<(), Failure> {
    let record = {
        let records = context.records.set().read();
        let Some((_, keyset)) = records.keyset() else { return Ok(()) };
        let own_entry = keyset.orchestrators.iter().find(|node| node.id() == context.me);
        let Some(own_entry) = own_entry else { return Ok(()) };
        let Some(announcement) = addresses::next_announcement(
            own_entry,
            records.address(&context.me),
            context.address.configured.as_deref(),
            learned,
        ) else {
            return Ok(());
        };
        tracing::info!(
            named = announcement.named,
            seen = announcement.seen,
            "announcing this orchestrator's new address"
        );
        let version = records.winner(&Subject::Address(context.me)).map(Record::version).unwrap_or_default();
        // Do not bind it to the current keyset, so that a peer that missed a keyset change accepts it too.
        let Some(version) = version.next(version.keyset) else { return Ok(()) };
        let cluster = *context.log.ledger().read().cluster();
        Record::sign(&context.identity.signer(), cluster, version, Payload::Address(announcement))
    };
    let push = wire::Push { records: vec![record.signed().clone()] };
    context.records.insert(vec![record]).await?;
    let _ = context.peers.broadcast(push).await;
    Ok(())
}
