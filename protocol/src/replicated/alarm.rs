//! The mark that a listed snapshot has if it is from after a loss of data.

use serde::{Deserialize, Serialize};

use crate::time::UnixMillis;

/// The cause of an alarm. A later variant says more about the files that came after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LossKind {
    /// Much data has disappeared.
    Deleted,
    /// Much data was replaced by other data.
    Replaced,
    /// Files were replaced by ones that look encrypted.
    Encrypted,
    /// An admin has locked the machine out, and has given the last time at which it was good.
    LockedOut,
}

/// The alarm that a snapshot comes after.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmMark {
    /// The cause.
    pub kind: LossKind,
    /// The last moment before the loss.
    pub good_until: UnixMillis,
    /// False if the data is back in a later snapshot.
    pub is_open: bool,
}
