//! Handlers for calls between orchestrators.

use control::Standing;
use protocol::{failure::Failure, record::is_address, wire};

use crate::{address, context::Context, requests::Caller};

pub async fn take_raft(context: &Context, caller: &Caller<'_>, call: &wire::Raft) -> Result<Vec<u8>, Failure> {
    let Standing::Orchestrator(from) = caller.standing else {
        return Err(Failure::denied("only an orchestrator may send Raft messages"));
    };
    let answer = context.log.take_raft((from, caller.incoming.process()), call).await?;
    context.began.note(&context.log).await?;
    Ok(answer)
}

pub async fn take_over(context: &Context, caller: &Caller<'_>) -> Result<(), Failure> {
    let Standing::Orchestrator(leader) = caller.standing else {
        return Err(Failure::denied("only an orchestrator may hand over the leadership"));
    };
    context.log.take_over(leader).await
}

/// Handles a report that the caller reached this node at an address other than the recorded one.
pub async fn moved(context: &Context, caller: &Caller<'_>, call: wire::Moved) -> Result<(), Failure> {
    if !is_address(&call.to) {
        return Err(Failure::invalid(format!("{:?} is not host:port", call.to)));
    }
    match caller.standing {
        Standing::Orchestrator(by) => address::take_peer_report(context, by, &call.to).await,
        Standing::Admin(_) => address::take_admin_report(context, &call.to).await,
        _ => Err(Failure::denied("only an admin or an orchestrator may report an orchestrator's address")),
    }
}
