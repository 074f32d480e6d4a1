//! The rules that have changed between cluster versions. No other module knows a version below the served ones.
//!
//! A data directory may hold nothing but a log, and every log begins at version 1. An entry must be applied as its
//! release applied it, so these rules stay for as long as stored logs must open.
//!
//! Invariant: a rule's version never changes. A wrong replay is silent, or raises the forgery alarm.

use protocol::replicated::{AlertChange, Command, CopyStep, PruneStep, cluster_version::FIRST, ledger::Item};

/// How the ledger applies entries at one cluster version. All rules hold in a cluster that takes backups.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplayRules {
    /// The ledger stores its version, its last backup, and the last entry that calls for another.
    pub tracks_ledger_backups: bool,
    /// A client's keys can be replaced.
    pub replaces_keys: bool,
    /// A command names the keys of its client, and a recovery kit must certify its successor.
    pub checks_key_certificates: bool,
    /// Commits count towards the usage, and recoveries and shares keep snapshots from expiring.
    pub has_retention: bool,
    /// The ledger keeps the days on which backups failed, and the space used on each day.
    pub keeps_daily_history: bool,
    /// An order can ask for a restore.
    pub has_restore_orders: bool,
    /// A leap of the clock postpones grace periods.
    pub postpones_grace_periods: bool,
    /// The ledger keeps each client's passed checks and answers to orders.
    pub keeps_results: bool,
    /// The audit trail keeps a long storage record whole.
    pub audits_long_storages: bool,
    /// A prune batch can hold a day's packs of a large fleet.
    pub has_large_prune_batches: bool,
    /// The ledger tells the snapshots and failures of named jobs from those of `main`.
    pub has_jobs: bool,
    /// A rebuild carries over which clients' retention is paused.
    pub exports_paused_retention: bool,
    /// Leases allow for rewritten snapshots.
    pub has_rewrites: bool,
    /// The ledger keeps the history of each client's runs.
    pub keeps_runs: bool,
    /// Pauses are audited, and an order cannot expire before it was given.
    pub audits_pauses: bool,
    /// An order to pause is kept until the pause is over.
    pub keeps_pauses: bool,
    /// An admin can link a rewritten snapshot to its original.
    pub links_replacements: bool,
    /// Shares and changes of escrow are audited, and an admin can end a share.
    pub audits_access: bool,
    /// An admin can list purged snapshots again.
    pub undoes_purges: bool,
    /// The ledger keeps a box of each algorithm for an escrow key.
    pub keeps_hybrid_boxes: bool,
    /// The audit trail names the person for whom a key has signed.
    pub names_persons: bool,
    /// The return of a suspect pack that a reindex may have skipped requests another reindex.
    pub reindexes_returned_packs: bool,
    /// Turning pruning on or off causes a ledger backup at once.
    pub backs_up_prune_schedules: bool,
}

impl ReplayRules {
    pub fn at(version: u8) -> Self {
        Self {
            tracks_ledger_backups: version >= 2,
            replaces_keys: version >= 3,
            checks_key_certificates: version >= 4,
            has_retention: version >= 5,
            keeps_daily_history: version >= 6,
            has_restore_orders: version >= 6,
            postpones_grace_periods: version >= 7,
            keeps_results: version >= 9,
            audits_long_storages: version >= 9,
            has_large_prune_batches: version >= 9,
            has_jobs: version >= 10,
            exports_paused_retention: version >= 10,
            has_rewrites: version >= 10,
            keeps_runs: version >= 10,
            audits_pauses: version >= 10,
            keeps_pauses: version >= 11,
            links_replacements: version >= 11,
            audits_access: version >= 11,
            undoes_purges: version >= 12,
            keeps_hybrid_boxes: version >= 12,
            names_persons: version >= 12,
            reindexes_returned_packs: version >= 12,
            backs_up_prune_schedules: version >= 13,
        }
    }
}

/// Whether the program that a stored import names has compared that import with a listing.
pub fn compares_imports(program: &str) -> bool {
    !["nuthatch/0.1.", "nuthatch/0.2."].iter().any(|old| program.starts_with(old))
}

/// The lowest cluster version that allows a command.
pub fn min_cluster_version(command: &Command) -> u8 {
    match command {
        Command::RaiseVersion { level, .. } => *level,
        Command::ImportItems { items, .. } => items.iter().map(min_version_of_item).max().unwrap_or(FIRST),
        Command::Copy { step: CopyStep::Relisted(_), .. } => 13,
        Command::RecordFindings { .. }
        | Command::Copy { step: CopyStep::Corrupt { .. } | CopyStep::Checked { .. } | CopyStep::Returned(_), .. } => 10,
        Command::UpdateAlerts { changes } if changes.iter().any(AlertChange::is_about_report) => 9,
        Command::Prune { step: PruneStep::Drop { .. }, .. }
        | Command::ReplaceKeysByToken { .. }
        | Command::AdmitReader { .. }
        | Command::RecordComparison { .. } => 9,
        Command::RequestCopy { .. } | Command::ClaimLocation { .. } | Command::Copy { .. } => 8,
        Command::RecordExtent { .. } => 7,
        Command::CommitImport { .. } => 6,
        Command::MarkSnapshots { .. }
        | Command::ExpireSnapshots { .. }
        | Command::OrderPrune { .. }
        | Command::BeginPrune { .. }
        | Command::Prune { .. }
        | Command::RecordUsage { .. }
        | Command::Reindexed { .. } => 5,
        Command::UseKeyCertificate { .. }
        | Command::AmendPolicies { .. }
        | Command::RecordRuns { .. }
        | Command::AddOrder { .. }
        | Command::UpdateAlerts { .. } => 4,
        Command::DepositKeyRing { .. }
        | Command::ReplaceKeys { .. }
        | Command::RotateSecrets { .. }
        | Command::UpdateShare { .. } => 3,
        Command::NoteBackup { .. } => 2,
        _ => FIRST,
    }
}

fn min_version_of_item(item: &Item) -> u8 {
    match item {
        Item::Recovered(_) => 10,
        Item::Floor { .. } | Item::Summary { .. } => 9,
        Item::Snapshot(snapshot) if snapshot.original_time().is_some() => 6,
        Item::Disposition { .. } | Item::Pruned { .. } => 5,
        Item::Tenure(..) | Item::Custody(..) => 3,
        _ => FIRST,
    }
}
