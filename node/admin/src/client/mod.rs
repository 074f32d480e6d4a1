//! The `client` command: listing, renaming and revoking enrolled machines.

pub mod comparisons;
pub mod dispositions;
pub mod forget;
pub mod holds;
pub mod leavers;
mod list;
pub mod lockout;
pub mod rename;
mod revoke;
pub mod runs;
pub mod shares;
mod show;
pub mod summary;

use node_session::{
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};

pub use self::list::list_text;
use crate::policy::tag;

/// List, tag, rename and revoke enrolled machines.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each variant's arguments carry its help")]
pub enum ClientSubcommand {
    List(list::ClientListArgs),
    Show(show::ClientShowArgs),
    Runs(runs::ClientRunsArgs),
    Tag(tag::ClientTagArgs),
    Rename(rename::ClientRenameArgs),
    Revoke(revoke::ClientRevokeArgs),
}

/// Runs a `client` subcommand.
pub async fn run(command: ClientSubcommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        ClientSubcommand::List(args) => list::run(args, output).await?,
        ClientSubcommand::Show(args) => show::run(args, output).await?,
        ClientSubcommand::Runs(args) => runs::run(args, output).await?,
        ClientSubcommand::Tag(args) => return tag::run(args, output).await,
        ClientSubcommand::Rename(args) => rename::run(args, output).await?,
        ClientSubcommand::Revoke(args) => revoke::run(args, output).await?,
    }
    Ok(CommandExit::Success)
}
