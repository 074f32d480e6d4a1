//! Orders: one-time instructions to clients.

use serde::{Deserialize, Serialize};

use super::Selector;
use crate::{
    codec::{blob::Blob, extensions::Extensions},
    ids::OrderId,
    job::JobName,
    replicated::RunKey,
    time::UnixMillis,
};

/// An order. It expires within days, so it is kept in the ledger and not in the record set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// Its id.
    pub id: OrderId,
    /// The clients that it applies to.
    pub to: Selector,
    /// The task to run.
    pub task: Task,
    /// The time of issue by its author's clock. Between a pause and a resume, the later one wins.
    pub given: UnixMillis,
    /// The time after which clients no longer start it.
    pub expires: UnixMillis,
    /// Extension fields.
    pub more: Extensions,
}

impl Order {
    /// The extension that has the `RestoreSource` of a `Task::Restore`.
    const SOURCE: u32 = 2;

    /// The extension that has the `JobName` of a `Task::BackUp`.
    const JOB: u32 = 4;

    /// The extension that has the `RunKey` of a `Task::Diagnose`.
    const RUN: u32 = 6;

    /// The one run that an order to diagnose asks about. Without one, it asks about the latest runs.
    pub fn run(&self) -> Option<RunKey> {
        self.more.read("order", Self::RUN).ok().flatten()
    }

    /// The same order, about one run.
    pub fn with_run(mut self, run: &RunKey) -> Self {
        self.more.set(Self::RUN, run);
        self
    }

    /// The one job that an order to back up names. Without one, it runs all jobs that are ready.
    pub fn job(&self) -> Option<JobName> {
        self.more.read("order", Self::JOB).ok().flatten()
    }

    /// The same order, for one job.
    pub fn with_job(mut self, job: &JobName) -> Self {
        self.more.set(Self::JOB, job);
        self
    }

    /// The files to restore, if this is an order to restore.
    pub fn restore_source(&self) -> Option<RestoreSource> {
        if self.task != Task::Restore {
            return None;
        }
        self.more.read("order", Self::SOURCE).ok().flatten()
    }

    /// The same order, with the files to restore.
    pub fn with_restore_source(mut self, source: &RestoreSource) -> Self {
        self.more.set(Self::SOURCE, source);
        self
    }
}

/// The files that an order restores. An order cannot choose the destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSource {
    /// The snapshot, as the command line names it: `latest`, `latest~N`, or the first digits of an id.
    pub snapshot: String,
    /// An absolute path in the snapshot.
    pub path: Blob,
}

/// The task of an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Run the policy's backup now, regardless of its schedule.
    BackUp,
    /// Begin no scheduled run until then, and stop one that is under way.
    Pause(UnixMillis),
    /// End a pause.
    Resume,
    /// Check the snapshots, and read this percentage of their packs.
    Verify(u8),
    /// Restore some files of the newest snapshot to a scratch directory, and compare them.
    TestRestore,
    /// Report recent errors, encrypted to the order's author.
    Diagnose,
    /// Restore the order's `RestoreSource` into a new subdirectory of the directory that the client's configuration
    /// names.
    Restore,
}
