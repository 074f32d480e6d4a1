//! Handlers for leases, which give a client permission to write.

use control::{
    policy::{self, Selection},
    quota,
};
use protocol::{
    failure::Failure,
    ids::{ClientId, RepositoryId},
    replicated::{Applied, Clones, Command, Enrollment},
    wire,
};

use crate::{
    consensus::unexpected,
    context::Context,
    requests::{Caller, check_storage_of, checked, not_here_yet},
};

/// Grants a lease, unless the client's storage, version or quota forbids a backup.
pub async fn grant(
    context: &Context,
    caller: &Caller<'_>,
    call: wire::Grant,
) -> Result<protocol::replicated::Lease, Failure> {
    let client = caller.client()?;
    check_storage_of(context, &client, &call.repository)?;
    checked(context, || check_version(context, &client, &call.repository)).await?;
    checked(context, || check_quota(context, &client)).await?;

    let wire::Grant { repository, series, attempt, after } = call;
    match caller.propose(context, Command::GrantLease { client, repository, series, attempt, after }).await? {
        Applied::Granted(lease) => Ok(lease),
        other => Err(unexpected(&other)),
    }
}

/// A program that is older than its policy or its storage allows gets no lease.
fn check_version(context: &Context, client: &ClientId, repository: &RepositoryId) -> Result<(), Failure> {
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let selection = Selection::of(&records, ledger.enrollment(client).ok_or_else(not_here_yet)?)?;
    let agent = ledger.reported(client).map(|reported| reported.report.agent.as_str());
    records.storage(repository).map_or(Ok(()), |storage| policy::check_version_for(storage, agent))?;
    selection.only("least_version").check_version(agent)
}

/// A client that has reached a quota gets no lease.
fn check_quota(context: &Context, client: &ClientId) -> Result<(), Failure> {
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let enrollment = ledger.enrollment(client).ok_or_else(not_here_yet)?;
    let selection = Selection::of(&records, enrollment)?;
    let client_quota = selection.only("quota").quota;
    let domain_quota = selection.only("domain_quota").domain_quota;

    match quota::exceeded((&*records, &*ledger), enrollment, client_quota, domain_quota) {
        Some(quota::Exceeded { text, advice }) => {
            Err(Failure::denied(format!("the backup is refused. {text} {}", advice.trim_end_matches('.'))))
        }
        None => Ok(()),
    }
}

/// Ends a lease without a snapshot.
pub async fn close(context: &Context, caller: &Caller<'_>, call: wire::Close) -> Result<(), Failure> {
    let client = caller.client()?;
    match context.log.propose(Command::CloseLease { client, lease: call.lease }).await? {
        Applied::Closed => Ok(()),
        other => Err(unexpected(&other)),
    }
}

/// Records that a machine uses the client's keys, and returns the clones that use them too.
pub async fn record_presence(
    context: &Context,
    caller: &Caller<'_>,
    call: wire::RecordPresence,
) -> Result<Clones, Failure> {
    let client = caller.client()?;
    match caller.propose(context, Command::RecordPresence { client, presence: call.presence }).await? {
        Applied::PresenceRecorded(clones) => Ok(clones),
        other => Err(unexpected(&other)),
    }
}

/// Enrolls a clone as a client of its own.
pub async fn separate(context: &Context, caller: &Caller<'_>, call: wire::Separate) -> Result<Enrollment, Failure> {
    let client = caller.client()?;
    match caller.propose(context, Command::SeparateClone { client, separation: call.separation }).await? {
        Applied::Separated(enrollment) => Ok(enrollment),
        other => Err(unexpected(&other)),
    }
}
