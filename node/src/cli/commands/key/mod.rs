//! `nuthatch key`: the recovery kit, key rotation and the passphrase for keys on disk.

mod change_passphrase;
mod check;
mod export;
mod rotate;

use node_session::{
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};

/// Manage this machine's recovery kit, keys and passphrase.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each subcommand's help is at its arguments")]
pub enum KeyCommand {
    Export(export::KeyExportArgs),
    Check(check::KeyCheckArgs),
    Rotate(rotate::KeyRotateArgs),
    ChangePassphrase(change_passphrase::ChangePassphraseArgs),
}

/// Runs a `key` command.
pub async fn run(command: KeyCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        KeyCommand::Export(args) => export::run(args, output).await?,
        KeyCommand::Check(args) => check::run(args, output).await?,
        KeyCommand::Rotate(args) => rotate::run(args, output).await?,
        KeyCommand::ChangePassphrase(args) => change_passphrase::run(&args, output)?,
    }
    Ok(CommandExit::Success)
}
