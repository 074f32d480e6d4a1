//! Handlers for calls between orchestrators.

use control::Standing;
use protocol::{failure::Failure, record::is_address, wire};

use crate::{address::announce_address, context::Context, requests::Caller};

pub async fn take_raft(context: &Context, caller: &Caller<'_>, call: &wire::Raft) -> Result<Vec<u8>, Failure> {
    let Standing::Orchestrator(from) = caller.standing else {
        return Err(Failure::denied("only an orchestrator may send Raft messages"));
    };
    let answer = context.log.take_raft((from, caller.incoming.process()), call).await?;
    context.began.note(&context.log).await?;
    Ok(answer)
}

/// Handles a peer's report that it reached this node at an address other than the recorded one.
pub async fn moved(context: &Context, caller: &Caller<'_>, call: wire::Moved) -> Result<(), Failure> {
    let Standing::Orchestrator(by) = caller.standing else {
        return Err(Failure::denied("only an orchestrator may report another orchestrator's address"));
    };
    if !is_address(&call.to) {
        return Err(Failure::invalid(format!("{:?} is not host:port", call.to)));
    }
    let is_agreed = context.address.note(by, &call.to, context.peers.others().len());
    if is_agreed || context.peers.is_there(&call.to, context.identity.key()).await {
        announce_address(context, Some(&call.to)).await?;
    }
    Ok(())
}
