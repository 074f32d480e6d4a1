//! `nuthatch node run`: the arguments of a node, which `service` runs.

use std::path::PathBuf;

use node_session::error::CliError;

use crate::{service, service::RunOptions};

/// Run a node in the foreground until Ctrl-C or SIGTERM.
///
/// The configuration file lists the node's roles. Each role prints a line on standard output when it is ready:
/// `listening on ADDRESS` for an orchestrator, `serving http://ADDRESS` for the built-in storage, and `client ID` for
/// an agent. The log goes to standard error.
///
/// At every start, an orchestrator also prints `code CODE`. Pass the code as HOST:PORT#CODE to `cluster init`,
/// `orchestrator add` or `cluster rebuild`. Its last line is `key HEX`, its public key. With `metrics_listen`, the path
/// /readyz tells a script whether the node serves a cluster, or is `waiting to be adopted`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Example:
  nuthatch node run --config /etc/nuthatch/orchestrator.toml

Example files for every role: deploy/examples/*.toml")]
pub struct NodeRunArgs {
    /// The node's configuration, in TOML.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Exit when the parent process exits.
    #[arg(long, hide = true)]
    with_parent: bool,
    /// Only mount the remote of a copy, for the service that serves it.
    #[arg(long, hide = true)]
    mount_only: bool,
    /// Test this program as the node's agent: report to an orchestrator once, and write nothing to disk.
    #[arg(long)]
    trial: bool,
    /// Run as the child of the Windows service.
    #[cfg_attr(windows, arg(long, hide = true))]
    #[cfg_attr(unix, arg(skip))]
    supervised: bool,
}

pub async fn run(args: NodeRunArgs) -> Result<(), CliError> {
    let NodeRunArgs { config, with_parent, mount_only, trial, supervised } = args;
    service::run(&config, RunOptions { with_parent, mount_only, trial, supervised }).await
}
