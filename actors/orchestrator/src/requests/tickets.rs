//! Handlers that issue tickets, each of which authorizes one storage request.

use control::{CallerRole, access::tickets};
use env::{ObjectStore as _, store::StoreError};
use protocol::{failure::Failure, record::Slot, wire};

use crate::{
    context::Context,
    requests::{AuthorizedCaller, check_or_catch_up},
};

/// Issues an upload ticket for each object that the caller wants to write under its lease.
pub async fn mint_puts(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: &wire::MintPuts,
) -> Result<Vec<wire::PutTicket>, Failure> {
    let client = caller.client()?;
    check_or_catch_up(context, || tickets::authorize_uploads(&context.log.ledger().read(), &client, call)).await?;
    // A call without objects only asks whether the lease is open.
    if !call.objects.is_empty() {
        context.secrets.verified_store(&call.repository)?.check_uploads().await?;
    }
    let store = context.secrets.primary_store(&call.repository)?;
    let now = context.env.clock.now();
    context.log.check_clock()?;
    let mint = |object: &wire::PutRequest| {
        store.mint_put(&object.key.to_string(), object.len, &object.key.name.hash, now).map_err(mint_failure)
    };
    call.objects.iter().map(mint).collect()
}

/// Issues read tickets for the location in `slot`, or with `None` for the primary.
pub async fn mint_gets(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: &wire::MintGets,
    slot: Option<Slot>,
) -> Result<Vec<wire::ReadTicket>, Failure> {
    let client = caller.reads_as()?;
    let gets_commits = matches!(caller.standing, CallerRole::Client(_) | CallerRole::Reader(_));
    let may_get = if gets_commits { tickets::authorize_downloads } else { tickets::authorize_guest_downloads };
    context.log.check_clock()?;
    check_or_catch_up(context, || may_get(&context.log.ledger().read(), &client, call)).await?;
    let store = context.secrets.location_store(&call.repository, slot)?;
    let now = context.env.clock.now();
    let mint = |key: &protocol::names::ObjectKey| store.mint_get(&key.to_string(), now).map_err(mint_failure);
    call.objects.iter().map(mint).collect()
}

/// A role may have no credential for a while, and another orchestrator may have one. The cause may quote a
/// provider's output, so only admins see it.
fn mint_failure(error: StoreError) -> Failure {
    match error {
        StoreError::Unclear { .. } => Failure::retry("this orchestrator has no credential for the storage at present"),
        _ => Failure::invalid(error.to_string()),
    }
}
