//! Finding the orchestrators again after all of them have moved.

use actors::client::Client;
use protocol::record::Orchestrator;
use serde_json::{Value, json};

use super::args::Reconnect;
use crate::{
    error::CliError,
    terminal::{output::Output, text},
};

/// `reconnect`.
pub async fn client(args: Reconnect, output: Output) -> Result<(), CliError> {
    let session = args.data.open().await?;
    let found = Client::reconnect(session.env(), &args.address).await.map_err(CliError::from);
    let found = session.close(found).await?;
    output.result(found_json(&found), || format!("{} From now on this machine finds the others by it.", said(&found)));
    Ok(())
}

fn said(node: &Orchestrator) -> String {
    format!("{} is at {}.", text::safe(&node.name), node.address)
}

fn found_json(node: &Orchestrator) -> Value {
    json!({ "name": node.name, "address": node.address, "node": node.id().to_string() })
}
