//! `nuthatch reconnect`: gives a client the new address of an orchestrator after all of them have moved.

use actors_client::{Client, identity::rebuilt};
use env::Env;
use node_host::text;
use node_session::{
    command,
    error::{CliError, CommandExit},
    options::{args::DataArgs, value_parsers::address_or_url},
    terminal::{json_help, output::CommandOutput},
};
use protocol::record::Orchestrator;
use schemars::JsonSchema;
use serde::Serialize;

/// Reconnect this machine after all orchestrators have moved.
///
/// If only some orchestrators move, this machine learns their new addresses from the others. If all of them move at
/// once, give the new address of any one. The machine verifies that orchestrator's key, saves the address, and learns
/// the other addresses from it.
///
/// A machine refuses a cluster that was rebuilt from a backup with a root key that has since been replaced, because a
/// thief of that key would look the same. If an admin confirms the rebuild and the address, add --accept-rebuild.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ReconnectReport<'_>>("\
Examples:
  nuthatch reconnect one.example.org:7300
  nuthatch reconnect one.example.org:7300 --accept-rebuild"))]
pub struct ReconnectArgs {
    /// The new address of an orchestrator.
    #[arg(value_name = "HOST:PORT", value_parser = address_or_url)]
    address: String,
    /// Trust this orchestrator although its root key is older than the one that this machine has seen.
    #[arg(long)]
    accept_rebuild: bool,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct ReconnectReport<'a> {
    name: &'a str,
    address: &'a str,
    node: String,
}

/// Runs `reconnect`.
pub async fn run(args: ReconnectArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let session = args.data.open().await?;
    let orchestrator = if args.accept_rebuild {
        accept_rebuild(session.env(), &args.address, output).await
    } else {
        Client::reconnect(session.env(), &args.address).await.map_err(CliError::from)
    };
    let orchestrator = session.close(orchestrator).await?;
    output.result(
        ReconnectReport {
            name: &orchestrator.name,
            address: &orchestrator.address,
            node: orchestrator.id().to_string(),
        },
        || {
            format!(
                "Reached the orchestrator {} at {}. This machine will learn the other addresses from it.",
                text::escape_controls(&orchestrator.name),
                orchestrator.address
            )
        },
    );
    Ok(CommandExit::Success)
}

async fn accept_rebuild(env: &Env, address: &str, output: CommandOutput) -> Result<Orchestrator, CliError> {
    let rebuilt::AcceptedRebuild { orchestrator, before, after } = rebuilt::accept(env, address).await?;
    if after.newest_root() != before.newest_root() {
        output.note(&format!(
            "This machine now trusts root key {} instead of {}. If the earlier rotation had a reason, an admin must \
             repeat it with {cluster_rotate_root}.",
            after.newest_root().short(),
            before.newest_root().short(),
            cluster_rotate_root = command!("nuthatch cluster rotate-root")
        ));
    }
    Ok(orchestrator)
}
