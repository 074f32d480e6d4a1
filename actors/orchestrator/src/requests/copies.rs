//! Handlers for calls about the copies of a storage.

use control::copies;
use env::ObjectStore as _;
use protocol::{
    failure::Failure,
    names::{ObjectKey, ObjectName},
    record::{Payload, Record, StorageFlag},
    replicated::{Applied, Command},
    wire,
};

use super::{AuthorizedCaller, BusyClients, catch_up_and_propose, check_or_catch_up, check_repository, domain_of};
use crate::{consensus::unexpected_result, context::Context, index::store::retryable_failure};

pub async fn status(context: &Context) -> Result<Vec<wire::StorageCopies>, Failure> {
    context.log.catch_up().await?;
    let mut storages = copies::location_statuses(&context.records.set().read(), &context.log.ledger().read());
    crate::health::locks::add_status(context, &mut storages);
    Ok(storages)
}

/// Commits a request for the leader to work on one location, and returns the request's number.
pub async fn request_run(context: &Context, call: wire::RunCopy) -> Result<u64, Failure> {
    let wire::RunCopy { repository, slot, request } = call;
    // No task would ever answer for a location that cannot be opened.
    context.secrets.location_store(&repository, Some(slot))?;
    let location = context.records.set().read().storage(&repository).and_then(|storage| storage.location(slot));
    if (request.prune || request.read)
        && location.is_some_and(|location| location.storage.has_flag(StorageFlag::Archive))
    {
        return Err(Failure::invalid("this location archives its objects, so it can be neither read nor pruned"));
    }
    match catch_up_and_propose(context, Command::RequestCopy { repository, slot, request }).await? {
        Applied::CopyRequested(number) => Ok(number),
        other => Err(unexpected_result(&other)),
    }
}

/// Lists a copy's index segments, for one request of each client at a time.
pub async fn list_segments(
    context: &Context,
    listing_clients: &BusyClients,
    caller: &AuthorizedCaller<'_>,
    call: &wire::ListCopySegments,
) -> Result<wire::Page<ObjectName>, Failure> {
    let client = caller.reads_as()?;
    check_or_catch_up(context, || check_repository(context, &client, &call.repository)).await?;
    let _busy_guard = listing_clients.try_begin(client)?;
    let store = context.secrets.location_store(&call.repository, Some(call.slot))?;
    let directory = format!("domain/{}/index", domain_of(context, &client)?);
    let listed = store.list(&directory).await.map_err(|error| retryable_failure(&error))?;
    let names = listed.iter().filter_map(|(path, _)| Some(path.parse::<ObjectKey>().ok()?.name));
    let mut segments: Vec<ObjectName> = names.filter(|name| Some(*name) > call.after).collect();
    context.log.ledger().read().retain_usable_segments(&client, &call.repository, &mut segments);
    Ok(wire::Page::of(segments))
}

/// Checks the changes that submitted records make to the locations of storages. A rebuild hands over the records as
/// they were.
pub fn check_location_changes(context: &Context, records: &[Record]) -> Result<(), Failure> {
    let set = context.records.set().read();
    let ledger = context.log.ledger().read();
    if ledger.is_importing() || context.awaits_rebuild(&ledger) {
        return Ok(());
    }
    for record in records {
        let Payload::Storage(new) = record.payload() else { continue };
        if set.winner(&record.subject()).is_some_and(|winner| winner.version() > record.version()) {
            continue;
        }
        let current = set.storage(&new.repository);
        current.map_or(Ok(()), |current| copies::check_storage_change(&ledger, current, new))?;
    }
    Ok(())
}
