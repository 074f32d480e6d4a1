//! Finding the orchestrators again after all of them have moved.

use protocol::record::Orchestrator;
use serde_json::{Value, json};

use super::{args::ClusterReconnect, session::OperatorSession};
use crate::{
    error::CliError,
    terminal::{output::Output, text},
};

/// `cluster reconnect`.
pub async fn operator(args: ClusterReconnect, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let found = session.operator.reconnect(&args.addresses).await.map_err(CliError::from);
    let found = session.close(found).await?;
    let nodes: Vec<Value> = found.iter().map(found_json).collect();
    output.result(json!({ "orchestrators": nodes }), || {
        let said: Vec<String> = found.iter().map(said).collect();
        format!(
            "{}\nOrchestrators that moved find each other within a minute: nuthatch cluster status\nIf all of them moved at once, on each client: nuthatch reconnect {}",
            said.join("\n"),
            args.addresses.first().map_or("HOST:PORT", String::as_str)
        )
    });
    Ok(())
}

fn said(node: &Orchestrator) -> String {
    format!("{} is at {}.", text::safe(&node.name), node.address)
}

fn found_json(node: &Orchestrator) -> Value {
    json!({ "name": node.name, "address": node.address, "node": node.id().to_string() })
}
