//! Arguments of the commands about retention, pruning and usage.

use clap::{ArgGroup, Args};

use super::{DataArgs, HomeArgs, ReadArgs};

/// The client that a command is about.
#[derive(Debug, Args)]
pub struct WhoseArgs {
    /// The client, by name or id. Default: the client on this machine.
    #[arg(long, value_name = "CLIENT")]
    pub client: Option<String>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// The arguments of `snapshot list`.
#[derive(Debug, Args)]
pub struct SnapshotList {
    /// List the forgotten snapshots instead, and until when each can be undeleted.
    #[arg(long)]
    pub forgotten: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub read: ReadArgs,
}

/// Forget snapshots, so that a prune can free their space.
///
/// A forgotten snapshot is hidden at once, and can be undeleted for seven days.
/// After that, `nuthatch storage prune` deletes the data that no other snapshot
/// needs. This takes the key of an admin or of the machine's owner; a machine's
/// own key never forgets anything. Without --yes it only shows what would go.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("which").required(true).args(["snapshots", "expired", "forgotten", "all"])))]
#[command(after_long_help = "\
Examples:
  nuthatch snapshot forget --client laptop 3fa9 77c0 --yes
  nuthatch snapshot forget --client old-laptop --all --yes
To free space today:
  nuthatch snapshot forget --all-clients --expired --now --yes
  nuthatch storage prune --now

JSON: acted, now, warnings: [text], snapshots: [id, client, client_name,
at_ms, complete, bytes_stored]")]
pub struct SnapshotForget {
    /// Snapshots, by the start of their ids. The partial snapshots of the same backup go with each.
    #[arg(value_name = "SNAPSHOT")]
    pub snapshots: Vec<String>,
    /// All snapshots that the retention policy does not keep.
    #[arg(long)]
    pub expired: bool,
    /// All snapshots that are already forgotten. This ends their seven days.
    #[arg(long, requires = "now")]
    pub forgotten: bool,
    /// All snapshots of the client that are not pinned.
    #[arg(long)]
    pub all: bool,
    /// Apply --expired or --forgotten to every client.
    #[arg(long, conflicts_with_all = ["client", "snapshots", "all"])]
    pub all_clients: bool,
    /// Skip the seven days: the next prune deletes their data. Admins only.
    #[arg(long)]
    pub now: bool,
    /// Forget them, instead of showing what would go.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub whose: WhoseArgs,
}

/// The arguments of `snapshot undelete`, `pin` and `unpin`.
#[derive(Debug, Args)]
pub struct SnapshotMark {
    /// Snapshots, by the start of their ids.
    #[arg(value_name = "SNAPSHOT", required = true)]
    pub snapshots: Vec<String>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub whose: WhoseArgs,
}

/// Show which snapshots of a client retention keeps, and why. Nothing is changed.
///
/// With FIELD=VALUE it shows what would happen if the policy had those values.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch snapshot retention laptop
  nuthatch snapshot retention laptop keep_daily=7 keep_monthly=12

JSON: client, name, rules: [text], hold, kept, expiring, snapshots: [id,
at_ms, complete, bytes_stored, lineage, repository, state, reasons: [text],
grace_ends_ms]. `state` is keep, expire, expired or forgotten.")]
pub struct SnapshotRetention {
    /// The client, and then any keep_* fields or time_zone. Default: the client on this machine.
    #[arg(value_name = "CLIENT|FIELD=VALUE")]
    pub words: Vec<String>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub whose: WhoseArgs,
}
