//! The history of a client's backups, as it reports it. Like the rest of a report, it holds only codes and counts.

use serde::{Deserialize, Serialize};

use super::{ClientReport, Run};
use crate::{
    ids::{LeaseId, OrderId},
    job::JobId,
    time::UnixMillis,
};

/// The extension of a report that has a list of `RunRecord`.
const RUNS: u32 = 70;
/// The extension of a report that has the ids of the orders that are under way.
const RUNNING_ORDERS: u32 = 72;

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

impl ClientReport {
    /// The client's recent backups, oldest first. Releases before 0.6.0 report none.
    pub fn runs(&self) -> Vec<RunRecord> {
        self.more.read("report", RUNS).ok().flatten().unwrap_or_default()
    }

    /// The same report, with these backups instead of any others.
    pub fn with_runs(mut self, runs: &[RunRecord]) -> Self {
        if runs.is_empty() {
            self.more.remove(RUNS);
        } else {
            self.more.set(RUNS, &runs);
        }
        self
    }

    /// The orders that the client has started and not finished. Releases before 0.6.0 report none.
    pub fn running_orders(&self) -> Vec<OrderId> {
        self.more.read("report", RUNNING_ORDERS).ok().flatten().unwrap_or_default()
    }

    /// The same report, with the orders that the client has started and not finished.
    pub fn with_running_orders(mut self, orders: &[OrderId]) -> Self {
        if !orders.is_empty() {
            self.more.set(RUNNING_ORDERS, &orders);
        }
        self
    }
}
