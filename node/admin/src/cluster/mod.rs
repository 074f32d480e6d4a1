//! The `cluster` command: creating, checking and repairing a cluster.

mod init;
pub mod rebuild;
mod reconnect;
mod rotate_root;
mod set_public;
mod set_time;
pub mod status;

use control::cluster_health::Wording;
use node_host::human;
use node_session::{
    error::{CliError, Exit},
    terminal::output::Output,
};

/// Create a cluster, check its health and repair it.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each variant's arguments carry its help")]
pub enum Command {
    Init(init::Args),
    Status(status::Args),
    Reconnect(reconnect::Args),
    Rebuild(Box<rebuild::Args>),
    SetPublic(set_public::Args),
    SetTime(set_time::Args),
    RotateRoot(rotate_root::Args),
}

/// Runs a `cluster` subcommand.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::Init(args) => Box::pin(init::run(args, output)).await?,
        Command::Status(args) => return Box::pin(status::run(args, output)).await,
        Command::Reconnect(args) => reconnect::run(args, output).await?,
        Command::Rebuild(args) => return Box::pin(rebuild::run(*args, output)).await,
        Command::SetPublic(args) => Box::pin(set_public::run(args, output)).await?,
        Command::SetTime(args) => set_time::run(args, output).await?,
        Command::RotateRoot(args) => rotate_root::run(args, output).await?,
    }
    Ok(Exit::Success)
}

/// The formats for messages.
fn wording() -> Wording {
    Wording { time: human::time, span: human::span, bytes: human::bytes, counted: human::counted }
}
