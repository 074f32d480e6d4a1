//! `nuthatch alert`: current alerts, and the targets that receive them.

mod add;
mod list;
mod silence;
mod targets;

use clap::Subcommand;
use node_session::{
    error::{CliError, Exit},
    terminal::output::Output,
};

pub use self::{
    add::save_target,
    targets::{Tested, remove_target},
};

/// Send alerts when backups fail or are late.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "the help is the documentation of each variant's arguments")]
pub enum Command {
    #[command(alias = "create")]
    Add(Box<add::Args>),
    #[command(aliases = ["rm", "delete"])]
    Remove(targets::RemoveArgs),
    Targets(targets::ListArgs),
    #[command(alias = "ls")]
    List(list::Args),
    Test(targets::TestArgs),
    #[command(alias = "mute")]
    Silence(silence::Args),
    #[command(alias = "unmute")]
    Unsilence(silence::EndArgs),
}

/// Runs an `alert` subcommand.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::Add(args) => add::run(*args, output).await?,
        Command::Remove(args) => targets::remove(args, output).await?,
        Command::Targets(args) => targets::list(args, output).await?,
        Command::List(args) => list::run(args, output).await?,
        Command::Silence(args) => silence::begin(args, output).await?,
        Command::Unsilence(args) => silence::end(args, output).await?,
        Command::Test(args) => return targets::test(args, output).await,
    }
    Ok(Exit::Success)
}
