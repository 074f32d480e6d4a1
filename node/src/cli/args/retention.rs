//! Arguments of the commands about retention, pruning and usage.

use clap::{ArgGroup, Args};
use control::policy::percent;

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

/// Delete the data that no snapshot needs any more.
///
/// The leading orchestrator does the work, while backups and restores go on. A run
/// purges the snapshots that were forgotten more than seven days ago, repacks mostly
/// unused packs, and deletes a day later, so that running restores can finish. You can
/// interrupt this command at any time: the run goes on without it.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch storage prune --dry-run
  nuthatch storage prune --enable
  nuthatch storage prune main --now --max-unused 0

JSON: storage, scheduled, snapshots_purged, objects_deleted, bytes_deleted,
bytes_copied, bytes_freed, waiting_until_ms, domains: as in `storage usage`.
With --dry-run: as `storage usage`. With --enable or --disable: storage,
scheduled")]
pub struct StoragePrune {
    /// The storage. Default: the only one.
    pub name: Option<String>,
    /// Only show what a run would free.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait a day before deleting, and give up the uploads of interrupted backups. Running backups are still
    /// waited for.
    #[arg(long)]
    pub now: bool,
    /// Repack until at most this share of the stored data is unused.
    #[arg(long, value_name = "PERCENT", default_value = "10%", value_parser = max_unused)]
    pub max_unused: u8,
    /// Prune every week from now on.
    #[arg(long, conflicts_with_all = ["dry_run", "now", "ignore_unknown", "reindex"])]
    pub enable: bool,
    /// Stop the weekly runs, and cancel a run that has not begun to delete.
    #[arg(long, conflicts_with_all = ["enable", "dry_run", "now", "ignore_unknown", "irreversible", "max_unused"])]
    pub disable: bool,
    /// Also rebuild the index from the packs, after deleted objects were brought back.
    #[arg(long, requires = "disable")]
    pub reindex: bool,
    /// Prune although this storage does not keep deleted objects for a while. Then a mistake, or a compromised
    /// orchestrator, cannot be undone.
    #[arg(long)]
    pub irreversible: bool,
    /// Delete the data of commits that are in the storage and that the orchestrators do not know.
    #[arg(long)]
    pub ignore_unknown: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Show how much space is used, by whom, and what a prune would free.
///
/// The leading orchestrator measures it, which takes two small requests for each pack.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch storage usage

JSON: storage, scheduled, domains: [name, domain, measured_ms, snapshots,
snapshots_forgotten, snapshots_due, bytes_stored, bytes_live,
bytes_referenced, bytes_forgotten, bytes_freeable, bytes_to_copy,
bytes_unused, bytes_pending, bytes_unreadable, blocked, running,
waiting_until_ms, last_run: [at_ms, snapshots_purged, bytes_freed, problem]],
clients: [name, client, domain, bytes_own, bytes_shared, quota]")]
pub struct StorageUsage {
    /// The storage. Default: the only one.
    pub name: Option<String>,
    /// Show the last measurement instead of making a new one. People who are not admins always get that.
    #[arg(long)]
    pub cached: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

fn max_unused(text: &str) -> Result<u8, String> {
    percent(&format!("{}%", text.trim().trim_end_matches('%')))
}
