//! `nuthatch release`: the release key, signed releases, and the progress of upgrades.

mod key;
mod sign;
mod status;

use clap::Subcommand;
use node_host::OsRandom;
use node_session::{
    error::{CliError, Exit},
    terminal::output::Output,
};

/// The name of the key in passphrase prompts.
const KEY_NAME: &str = "the release key";

/// Sign new versions, so that clients can upgrade by policy.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "the help is the documentation of each variant's arguments")]
pub enum Command {
    #[command(alias = "keygen")]
    Key(key::CreateArgs),
    Trust(key::TrustArgs),
    Sign(sign::Args),
    Status(status::Args),
}

/// Runs a `release` subcommand.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::Key(args) => key::create(&args, &OsRandom, output)?,
        Command::Trust(args) => key::trust(&args, output).await?,
        Command::Sign(args) => sign::run(&args, output)?,
        Command::Status(args) => status::run(&args, output).await?,
    }
    Ok(Exit::Success)
}
