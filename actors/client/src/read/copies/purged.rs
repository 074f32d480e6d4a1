//! Purged snapshots, whose data a copy keeps for its delay.

use std::collections::BTreeSet;

use protocol::{
    failure::Failure,
    ids::SnapshotId,
    record::{Location, Storage},
    replicated::{Forgotten, SnapshotRecord},
};

use super::StorageLocations;
use crate::ClientConfiguration;

impl StorageLocations {
    /// Makes the purged snapshots whose commits the named copy has readable by id, as they are directly from a storage.
    pub(in crate::read) async fn reveal_purged(
        &self,
        mut forgotten: Vec<(SnapshotRecord, Option<Forgotten>)>,
    ) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, Failure> {
        let Some(copy) = &self.chosen_copy else { return Ok(forgotten) };
        let purged = forgotten.iter().filter(|(_, details)| details.is_some_and(|details| details.purged.is_some()));
        let mut purged: Vec<SnapshotRecord> = purged.map(|(snapshot, _)| snapshot.clone()).collect();
        self.retain_present_in(copy, &mut purged).await?;
        let readable: BTreeSet<SnapshotId> = purged.iter().map(|snapshot| snapshot.id).collect();
        for (_, details) in forgotten.iter_mut().filter(|(snapshot, _)| readable.contains(&snapshot.id)) {
            *details = None;
        }
        Ok(forgotten)
    }

    /// The copies that the user could name to read a purged snapshot. A named copy has already been searched.
    pub(in crate::read) fn other_copies(&self, configuration: &ClientConfiguration) -> Vec<Location> {
        let mut copies: Vec<Location> = configuration.records.storages().flat_map(Storage::copies).collect();
        copies.retain(|copy| self.chosen_copy.as_deref() != Some(copy));
        copies
    }
}
