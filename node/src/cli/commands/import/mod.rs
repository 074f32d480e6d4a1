//! `nuthatch import`: turns tar archives and the backups of other programs into snapshots.

mod borg;
mod history;
mod kopia;
mod nuthatch_v1;
mod program;
mod restic;
mod store;
mod tar_file;

use node_session::{
    error::{CliError, Exit},
    terminal::output::Output,
};

/// Import backups from restic, Borg, Kopia or tar.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each subcommand's help is at its arguments")]
pub enum Command {
    Restic(restic::Args),
    Borg(borg::Args),
    Kopia(kopia::Args),
    Tar(tar_file::Args),
    #[command(name = "nuthatch-v1")]
    NuthatchV1(Box<nuthatch_v1::Args>),
}

/// Runs an `import` command.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::Restic(args) => Box::pin(restic::run(args, output)).await,
        Command::Borg(args) => Box::pin(borg::run(args, output)).await,
        Command::Kopia(args) => Box::pin(kopia::run(args, output)).await,
        Command::NuthatchV1(args) => Box::pin(nuthatch_v1::run(&args, output)).await,
        Command::Tar(args) => Box::pin(tar_file::run(args, output)).await,
    }
}
