//! `nuthatch escrow`: an offline key with which an organization can decrypt the backups of its machines.

mod consent;
mod create;
mod recover;
mod request;
mod set;

use node_session::{
    error::{CliError, Exit},
    terminal::output::Output,
};

/// Manage the offline key or recovery key that can decrypt backups.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each subcommand's help is at its arguments")]
pub enum Command {
    Create(create::Args),
    Set(set::Args),
    Consent(consent::Args),
    Request(request::Args),
    Recover(recover::Args),
}

/// Runs an `escrow` command.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::Create(args) => create::run(&args, output)?,
        Command::Set(args) => set::run(args, output).await?,
        Command::Consent(args) => consent::run(args, output).await?,
        Command::Request(args) => request::run(args, output).await?,
        Command::Recover(args) => recover::run(&args, output)?,
    }
    Ok(Exit::Success)
}
