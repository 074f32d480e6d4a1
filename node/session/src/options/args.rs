//! Arguments that many commands share.

use std::path::PathBuf;

use clap::Args;

/// The operator's directory.
#[derive(Debug, Args)]
pub struct HomeArgs {
    /// The operator's directory, which holds the keys of the cluster.
    #[arg(long, value_name = "DIR", env = "NUTHATCH_HOME", hide_env = true, help_heading = "Location")]
    pub home: Option<PathBuf>,
}

/// The passphrase of the root key.
#[derive(Debug, Args)]
pub struct RootKeyArgs {
    /// Read the passphrase of the root key from the first line of this file, instead of asking for it.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// The options of a command that previews a change, and signs it with the root key.
#[derive(Debug, Args)]
pub struct RootChangeArgs {
    /// Make the change instead of showing a preview.
    #[arg(long)]
    pub yes: bool,
    /// The passphrase of the root key.
    #[command(flatten)]
    pub root: RootKeyArgs,
    /// The operator's directory.
    #[command(flatten)]
    pub home: HomeArgs,
}

/// A client's data directory.
#[derive(Debug, Args)]
pub struct DataArgs {
    /// The client's data directory, which holds its keys and cache.
    #[arg(long, value_name = "DIR", env = "NUTHATCH_DATA_DIR", hide_env = true, help_heading = "Location")]
    pub data_dir: Option<PathBuf>,
}
