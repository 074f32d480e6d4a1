//! What a machine that is backed up can ask.

use std::path::PathBuf;

use clap::Args;

use super::{
    DataArgs,
    operator::{address, label},
    recover::Owner,
};

/// Join a cluster with this machine.
///
/// The token comes from a file or from standard input, never as an argument, which
/// others on this machine could read. Joining may be repeated after any
/// interruption, with the same token. Where the unit nuthatch-client is installed,
/// it is started: the machine is backed up from then on, as its policy says.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch enroll --token-file token
  ssh operator nuthatch token create --domain laptops | nuthatch enroll

JSON: client, name, domain, tags, enrolled_ms, data_dir, escrow, started")]
pub struct Enroll {
    /// A file with the token on its first line. Without it: standard input.
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// The machine's name, for people. Default: its host name.
    #[arg(long, value_parser = label)]
    pub name: Option<String>,
    /// Whose the machine is. Default: personal.
    #[arg(long, value_enum, ignore_case = true)]
    pub owner: Option<Owner>,
    /// Do not start the resident client.
    #[arg(long)]
    pub no_start: bool,
    /// Without the systemd service: stay in the foreground, and back up as the policy says until Ctrl-C.
    #[arg(long, conflicts_with = "no_start")]
    pub run: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// Say where an orchestrator is, after all of them have moved.
///
/// One that moves alone is found by the others, and so by this machine. If all of them got
/// new addresses at once, the new address of any one is enough: it is checked by
/// its key, kept, and the others are learnt from it.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch reconnect one.example.org:7300

JSON: name, address, node")]
pub struct Reconnect {
    /// Where an orchestrator is now.
    #[arg(value_name = "HOST:PORT", value_parser = address)]
    pub address: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// Make this machine a client of its own, after its disk was copied.
///
/// A cloned machine, or a data directory that was restored while the original goes on,
/// has the other's keys: both are one client, their snapshots are mixed, and each ends the
/// other's backups. Run this on one of the two. It gets keys of its own, without a token,
/// and goes on in the same domain; the client that there was stays to the other, with all
/// snapshots. Those that this machine made can still be read here. Shows first what would
/// happen, and acts with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch separate --name laptop-2 --yes

JSON: acted, name, was, was_name, snapshots; with --yes: client; without it:
would")]
pub struct Separate {
    /// Its new name, for people. Default: its host name.
    #[arg(long, value_parser = label)]
    pub name: Option<String>,
    /// Act, instead of only showing what would happen.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}
