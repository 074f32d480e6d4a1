//! The extents, comparisons and findings from which retention derives its holds.

use std::borrow::Cow;

use protocol::{
    failure::Failure,
    ids::{ClientId, RepositoryId},
    replicated::{Comparison, Disposition, Extent, Findings, SnapshotRecord},
};

use super::lease::SnapshotChain;
use crate::ledger::{HistoryEntry, Ledger, is_complete_backup};

/// The extension in which the record of a forgotten snapshot carries its extent through a rebuild. The extent stays in
/// the record, so that orchestrators which do not know the extension have the same ledger.
const CARRIED_EXTENT: u32 = 70;
/// The extension in which the record of any snapshot carries its comparison through a rebuild.
const CARRIED_COMPARISON: u32 = 72;

impl SnapshotChain {
    /// A snapshot's record for a rebuild. A forgotten snapshot may never be measured again, and may be the only
    /// evidence of the loss for which an earlier one is held. A comparison cannot be repeated either, because its bases
    /// may be purged.
    pub(in crate::ledger) fn record_for_rebuild(&self, snapshot: &SnapshotRecord) -> SnapshotRecord {
        let sequence = snapshot.commit.sequence;
        let mut record = snapshot.clone();
        let comparison = self.comparisons.get(&sequence);
        let is_carried = comparison.is_some() || self.forgotten(sequence).is_some();
        if is_carried && let Some(extent) = self.extents.get(&sequence) {
            record.more.set(CARRIED_EXTENT, extent);
        }
        if let Some(comparison) = comparison {
            record.more.set(CARRIED_COMPARISON, comparison);
        }
        record
    }

    pub(in crate::ledger) fn comparison(&self, snapshot: &SnapshotRecord) -> Option<Cow<'_, Comparison>> {
        let carried = || snapshot.more.read("snapshot", CARRIED_COMPARISON).ok().flatten().map(Cow::Owned);
        self.comparisons.get(&snapshot.commit.sequence).map(Cow::Borrowed).or_else(carried)
    }

    pub(in crate::ledger) fn extent(&self, snapshot: &SnapshotRecord) -> Option<Cow<'_, Extent>> {
        let carried = || snapshot.more.read("snapshot", CARRIED_EXTENT).ok().flatten().map(Cow::Owned);
        self.extents.get(&snapshot.commit.sequence).map(Cow::Borrowed).or_else(carried)
    }
}

impl Ledger {
    /// Records the measurement of a snapshot. The first one stays, so that a later one cannot end a hold.
    pub(in crate::ledger) fn record_extent(
        &mut self,
        client: &ClientId,
        repository: &RepositoryId,
        sequence: u64,
        extent: &Extent,
        comparison: Option<&Comparison>,
        findings: Option<&Findings>,
    ) -> Result<(), Failure> {
        let chain = self.enrolled_client_mut(client)?.chains.get_mut(repository);
        let chain = chain.filter(|chain| chain.snapshots.contains_key(&sequence));
        let chain = chain.ok_or_else(|| Failure::invalid("the measured snapshot does not exist"))?;
        let entry = chain.history_entries().find(|entry| entry.original.commit.sequence == sequence);
        let current = entry.map_or(sequence, |entry| entry.current.commit.sequence);
        let is_purged = chain.dispositions.get(&current).is_some_and(Disposition::is_purged);
        if is_purged || chain.extents.contains_key(&sequence) {
            return Ok(());
        }

        chain.extents.insert(sequence, extent.clone());
        if let Some(comparison) = comparison {
            chain.comparisons.insert(sequence, comparison.clone());
        }
        if let Some(findings) = findings
            && *findings != Findings::default()
            && let Some(record) = chain.snapshots.get_mut(&sequence)
        {
            record.set_findings(findings);
        }
        Ok(())
    }

    /// The comparison of a snapshot with earlier ones, if it has one.
    pub fn comparison(&self, snapshot: &SnapshotRecord) -> Option<Cow<'_, Comparison>> {
        self.clients.get(&snapshot.client)?.chains.get(&snapshot.repository)?.comparison(snapshot)
    }

    /// The extent of a snapshot, if it was measured.
    pub fn extent(&self, snapshot: &SnapshotRecord) -> Option<Cow<'_, Extent>> {
        self.chain(&snapshot.client, &snapshot.repository)?.extent(snapshot)
    }

    /// A client's complete backups with the extents of their originals, in the order of each chain. Imports are left out.
    pub fn backups_with_extents(
        &self,
        client: &ClientId,
    ) -> impl Iterator<Item = (HistoryEntry<'_>, Option<Cow<'_, Extent>>)> {
        self.chains(client).flat_map(|chain| {
            let backups: Vec<_> = chain.history_entries().filter(|entry| is_complete_backup(entry.original)).collect();
            backups.into_iter().rev().map(|entry| (entry, chain.extent(entry.original)))
        })
    }
}
