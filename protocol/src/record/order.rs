//! Orders: one-time instructions to clients.

use serde::{Deserialize, Serialize};

use super::Selector;
use crate::{
    codec::{
        blob::Blob,
        extensions::{Extensible, Extensions},
    },
    ids::OrderId,
    job::JobName,
    replicated::RunKey,
    time::UnixMillis,
};

/// An order. It expires within days, so it is kept in the ledger and not in the record set.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
#[extensible(stored)]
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
    /// The files of a `Task::Restore`.
    #[tag(2)]
    pub source: Option<RestoreSource>,
    /// The one job of a `Task::BackUp`. Without one, it runs all jobs that are ready.
    #[tag(4)]
    pub job: Option<JobName>,
    /// The one run of a `Task::Diagnose`. Without one, it asks about the latest runs.
    #[tag(6)]
    pub run: Option<RunKey>,
    /// The other extensions.
    pub more: Extensions,
}

impl Order {
    /// The files to restore, if this is an order to restore.
    pub fn restore_source(&self) -> Option<RestoreSource> {
        self.source.clone().filter(|_| self.task == Task::Restore)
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
