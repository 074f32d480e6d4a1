//! `nuthatch key`: the recovery kit, key rotation and the passphrase for keys on disk.

mod change_passphrase;
mod check;
mod export;
mod rotate;

use node_session::{
    error::{CliError, Exit},
    terminal::output::Output,
};

/// Manage this machine's recovery kit, keys and passphrase.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each subcommand's help is at its arguments")]
pub enum Command {
    Export(export::Args),
    Check(check::Args),
    Rotate(rotate::Args),
    ChangePassphrase(change_passphrase::Args),
}

/// Runs a `key` command.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::Export(args) => export::run(args, output).await?,
        Command::Check(args) => check::run(args, output).await?,
        Command::Rotate(args) => rotate::run(args, output).await?,
        Command::ChangePassphrase(args) => change_passphrase::run(&args, output)?,
    }
    Ok(Exit::Success)
}
