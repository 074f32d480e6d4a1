//! `nuthatch policy`: the settings that say what clients back up, when, and where to.

pub mod amendment;
pub mod consequences;
mod directory;
mod edit;
pub mod effects;
pub mod expiring;
pub mod explain;
mod fields;
pub mod history;
mod import_kopia;
mod list;
mod plan;
mod set;
pub mod tag;
mod test_path;

use clap::Subcommand;
use node_session::{
    error::{CliError, Exit},
    terminal::output::Output,
};

/// Set what clients back up, when, and where to.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "the help is the documentation of each variant's arguments")]
pub enum Command {
    Set(set::Args),
    #[command(alias = "show")]
    Get(list::GetArgs),
    Edit(edit::Args),
    #[command(alias = "ls")]
    List(list::ListArgs),
    Fields(fields::Args),
    Explain(explain::Args),
    Test(test_path::Args),
    #[command(alias = "log")]
    History(history::HistoryArgs),
    Diff(history::DiffArgs),
    Rollback(history::RollbackArgs),
    #[command(alias = "import")]
    Apply(directory::ApplyArgs),
    Export(directory::ExportArgs),
    ImportKopia(import_kopia::Args),
}

/// Runs a `policy` subcommand.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::Set(args) => set::run(args, output).await?,
        Command::Get(args) => list::get(args, output).await?,
        Command::Edit(args) => edit::run(args, output).await?,
        Command::List(args) => list::list(args, output).await?,
        Command::Fields(_) => fields::run(output),
        Command::Explain(args) => explain::run(args, output).await?,
        Command::Test(args) => test_path::run(args, output).await?,
        Command::History(args) => history::history(args, output).await?,
        Command::Diff(args) => history::diff(args, output).await?,
        Command::Rollback(args) => history::rollback(args, output).await?,
        Command::Apply(args) => return directory::apply(args, output).await,
        Command::Export(args) => directory::export(args, output).await?,
        Command::ImportKopia(args) => import_kopia::run(&args, output).await?,
    }
    Ok(Exit::Success)
}
