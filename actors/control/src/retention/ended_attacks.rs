//! The attacks on a series that a restore has undone.
//!
//! Their snapshots never count as good again. They also keep no hold for their size: encrypted files do not compress, so
//! the restored series may never be as large as they are.
//!
//! Invariant: the result rests on the series' own records, so it outlasts the hold that has revealed the attack.

use std::{collections::BTreeMap, ops::Range};

use protocol::time::UnixMillis;

use super::{
    backup_change::BackupChange,
    loss_periods::encrypted_slice_base,
    measured::MeasuredSnapshot,
    thresholds::{has_halved, is_about_as_large, is_undone},
};

/// The snapshots from the beginning of an attack until the data from before it was back.
pub(super) struct EndedAttack {
    /// Their sequence numbers. The range ends at the snapshot that has the data again.
    pub sequences: Range<u64>,
    /// The time of that snapshot.
    pub ended_at: UnixMillis,
    /// The number of its chunks.
    pub restored_chunks: u64,
    /// The sequence numbers of the records that this is derived from.
    pub records: Vec<u64>,
}

impl EndedAttack {
    /// The ended attacks of a series. They may overlap.
    pub fn all_of(series: &[MeasuredSnapshot<'_>]) -> Vec<Self> {
        let mut attacks = Self::with_ended_hold(series);
        attacks.extend(Self::with_undone_encryption(series));
        attacks.extend(Self::with_size_back(series));
        attacks
    }

    /// The attacks for which the series had a hold of its own, and which no admin has confirmed as intended.
    fn with_ended_hold(series: &[MeasuredSnapshot<'_>]) -> Vec<Self> {
        let mut attacks = Vec::new();
        let mut first_attacked = None;
        for (index, snapshot) in series.iter().enumerate() {
            if snapshot.looks_attacked {
                first_attacked.get_or_insert(index);
            } else if !snapshot.is_skipped_as_base
                && let Some(first) = first_attacked.take()
            {
                let good = encrypted_slice_base(series, first);
                let start = good.map_or(first, |good| good + 1);
                let records = good.into_iter().chain([start, first, index]).map(|position| series[position].sequence());
                attacks.push(Self::between(&series[start], snapshot, records.collect()));
            }
        }
        attacks
    }

    /// The changes that encrypted files, and whose lost data has come back. That of an encrypted dump never does.
    fn with_undone_encryption(series: &[MeasuredSnapshot<'_>]) -> Vec<Self> {
        let mut encryptions = BTreeMap::new();
        let mut attacks = Vec::new();
        for snapshot in series.iter().filter(|snapshot| !snapshot.is_skipped_as_base) {
            let losses = snapshot.comparison.as_ref().map_or(&[][..], |comparison| comparison.snapshot_losses());
            for loss in losses {
                let Some(change): Option<&BackupChange<'_, '_>> = encryptions.get(&loss.base) else { continue };
                if is_undone(change.lost, loss.size.minus(change.after.excluded_data())) {
                    let records = vec![loss.base, change.after.sequence(), snapshot.sequence()];
                    attacks.push(Self::between(change.after, snapshot, records));
                    encryptions.remove(&loss.base);
                }
            }
            if let Some(change) = BackupChange::of(series, snapshot).filter(BackupChange::is_encryption) {
                encryptions.insert(change.before.sequence(), change);
            }
        }
        attacks
    }

    /// The encryptions that doubled the series, and whose files were replaced by unencrypted ones of the earlier size.
    /// Nothing else shows the restore of a small job without a hold, because it is compared with no earlier snapshot.
    fn with_size_back(series: &[MeasuredSnapshot<'_>]) -> Vec<Self> {
        let changes = BackupChange::all_of(series);
        let mut attacks = Vec::new();
        for (index, restore) in changes.iter().enumerate().filter(|(_, change)| !change.after.was_attacked) {
            let Some(encryption) = restore.replaced_encryption(&changes[..index]) else { continue };
            let good_size = encryption.before.extent.size;
            let had_doubled = has_halved(encryption.after.extent.size, good_size);
            if had_doubled && is_about_as_large(good_size, restore.after.extent.size) {
                let records = [encryption.sequences(), restore.sequences()].concat();
                attacks.push(Self::between(encryption.after, restore.after, records));
            }
        }
        attacks
    }

    fn between(first: &MeasuredSnapshot<'_>, restored: &MeasuredSnapshot<'_>, records: Vec<u64>) -> Self {
        Self {
            sequences: first.sequence()..restored.sequence(),
            ended_at: restored.record.at,
            restored_chunks: restored.extent.size.chunks,
            records,
        }
    }

    /// Whether the snapshot is from the time of this attack.
    pub fn includes(&self, snapshot: &MeasuredSnapshot<'_>) -> bool {
        self.sequences.contains(&snapshot.sequence())
    }

    /// Whether the change is a part of this attack, or the restore after it.
    pub fn explains(&self, change: &BackupChange<'_, '_>) -> bool {
        self.includes(change.before) || self.includes(change.after)
    }
}
