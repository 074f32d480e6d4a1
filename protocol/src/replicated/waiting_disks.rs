//! The part of a client's report that names the new disks and folders which do not fit its storage.

use serde::{Deserialize, Serialize};

/// The disks and top-level folders that the default sources leave out until an admin decides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingDisks {
    /// Their number.
    pub count: u64,
    /// The path of the first. Either decision puts it into a policy, which orchestrators read too.
    pub first_path: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::ClientReport;

    #[test]
    fn waiting_disks_have_fixed_bytes() {
        let waiting = WaitingDisks { count: 2, first_path: "/d".into() };
        let report = ClientReport { waiting_disks: Some(waiting), ..ClientReport::default() };
        assert_eq!(report.extensions().get(110), Some(&b"\x02\x02/d"[..]));
    }
}
