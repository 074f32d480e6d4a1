//! Calls about retention, pruning and usage.

use serde::{Deserialize, Serialize};

use super::Page;
use crate::{
    crypto::sign::Signed,
    ids::{ClientId, DomainId, RepositoryId, SnapshotId},
    replicated::{
        ClientUsage, Disposition, PruneOptions, PruneProgress, PruneReport, PruneTotals, SnapshotRecord, Usage,
    },
    time::UnixMillis,
};

/// Asks for all snapshots of a client with their dispositions, forgotten ones included.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewSnapshots {
    /// The client.
    pub client: ClientId,
    /// Only those that come after this one.
    pub after: Option<SnapshotId>,
    /// Asks for the retention policy's reasons too, with these fields set to other values.
    pub retention: Option<Vec<(String, String)>>,
}

/// A client's snapshots, and what a person should know before forgetting one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotReview {
    /// The ledger's incarnation.
    pub incarnation: u32,
    /// The number of `DispositionStatement`s about this client so far.
    pub statements: u64,
    /// The retention fields that were applied and are above zero, as `field=value`.
    pub rules: Vec<String>,
    /// The reason why nothing expires at present, for a person.
    pub hold: Option<String>,
    /// The number of the client's open shares.
    pub shares: u64,
    /// Names of machines that separated from this client and still read its earlier snapshots.
    pub separated: Vec<String>,
    /// The snapshots, oldest first.
    pub snapshots: Page<ReviewedSnapshot>,
}

/// One snapshot of a `SnapshotReview`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewedSnapshot {
    /// The snapshot.
    pub record: SnapshotRecord,
    /// Its mark.
    pub disposition: Option<Disposition>,
    /// The reasons for which retention keeps it; empty if it expires. None if it was not evaluated.
    pub keep: Option<Vec<String>>,
}

/// Forgets, undeletes, pins or unpins snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkSnapshots {
    /// A `DispositionStatement`, signed by the caller.
    pub statement: Signed,
}

/// Starts, schedules or stops pruning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderPrune {
    /// A `PruneStatement`, signed by an admin.
    pub statement: Signed,
}

/// Asks for the state of pruning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPruning {}

/// The state of pruning in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruningStatus {
    /// The ledger's incarnation.
    pub incarnation: u32,
    /// Whether any policy sets a retention field.
    pub has_retention: bool,
    /// Every storage.
    pub storages: Vec<StoragePruning>,
}

/// The state of pruning in one storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoragePruning {
    /// Its repository.
    pub repository: RepositoryId,
    /// Its name.
    pub name: String,
    /// The number of `PruneStatement`s about it so far.
    pub statements: u64,
    /// The settings of weekly runs, if those are enabled.
    pub schedule: Option<PruneOptions>,
    /// Every domain that has stored something in it.
    pub domains: Vec<DomainPruning>,
}

/// The state of pruning for one domain in one storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainPruning {
    /// The domain.
    pub domain: DomainId,
    /// Its name.
    pub name: String,
    /// Whether a run is requested or unfinished.
    pub is_pruning: bool,
    /// Whether a measurement is requested.
    pub is_measuring: bool,
    /// Whether the index is being rebuilt from the packs.
    pub is_reindexing: bool,
    /// The activity that the leader reported last.
    pub progress: Option<PruneProgress>,
    /// The conditions on which an open batch waits.
    pub wait: Option<PruneWait>,
    /// The last finished run.
    pub last: Option<PruneReport>,
    /// The sums over all runs.
    pub totals: PruneTotals,
    /// The last measurement.
    pub usage: Option<Usage>,
    /// The reason why the last measurement failed.
    pub measure_error: Option<String>,
}

/// The conditions on which a batch waits before it is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneWait {
    /// The end of the day that running restores are given, unless it is over or was waived.
    pub until: Option<UnixMillis>,
    /// The number of backups that began before the fence and still run.
    pub backups: u64,
    /// The time at which the last of their leases expires.
    pub backups_until: UnixMillis,
}

/// Asks how many snapshot records the ledger has for one repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountRecords {
    /// The repository.
    pub repository: RepositoryId,
}

/// The answer to `CountRecords`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordCounts {
    /// The records that the ledger has, including those of forgotten and purged snapshots.
    pub records: u64,
    /// The records that it has dropped so far.
    pub dropped: u64,
}

/// Asks for the usage of each client in one repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListUsage {
    /// The repository.
    pub repository: RepositoryId,
    /// Only clients that come after this one.
    pub after: Option<ClientId>,
}

/// One row of the answer to `ListUsage`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedUsage {
    /// The client.
    pub client: ClientId,
    /// Its name.
    pub name: String,
    /// Its domain.
    pub domain: DomainId,
    /// Its figures.
    pub usage: ClientUsage,
    /// Its quota in bytes.
    pub quota: Option<u64>,
}

/// Asks for the space that one repository has used over time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetUsageHistory {
    /// The repository.
    pub repository: RepositoryId,
}

/// The space that was used at the end of one UTC day.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSample {
    /// The start of the day.
    pub day: UnixMillis,
    /// Bytes of packs and index segments: the last measurement, and all that was committed since.
    pub stored: u64,
}
