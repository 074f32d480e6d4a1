//! `nuthatch node`: commands that work on a node's configuration and directories, on its own machine.

mod run;
mod trash;
mod vouch;

use node_session::{
    error::{CliError, Exit},
    terminal::output::Output,
};

/// Run an orchestrator, an agent or the built-in storage.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each subcommand's help is at its arguments")]
pub enum Command {
    Run(run::Args),
    Vouch(vouch::Args),
    EmptyTrash(trash::EmptyArgs),
    RestoreTrash(trash::RestoreArgs),
}

/// Runs a `node` command.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::Run(args) => run::run(args).await?,
        Command::Vouch(args) => vouch::run(args, output).await?,
        Command::EmptyTrash(args) => trash::empty(&args, output)?,
        Command::RestoreTrash(args) => trash::restore(&args, output)?,
    }
    Ok(Exit::Success)
}
