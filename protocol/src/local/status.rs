//! The state of a machine's backups, as its users may see it.
//!
//! Invariant: it holds no error message, because those name other users' files.

use super::Rights;
use crate::{
    codec::extensions::{Extensible, Extensions},
    replicated::{Cause, Run},
    time::UnixMillis,
    wire::{EarlierGood, JobHealth, RunningBackup, RunningRestore},
};

/// The answer to `Request::Status`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Extensible)]
pub struct Status {
    /// The caller's rights.
    pub rights: Rights,
    /// Whether the agent follows the schedule. Its configuration can turn that off.
    pub is_scheduled: bool,
    /// Whether the agent is connected to an orchestrator.
    pub is_connected: bool,
    /// The policy's sources, as the policy names them.
    pub folders: Vec<String>,
    /// The start of the last backup by policy that did not fail.
    pub last_complete: Option<UnixMillis>,
    /// The time from which backups are late, if the policy has a limit.
    pub late_from: Option<UnixMillis>,
    /// The last backup by policy, which may have failed.
    pub backup: Option<Run>,
    /// The backup that is running.
    pub running: Option<RunningBackup>,
    /// Whether a backup that a user asked for has yet to end.
    pub is_requested: bool,
    /// The time at which the next backup is due.
    pub next_run: Option<UnixMillis>,
    /// The reason why a due backup has not started.
    pub waits: Option<Cause>,
    /// The end of an admin's pause.
    pub paused_by_admin: Option<UnixMillis>,
    /// The end of a user's pause.
    pub paused_by_user: Option<UnixMillis>,
    /// The machine's jobs without their `earlier_good`. Read them with [`Self::jobs`].
    #[tag(60)]
    pub listed_jobs: Vec<JobHealth>,
    /// The `earlier_good` of each job, if any has one.
    #[tag(62)]
    pub earlier_good: Vec<Option<EarlierGood>>,
    /// The bytes per second by which the running backup has recently advanced.
    #[tag(70)]
    pub backup_rate: Option<u64>,
    /// The progress of the running restore.
    #[tag(72)]
    pub restoring: Option<RunningRestore>,
    /// The other extensions.
    pub more: Extensions,
}

impl Status {
    /// Whether backups are late at this time.
    pub fn is_late(&self, now: UnixMillis) -> bool {
        self.late_from.is_some_and(|from| from < now)
    }

    /// The time at which all pauses have ended.
    pub fn paused_until(&self) -> Option<UnixMillis> {
        self.paused_by_admin.max(self.paused_by_user)
    }
}
