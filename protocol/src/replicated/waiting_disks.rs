//! The space that a client has left, and its report of the new disks and folders that exceed it.

use serde::{Deserialize, Serialize};

use super::ClientReport;
use crate::wire::ClientStatus;

/// The extension of a report that has a `WaitingDisks`.
const WAITING_TAG: u32 = 110;
/// The extension of a status that has its allowance.
const ALLOWANCE_TAG: u32 = 110;

/// The disks and top-level folders that the default sources leave out until an admin decides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingDisks {
    /// Their number.
    pub count: u64,
    /// The path of the first. Either decision puts it into a policy, which orchestrators read too.
    pub first_path: String,
}

impl ClientReport {
    /// The disks that wait, if any do.
    pub fn waiting_disks(&self) -> Option<WaitingDisks> {
        self.more.read("report", WAITING_TAG).ok().flatten()
    }

    /// The same report, with the disks that wait.
    pub fn with_waiting_disks(mut self, waiting: Option<WaitingDisks>) -> Self {
        if let Some(waiting) = &waiting {
            self.more.set(WAITING_TAG, waiting);
        }
        self
    }
}

impl ClientStatus {
    /// The bytes that the client can still store before its storage is full or a quota is reached. Only a client's own
    /// status has them, and only if a limit is known.
    pub fn allowance(&self) -> Option<u64> {
        self.more.read("client", ALLOWANCE_TAG).ok().flatten()
    }

    /// Records the bytes that the client can still store.
    pub fn set_allowance(&mut self, bytes: u64) {
        self.more.set(ALLOWANCE_TAG, &bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_disks_have_fixed_bytes() {
        let waiting = WaitingDisks { count: 2, first_path: "/d".into() };
        let report = ClientReport::default().with_waiting_disks(Some(waiting.clone()));
        assert_eq!((report.more.get(110), report.waiting_disks()), (Some(&b"\x02\x02/d"[..]), Some(waiting)));
    }
}
