//! The command line: what can be asked, and how it is explained.

mod admin;
mod alert;
mod client;
mod domain;
mod operator;
mod orchestrator;
mod order;
mod person;
mod policy;
mod reading;
mod release;
mod retention;
mod share;
mod sources;
mod storage;
mod trash;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

pub use self::{
    admin::{AdminAdd, AdminCommand, AdminCreate, AdminRecover, AdminRemove},
    alert::{AlertAdd, AlertCommand, AlertTarget},
    client::{SnapshotCommand, SnapshotCreate, SnapshotLs, SnapshotShow, StaminaArgs},
    domain::{DomainCommand, DomainCreate, DomainNamed, DomainRemove, DomainRotate},
    operator::{
        ClientCommand, ClientRename, ClientRevoke, ClientShow, ClusterCommand, ClusterInit, ClusterRebuild,
        ClusterReconnect, ClusterRotateRoot, ClusterSetTime, TokenCommand, TokenCreate, TokenRevoke, address, label,
    },
    orchestrator::{OrchestratorAdd, OrchestratorCommand, OrchestratorRemove},
    order::{OrderArgs, OrderCommand, OrderShow, ScheduleCommand},
    person::{PersonAdd, PersonCommand, PersonRemove},
    policy::{
        AmendArgs, ClientTag, PolicyApply, PolicyCommand, PolicyDiff, PolicyEdit, PolicyExplain, PolicyExport,
        PolicyGet, PolicyRollback, PolicySet, PolicyTest,
    },
    reading::{OverwriteMode, ReadArgs, Restore, SnapshotAddress, SnapshotDiff, Verify},
    release::{ReleaseCommand, ReleaseKey, ReleaseSign, ReleaseTrust},
    retention::{SnapshotForget, SnapshotList, SnapshotMark, SnapshotRetention, StoragePrune, StorageUsage},
    share::{ShareCommand, ShareCreate, ShareEnd},
    sources::{RuleArgs, SourceArgs, StreamArgs},
    storage::{
        BucketArgs, CredentialArgs, FromStorageArgs, ProvisionArgs, StorageAdd, StorageCheck, StorageCommand,
        StoragePlaceArgs, StoragePolicy, StorageRemove,
    },
    trash::{SinceArgs, StorageUndelete},
};
use super::commands;

const AFTER: &str = "\
First try, with nothing to configure:
  nuthatch demo
Set up a server, and then each machine:
  nuthatch setup --dir /mnt/backup
  nuthatch enroll

Exit codes: 0 all well, 1 failed, 2 wrong usage, 3 finished with file errors.
With --json a command prints one JSON object on one line: \"ok\": true and its
result, or \"ok\": false, \"code\", \"message\" and \"hint\". Codes are retry, fenced,
denied, invalid, corrupt, internal, not_found, cancelled and usage.

Environment:
  NUTHATCH_HOME      the operator's directory (default: ~/.config/nuthatch)
  NUTHATCH_DATA_DIR  a client's data directory (default: /var/lib/nuthatch for
                     root, ~/.local/share/nuthatch for others)
  NUTHATCH_PASSPHRASE_FILE, NUTHATCH_PASSPHRASE_COMMAND
                     where the passphrase is that `key change-passphrase` set
  NUTHATCH_ACTIONS_DIR
                     where actions are (default: /etc/nuthatch/actions)
  HTTPS_PROXY, NO_PROXY
                     the proxy for storages, webhooks and downloads
  NUTHATCH_LOG       what is logged to stderr: error, warn (default), info";

/// Backs up a fleet of machines, encrypted, straight to object storage.
///
/// Clients encrypt and upload by themselves; a few orchestrators tell them what to
/// do, and never see a byte in the clear.
#[derive(Debug, Parser)]
#[command(name = "nuthatch", version, after_long_help = AFTER, max_term_width = 100, disable_help_subcommand = true)]
pub struct Cli {
    /// Print one JSON object instead of text, and no progress.
    #[arg(long, global = true, help_heading = "Output")]
    pub json: bool,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// All commands.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum Command {
    Demo(commands::demo::Args),
    Setup(Box<commands::setup::Args>),
    #[command(subcommand)]
    Node(commands::node::Command),
    /// Make a cluster, and look at it.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Add and remove orchestrators.
    #[command(subcommand)]
    Orchestrator(OrchestratorCommand),
    /// Say whose signatures count.
    #[command(subcommand)]
    Admin(AdminCommand),
    /// Let others look, or give orders, without changing anything.
    #[command(subcommand)]
    Person(PersonCommand),
    /// List who did what to the cluster, and when.
    ///
    /// What people decided, by whose signature, also what was replaced or revoked since,
    /// and who voted when. The log dates it; each signature that is kept is checked here.
    #[command(after_long_help = "\
Example:
  nuthatch audit

JSON: entries: [number, at_ms, who, act, about, key, version, hash, verified]")]
    Audit(HomeArgs),
    /// Add object storage to the cluster.
    #[command(subcommand)]
    Storage(StorageCommand),
    /// Make domains: clients that share deduplication.
    #[command(subcommand)]
    Domain(DomainCommand),
    /// Make the tokens with which machines join, and end them.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Look at the machines that have joined, and shut them out.
    #[command(subcommand)]
    Client(ClientCommand),
    /// Say what machines back up, when, and where to.
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Have machines back up, pause, verify or say what is wrong, now.
    #[command(subcommand)]
    Order(OrderCommand),
    /// Have people told when a backup did not happen.
    #[command(subcommand)]
    Alert(AlertCommand),
    /// Sign new programs, for machines to install by policy.
    #[command(subcommand)]
    Release(ReleaseCommand),
    #[command(subcommand)]
    Escrow(commands::escrow::Command),
    Enroll(commands::enroll::Args),
    Recover(commands::recover::Args),
    Reconnect(commands::reconnect::Args),
    Separate(commands::separate::Args),
    #[command(subcommand)]
    Key(commands::key::Command),
    /// Back up, and look at what was backed up.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// See when this machine backs up next, and pause that.
    #[command(subcommand)]
    Schedule(ScheduleCommand),
    Restore(Restore),
    Verify(Verify),
    /// Let others read a snapshot, or one path of it.
    #[command(subcommand)]
    Share(ShareCommand),
    Completions(commands::completions::Args),
    Man(commands::man::Args),
}

/// Where the operator's keys are.
#[derive(Debug, Args)]
pub struct HomeArgs {
    /// The operator's directory, with the keys of the cluster.
    #[arg(long, value_name = "DIR", env = "NUTHATCH_HOME", hide_env = true, help_heading = "Where")]
    pub home: Option<PathBuf>,
}

/// What opens the root key.
#[derive(Debug, Args)]
pub struct RootKeyArgs {
    /// A file with the passphrase of the root key on its first line. Without it you are asked.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// Where a client's keys are.
#[derive(Debug, Args)]
pub struct DataArgs {
    /// The client's data directory, with its keys and cache.
    #[arg(long, value_name = "DIR", env = "NUTHATCH_DATA_DIR", hide_env = true, help_heading = "Where")]
    pub data_dir: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn every_command_has_help_with_an_example() {
        fn check(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            let mut leaves = 0;
            for below in command.get_subcommands() {
                check(below, &path);
                leaves += 1;
            }
            if leaves == 0 {
                let help = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
                assert!(help.contains("Example"), "{path} --help has no example");
                assert!(help.lines().all(|line| line.len() <= 78), "{path} --help is too wide for 80 columns");
            }
        }
        Cli::command().debug_assert();
        Cli::command().get_subcommands().for_each(|command| check(command, "nuthatch"));
    }
}
