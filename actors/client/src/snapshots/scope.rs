//! The snapshots among which a selection is made.

use std::{collections::BTreeMap, sync::OnceLock};

use control::snapshots::SnapshotFilter;
use protocol::{ids::SnapshotId, replicated::SnapshotRecord};
use repo::{RepoError, Snapshot};

use super::ListedSnapshot;
use crate::SnapshotReader;

/// One result of [`SnapshotReader::snapshots`], against which any number of addresses can be resolved.
pub struct SelectionScope<'a> {
    pub(super) snapshots: &'a [SnapshotRecord],
    pub(super) filter: SnapshotFilter,
    listed: BTreeMap<SnapshotId, &'a ListedSnapshot>,
    own: OnceLock<Vec<&'a SnapshotRecord>>,
}

impl<'a> SelectionScope<'a> {
    /// All of these snapshots.
    pub fn of(snapshots: &'a [SnapshotRecord]) -> Self {
        Self { snapshots, filter: SnapshotFilter::default(), listed: BTreeMap::new(), own: OnceLock::new() }
    }

    /// Narrows the meaning of `latest`. An id is selected whether it matches or not.
    pub fn with_filter(self, filter: SnapshotFilter) -> Self {
        Self { filter, ..self }
    }

    /// Supplies the listing of these snapshots under this filter, so that their manifests need not be read again.
    pub(super) fn with_listing(self, listing: &'a [ListedSnapshot]) -> Self {
        Self { listed: listing.iter().map(|listed| (listed.record.id, listed)).collect(), ..self }
    }

    pub(super) fn has_listing(&self) -> bool {
        !self.listed.is_empty()
    }

    /// The manifest of a snapshot, or the error of reading it, if the listing has that snapshot.
    pub(super) fn listed_manifest(&self, snapshot: &SnapshotRecord) -> Option<&'a Result<Snapshot, RepoError>> {
        self.listed.get(&snapshot.id).map(|listed| &listed.contents)
    }

    /// The snapshots that no clone of this machine has made.
    pub(super) fn own_snapshots(&self, reader: &dyn SnapshotReader) -> Vec<&'a SnapshotRecord> {
        let is_shared = reader.has_clone();
        let own = || self.snapshots.iter().filter(|snapshot| !is_shared || reader.is_own_snapshot(snapshot)).collect();
        self.own.get_or_init(own).clone()
    }
}
