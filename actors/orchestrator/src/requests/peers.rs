//! Handlers for calls between orchestrators.

use control::CallerRole;
use protocol::{failure::Failure, record::is_address, wire};

use crate::{address, context::Context, requests::AuthorizedCaller};

pub async fn handle_raft(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: &wire::Raft,
) -> Result<Vec<u8>, Failure> {
    let CallerRole::Orchestrator(from) = caller.standing else {
        return Err(Failure::denied("only an orchestrator may send Raft messages"));
    };
    let answer = context.log.handle_raft_message((from, caller.incoming.process()), call).await?;
    context.log_marker.write_if_begun(&context.log).await?;
    Ok(answer)
}

pub async fn take_over(context: &Context, caller: &AuthorizedCaller<'_>) -> Result<(), Failure> {
    let CallerRole::Orchestrator(leader) = caller.standing else {
        return Err(Failure::denied("only an orchestrator may hand over the leadership"));
    };
    context.log.take_over(leader).await
}

/// Handles a report that the caller reached this node at an address other than the recorded one.
pub async fn handle_moved(context: &Context, caller: &AuthorizedCaller<'_>, call: wire::Moved) -> Result<(), Failure> {
    if !is_address(&call.to) {
        return Err(Failure::invalid(format!("{:?} is not host:port", call.to)));
    }
    match caller.standing {
        CallerRole::Orchestrator(by) => address::handle_peer_report(context, by, &call.to).await,
        CallerRole::Admin(_) => address::handle_admin_report(context, &call.to).await,
        _ => Err(Failure::denied("only an admin or an orchestrator may report an orchestrator's address")),
    }
}
