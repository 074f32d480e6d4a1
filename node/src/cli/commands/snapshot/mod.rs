//! The `snapshot` commands.

mod accept_imports;
mod additions;
pub mod create;
pub(crate) mod describe;
pub mod diff;
mod dispositions;
mod erase;
pub mod forget;
pub mod list;
pub mod ls;
mod readings;
mod release_holds;
mod retention;
mod review;
mod rewrite;
mod show;

use node_session::{
    error::{CliError, Exit},
    terminal::output::Output,
};
use protocol::replicated::DispositionAction;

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
    #[command(alias = "delete")]
    Forget(forget::Args),
    /// Bring forgotten snapshots back, and pin them.
    #[command(after_long_help = dispositions::help("undelete"))]
    Undelete(dispositions::Args),
    /// Keep snapshots from expiring and from being forgotten.
    #[command(after_long_help = dispositions::help("pin"))]
    Pin(dispositions::Args),
    /// Unpin snapshots, so that retention applies to them again.
    #[command(after_long_help = dispositions::help("unpin"))]
    Unpin(dispositions::Args),
    Retention(retention::Args),
    Rewrite(rewrite::Args),
    Erase(erase::Args),
    ReleaseHolds(release_holds::Args),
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
        Command::Undelete(args) => Box::pin(dispositions::run(args, DispositionAction::Undelete, output)).await,
        Command::Pin(args) => Box::pin(dispositions::run(args, DispositionAction::Pin, output)).await,
        Command::Unpin(args) => Box::pin(dispositions::run(args, DispositionAction::Unpin, output)).await,
        Command::ReleaseHolds(args) => Box::pin(retention::run(args.into(), output)).await,
        Command::Retention(args) => Box::pin(retention::run(args, output)).await,
        Command::Erase(args) => Box::pin(erase::run(args, output)).await,
        Command::Rewrite(args) => Box::pin(rewrite::run(args, output)).await,
    }
}
