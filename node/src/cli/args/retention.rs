//! Arguments of the commands about retention, pruning and usage.

use clap::Args;
use control::policy::percent;

use super::HomeArgs;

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
