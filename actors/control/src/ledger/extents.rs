//! The measured extents of snapshots, from which retention derives its holds. Level 7.

use protocol::{
    failure::Failure,
    ids::{ClientId, RepositoryId},
    replicated::{Disposition, Extent, SnapshotRecord},
};

use super::Ledger;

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
    ) -> impl Iterator<Item = (&SnapshotRecord, Option<Disposition>, Option<&Extent>)> {
        self.chains(client).flat_map(|chain| {
            let backups = chain.snapshots.iter().filter(|(_, it)| it.commit.complete && it.imported().is_none());
            backups.map(|(sequence, it)| (it, chain.dispositions.get(sequence).copied(), chain.extents.get(sequence)))
        })
    }
}
