//! `nuthatch node vouch`: confirms that an orchestrator's data directory was moved, and not restored from a copy.

use std::path::{Path, PathBuf};

use node_session::{
    error::CliError,
    settings::NodeSettings,
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::service;

/// Confirm that an orchestrator's data directory was moved intact.
///
/// An orchestrator that is restored from an older copy may have forgotten its Raft votes and log entries, and could
/// undo committed changes. It therefore refuses to join the cluster if its files were copied or have a new owner.
///
/// Run this with the node stopped, after moving the directory to another disk or user. Never run it after restoring the
/// directory from a backup. In that case, start with an empty data directory and use `nuthatch orchestrator add
/// --replace`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<NodeVouchReport<'_>>("\
Example:
  nuthatch node vouch --config /etc/nuthatch/orchestrator.toml"))]
pub struct NodeVouchArgs {
    /// The node's configuration, in TOML.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
}

#[derive(Serialize, JsonSchema)]
struct NodeVouchReport<'a> {
    data_dir: &'a Path,
}

pub async fn run(args: NodeVouchArgs, output: CommandOutput) -> Result<(), CliError> {
    let settings = NodeSettings::load(&args.config)?;
    service::vouch(&settings).await?;
    output.result(NodeVouchReport { data_dir: &settings.data_dir }, || {
        format!("The node will accept the data directory {}. Start it again.", settings.data_dir.display())
    });
    Ok(())
}
