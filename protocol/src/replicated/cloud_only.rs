//! The parts of a client's report that count the files and directories which its backups lack.

use super::ClientReport;

/// The extension of a report that counts cloud-only items.
const CLOUD_ONLY_TAG: u32 = 30;
/// The extension of a report that counts lapsed paths.
const LAPSED_TAG: u32 = 44;

impl ClientReport {
    /// The number of cloud-only items that recent backups have left out. Clients before 0.4.0 report none.
    pub fn cloud_only_count(&self) -> u64 {
        self.count(CLOUD_ONLY_TAG)
    }

    /// The same report, with this number of cloud-only items.
    pub fn with_cloud_only(self, count: u64) -> Self {
        self.with_count(CLOUD_ONLY_TAG, count)
    }

    /// The number of paths that still exist and that a recent backup of named paths no longer reads. A backup by policy
    /// counts such paths among the problems of its run. Clients up to 0.4.0 report none.
    pub fn lapsed_paths(&self) -> u64 {
        self.count(LAPSED_TAG)
    }

    /// The same report, with this number of lapsed paths.
    pub fn with_lapsed_paths(self, count: u64) -> Self {
        self.with_count(LAPSED_TAG, count)
    }

    fn count(&self, tag: u32) -> u64 {
        self.more.read("report", tag).ok().flatten().unwrap_or(0)
    }

    fn with_count(mut self, tag: u32, count: u64) -> Self {
        if count == 0 {
            self.more.remove(tag);
        } else {
            self.more.set(tag, &count);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_has_fixed_bytes_and_zero_takes_none() {
        let report = ClientReport::default().with_cloud_only(300);
        assert_eq!((report.more.get(30), report.cloud_only_count()), (Some(&[0xac, 2][..]), 300));
        assert_eq!(report.with_cloud_only(0), ClientReport::default());
        let report = ClientReport::default().with_lapsed_paths(3);
        assert_eq!((report.more.get(44), report.lapsed_paths(), report.cloud_only_count()), (Some(&[3][..]), 3, 0));
    }
}
