//! The history of a machine's backups, the speed of its running backup, and the progress of its running restore.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::Extensions,
    ids::{ClientId, SnapshotId},
    replicated::RunRecord,
    time::UnixMillis,
};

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
