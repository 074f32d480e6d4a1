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
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};
use protocol::replicated::DispositionAction;

/// Create, list, inspect and forget snapshots.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "the arguments carry the help text")]
pub enum SnapshotCommand {
    #[command(alias = "backup")]
    Create(create::SnapshotCreateArgs),
    List(list::SnapshotListArgs),
    Show(show::SnapshotShowArgs),
    Ls(ls::SnapshotLsArgs),
    Diff(diff::SnapshotDiffArgs),
    #[command(alias = "delete")]
    Forget(forget::SnapshotForgetArgs),
    /// Bring forgotten snapshots back, and pin them.
    #[command(after_long_help = dispositions::help("undelete"))]
    Undelete(dispositions::DispositionArgs),
    /// Keep snapshots from expiring and from being forgotten.
    #[command(after_long_help = dispositions::help("pin"))]
    Pin(dispositions::DispositionArgs),
    /// Unpin snapshots, so that retention applies to them again.
    #[command(after_long_help = dispositions::help("unpin"))]
    Unpin(dispositions::DispositionArgs),
    Retention(retention::SnapshotRetentionArgs),
    Rewrite(rewrite::SnapshotRewriteArgs),
    Erase(erase::SnapshotEraseArgs),
    ReleaseHolds(release_holds::ReleaseHoldsArgs),
}

/// Runs a `snapshot` command.
pub async fn run(command: SnapshotCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        SnapshotCommand::Create(args) => Box::pin(create::run(args, output)).await,
        SnapshotCommand::List(args) => Box::pin(list::run(args, output)).await,
        SnapshotCommand::Show(args) => Box::pin(show::run(args, output)).await,
        SnapshotCommand::Ls(args) => Box::pin(ls::run(args, output)).await,
        SnapshotCommand::Diff(args) => Box::pin(diff::run(args, output)).await,
        SnapshotCommand::Forget(args) => Box::pin(forget::run(args, output)).await,
        SnapshotCommand::Undelete(args) => Box::pin(dispositions::run(args, DispositionAction::Undelete, output)).await,
        SnapshotCommand::Pin(args) => Box::pin(dispositions::run(args, DispositionAction::Pin, output)).await,
        SnapshotCommand::Unpin(args) => Box::pin(dispositions::run(args, DispositionAction::Unpin, output)).await,
        SnapshotCommand::ReleaseHolds(args) => Box::pin(retention::run(args.into(), output)).await,
        SnapshotCommand::Retention(args) => Box::pin(retention::run(args, output)).await,
        SnapshotCommand::Erase(args) => Box::pin(erase::run(args, output)).await,
        SnapshotCommand::Rewrite(args) => Box::pin(rewrite::run(args, output)).await,
    }
}
