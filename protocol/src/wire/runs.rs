//! The history of a machine's backups, the speed of its running backup, and the progress of its running restore.

use serde::{Deserialize, Serialize};

use super::Health;
use crate::{
    codec::extensions::Extensions,
    ids::{ClientId, SnapshotId},
    local::Status,
    replicated::RunRecord,
    time::UnixMillis,
};

/// The extension of a `Health`, and of a local `Status`, that has the running backup's bytes per second.
const BACKUP_RATE: u32 = 70;
/// The extension of both that has a `RunningRestore`.
const RESTORING: u32 = 72;

/// Asks for a client's recent backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRuns {
    /// The client.
    pub client: ClientId,
}

/// A client's recent backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunHistory {
    /// The backups, newest first.
    pub runs: Vec<ListedRun>,
    /// Extension fields.
    pub more: Extensions,
}

/// One entry of a client's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedRun {
    /// Its number in this ledger. Without one, only the snapshot is known, and the record has the time of its commit.
    pub number: Option<u64>,
    /// The snapshot, if the run has made one.
    pub snapshot: Option<SnapshotId>,
    /// The run.
    pub record: RunRecord,
}

/// Reports the progress of running restores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportRestores {
    /// A client's own restore, or those that an orchestrator has received since its last report. None ends a restore.
    pub restores: Vec<(ClientId, Option<RunningRestore>)>,
}

/// The progress of a restore. It holds only counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningRestore {
    /// The start time, by the client's clock.
    pub started: UnixMillis,
    /// The number of files restored.
    pub files: u64,
    /// The bytes restored.
    pub bytes: u64,
    /// The size of all files to restore, if it is known.
    pub bytes_expected: Option<u64>,
    /// Its recent speed. None at first, and while it waits.
    pub bytes_per_sec: Option<u64>,
}

impl Health {
    /// The bytes per second by which the running backup has recently advanced.
    pub fn backup_rate(&self) -> Option<u64> {
        self.more.read("health", BACKUP_RATE).ok().flatten()
    }

    /// The progress of the client's running restore.
    pub fn restoring(&self) -> Option<RunningRestore> {
        self.more.read("health", RESTORING).ok().flatten()
    }

    /// The same health, with the running backup's speed and the running restore's progress, where they are given.
    pub fn with_progress(mut self, backup_rate: Option<u64>, restoring: Option<RunningRestore>) -> Self {
        set_progress(&mut self.more, backup_rate, restoring);
        self
    }
}

impl Status {
    /// The bytes per second by which the running backup has recently advanced.
    pub fn backup_rate(&self) -> Option<u64> {
        self.more.read("status", BACKUP_RATE).ok().flatten()
    }

    /// The progress of the machine's running restore.
    pub fn restoring(&self) -> Option<RunningRestore> {
        self.more.read("status", RESTORING).ok().flatten()
    }

    /// The same status, with the running backup's speed and the running restore's progress, where they are given.
    pub fn with_progress(mut self, backup_rate: Option<u64>, restoring: Option<RunningRestore>) -> Self {
        set_progress(&mut self.more, backup_rate, restoring);
        self
    }
}

fn set_progress(more: &mut Extensions, backup_rate: Option<u64>, restoring: Option<RunningRestore>) {
    if let Some(rate) = backup_rate {
        more.set(BACKUP_RATE, &rate);
    }
    if let Some(restore) = restoring {
        more.set(RESTORING, &restore);
    }
}
