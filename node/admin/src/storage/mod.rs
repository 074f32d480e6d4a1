//! `nuthatch storage`: the cluster's object storages, their usage, and pruning.

mod add;
mod check;
pub mod copy;
mod damage;
pub(crate) mod erase;
pub(crate) mod free;
mod list;
mod locks;
mod policy;
pub mod prune;
mod remove;
mod undelete;
mod usage;

use clap::Subcommand;
use node_session::{
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};

pub use self::free::{check_roster_needs_no_trash, preview::FreeSpacePreview};

/// Add, check, copy and prune object storage.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "the help is the documentation of each variant's arguments")]
pub enum StorageCommand {
    #[command(aliases = ["create", "init"])]
    Add(Box<add::StorageAddArgs>),
    #[command(alias = "ls")]
    List(list::StorageListArgs),
    #[command(alias = "test")]
    Check(check::StorageCheckArgs),
    #[command(aliases = ["stats", "du", "df"])]
    Usage(usage::StorageUsageArgs),
    #[command(alias = "gc")]
    Prune(prune::StoragePruneArgs),
    Free(free::StorageFreeArgs),
    #[command(subcommand, alias = "copies")]
    Copy(copy::CopyCommand),
    Undelete(undelete::StorageUndeleteArgs),
    Policy(policy::StoragePolicyArgs),
    #[command(alias = "rm")]
    Remove(remove::StorageRemoveArgs),
}

/// Runs a `storage` subcommand.
pub async fn run(command: StorageCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        StorageCommand::Add(args) => Box::pin(add::run(*args, output)).await?,
        StorageCommand::List(args) => list::run(args, output).await?,
        StorageCommand::Check(args) => return check::run(args, output).await,
        StorageCommand::Usage(args) => usage::run(args, output).await?,
        StorageCommand::Prune(args) => return prune::run(args, output).await,
        StorageCommand::Free(args) => return Box::pin(free::run(args, output)).await,
        StorageCommand::Undelete(args) => return undelete::run(args, output).await,
        StorageCommand::Copy(command) => copy::run(command, output).await?,
        StorageCommand::Policy(args) => policy::run(args, output).await?,
        StorageCommand::Remove(args) => remove::run(args, output).await?,
    }
    Ok(CommandExit::Success)
}
