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
    error::{CliError, Exit},
    terminal::output::Output,
};

/// Add, check, copy and prune object storage.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "the help is the documentation of each variant's arguments")]
pub enum Command {
    #[command(aliases = ["create", "init"])]
    Add(Box<add::Args>),
    #[command(alias = "ls")]
    List(list::Args),
    #[command(alias = "test")]
    Check(check::Args),
    #[command(aliases = ["stats", "du", "df"])]
    Usage(usage::Args),
    #[command(alias = "gc")]
    Prune(prune::Args),
    Free(free::Args),
    #[command(subcommand, alias = "copies")]
    Copy(copy::Command),
    Undelete(undelete::Args),
    Policy(policy::Args),
    #[command(alias = "rm")]
    Remove(remove::Args),
}

/// Runs a `storage` subcommand.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::Add(args) => Box::pin(add::run(*args, output)).await?,
        Command::List(args) => list::run(args, output).await?,
        Command::Check(args) => return check::run(args, output).await,
        Command::Usage(args) => usage::run(args, output).await?,
        Command::Prune(args) => return prune::run(args, output).await,
        Command::Free(args) => return Box::pin(free::run(args, output)).await,
        Command::Undelete(args) => return undelete::run(args, output).await,
        Command::Copy(command) => copy::run(command, output).await?,
        Command::Policy(args) => policy::run(args, output).await?,
        Command::Remove(args) => remove::run(args, output).await?,
    }
    Ok(Exit::Success)
}
