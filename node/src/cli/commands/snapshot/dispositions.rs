//! The `snapshot undelete`, `snapshot pin` and `snapshot unpin` commands.

use node_admin::client::dispositions;
use node_session::{
    error::{CliError, CommandExit},
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::replicated::DispositionAction;
use schemars::JsonSchema;
use serde::Serialize;

use super::review::{SnapshotOwnerArgs, client_enrollment};

/// The arguments of all three commands. Their help text is on the variants of `snapshot::SnapshotCommand`.
#[derive(Debug, clap::Args)]
pub struct DispositionArgs {
    /// The snapshots, each by an id prefix.
    #[arg(value_name = "SNAPSHOT", required = true)]
    snapshots: Vec<String>,
    #[command(flatten)]
    whose: SnapshotOwnerArgs,
}

#[derive(Serialize, JsonSchema)]
struct DispositionReport {
    client: String,
    snapshots: Vec<String>,
}

/// The example and the JSON keys in the help of the subcommand with this name.
pub fn help(name: &str) -> String {
    json_help::with_keys::<DispositionReport>(&format!("Example:\n  nuthatch snapshot {name} --client laptop 3fa9"))
}

/// Runs `snapshot undelete`, `pin` or `unpin`.
pub async fn run(
    args: DispositionArgs,
    action: DispositionAction,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let (client, ids) = OperatorSession::with(&args.whose.home, async |session| {
        let client = client_enrollment(session, args.whose.client.as_deref(), &args.whose.data).await?;
        let ids = dispositions::change(session, &client, &args.snapshots, action).await?;
        Ok((client, ids))
    })
    .await?;
    let snapshots: Vec<String> = ids.iter().map(ToString::to_string).collect();
    output.result_with_advice(DispositionReport { client: client.client.to_string(), snapshots }, || {
        dispositions::result_text(&client, &ids, action)
    });
    Ok(CommandExit::Success)
}
