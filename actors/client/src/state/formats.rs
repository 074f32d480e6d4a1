//! The types that the state files hold. Their behaviour is in the modules that use the files.
//!
//! Invariant: no field is added, removed or moved, because a rolled-back program must read the files.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use control::{schedule::ScheduleProgress, series::SeriesNote};
use protocol::{
    codec::blob::Blob,
    ids::{Hash, LeaseId, MarkerId, OrderId, PublicKey, RepositoryId, SeriesId, SnapshotId},
    job::JobName,
    names::ObjectKey,
    record::{Layer, Selector},
    replicated::{Cause, OrderAnswer, Run, RunRecord},
    time::UnixMillis,
    wire::RunningBackup,
};
use serde::{Deserialize, Serialize};

/// The id of an entry in `RunLog::begun_orders` that stands for all orders that were given up to the entry's time. The
/// format has no room for a new field.
pub(crate) const LOST_ORDERS_ID: OrderId = OrderId([0; 16]);
/// The time of that entry until the agent has seen which orders exist.
pub(crate) const UNBOUNDED_TIME: UnixMillis = UnixMillis(u64::MAX);

/// The paths that the search for default sources has found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FoundSources {
    /// The mount points that backups have read.
    pub disks: BTreeSet<String>,
    /// The top-level folders that the last backup has read.
    pub folders: BTreeSet<String>,
    /// The new paths that did not fit the storage then.
    pub waiting: Vec<String>,
}

/// A finished run and its errors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedRun {
    /// The summary that is reported to the orchestrators.
    pub run: Run,
    /// Error messages. They may contain file names, so orchestrators must not see them.
    pub details: String,
}

/// The status of the agent's next backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextRunOutlook {
    /// The time at which the next backup starts, or since which it is due.
    pub next_run: Option<UnixMillis>,
    /// The reason why a due backup has not started.
    pub waits: Option<Cause>,
}

/// Pending after-backup hooks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingHooks {
    pub names: Vec<String>,
    /// The timeout of each hook.
    pub timeout: Duration,
}

/// The contents of the `runs` file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunLog {
    pub(crate) backup_schedule: ScheduleProgress,
    pub(crate) check_schedule: ScheduleProgress,
    /// The last backup by policy.
    pub last_backup: Option<FinishedRun>,
    /// The last check of the primary location.
    pub last_check: Option<FinishedRun>,
    /// The status of the next backup.
    pub outlook: NextRunOutlook,
    /// The time until which scheduled runs are paused.
    pub paused_until: Option<UnixMillis>,
    /// The issue time of the last pause or resume order that was applied.
    pub(crate) pause_ordered_at: UnixMillis,
    /// After-backup hooks that must run because the before-backup hooks did.
    pub(crate) pending_hooks: PendingHooks,
    /// Started orders, sorted by expiry.
    pub(crate) begun_orders: BTreeSet<(UnixMillis, OrderId)>,
    /// Started orders that have not finished.
    pub(crate) unanswered_orders: Vec<OrderId>,
    pub(crate) answers: Vec<OrderAnswer>,
}

impl RunLog {
    /// The log that replaces a damaged one. Any order may have run.
    pub(crate) fn after_loss() -> Self {
        Self { begun_orders: BTreeSet::from([(UNBOUNDED_TIME, LOST_ORDERS_ID)]), ..Self::default() }
    }
}

/// The record of one job's runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRuns {
    pub(crate) schedule: ScheduleProgress,
    /// Its last run.
    pub last_backup: Option<FinishedRun>,
    /// The status of its next run.
    pub outlook: NextRunOutlook,
    /// The start of its last complete run.
    pub last_complete: Option<UnixMillis>,
    /// The start of the first of its runs that have failed in a row.
    pub(crate) failing_since: Option<UnixMillis>,
    /// The series of the last snapshot that one of its runs has stored.
    pub(crate) series: Option<SeriesId>,
    /// The number of files that changed while its last run read them.
    pub(crate) torn_files: u64,
}

/// The contents of the `jobs` file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobLog {
    /// The named jobs of the last known policy.
    pub(crate) named_jobs: BTreeMap<JobName, JobRuns>,
    /// Whether that policy has turned `main` off.
    pub(crate) is_main_off: bool,
    /// The `series` of `main`, for which the `runs` file has no room.
    pub(crate) main_series: Option<SeriesId>,
    /// The job to which the pending hooks belong.
    pub(crate) job_of_pending_hooks: JobName,
}

/// The contents of the `failures` file: the runs of each job that no good run has made up for.
pub(crate) type FailuresByJob = BTreeMap<JobName, Vec<OpenFailure>>;

/// Runs of the same sources that have failed or were empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenFailure {
    /// The digest of the sources without their dates. `None` if any run of the job replaces this one.
    pub(crate) sources_digest: Option<Hash>,
    /// The start of the first of the runs that have failed in a row.
    pub(crate) failing_since: Option<UnixMillis>,
    pub(crate) last_run: FinishedRun,
}

/// An entry of the `run-history` file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PastRun {
    pub(crate) record: RunRecord,
    /// The error messages of the last run that the record counts. Orchestrators must not see them.
    pub(crate) details: String,
}

/// The policy that the last complete backup has followed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BackupPolicy {
    pub(crate) started: UnixMillis,
    pub(crate) token_tags: Vec<String>,
    pub(crate) layers: Vec<(Selector, Layer)>,
}

/// Counts of files that need attention: of the last backup by policy, and by a digest of the paths of other backups.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupFileCounts {
    pub(crate) by_policy: u64,
    pub(crate) by_named_paths: BTreeMap<[u8; 32], (UnixMillis, u64)>,
}

/// The backup that is running on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalBackupProgress {
    /// Its progress.
    pub progress: RunningBackup,
    /// The error that it is retrying. Orchestrators get only the cause.
    pub error: Option<String>,
}

/// An unfinished recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfinishedRecovery {
    /// The start of its first run.
    pub started: UnixMillis,
    /// The complete snapshots that existed then. A later one may hold the half-restored machine.
    pub candidates: Vec<SnapshotId>,
    /// Those of them that files are restored from.
    pub used: Vec<SnapshotId>,
}

/// The local state that distinguishes a machine from earlier copies of its disk.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CloneDetectionState {
    /// The last acknowledged mark.
    pub(crate) last_marker: Option<MarkerId>,
    /// The marker to send next. It may have been sent without an acknowledgement.
    pub(crate) next_marker: Option<MarkerId>,
    /// The leases under which this machine has backed up, oldest first.
    pub(crate) own_leases: Vec<LeaseId>,
}

/// The damaged objects of a repository that no orchestrator has confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnconfirmedDamage {
    pub(crate) repository: RepositoryId,
    pub(crate) objects: BTreeMap<ObjectKey, DamageFinding>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DamageFinding {
    pub(crate) found_at: UnixMillis,
    /// The number of reports so far.
    pub(crate) report_count: u8,
    pub(crate) reported_at: UnixMillis,
}

/// The local record of a following share. The ledger's copy is untrusted, since a guest can encrypt an excerpt too.
#[derive(Serialize, Deserialize)]
pub(crate) struct FollowingShare {
    pub(crate) guest: PublicKey,
    pub(crate) salt: [u8; 16],
    pub(crate) series: SeriesId,
    pub(crate) path: Blob,
    pub(crate) expires: UnixMillis,
}

/// The series that recent backups have joined.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct SeriesChoices {
    /// The last commit of those backups. The choices hold only while it is the client's newest.
    pub(crate) newest_snapshot: Option<SnapshotId>,
    /// At most one for each series, the oldest first.
    pub(crate) choices: Vec<ChosenSeries>,
}

/// The series of one kind of backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ChosenSeries {
    /// The digest of the backup's job, sources, tags and exclusions.
    pub(crate) query_digest: Hash,
    pub(crate) series: SeriesId,
    pub(crate) note: SeriesNote,
}

/// An account, and the folders that it may read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderGrant {
    /// The account's name or number.
    pub account: String,
    /// Absolute paths without symbolic links. An empty list grants nothing.
    pub folders: Vec<String>,
}
