//! The arguments of `setup`.

use std::path::PathBuf;

use clap::Args;
use protocol::limits::TOKEN_USES_MAX;

use super::{BucketArgs, HomeArgs, ProvisionArgs, RootKeyArgs};
use crate::cli::value_parsers::label;

/// Make this machine a backup server, with one command.
///
/// Sets up a cluster of one orchestrator with a storage, a domain, a retention policy and weekly pruning,
/// and prints a token. Each machine to back up then runs `nuthatch enroll`.
///
/// Where the systemd units are installed, root gets services that start at boot. Elsewhere the server runs
/// in the foreground. On a terminal, the command asks for what is missing. It can be run again after an
/// interruption, and it refuses a cluster that it did not begin.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch setup --dir /mnt/backup
  nuthatch setup --dir /mnt/backup --address nas.lan --passphrase-file pass
  nuthatch setup https://s3.us-west-004.backblazeb2.com/my-backups \\
    --credentials-file credentials

JSON: name, address, home, storage, pruning, service, config, token,
token_uses, token_expires_ms. With --json the server does not stay in the
foreground.")]
pub struct Setup {
    /// The S3 address to store in, written as for `storage add --endpoint`. Without a prefix, `nuthatch` is used.
    #[arg(value_name = "S3-ADDRESS", conflicts_with = "dir")]
    pub storage: Option<String>,
    /// The directory to store in. Backups go into its subdirectory `nuthatch`.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// The host name or IP address at which the other machines reach this one. Default: its address on the network.
    #[arg(long, value_name = "HOST")]
    pub address: Option<String>,
    /// The name of the cluster and of its domain. Default: home.
    #[arg(long, value_parser = label)]
    pub name: Option<String>,
    /// A directory that every machine backs up. May be given several times. Default: the policy's default sources.
    #[arg(long = "source", value_name = "PATH")]
    pub sources: Vec<String>,
    /// The number of machines that may join with the first token, within seven days. Default: 5.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(TOKEN_USES_MAX)))]
    pub machines: Option<u32>,
    /// Prune even if the storage deletes at once, so that a mistake cannot be undone.
    #[arg(long)]
    pub irreversible: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub root: RootKeyArgs,
    /// The orchestrator's UDP port; 0 picks a free one. Default: 7300.
    #[arg(long, help_heading = "Server")]
    pub port: Option<u16>,
    /// The TCP port of the built-in storage; 0 picks a free one. Default: 9300.
    #[arg(long, value_name = "PORT", help_heading = "Server")]
    pub storage_port: Option<u16>,
    /// Do not use systemd, even if the units are installed.
    #[arg(long, help_heading = "Server")]
    pub no_service: bool,
    /// Without systemd: print the command that runs the server, instead of staying in the foreground.
    #[arg(long, help_heading = "Server")]
    pub no_run: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
    #[command(flatten, next_help_heading = "S3")]
    #[allow(missing_docs)]
    pub options: BucketArgs,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub provision: ProvisionArgs,
}
