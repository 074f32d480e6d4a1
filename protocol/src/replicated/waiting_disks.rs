//! The part of a client's report that names the new disks and folders which do not fit its storage.

use serde::{Deserialize, Serialize};

use super::ClientReport;

/// The extension of a report that has a `WaitingDisks`.
const TAG: u32 = 110;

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
        self.more.read("report", TAG).ok().flatten()
    }

    /// The same report, with the disks that wait.
    pub fn with_waiting_disks(mut self, waiting: Option<WaitingDisks>) -> Self {
        if let Some(waiting) = &waiting {
            self.more.set(TAG, waiting);
        }
        self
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
