//! Copies enrollment secrets to new orchestrators, and erases those that are no longer needed.

use actors_net::PASS_ON_TIMEOUT;
use control::access::tokens;
use protocol::{failure::Failure, ids::NodeId};

use crate::context::Context;

/// Erases enrollment secrets that are no longer needed.
pub async fn erase_unneeded(context: &Context) -> Result<(), Failure> {
    let is_over =
        |token: &_| tokens::is_secret_unneeded(&context.records.set().read(), &context.log.ledger().read(), token);
    context.enrollment_secrets.erase_unneeded(context.log.agreed_time(), is_over).await
}

/// Sends the enrollment secrets to an orchestrator that may have missed them, being new or offline.
pub async fn send_to_peer(context: &Context, to: NodeId) -> Result<(), Failure> {
    for secret in context.enrollment_secrets.all()? {
        let is_over =
            tokens::is_secret_unneeded(&context.records.set().read(), &context.log.ledger().read(), &secret.token);
        if !is_over {
            context.peers.call(to, secret, PASS_ON_TIMEOUT).await?;
        }
    }
    Ok(())
}
