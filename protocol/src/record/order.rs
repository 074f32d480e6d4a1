//! Orders: one-time instructions to clients.

use serde::{Deserialize, Serialize};

use super::Selector;
use crate::{codec::extensions::Extensions, ids::OrderId, time::UnixMillis};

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
}
