//! `nuthatch import`: turns tar archives and the backups of other programs into snapshots.

mod borg;
mod borg_items;
mod history;
mod kopia;
mod nuthatch_v1;
mod program;
mod restic;
mod store;
mod tar_file;

use node_session::{
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};

/// Import backups from restic, Borg, Kopia or tar.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each subcommand's help is at its arguments")]
pub enum ImportCommand {
    Restic(restic::ImportResticArgs),
    Borg(borg::ImportBorgArgs),
    Kopia(kopia::ImportKopiaArgs),
    Tar(tar_file::ImportTarArgs),
    #[command(name = "nuthatch-v1")]
    NuthatchV1(Box<nuthatch_v1::ImportV1Args>),
}

/// Runs an `import` command.
pub async fn run(command: ImportCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        ImportCommand::Restic(args) => Box::pin(restic::run(args, output)).await,
        ImportCommand::Borg(args) => Box::pin(borg::run(args, output)).await,
        ImportCommand::Kopia(args) => Box::pin(kopia::run(args, output)).await,
        ImportCommand::NuthatchV1(args) => Box::pin(nuthatch_v1::run(&args, output)).await,
        ImportCommand::Tar(args) => Box::pin(tar_file::run(args, output)).await,
    }
}
