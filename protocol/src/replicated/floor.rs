//! Floors, which stand in for the records that the ledger has dropped.

use serde::{Deserialize, Serialize};

use crate::{
    codec::blob::Blob,
    ids::{LeaseId, SeriesId},
    time::UnixMillis,
};

/// The bounds of one client's dropped records in one repository. Records that are still needed remain below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor {
    /// The highest lease among them.
    pub lease: LeaseId,
    /// The time of the latest commit among them.
    pub at: UnixMillis,
    /// Their number.
    pub dropped: u64,
}

impl Floor {
    /// Whether a commit under this lease was known or given up when the floor rose.
    pub fn covers(&self, lease: LeaseId) -> bool {
        lease <= self.lease
    }
}

/// The result of the comparisons of a series up to one snapshot. Holds continue from it, so those comparisons can go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeriesSummary {
    /// The series.
    pub series: SeriesId,
    /// The sequence number of the last snapshot that it includes.
    pub through: u64,
    /// The lease of that snapshot.
    pub lease: LeaseId,
    /// The time of its commit.
    pub at: UnixMillis,
    /// The state of the detection of unusual losses, in at most `limits::SUMMARY_BYTES_MAX` bytes.
    pub changes: Blob,
}
