//! What a client works by: told when it asks, and as soon as it changes.
//!
//! Invariant: a client that waits costs nothing but its place, whatever else changes.

use std::time::Duration;

use protocol::{failure::Failure, record::SignedRecord, wire};

use crate::orchestrator::{
    configurations,
    context::Context,
    requests::{Caller, domain_of, not_here_yet},
};

/// What is left of a caller's patience when it is told that there is no news: the answer
/// has to reach it.
const MARGIN: Duration = Duration::from_secs(5);

pub fn configure(context: &Context, caller: &Caller<'_>) -> Result<Vec<SignedRecord>, Failure> {
    let domain = domain_of(context, &caller.reads_as()?)?;
    configurations::configuration(&domain, &context.records.set().read()).ok_or_else(not_here_yet)
}

/// Waits for another configuration than the caller has.
pub async fn watch(
    context: &Context,
    caller: &Caller<'_>,
    call: &wire::Watch,
) -> Result<Option<Vec<SignedRecord>>, Failure> {
    let domain = domain_of(context, &caller.client()?)?;
    let mut edition = context.configurations.follow(domain, &context.records.set().read());
    // Half of the patience, and a part of the rest: clients that were told something at
    // the same moment do not all come back at the same moment.
    let half = caller.incoming.patience.saturating_sub(MARGIN) / 2;
    let wait = half + context.env.rng.part_of(half);
    let news = edition.wait_for(|newest| newest.as_ref().is_some_and(|newest| newest.hash != call.seen));
    match tokio::time::timeout(wait, news).await {
        Ok(Ok(newest)) => Ok(newest.as_ref().map(|newest| newest.records.to_vec())),
        Ok(Err(_)) => Err(Failure::retry("this orchestrator is shutting down")),
        Err(_) => Ok(None),
    }
}
