//! Orders: one-time instructions to clients.

use serde::{Deserialize, Serialize};

use super::Selector;
use crate::{
    codec::{blob::Blob, extensions::Extensions},
    ids::OrderId,
    time::UnixMillis,
};

/// An order. The log keeps it, and no set of records: it is over within days.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// Its id.
    pub id: OrderId,
    /// Whom it is for.
    pub to: Selector,
    /// What they are to do.
    pub task: Task,
    /// When it was given, by its author's clock: of a pause and its end, the later counts.
    pub given: UnixMillis,
    /// When who has not begun does not any more.
    pub expires: UnixMillis,
    /// Room to grow.
    pub more: Extensions,
}

impl Order {
    /// The extension that has the `RestoreSource` of a `Task::Restore`.
    const SOURCE: u32 = 2;

    /// The files to restore, if this is an order to restore.
    pub fn restore_source(&self) -> Option<RestoreSource> {
        self.more.read("order", Self::SOURCE).ok().flatten().filter(|_| self.task == Task::Restore)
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

/// What can be ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Back up as the policy says, whatever it says of when.
    BackUp,
    /// Begin no scheduled run until then, and stop one that is under way.
    Pause(UnixMillis),
    /// End a pause.
    Resume,
    /// Verify the newest snapshot, and read so many of a hundred packs.
    Verify(u8),
    /// Restore some files of the newest snapshot to a scratch place, and compare them.
    TestRestore,
    /// Tell the order's author, and nobody else, what went wrong lately.
    Diagnose,
    /// Restore the order's `RestoreSource` into a new subdirectory of the directory that the client's configuration
    /// names. Level 6.
    Restore,
}
