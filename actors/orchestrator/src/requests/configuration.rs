//! Handlers that send a client its configuration, on request and whenever it changes.
//!
//! Invariant: a waiting client costs only its slot; unrelated changes cause no work for it.

use std::time::Duration;

use protocol::{
    failure::Failure,
    ids::ClientId,
    record::{SignedRecord, Subject},
    wire,
};

use crate::{
    configurations,
    context::Context,
    requests::{AuthorizedCaller, domain_of, not_caught_up},
};

/// The part of the caller's timeout that is reserved for delivering the reply.
const REPLY_MARGIN: Duration = Duration::from_secs(5);

/// The records that a client needs. A caller that is not a member, or whose own records cannot be assembled, gets only
/// those for restores.
pub fn configure(context: &Context, caller: &AuthorizedCaller<'_>) -> Result<Vec<SignedRecord>, Failure> {
    let client = caller.reads_as()?;
    let domain = domain_of(context, &client)?;
    let mut to_send =
        configurations::domain_records(&domain, &context.records.set().read()).ok_or_else(not_caught_up)?;
    let is_member = caller.standing.client().is_some();
    if is_member {
        match member_records(context, &client) {
            Ok(own) => return Ok([to_send, own].concat()),
            Err(failure) => {
                tracing::debug!(%failure, "sending a client only the configuration for restores, without a policy")
            }
        }
    }
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    // The index lets a member detect a missing policy.
    let subjects =
        configurations::other_storages(&domain, &records, &ledger).chain(is_member.then_some(Subject::Policies));
    to_send.extend(subjects.filter_map(|subject| records.winner(&subject)).map(|record| record.signed().clone()));
    Ok(to_send)
}

/// Waits until the client's configuration differs from the one that it has seen, and returns it. Returns `None` if
/// nothing changes before the wait ends.
pub async fn watch(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: &wire::Watch,
) -> Result<Option<Vec<SignedRecord>>, Failure> {
    let client = caller.client()?;
    let domain = domain_of(context, &client)?;
    let mut common = context.configurations.subscribe_domain(domain, &context.records.set().read());
    let mut fleet = context.configurations.subscribe_fleet();
    // Wait for 50 to 100% of the timeout, so that clients notified together do not poll again together.
    let half = caller.incoming.timeout.saturating_sub(REPLY_MARGIN) / 2;
    let wait = half + context.env.rng.jitter(half);
    let next_change = async {
        loop {
            let newest = common.borrow_and_update().clone();
            let to_send = newest
                .zip(member_records(context, &client).ok())
                .map(|(common, own)| [&common.records[..], &own].concat());
            if let Some(to_send) = to_send.filter(|to_send| wire::Watch::edition(to_send) != call.seen) {
                return Ok(to_send);
            }
            let changed = tokio::select! {
                changed = common.changed() => changed,
                changed = fleet.changed() => changed,
            };
            changed.map_err(|_| Failure::retry("this orchestrator is shutting down"))?;
        }
    };
    tokio::time::timeout(wait, next_change).await.ok().transpose()
}

fn member_records(context: &Context, client: &ClientId) -> Result<Vec<SignedRecord>, Failure> {
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let enrollment = ledger.enrollment(client).ok_or_else(not_caught_up)?;
    configurations::member_records(enrollment, &records, &ledger, context.env.clock.now())
}
