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
pub mod server_grant;
mod set;
pub mod tag;
mod test_path;

use clap::Subcommand;
use node_session::{
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};

/// Set what clients back up, when, and where to.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "the help is the documentation of each variant's arguments")]
pub enum PolicyCommand {
    Set(set::PolicySetArgs),
    #[command(alias = "show")]
    Get(list::PolicyGetArgs),
    Edit(edit::PolicyEditArgs),
    #[command(alias = "ls")]
    List(list::PolicyListArgs),
    Fields(fields::PolicyFieldsArgs),
    Explain(explain::PolicyExplainArgs),
    Test(test_path::PolicyTestArgs),
    #[command(alias = "log")]
    History(history::PolicyHistoryArgs),
    Diff(history::PolicyDiffArgs),
    Rollback(history::PolicyRollbackArgs),
    #[command(alias = "import")]
    Apply(directory::PolicyApplyArgs),
    Export(directory::PolicyExportArgs),
    ImportKopia(import_kopia::ImportKopiaPolicyArgs),
}

/// Runs a `policy` subcommand.
pub async fn run(command: PolicyCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        PolicyCommand::Set(args) => set::run(args, output).await?,
        PolicyCommand::Get(args) => list::get(args, output).await?,
        PolicyCommand::Edit(args) => edit::run(args, output).await?,
        PolicyCommand::List(args) => list::list(args, output).await?,
        PolicyCommand::Fields(_) => fields::run(output),
        PolicyCommand::Explain(args) => explain::run(args, output).await?,
        PolicyCommand::Test(args) => test_path::run(args, output).await?,
        PolicyCommand::History(args) => history::history(args, output).await?,
        PolicyCommand::Diff(args) => history::diff(args, output).await?,
        PolicyCommand::Rollback(args) => history::rollback(args, output).await?,
        PolicyCommand::Apply(args) => return directory::apply(args, output).await,
        PolicyCommand::Export(args) => directory::export(args, output).await?,
        PolicyCommand::ImportKopia(args) => import_kopia::run(&args, output).await?,
    }
    Ok(CommandExit::Success)
}
