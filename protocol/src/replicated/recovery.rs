//! The part of a client's report that names the snapshots of an unfinished `recover --to`.
//!
//! Invariant: readers see at most `SNAPSHOTS_MAX` of them, so that a client cannot keep its history from expiring.

use super::ClientReport;
use crate::ids::SnapshotId;

/// A last state rarely consists of more than a few snapshots, and a client can already keep as many by sharing them.
const SNAPSHOTS_MAX: usize = crate::limits::SHARES_MAX;

impl ClientReport {
    /// The snapshots that an unfinished recovery reads. `None` if there is no such recovery.
    pub fn unfinished_recovery(&self) -> Option<Vec<SnapshotId>> {
        Some(self.claimed_recovery.as_ref()?.iter().copied().take(SNAPSHOTS_MAX).collect())
    }

    /// The same report, with the snapshots of an unfinished recovery if they are given.
    pub fn with_unfinished_recovery(mut self, snapshots: Option<Vec<SnapshotId>>) -> Self {
        self.claimed_recovery = snapshots.map(|snapshots| snapshots.into_iter().take(SNAPSHOTS_MAX).collect());
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_have_fixed_bytes_and_a_bounded_number() {
        let id = SnapshotId([7; 32]);
        let mut report = ClientReport::default().with_unfinished_recovery(Some(vec![id]));
        assert_eq!(report.extensions().get(50), Some(&[&[1][..], &[7; 32]].concat()[..]));
        assert_eq!(ClientReport::default().with_unfinished_recovery(None), ClientReport::default());

        report.claimed_recovery = Some(vec![id; 200]);
        assert_eq!(report.unfinished_recovery(), Some(vec![id; SNAPSHOTS_MAX]));
    }
}
