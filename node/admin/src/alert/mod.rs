//! `nuthatch alert`: current alerts, and the targets that receive them.

mod add;
mod list;
mod silence;
mod targets;

use clap::Subcommand;
use node_session::{
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};

pub use self::{
    add::save_target,
    targets::{AlertTestOutcome, remove_target},
};

/// Send alerts when backups fail or are late.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "the help is the documentation of each variant's arguments")]
pub enum AlertCommand {
    #[command(alias = "create")]
    Add(Box<add::AlertAddArgs>),
    #[command(aliases = ["rm", "delete"])]
    Remove(targets::AlertRemoveArgs),
    Targets(targets::AlertTargetsArgs),
    #[command(alias = "ls")]
    List(list::AlertListArgs),
    Test(targets::AlertTestArgs),
    #[command(alias = "mute")]
    Silence(silence::AlertSilenceArgs),
    #[command(alias = "unmute")]
    Unsilence(silence::AlertUnsilenceArgs),
}

/// Runs an `alert` subcommand.
pub async fn run(command: AlertCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        AlertCommand::Add(args) => add::run(*args, output).await?,
        AlertCommand::Remove(args) => targets::remove(args, output).await?,
        AlertCommand::Targets(args) => targets::list(args, output).await?,
        AlertCommand::List(args) => list::run(args, output).await?,
        AlertCommand::Silence(args) => silence::begin(args, output).await?,
        AlertCommand::Unsilence(args) => silence::end(args, output).await?,
        AlertCommand::Test(args) => return targets::test(args, output).await,
    }
    Ok(CommandExit::Success)
}
