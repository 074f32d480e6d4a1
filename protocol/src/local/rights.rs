//! The rights that the policy field `local_users` gives to the users of a machine.

use serde::{Deserialize, Serialize};

/// One item of `local_users`. Its number is its bit in [`Rights`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalRight {
    /// See the state of the machine's backups.
    Status = 0,
    /// Browse and restore their own files.
    Restore = 1,
    /// Start the policy's backup.
    Backup = 2,
    /// Pause and resume scheduled runs.
    Pause = 3,
}

impl LocalRight {
    /// All rights.
    pub const ALL: [Self; 4] = [Self::Status, Self::Restore, Self::Backup, Self::Pause];

    /// The name in a policy.
    pub fn name(self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Restore => "restore",
            Self::Backup => "backup",
            Self::Pause => "pause",
        }
    }

    fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// A set of rights.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights(u32);

impl Rights {
    /// Whether the set grants a right. Every right includes the status, because the page with the buttons shows it.
    pub fn allows(self, right: LocalRight) -> bool {
        if right == LocalRight::Status { self.0 != 0 } else { self.0 & right.bit() != 0 }
    }
}

impl FromIterator<LocalRight> for Rights {
    fn from_iter<I: IntoIterator<Item = LocalRight>>(rights: I) -> Self {
        Self(rights.into_iter().fold(0, |bits, right| bits | right.bit()))
    }
}
