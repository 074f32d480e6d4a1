//! The `cluster reconnect` command.

use node_host::text;
use node_session::{
    command,
    error::CliError,
    options::{args::HomeArgs, value_parsers},
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::record::Orchestrator;
use schemars::JsonSchema;
use serde::Serialize;

/// Find the cluster again after all orchestrators changed their addresses.
///
/// You do not need this when only some orchestrators move, because the others pass on their new addresses. If all of
/// them moved at once, give the new address of any one. It is verified by its key and saved, and it supplies the
/// other addresses.
///
/// Orchestrators find each other through the storage. If the storage has moved too, give the new addresses of all
/// orchestrators, and this command introduces them to each other. It fails if they do not connect within 30 seconds.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ClusterReconnectReport>("\
Example:
  nuthatch cluster reconnect one.example.org:7300"))]
pub struct ClusterReconnectArgs {
    /// The new address of an orchestrator.
    #[arg(value_name = "HOST:PORT", required = true, value_parser = value_parsers::address_or_url)]
    addresses: Vec<String>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct ClusterReconnectReport {
    orchestrators: Vec<ReconnectedNodeJson>,
}

#[derive(Serialize, JsonSchema)]
struct ReconnectedNodeJson {
    name: String,
    address: String,
    node: String,
}

pub(super) async fn run(args: ClusterReconnectArgs, output: CommandOutput) -> Result<(), CliError> {
    let orchestrators =
        OperatorSession::with(&args.home, async |session| Ok(session.operator.reconnect(&args.addresses).await?))
            .await?;
    let node = |orchestrator: &Orchestrator| ReconnectedNodeJson {
        name: orchestrator.name.clone(),
        address: orchestrator.address.clone(),
        node: orchestrator.id().to_string(),
    };
    output.result_with_advice(
        ClusterReconnectReport { orchestrators: orchestrators.iter().map(node).collect() },
        || {
            let lines: Vec<String> = orchestrators
                .iter()
                .map(|node| format!("{} is at {}.", text::escape_controls(&node.name), node.address))
                .collect();
            format!(
                "{}\n\
             The orchestrators find each other within a minute. To check: {}\n\
             If all of them moved at once, run this on each client: {}",
                lines.join("\n"),
                command!("nuthatch cluster status").line(),
                command!("nuthatch reconnect").arg(args.addresses.first().map_or("HOST:PORT", String::as_str)).line()
            )
        },
    );
    Ok(())
}
