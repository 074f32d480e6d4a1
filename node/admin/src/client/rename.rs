//! The `client rename` command.

use node_session::{
    error::CliError,
    lookup::clients,
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::replicated::Enrollment;
use schemars::JsonSchema;
use serde::Serialize;

/// Rename a machine.
///
/// Commands, alerts and metrics use the new name from then on. The machine's id, snapshots and policies do not change.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ClientRenameReport<'_>>("\
Example:
  nuthatch client rename 3fa2c1d0 web-2"))]
pub struct ClientRenameArgs {
    /// The client's name or id prefix.
    #[arg(value_name = "CLIENT")]
    client: String,
    /// The new name, which no other client may have.
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct ClientRenameReport<'a> {
    client: String,
    name: &'a str,
    old_name: &'a str,
}

pub(super) async fn run(args: ClientRenameArgs, output: CommandOutput) -> Result<(), CliError> {
    let name = &args.name;
    let old_enrollment =
        OperatorSession::with(&args.home, async |session| rename(session, &args.client, name).await).await?;
    output.result(
        ClientRenameReport { client: old_enrollment.client.to_string(), name, old_name: &old_enrollment.name },
        || format!("Renamed {:?} ({}) to {name:?}.", old_enrollment.name, old_enrollment.client.short()),
    );
    Ok(())
}

/// Renames a client, and returns its old enrollment.
#[env::boxed]
pub async fn rename(session: &OperatorSession, client: &str, name: &str) -> Result<Enrollment, CliError> {
    let all_clients = session.operator.clients().await?;
    let old_enrollment = clients::find_among(&all_clients, client)?.enrollment.clone();
    let mut others = all_clients
        .iter()
        .filter(|other| other.enrollment.client != old_enrollment.client && !other.is_permanently_revoked());
    if let Some(other) = others.find(|other| other.enrollment.name == name) {
        let id = other.enrollment.client.short();
        return Err(CliError::invalid(format!("the client {id} is already called {name:?}"))
            .hint("Choose another name, or rename that client first."));
    }

    session.operator.rename_client(old_enrollment.client, name).await?;
    Ok(old_enrollment)
}
