//! `nuthatch version`.

use node_session::{
    error::{CliError, Exit},
    terminal::{json_help, output::Output},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Show the version of this program.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("Example:\n  nuthatch version"))]
pub struct Args {}

#[derive(Serialize, JsonSchema)]
struct Report {
    version: &'static str,
}

/// Prints the same line as `--version`.
pub async fn run(_: Args, output: Output) -> Result<Exit, CliError> {
    let version = env!("CARGO_PKG_VERSION");
    output.result(Report { version }, || format!("nuthatch {version}"));
    Ok(Exit::Success)
}
