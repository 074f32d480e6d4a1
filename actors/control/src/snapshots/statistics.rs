//! Finds the signs of a loss in the statistics of a series, for the snapshots that no orchestrator has examined.
//!
//! That is all of them for a reader of the storage, and otherwise those of the last moments. Statistics need no tree,
//! but they miss data that is replaced in slices, and they do not show that data is back.

use protocol::{
    format::manifest::{BackupStats, ExcludedFiles},
    limits,
    replicated::{Coverage, FileCounts, LossKind, SnapshotRecord, TreeSize},
};

use crate::retention::{
    LossSign,
    thresholds::{DAY_MS, TINY_SIZE, has_halved, is_about_as_large, is_lost, is_tiny, notable_encrypted_files},
    unusual_amounts,
};

/// A loss counts for this long, because nothing in a storage says that an admin has confirmed it.
const RECENT_MS: u64 = 30 * DAY_MS;
/// More replacements than this in that time are usual for the series, as with a weekly dump.
const UNUSUAL_REPLACEMENTS_MAX: usize = 2;

/// A complete snapshot with the totals of its commit.
#[derive(Debug, Clone)]
pub struct CommitTotals<'a> {
    /// The snapshot.
    pub record: &'a SnapshotRecord,
    /// Its statistics. The new bytes include those of the partial snapshots before it.
    pub stats: BackupStats,
    /// The client's count of its files.
    pub counts: FileCounts,
    /// The files that changes of the policy have taken out of its series so far.
    pub excluded: ExcludedFiles,
    /// The disks that it has read or missed.
    pub coverage: Coverage,
}

impl CommitTotals<'_> {
    /// A manifest does not count chunks, so its files stand in for them.
    fn size(&self) -> TreeSize {
        TreeSize { chunks: self.stats.files, bytes: self.stats.bytes_source }
    }

    /// The size of the part that the policy of a later snapshot does not exclude.
    fn size_for(&self, later: &Self) -> TreeSize {
        let ExcludedFiles { files, bytes } = later.excluded.since(self.excluded);
        self.size().minus(TreeSize { chunks: files, bytes })
    }

    /// Whether so many of its files look encrypted that this is notable.
    pub fn has_many_encrypted_files(&self) -> bool {
        self.stats.bytes_source >= TINY_SIZE.bytes && self.counts.encrypted >= notable_encrypted_files(self.counts.all)
    }

    /// Whether many files were encrypted, or less than half of the data can be left although the size has not halved.
    pub fn is_replaced_in(&self, next: &Self) -> bool {
        let size = self.size_for(next);
        let old_bytes = next.stats.bytes_source.saturating_sub(next.stats.bytes_new);
        let is_mostly_new = !is_lost(size.bytes, next.stats.bytes_source) && is_lost(size.bytes, old_bytes);
        (is_mostly_new && !is_tiny(size)) || next.has_many_encrypted_files()
    }

    /// Whether a later snapshot is less than half as large.
    pub fn has_halved_in(&self, later: &Self) -> bool {
        has_halved(self.size_for(later), later.size())
    }

    /// Whether a later snapshot lacks one of its disks, or has found one of its sources newly empty.
    pub fn has_disk_missing_in(&self, later: &Self) -> bool {
        let is_mount_missing =
            |digest| !later.coverage.mounted.contains(digest) && *digest != Coverage::CORRECTED_DEFAULTS;
        (self.coverage.mounted.iter().any(is_mount_missing) && self.has_halved_in(later))
            || later.coverage.emptied.iter().any(|digest| !self.coverage.emptied.contains(digest))
    }
}

/// The signs in a series, which is given oldest first. Each comes with the position of its snapshot.
pub fn signs_in_statistics(series: &[CommitTotals<'_>]) -> Vec<(usize, LossSign)> {
    let Some(newest) = series.last() else { return Vec::new() };
    let is_recent = |index: usize| newest.record.taken_at().millis_since(series[index].record.taken_at()) < RECENT_MS;
    let is_new = |index: usize| {
        let record = series[index].record;
        is_recent(index) && !record.is_examined() && !record.is_loss_confirmed()
    };
    let sign = |index: usize, kind, raised_by: Option<usize>| {
        let raised_at = raised_by.map(|raising| series[raising].record.taken_at());
        (index, LossSign { raised_at, ..LossSign::between(series[index - 1].record, series[index].record, kind) })
    };
    let mut signs = Vec::new();

    let count = |totals: &CommitTotals<'_>| (totals.record.taken_at(), totals.counts.encrypted);
    let counts: Vec<_> = series[1..].iter().map(count).collect();
    let encrypting: Vec<usize> = unusual_amounts(&counts).map(|position| position + 1).collect();
    let is_unconfirmed = |index: &&usize| !series[**index].record.is_loss_confirmed();
    signs.extend(encrypting.iter().filter(is_unconfirmed).map(|index| sign(*index, LossKind::Encrypted, None)));

    // Only an ordinary backup before it shows that a replacement is unusual.
    let is_replacement = |index: usize| series[index - 1].is_replaced_in(&series[index]);
    let sudden: Vec<usize> = (2..series.len())
        .filter(|index| is_recent(*index) && is_replacement(*index) && !is_replacement(index - 1))
        .collect();
    if sudden.len() <= UNUSUAL_REPLACEMENTS_MAX {
        for index in sudden.into_iter().filter(|index| is_new(*index)) {
            let kind = if encrypting.contains(&index) { LossKind::Encrypted } else { LossKind::Replaced };
            signs.push(sign(index, kind, Some(index)));
        }
    }

    for (index, before) in series.iter().enumerate() {
        let mut soon_after = (index + 1..series.len()).take(limits::SUDDEN_BACKUPS);
        let Some(halved) = soon_after.find(|later| before.has_halved_in(&series[*later])) else { continue };
        let is_as_large = |later: &CommitTotals<'_>| is_about_as_large(before.size_for(later), later.size());
        if is_new(halved)
            && !before.has_disk_missing_in(&series[halved])
            && !series[index + 1..].iter().any(is_as_large)
        {
            signs.push(sign(index + 1, LossKind::Deleted, Some(halved)));
        }
    }
    signs
}
