//! The `client` command: listing, renaming and revoking enrolled machines.

pub mod comparisons;
pub mod dispositions;
pub mod forget;
pub mod holds;
pub mod leavers;
mod list;
pub mod rename;
mod revoke;
pub mod runs;
pub mod shares;
mod show;
pub mod summary;

use node_session::{
    error::{CliError, Exit},
    terminal::output::Output,
};

pub use self::list::list_text;
use crate::policy::tag;

/// List, tag, rename and revoke enrolled machines.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each variant's arguments carry its help")]
pub enum Command {
    List(list::Args),
    Show(show::Args),
    Runs(runs::Args),
    Tag(tag::Args),
    Rename(rename::Args),
    Revoke(revoke::Args),
}

/// Runs a `client` subcommand.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::List(args) => list::run(args, output).await?,
        Command::Show(args) => show::run(args, output).await?,
        Command::Runs(args) => runs::run(args, output).await?,
        Command::Tag(args) => return tag::run(args, output).await,
        Command::Rename(args) => rename::run(args, output).await?,
        Command::Revoke(args) => revoke::run(args, output).await?,
    }
    Ok(Exit::Success)
}
