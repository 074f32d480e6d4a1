//! The `snapshot` commands.

mod accept_imports;
pub mod create;
pub(crate) mod describe;
mod diff;
pub mod forget;
pub mod list;
pub mod ls;
mod marks;
mod readings;
mod release_holds;
mod retention;
mod review;
mod show;

use node_session::{
    error::{CliError, Exit},
    terminal::output::Output,
};
use protocol::replicated::MarkAction;

/// Create, list, inspect and forget snapshots.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "the arguments carry the help text")]
pub enum Command {
    #[command(alias = "backup")]
    Create(create::Args),
    List(list::Args),
    Show(show::Args),
    Ls(ls::Args),
    Diff(diff::Args),
    Forget(forget::Args),
    /// Bring forgotten snapshots back, and pin them.
    #[command(after_long_help = marks::help("undelete"))]
    Undelete(marks::Args),
    /// Keep snapshots from expiring and from being forgotten.
    #[command(after_long_help = marks::help("pin"))]
    Pin(marks::Args),
    /// Unpin snapshots, so that retention applies to them again.
    #[command(after_long_help = marks::help("unpin"))]
    Unpin(marks::Args),
    Retention(retention::Args),
}

/// Runs a `snapshot` command.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::Create(args) => Box::pin(create::run(args, output)).await,
        Command::List(args) => Box::pin(list::run(args, output)).await,
        Command::Show(args) => Box::pin(show::run(args, output)).await,
        Command::Ls(args) => Box::pin(ls::run(args, output)).await,
        Command::Diff(args) => Box::pin(diff::run(args, output)).await,
        Command::Forget(args) => Box::pin(forget::run(args, output)).await,
        Command::Undelete(args) => Box::pin(marks::run(args, MarkAction::Undelete, output)).await,
        Command::Pin(args) => Box::pin(marks::run(args, MarkAction::Pin, output)).await,
        Command::Unpin(args) => Box::pin(marks::run(args, MarkAction::Unpin, output)).await,
        Command::Retention(args) => Box::pin(retention::run(args, output)).await,
    }
}
