//! `nuthatch version`.

use node_session::{
    error::{CliError, CommandExit},
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Show the version of this program.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<VersionReport>("Example:\n  nuthatch version"))]
pub struct VersionArgs {}

#[derive(Serialize, JsonSchema)]
struct VersionReport {
    version: &'static str,
}

/// Prints the same line as `--version`.
pub async fn run(_: VersionArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let version = env!("CARGO_PKG_VERSION");
    output.result(VersionReport { version }, || format!("nuthatch {version}"));
    Ok(CommandExit::Success)
}
