//! Declares the state in a client's data directory: each file with its type, its lock and its response to damage.
//!
//! Invariant: names and formats never change, because a rolled-back program must read the files. New state gets a new
//! file. Only damage to the keys stops backups.

pub(crate) mod formats;

use actors_net::{
    link::ROUTE,
    state_file::{
        DataDirLock,
        OnDamage::{Discard, Substitute},
        StateFile,
        WriterLocking::{HeldByWriter, PerChange, Unlocked},
    },
};
use control::{
    checks::CheckLog, health::verdict::ClusterAssessment, local_users::LocalUserPolicy, policy::lost::FollowedPolicy,
    upgrade::UpgradeState,
};
use env::{Disk, Env, client_files, disk::DiskLockGuard};
use protocol::{
    failure::Failure,
    record::Domain,
    replicated::{GuestBoot, SnapshotRecord},
    time::UnixMillis,
    wire::RunningRestore,
};
use serde::{Serialize, de::DeserializeOwned};

use self::{
    DamageResponse::{Directory, Harmless, Refuse, Warn, WarnAndKeep, WarnOnUse},
    formats::{
        BackupFileCounts, BackupPolicy, CloneDetectionState, FailuresByJob, FolderGrant, FollowingShare, FoundSources,
        JobLog, LocalBackupProgress, PastRun, RunLog, SeriesChoices, UnconfirmedDamage, UnfinishedRecovery,
    },
};

/// Defines the statics and lists them in `DECLARED`, so that the list cannot miss one.
macro_rules! declare {
    ($($(#[$doc:meta])* $visibility:vis static $name:ident: $kind:ty = $value:expr;)*) => {
        $($(#[$doc])* $visibility static $name: $kind = $value;)*
        static DECLARED: &[&dyn DeclaredState] = &[&ROUTE, $(&$name),*];
    };
}

declare! {
    /// Runs, pauses, orders and pending hooks.
    pub(crate) static RUNS: StateFile<RunLog> = StateFile::new(
        "runs",
        PerChange(RUNS_LOCK),
        Substitute(RunLog::after_loss),
        "the last results and a local pause are lost, and earlier orders will not be started",
    );

    /// The runs of the named jobs.
    pub(crate) static JOBS: StateFile<JobLog> = StateFile::new(
        "jobs",
        PerChange(RUNS_LOCK),
        Discard,
        "the last results of the jobs are lost, and each scheduled job runs at once",
    );

    /// The failed runs that no good run of the same sources has followed.
    pub(crate) static FAILURES: StateFile<FailuresByJob> = StateFile::new(
        "failures",
        PerChange(RUNS_LOCK),
        Discard,
        "a good backup ends the earlier failures of its job's other sources",
    );

    /// The recent backups with their error messages, in the order of their ends.
    pub(crate) static RUN_HISTORY: StateFile<Vec<PastRun>> = StateFile::new(
        "run-history",
        PerChange(RUNS_LOCK),
        Discard,
        "the error messages of earlier backups are lost",
    );

    /// Passed checks, and the positions at which the next ones continue.
    pub(crate) static CHECKS: StateFile<CheckLog> = StateFile::new(
        "checks",
        HeldByWriter(SCHEDULER_LOCK),
        Discard,
        "the results of earlier checks are lost, and checks start from the beginning",
    );

    /// The files that the last check found to differ from their backups.
    pub(crate) static DIFFERING: StateFile<Vec<String>> = StateFile::new(
        "differing",
        HeldByWriter(SCHEDULER_LOCK),
        Discard,
        "files that differed from their backups are no longer reported",
    );

    /// The guests in the newest backups, with the results of their boots.
    pub(crate) static BOOTS: StateFile<Vec<GuestBoot>> = StateFile::new(
        "boots",
        HeldByWriter(SCHEDULER_LOCK),
        Discard,
        "the last boot of each guest is unknown until its next turn",
    );

    /// The last upgrade and the pending one.
    pub(crate) static UPGRADES: StateFile<UpgradeState> = StateFile::new(
        "upgrades",
        HeldByWriter(NODE_LOCK),
        Discard,
        "the last upgrade can no longer be rolled back",
    );

    /// The state of clone detection. It is never removed, because it shows that a client has used the directory.
    pub(crate) static PRESENCE: StateFile<CloneDetectionState> = StateFile::new(
        client_files::PRESENCE,
        PerChange(PRESENCE_LOCK),
        Substitute(CloneDetectionState::default),
        "this machine may be reported as a clone, and takes all earlier snapshots for its own",
    );

    /// The shares that follow later backups.
    pub(crate) static SHARES: StateFile<Vec<FollowingShare>> = StateFile::new(
        "shares",
        PerChange(PROFILE_LOCK),
        Discard,
        "existing shares no longer follow new backups, so create them again",
    );

    /// Damaged objects that no orchestrator has confirmed.
    pub(crate) static UNCONFIRMED: StateFile<UnconfirmedDamage> = StateFile::new(
        "unconfirmed",
        PerChange(UNCONFIRMED_LOCK),
        Discard,
        "backups may reuse damaged data until a check finds it again",
    );

    /// The numbers of files that changed while recent backups read them.
    pub(crate) static TORN_FILES: StateFile<BackupFileCounts> = StateFile::new(
        "torn-files",
        HeldByWriter(BACKUP_LOCK),
        Discard,
        "files that changed during earlier backups are no longer reported",
    );

    /// The numbers of cloud-only items that recent backups have left out.
    pub(crate) static CLOUD_ONLY: StateFile<BackupFileCounts> = StateFile::new(
        "cloud-only",
        HeldByWriter(BACKUP_LOCK),
        Discard,
        "cloud-only files that earlier backups left out are no longer reported",
    );

    /// The numbers of existing paths that recent backups of named paths no longer read.
    pub(crate) static LAPSED: StateFile<BackupFileCounts> = StateFile::new(
        "lapsed",
        HeldByWriter(BACKUP_LOCK),
        Discard,
        "paths that earlier backups no longer read are not reported until the next",
    );

    /// The holder of the backup lock, for messages.
    pub(crate) static BACKUP_HOLDER: StateFile<String> = StateFile::new(
        "backup-holder",
        HeldByWriter(BACKUP_LOCK),
        Discard,
        "messages cannot name the process that is backing up",
    );

    /// The progress of the running backup.
    pub(crate) static PROGRESS: StateFile<LocalBackupProgress> = StateFile::new(
        "progress",
        HeldByWriter(BACKUP_LOCK),
        Discard,
        "the progress of a running backup is unknown for a few seconds",
    );

    /// The start of the running backup, and its bytes per second.
    pub(crate) static PROGRESS_RATE: StateFile<(UnixMillis, Option<u64>)> = StateFile::new(
        "progress-rate",
        HeldByWriter(BACKUP_LOCK),
        Discard,
        "the time that a running backup still needs is unknown for a few seconds",
    );

    /// The progress of the running restore.
    pub(crate) static RESTORE_PROGRESS: StateFile<RunningRestore> = StateFile::new(
        "restore-progress",
        HeldByWriter(RESTORE_LOCK),
        Discard,
        "the progress of a running restore is unknown for a few seconds",
    );

    /// The start of the last complete backup before a failed one.
    pub(crate) static LAST_COMPLETE: StateFile<UnixMillis> = StateFile::new(
        "last-complete",
        HeldByWriter(BACKUP_LOCK),
        Discard,
        "the time of the last complete backup is unknown until the next one",
    );

    /// The newest complete snapshot of each series that this machine has committed lately, oldest first.
    pub(crate) static LAST_SNAPSHOTS: StateFile<Vec<SnapshotRecord>> = StateFile::new(
        "last-snapshots",
        HeldByWriter(BACKUP_LOCK),
        Discard,
        "a restore without a quorum cannot tell that its orchestrator lacks the newest snapshot",
    );

    /// The series that recent backups have joined.
    pub(crate) static SERIES: StateFile<SeriesChoices> = StateFile::new(
        "series",
        HeldByWriter(BACKUP_LOCK),
        Discard,
        "the next backup reads earlier snapshots to find its series",
    );

    /// The folders and disks that the default sources have found.
    pub(crate) static FOUND_SOURCES: StateFile<FoundSources> = StateFile::new(
        "found-sources",
        HeldByWriter(BACKUP_LOCK),
        Discard,
        "a disk that does not fit the storage is not reported until the next backup",
    );

    /// The domain's record with the newest hybrid escrow key that the machine has seen.
    pub(crate) static HYBRID_ESCROW: StateFile<Domain> = StateFile::new(
        "hybrid-escrow",
        Unlocked,
        Discard,
        "an older escrow key is accepted until the machine has seen the current one",
    );

    /// The part of the last policy that concerns the machine's users.
    pub(crate) static LOCAL_USERS: StateFile<LocalUserPolicy> = StateFile::new(
        "local-users",
        HeldByWriter(NODE_LOCK),
        Discard,
        "users can only see the status until the agent has fetched the policy",
    );

    /// The folders that a household's page may read.
    pub(crate) static GRANTED_FOLDERS: StateFile<FolderGrant> = StateFile::new(
        "granted-folders",
        Unlocked,
        Discard,
        "the page shows none of this machine's files until they are granted again",
    );

    /// Whether the agent's configuration has a directory for ordered restores. Commands send reports too.
    pub(crate) static HAS_RESTORE_DIR: StateFile<bool> = StateFile::new(
        "has-restore-dir",
        HeldByWriter(SCHEDULER_LOCK),
        Discard,
        "the page offers no ordered restore until the agent has restarted",
    );

    /// The end of a user's pause.
    pub(crate) static USER_PAUSE: StateFile<UnixMillis> = StateFile::new(
        "user-pause",
        Unlocked,
        Discard,
        "a user's pause has ended",
    );

    /// The orchestrators' last answer about the machine's health.
    pub(crate) static ASSESSMENT: StateFile<ClusterAssessment> = StateFile::new(
        "assessment",
        Unlocked,
        Discard,
        "the status may omit health issues until an orchestrator answers",
    );

    /// The policy that the last complete backup has followed.
    pub(crate) static BACKUP_POLICY: StateFile<BackupPolicy> = StateFile::new(
        "backup-policy",
        HeldByWriter(BACKUP_LOCK),
        Discard,
        "users' homes are judged by the current policy alone until the next backup",
    );

    /// The last policy that was fetched, and the settings that were lost when the cluster went back in time.
    pub(crate) static FOLLOWED_POLICY: StateFile<FollowedPolicy> = StateFile::new(
        "followed-policy",
        PerChange(RUNS_LOCK),
        Discard,
        "sources and jobs that a rebuild has undone are no longer reported",
    );

    /// The name of the machine on which the self-test has passed, because a data directory can be copied to another.
    pub(crate) static SELF_TEST: StateFile<Option<String>> = StateFile::new(
        "self-test",
        Unlocked,
        Discard,
        "the self-test counts as not passed",
    );

    /// The unfinished `recover --to`, if there is one.
    pub(crate) static RECOVERY_JOB: StateFile<Option<UnfinishedRecovery>> = StateFile::new(
        RECOVERY_JOB_NAME,
        Unlocked,
        Discard,
        "an unfinished recovery is no longer reported, and chooses its snapshots anew",
    );

    /// The start of the last finished recovery, and the snapshots that it has restored.
    pub(crate) static FINISHED_RECOVERY: StateFile<(UnixMillis, Vec<protocol::ids::SnapshotId>)> =
        StateFile::new("recovered", Unlocked, Discard, "an alarm from before the recovery may stay until it is released");

    // These have formats of their own, so the modules that read them carry out the response.

    /// The `ClientProfile`, under `PROFILE_LOCK`.
    pub static KEYS: StateEntry = StateEntry { name: client_files::KEYS, on_damage: Refuse };
    /// A redb database of uncommitted packs, under `BACKUP_LOCK`.
    pub static JOURNAL: StateEntry = StateEntry { name: "journal", on_damage: Warn("resetting the journal of uploaded packs") };
    /// The file system snapshots to remove, as JSON, under `BACKUP_LOCK`.
    pub static FS_SNAPSHOTS: StateEntry = StateEntry { name: client_files::FS_SNAPSHOTS, on_damage: WarnAndKeep };
    /// The sizes of overflowed LVM snapshots, as JSON, under `BACKUP_LOCK`.
    pub static LVM_OVERFLOWS: StateEntry = StateEntry { name: client_files::LVM_OVERFLOWS, on_damage: WarnOnUse };
    /// The progress of an unfinished `recover --to`, as JSON.
    pub static RECOVERY: StateEntry = StateEntry { name: "recovery", on_damage: WarnOnUse };
    /// The answers to the questions of `recover`, as JSON.
    pub static RECOVERY_ANSWERS: StateEntry = StateEntry { name: "recovery-answers", on_damage: WarnOnUse };
    /// An empty file that is created when an active clone is first seen. From then on the clone's snapshots are not
    /// treated as this machine's, even after it has become a separate client.
    pub static SHARED: StateEntry = StateEntry { name: "shared", on_damage: Harmless };
    /// The hash of the file that `NUTHATCH_KEYS_FILE` named, if the keys were copied from there. The directory then
    /// stands for one of many short runs of the client.
    pub static BORROWED_KEYS: StateEntry = StateEntry { name: "borrowed-keys", on_damage: Harmless };
    /// Disk space that is released when the disk is full.
    pub static RESERVE: StateEntry = StateEntry { name: client_files::RESERVE, on_damage: Harmless };
    /// The cache of the index and of directories.
    pub static CACHE: StateEntry = StateEntry { name: "cache", on_damage: Directory };
    /// The agent's own cache.
    pub static AGENT_CACHE: StateEntry = StateEntry { name: "cache-resident", on_damage: Directory };
    /// A downloaded program that is not installed yet.
    pub static UPGRADE: StateEntry = StateEntry { name: "upgrade", on_damage: Directory };
    /// The file that a check is restoring.
    pub static SCRATCH: StateEntry = StateEntry { name: client_files::SCRATCH, on_damage: Directory };
    /// The program from before an upgrade.
    pub static PREVIOUS: StateEntry = StateEntry { name: client_files::PREVIOUS, on_damage: Directory };
    /// The files of a running self-test.
    pub static SELF_TEST_FILES: StateEntry = StateEntry { name: "self-test-files", on_damage: Directory };

    /// A running node holds this lock.
    pub static NODE_LOCK: DataDirLock = DataDirLock { name: "node" };
    /// A running scheduler holds this lock.
    pub static SCHEDULER_LOCK: DataDirLock = DataDirLock { name: "scheduler" };
    /// A running backup holds this lock.
    pub static BACKUP_LOCK: DataDirLock = DataDirLock { name: client_files::BACKUP_LOCK };
    /// A job that waits for the backup lock holds this one, so that a long backup can make way for it.
    pub static JOB_WAITING: DataDirLock = DataDirLock { name: "job-waiting" };
    /// A running enrollment holds this lock.
    pub static ENROLL_LOCK: DataDirLock = DataDirLock { name: client_files::ENROLL_LOCK };
    /// A running import of a history holds this lock.
    pub static IMPORT_LOCK: DataDirLock = DataDirLock { name: "import" };
    /// The file `progress` counts only while this lock is held.
    pub static PROGRESS_LOCK: DataDirLock = DataDirLock { name: "progress-lock" };
    /// The restore that shows its progress holds this lock, without which the file `restore-progress` does not count.
    pub static RESTORE_LOCK: DataDirLock = DataDirLock { name: "restore-lock" };
    /// The lock of the keys and the shares.
    pub static PROFILE_LOCK: DataDirLock = DataDirLock { name: client_files::PROFILE_LOCK };
    /// The lock of the run log and of the jobs.
    pub static RUNS_LOCK: DataDirLock = DataDirLock { name: "runs-lock" };
    /// The lock of the state of clone detection.
    pub static PRESENCE_LOCK: DataDirLock = DataDirLock { name: "presence-lock" };
    /// The lock of the unconfirmed damage.
    pub static UNCONFIRMED_LOCK: DataDirLock = DataDirLock { name: "unconfirmed-lock" };
}

/// Every process that uses a client's keys holds one of these locks.
pub static KEY_LOCKS: [DataDirLock; 4] = [NODE_LOCK, BACKUP_LOCK, PROFILE_LOCK, ENROLL_LOCK];

/// The files that move a client to a new system. Without the state of clone detection, it would seem to be a copy.
/// Without the stored recovery, its first report would end an unfinished recovery.
pub const IDENTITY_FILES: [&str; 3] = [client_files::PRESENCE, RECOVERY_JOB_NAME, client_files::KEYS];

const RECOVERY_JOB_NAME: &str = "recovery-job";

/// A name in the data directory.
#[derive(Debug, Clone, Copy)]
pub struct StateEntry {
    /// The name.
    pub name: &'static str,
    /// The response to its damage.
    pub on_damage: DamageResponse,
}

/// The response to a damaged file, as a user sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DamageResponse {
    /// Commands fail with an error that names the file.
    Refuse,
    /// Readers give this warning, and the next backup resets the file.
    Warn(&'static str),
    /// Each backup warns until a person deletes the file, because something may have to be cleaned up by hand.
    WarnAndKeep,
    /// The one command that uses the file warns, and starts without it.
    WarnOnUse,
    /// The content is never read.
    Harmless,
    /// It is a directory, whose files no backup depends on.
    Directory,
}

/// All declared names.
pub fn entries() -> impl Iterator<Item = StateEntry> {
    DECLARED.iter().map(|declared| declared.entry())
}

/// Takes the backup lock, if nobody has it, and resets any damaged state files.
pub(crate) fn try_lock_backups(env: &Env, holder_name: &str) -> Result<Option<Box<dyn DiskLockGuard>>, Failure> {
    let Some(guard) = BACKUP_LOCK.try_take(&*env.disk)? else { return Ok(None) };
    repair_state_files(&*env.disk);
    // The file is only informational, so a full disk must not fail the backup.
    let _ = BACKUP_HOLDER.write(&*env.disk, &holder_name.to_owned());
    Ok(Some(guard))
}

/// Warns of each damaged state file, and resets it. Blocks.
fn repair_state_files(disk: &dyn Disk) {
    for declared in DECLARED {
        if let Err(failure) = declared.repair(disk) {
            tracing::warn!(%failure, "cannot reset the file {}", declared.entry().name);
        }
    }
}

trait DeclaredState: Sync {
    fn entry(&self) -> StateEntry;

    fn repair(&self, _: &dyn Disk) -> Result<(), Failure> {
        Ok(())
    }
}

impl<T: Serialize + DeserializeOwned + Send + 'static> DeclaredState for StateFile<T> {
    fn entry(&self) -> StateEntry {
        StateEntry { name: self.name, on_damage: Warn(self.consequence) }
    }

    fn repair(&self, disk: &dyn Disk) -> Result<(), Failure> {
        StateFile::repair(self, disk)
    }
}

impl DeclaredState for StateEntry {
    fn entry(&self) -> StateEntry {
        *self
    }
}

impl DeclaredState for DataDirLock {
    fn entry(&self) -> StateEntry {
        StateEntry { name: self.name, on_damage: Harmless }
    }
}
