//! The `cluster` command: creating, checking and repairing a cluster.

mod init;
pub mod rebuild;
mod reconnect;
mod rotate_root;
mod set_public;
mod set_time;
pub mod status;

use control::cluster_health::IssueFormatters;
use node_host::human;
use node_session::{
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};

/// Create a cluster, check its health and repair it.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each variant's arguments carry its help")]
pub enum ClusterCommand {
    Init(init::ClusterInitArgs),
    Status(status::ClusterStatusArgs),
    Reconnect(reconnect::ClusterReconnectArgs),
    Rebuild(Box<rebuild::ClusterRebuildArgs>),
    SetPublic(set_public::SetPublicArgs),
    SetTime(set_time::SetTimeArgs),
    RotateRoot(rotate_root::RotateRootArgs),
}

/// Runs a `cluster` subcommand.
pub async fn run(command: ClusterCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        ClusterCommand::Init(args) => Box::pin(init::run(args, output)).await?,
        ClusterCommand::Status(args) => return Box::pin(status::run(args, output)).await,
        ClusterCommand::Reconnect(args) => reconnect::run(args, output).await?,
        ClusterCommand::Rebuild(args) => return Box::pin(rebuild::run(*args, output)).await,
        ClusterCommand::SetPublic(args) => Box::pin(set_public::run(args, output)).await?,
        ClusterCommand::SetTime(args) => set_time::run(args, output).await?,
        ClusterCommand::RotateRoot(args) => rotate_root::run(args, output).await?,
    }
    Ok(CommandExit::Success)
}

/// The formats for messages.
fn human_wording() -> IssueFormatters {
    IssueFormatters { time: human::time, span: human::span, bytes: human::bytes, counted: human::counted }
}
