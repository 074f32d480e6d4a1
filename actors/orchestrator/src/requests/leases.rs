//! Handlers for leases, which give a client permission to write.

use control::{policy::SelectedPolicies, quota};
use protocol::{
    failure::Failure,
    ids::ClientId,
    record::Subject,
    replicated::{Applied, Clones, Command, Enrollment},
    wire,
};

use crate::{
    consensus::unexpected_result,
    context::Context,
    requests::{
        AuthorizedCaller, authorize_caller, check_or_catch_up, check_policy_storage, not_caught_up,
        peer_records::fetch_revocation,
    },
    rollback,
};

/// Grants a lease, unless the client's storage, version or quota forbids a backup.
pub async fn grant(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: wire::Grant,
) -> Result<protocol::replicated::Lease, Failure> {
    let client = caller.client()?;
    check_policy_storage(context, &client, &call.repository)?;
    check_or_catch_up(context, || check_version(context, &client)).await?;
    check_or_catch_up(context, || check_quota(context, &client)).await?;
    rollback::rule_out(context, &call.repository).await?;

    let wire::Grant { repository, series, attempt, after } = call;
    match caller.propose(context, Command::GrantLease { client, repository, series, attempt, after }).await? {
        Applied::Granted(lease) => Ok(lease),
        other => Err(unexpected_result(&other)),
    }
}

/// A program that is older than its policy allows gets no lease.
fn check_version(context: &Context, client: &ClientId) -> Result<(), Failure> {
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let selection = SelectedPolicies::of(&records, ledger.enrollment(client).ok_or_else(not_caught_up)?)?;
    let agent = ledger.last_report(client).map(|reported| reported.report.agent.as_str());
    selection.resolve_field("least_version").check_version(agent)
}

/// A client that has reached a quota gets no lease.
fn check_quota(context: &Context, client: &ClientId) -> Result<(), Failure> {
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let enrollment = ledger.enrollment(client).ok_or_else(not_caught_up)?;
    let selection = SelectedPolicies::of(&records, enrollment)?;
    let client_quota = selection.resolve_field("quota").quota;
    let domain_quota = selection.resolve_field("domain_quota").domain_quota;

    match quota::exceeded_quota((&*records, &*ledger), enrollment, client_quota, domain_quota) {
        Some(quota::ExceededQuota { text, advice }) => {
            Err(Failure::denied(format!("the backup is refused. {text} {}", advice.trim_end_matches('.'))))
        }
        None => Ok(()),
    }
}

/// Ends a lease without a snapshot.
pub async fn close(context: &Context, caller: &AuthorizedCaller<'_>, call: wire::Close) -> Result<(), Failure> {
    let client = caller.client()?;
    match context.log.propose(Command::CloseLease { client, lease: call.lease }).await? {
        Applied::Closed => Ok(()),
        other => Err(unexpected_result(&other)),
    }
}

/// Records that a machine uses the client's keys, and returns the clones that use them too.
pub async fn record_presence(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: wire::RecordPresence,
) -> Result<Clones, Failure> {
    let client = caller.client()?;
    match caller.propose(context, Command::RecordPresence { client, presence: call.presence }).await? {
        Applied::PresenceRecorded(clones) => {
            // The ledger does not know the machine's marker, so one of the two may have been rolled back.
            if !clones.others.is_empty() && !clones.are_concurrent {
                rollback::check_client(context, &client).await;
            }
            rollback::refuse_if_found(context).map(|()| clones)
        }
        other => Err(unexpected_result(&other)),
    }
}

/// Enrolls a clone as a client of its own.
pub async fn separate_clone(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: wire::Separate,
) -> Result<Enrollment, Failure> {
    let client = caller.client()?;
    // A revocation of the old client does not cover the new one.
    fetch_revocation(context, &Subject::ClientRevocation(client)).await?;
    authorize_caller(context, caller.incoming).await?;

    match caller.propose(context, Command::SeparateClone { client, separation: call.separation }).await? {
        Applied::Separated(enrollment) => Ok(enrollment),
        other => Err(unexpected_result(&other)),
    }
}
