//! The measured extents of snapshots, from which retention derives its holds. Level 7.

use std::borrow::Cow;

use protocol::{
    failure::Failure,
    ids::{ClientId, RepositoryId},
    replicated::{Disposition, Extent, SnapshotRecord},
};

use super::{Ledger, lease::Chain};

/// The extension in which the record of a forgotten snapshot carries its extent through a rebuild. The extent stays in
/// the record, so that orchestrators which do not know the extension have the same ledger.
const CARRIED_EXTENT: u32 = 70;

impl Chain {
    /// A snapshot's record for a rebuild. A forgotten snapshot may never be measured again, and may be the only
    /// evidence of the loss for which an earlier one is held.
    pub(super) fn exported(&self, snapshot: &SnapshotRecord) -> SnapshotRecord {
        let sequence = snapshot.commit.sequence;
        let mut record = snapshot.clone();
        if let Some(extent) = self.extents.get(&sequence).filter(|_| self.forgotten(sequence).is_some()) {
            record.more.set(CARRIED_EXTENT, extent);
        }
        record
    }

    fn extent(&self, snapshot: &SnapshotRecord) -> Option<Cow<'_, Extent>> {
        let carried = || snapshot.more.read("snapshot", CARRIED_EXTENT).ok().flatten().map(Cow::Owned);
        self.extents.get(&snapshot.commit.sequence).map(Cow::Borrowed).or_else(carried)
    }
}

impl Ledger {
    /// The first measurement of a snapshot stays, so that a later one cannot end a hold.
    pub(super) fn record_extent(
        &mut self,
        client: &ClientId,
        repository: &RepositoryId,
        sequence: u64,
        extent: &Extent,
    ) -> Result<(), Failure> {
        let chain = self.holder(client)?.chains.get_mut(repository).filter(|it| it.snapshots.contains_key(&sequence));
        let chain = chain.ok_or_else(|| Failure::invalid("the measured snapshot does not exist"))?;
        if !chain.dispositions.get(&sequence).is_some_and(Disposition::is_purged) {
            chain.extents.entry(sequence).or_insert_with(|| extent.clone());
        }
        Ok(())
    }

    /// A client's complete backups with their marks and extents, in the order of each chain. Imports are left out.
    pub fn extents(
        &self,
        client: &ClientId,
    ) -> impl Iterator<Item = (&SnapshotRecord, Option<Disposition>, Option<Cow<'_, Extent>>)> {
        self.chains(client).flat_map(|chain| {
            let backups = chain.snapshots.iter().filter(|(_, it)| it.commit.complete && it.imported().is_none());
            backups.map(|(sequence, it)| (it, chain.dispositions.get(sequence).copied(), chain.extent(it)))
        })
    }
}
