//! Handlers that list snapshots and their missing chunks.

use std::collections::BTreeMap;

use control::{Ledger, ledger::HistoryEntry, snapshots::HoldFlags};
use protocol::{
    failure::Failure,
    ids::SnapshotId,
    replicated::{Applied, ClientAttest, Command, Disposition, SnapshotRecord},
    wire,
};

use crate::{consensus::unexpected_result, context::Context, requests::AuthorizedCaller};

pub async fn list_snapshots(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: &wire::ListSnapshots,
) -> Result<wire::Page<SnapshotRecord>, Failure> {
    context.log.catch_up().await?;
    replica_snapshots(context, caller, call)
}

/// A page of snapshots from the local replica, without the forgotten ones. A caller that reads as a client gets only
/// that client's readable snapshots. Any other caller must name a client.
pub fn replica_snapshots(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: &wire::ListSnapshots,
) -> Result<wire::Page<SnapshotRecord>, Failure> {
    let own = caller.standing.readable_client();
    let client = match (own, call.client) {
        (Some(own), None) => own,
        (Some(own), Some(requested)) if own == requested => own,
        (Some(_), Some(_)) => return Err(Failure::denied("a client may list only its own snapshots")),
        (None, Some(requested)) => requested,
        (None, None) => return Err(Failure::invalid("name the client whose snapshots to list")),
    };
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let holds = HoldFlags::of(&records, &ledger, &client);
    let snapshots = if own.is_some() { ledger.readable_snapshots(&client) } else { ledger.history(&client) };
    let start = match call.after {
        None => 0,
        Some(after) => {
            1 + snapshots.iter().position(|snapshot| snapshot.id == after).ok_or_else(|| {
                Failure::not_found(format!(
                    "cannot continue the listing after snapshot {after}, which does not exist: list from the start"
                ))
            })?
        }
    };
    // The last snapshot of the previous page may have been forgotten since, so they are left out only now.
    let visible = snapshots.into_iter().skip(start).filter(|snapshot| !ledger.is_forgotten(snapshot));
    let replaced = ledger.history_entries(&client).into_iter().filter(HistoryEntry::is_replaced);
    let replaced: BTreeMap<SnapshotId, HistoryEntry<'_>> = replaced.map(|entry| (entry.current.id, entry)).collect();
    Ok(wire::Page::of(visible.map(|snapshot| {
        let original = replaced.get(&snapshot.id).map(HistoryEntry::judged_record);
        holds.add_flags(as_listed(&ledger, snapshot), original.as_deref().unwrap_or(snapshot))
    })))
}

/// A snapshot with its pin, and without possibly pruned segments, which a reader would mistake for damage.
fn as_listed(ledger: &Ledger, snapshot: &SnapshotRecord) -> SnapshotRecord {
    let mut listed = snapshot.clone();
    if ledger.disposition_of(snapshot) == Some(Disposition::Pinned) {
        listed.more.set(SnapshotRecord::PINNED, &());
    }
    let reuse = ledger
        .enrollment(&snapshot.client)
        .and_then(|enrollment| ledger.dedup_state(&snapshot.repository, &enrollment.domain));
    if let Some(reuse) = reuse.filter(|reuse| reuse.pruning().has_ever_run()) {
        listed.commit.segments.retain(|name| reuse.unpublished().contains(&(snapshot.client, *name)));
    }
    listed
}

/// Stores the caller's keeper key, which reveals the chunks that its snapshots need.
pub async fn store_keeper_key(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: wire::StoreKeeperKey,
) -> Result<(), Failure> {
    let client = caller.client()?;
    if context.log.ledger().read().keeper_keys(&client).contains(&call.keeper) {
        return Ok(());
    }
    match caller.propose(context, Command::StoreKeeperKey { client, keeper: call.keeper }).await? {
        Applied::KeeperKeyStored => Ok(()),
        other => Err(unexpected_result(&other)),
    }
}

/// Lists the caller's attestation results, or all clients' for an admin.
pub async fn list_attests(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: wire::ListAttests,
) -> Result<wire::Page<ClientAttest>, Failure> {
    context.log.catch_up().await?;
    Ok(replica_attests(context, caller, call))
}

/// A page of the attestation results that this replica has applied.
pub fn replica_attests(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: wire::ListAttests,
) -> wire::Page<ClientAttest> {
    let ledger = context.log.ledger().read();
    let own = caller.standing.readable_client();
    let attests = ledger.attestation_results(own, call.after);
    wire::Page::of(attests.filter(|one| !call.lacking || !one.attest.lacking.is_empty()))
}
