//! `nuthatch reconnect`: gives a client the new address of an orchestrator after all of them have moved.

use actors_client::Client;
use node_host::text;
use node_session::{
    error::{CliError, Exit},
    options::{args::DataArgs, value_parsers::address_or_url},
    terminal::{json_help, output::Output},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Reconnect this machine after all orchestrators have moved.
///
/// If only some orchestrators move, this machine learns their new addresses from the others. If all of them move at
/// once, give the new address of any one. The machine verifies that orchestrator's key, saves the address, and learns
/// the other addresses from it.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report<'_>>("\
Example:
  nuthatch reconnect one.example.org:7300"))]
pub struct Args {
    /// The new address of an orchestrator.
    #[arg(value_name = "HOST:PORT", value_parser = address_or_url)]
    address: String,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct Report<'a> {
    name: &'a str,
    address: &'a str,
    node: String,
}

/// Runs `reconnect`.
pub async fn run(args: Args, output: Output) -> Result<Exit, CliError> {
    let session = args.data.open().await?;
    let found = Client::reconnect(session.env(), &args.address).await.map_err(CliError::from);
    let found = session.close(found).await?;
    output.result(Report { name: &found.name, address: &found.address, node: found.id().to_string() }, || {
        format!(
            "Reached the orchestrator {} at {}. This machine will learn the other addresses from it.",
            text::safe(&found.name),
            found.address
        )
    });
    Ok(Exit::Success)
}
