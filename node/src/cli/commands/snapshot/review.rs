//! Lookup of the client that `forget`, `undelete`, `pin`, `unpin` and `retention` act on.

use actors_client::ClientProfile;
use node_session::{
    command,
    error::CliError,
    lookup::clients,
    options::args::{DataArgs, HomeArgs},
    session::{OperatorSession, reader_env},
};
use protocol::{ids::ClientId, replicated::Enrollment, wire::ClientStatus};

/// The options that select a client, and the keys that act on it.
#[derive(Debug, clap::Args)]
pub struct SnapshotOwnerArgs {
    /// The client, by name or id. Default: the client on this machine.
    #[arg(long, value_name = "CLIENT")]
    pub client: Option<String>,
    /// The operator's directory.
    #[command(flatten)]
    pub home: HomeArgs,
    /// The data directory of the client on this machine.
    #[command(flatten)]
    pub data: DataArgs,
}

/// The client that was named, or else the one on this machine, or else the only one.
pub async fn client_enrollment(
    session: &OperatorSession,
    named: Option<&str>,
    data: &DataArgs,
) -> Result<Enrollment, CliError> {
    Ok(client_status(session, named, data).await?.enrollment)
}

/// The status of the named client, or else of the one on this machine. If this machine has no client, the cluster's
/// only client is taken.
pub async fn client_status(
    session: &OperatorSession,
    named: Option<&str>,
    data: &DataArgs,
) -> Result<ClientStatus, CliError> {
    let all = session.operator.clients().await?;
    if let Some(name) = named {
        return Ok(clients::find_among(&all, name)?.clone());
    }
    let local = local_client(data).await;
    let only = if all.len() == 1 && local.is_none() { all.first() } else { None };
    let found = all.iter().find(|client| Some(client.enrollment.client) == local).or(only);
    found.cloned().ok_or_else(|| {
        CliError::usage("this machine is not a client of the cluster, so it is not clear whose snapshots are meant")
            .hint(format!("Add --client NAME. {} shows the names.", command!("nuthatch client list")))
    })
}

async fn local_client(data: &DataArgs) -> Option<ClientId> {
    let real = reader_env(&data.path().ok()?).await.ok()?;
    let profile = ClientProfile::load(&*real.env().disk);
    real.close().await;
    Some(profile.ok()??.client())
}
