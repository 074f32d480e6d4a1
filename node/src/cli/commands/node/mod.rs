//! `nuthatch node`: commands that work on a node's configuration and directories, on its own machine.

mod run;
#[cfg(not(target_os = "linux"))]
mod service;
#[cfg(target_os = "linux")]
mod trash;
#[cfg(target_os = "linux")]
mod vouch;

use node_session::{
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};

/// Run an orchestrator, an agent or the built-in storage.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each subcommand's help is at its arguments")]
pub enum NodeCommand {
    Run(run::NodeRunArgs),
    #[cfg(not(target_os = "linux"))]
    #[command(subcommand)]
    Service(service::Command),
    #[cfg(target_os = "linux")]
    Vouch(vouch::NodeVouchArgs),
    #[cfg(target_os = "linux")]
    EmptyTrash(trash::EmptyTrashArgs),
    #[cfg(target_os = "linux")]
    RestoreTrash(trash::RestoreTrashArgs),
}

/// Runs a `node` command.
pub async fn run(command: NodeCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        NodeCommand::Run(args) => run::run(args).await?,
        #[cfg(not(target_os = "linux"))]
        NodeCommand::Service(command) => service::run(command, output).await?,
        #[cfg(target_os = "linux")]
        NodeCommand::Vouch(args) => vouch::run(args, output).await?,
        #[cfg(target_os = "linux")]
        NodeCommand::EmptyTrash(args) => trash::empty(&args, output).await?,
        #[cfg(target_os = "linux")]
        NodeCommand::RestoreTrash(args) => trash::restore(&args, output)?,
    }
    Ok(CommandExit::Success)
}
