//! The history of a client's backups, as it reports it. Like the rest of a report, it holds only codes and counts.

use serde::{Deserialize, Serialize};

use super::Run;
use crate::{ids::LeaseId, job::JobId, time::UnixMillis};

/// Identifies one of a client's runs. It needs no counter, which a machine would lose with its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunKey {
    /// The job. None means `main`.
    pub job: Option<JobId>,
    /// The start, by the client's clock.
    pub started: UnixMillis,
}

/// One backup, or several of one job that have failed in a row for the same cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunRecord {
    /// The job and the start of the first of these runs.
    pub key: RunKey,
    /// The number of runs.
    pub count: u32,
    /// The last of them, which the remaining fields describe too.
    pub run: Run,
    /// The lease under which its snapshot was committed.
    pub lease: Option<LeaseId>,
    /// Its duration, including its hooks.
    pub duration_ms: Option<u64>,
    /// The size of the files in its snapshot.
    pub bytes: Option<u64>,
    /// The bytes that it has added to the storage.
    pub bytes_stored: Option<u64>,
}

impl RunRecord {
    /// The record of one run of which nothing else is known.
    pub fn new(job: Option<JobId>, run: Run) -> Self {
        let key = RunKey { job, started: run.at };
        Self { key, count: 1, run, lease: None, duration_ms: None, bytes: None, bytes_stored: None }
    }
}
