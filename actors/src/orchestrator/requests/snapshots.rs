//! Which snapshots there are, and what they lack.

use probe::Plant;
use protocol::{
    decided::{ClientAttest, Command, Decided, SnapshotRecord},
    failure::Failure,
    wire,
};

use crate::{
    consensus::unexpected,
    orchestrator::{context::Context, requests::Caller},
};

pub async fn list_snapshots(
    context: &Context,
    caller: &Caller<'_>,
    call: &wire::ListSnapshots,
) -> Result<wire::Page<SnapshotRecord>, Failure> {
    let own = caller.standing.reads_as();
    let client = match (own, call.client) {
        (Some(own), None) => own,
        (Some(own), Some(asked)) if own == asked => own,
        (Some(_), Some(_)) => return Err(Failure::denied("a client sees its own snapshots only")),
        (None, Some(asked)) => asked,
        (None, None) => return Err(Failure::invalid("say whose snapshots to list")),
    };
    if !probe::planted(Plant::ListUnsynced) {
        context.log.sync().await?;
    }
    let ledger = context.log.ledger().read();
    let snapshots = if own.is_some() { ledger.readable_snapshots(&client) } else { ledger.snapshots(&client) };
    let start = match call.after {
        None => 0,
        Some(after) => {
            1 + snapshots.iter().position(|snapshot| snapshot.id == after).ok_or_else(|| {
                Failure::not_found(format!(
                    "snapshot {after}, after which to list, does not exist: list from the start"
                ))
            })?
        }
    };
    Ok(wire::Page::of(snapshots.into_iter().skip(start).cloned()))
}

/// Remembers what shows which chunks the caller's snapshots need.
pub async fn keep(context: &Context, caller: &Caller<'_>, call: wire::Keep) -> Result<(), Failure> {
    let client = caller.client()?;
    if context.log.ledger().read().keepers(&client).contains(&call.keeper) {
        return Ok(());
    }
    match caller.propose(context, Command::Keep { client, keeper: call.keeper }).await? {
        Decided::Kept => Ok(()),
        other => Err(unexpected(&other)),
    }
}

/// What was found of the caller's snapshots; for an admin, of everybody's.
pub async fn list_attests(
    context: &Context,
    caller: &Caller<'_>,
    call: wire::ListAttests,
) -> Result<wire::Page<ClientAttest>, Failure> {
    context.log.sync().await?;
    let (ledger, own) = (context.log.ledger().read(), caller.standing.client());
    let attests = ledger.attests(own, call.after);
    Ok(wire::Page::of(attests.filter(|one| !call.lacking || !one.attest.lacking.is_empty())))
}
