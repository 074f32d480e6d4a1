//! `nuthatch release`: the release key, signed releases, and the progress of upgrades.

mod key;
mod sign;
mod status;

use clap::Subcommand;
use node_host::OsRandom;
use node_session::{
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};

/// The name of the key in passphrase prompts.
const KEY_NAME: &str = "the release key";

/// Sign new versions, so that clients can upgrade by policy.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "the help is the documentation of each variant's arguments")]
pub enum ReleaseCommand {
    #[command(alias = "keygen")]
    Key(key::ReleaseKeyArgs),
    Trust(key::ReleaseTrustArgs),
    Sign(sign::ReleaseSignArgs),
    Status(status::ReleaseStatusArgs),
}

/// Runs a `release` subcommand.
pub async fn run(command: ReleaseCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        ReleaseCommand::Key(args) => key::create(&args, &OsRandom, output)?,
        ReleaseCommand::Trust(args) => key::trust(&args, output).await?,
        ReleaseCommand::Sign(args) => sign::run(&args, output)?,
        ReleaseCommand::Status(args) => status::run(&args, output).await?,
    }
    Ok(CommandExit::Success)
}
