//! Keeps the backups by hand that are no versions of each other, such as camera cards at one mount point.
//!
//! Invariant: such a backup expires only if the losses that were measured between it and the next kept snapshot of its
//! series add up to less than half of it. The sum counts a file that changes twice two times, which only keeps more.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, RepositoryId, SeriesId, SnapshotId},
    replicated::Loss,
};

use super::{KeepReason, RetentionHistory, SignedCommits};
use crate::Ledger;

/// A complete backup, as far as it has been measured.
#[derive(Debug, Clone)]
pub(super) struct MeasuredStep {
    id: SnapshotId,
    sequence: u64,
    bytes: Option<u64>,
    /// The data of its predecessor that it lacks.
    loss: Option<Loss>,
}

/// The backups of each series, oldest first. Forgotten ones are included while the ledger has their records.
pub(super) fn steps_by_series(ledger: &Ledger, client: &ClientId) -> Vec<Vec<MeasuredStep>> {
    let mut by_series = BTreeMap::<(RepositoryId, SeriesId), Vec<MeasuredStep>>::new();
    for (entry, extent) in ledger.backups_with_extents(client) {
        let record = entry.judged_record();
        let loss = ledger.comparison(entry.original).and_then(|compared| compared.snapshot_losses().first().copied());
        let bytes = extent.map(|extent| extent.size.bytes);
        let step = MeasuredStep { id: record.id, sequence: record.commit.sequence, bytes, loss };
        by_series.entry((record.repository, record.commit.series)).or_default().push(step);
    }
    by_series.into_values().collect()
}

impl RetentionHistory {
    /// Adds a reason for each backup by hand that nothing else keeps, and of which no kept snapshot has most.
    pub(super) fn keep_unique_backups(
        &self,
        signed: &SignedCommits,
        reasons_by_id: &mut BTreeMap<SnapshotId, BTreeSet<KeepReason>>,
    ) {
        let is_by_hand = |step: &MeasuredStep| signed.get(&step.id).map(|facts| facts.is_by_hand);
        for series in &self.steps_by_series {
            // The commits of earlier releases do not say it, but those that continue their series do.
            let is_series_by_hand = series.iter().rev().find_map(is_by_hand) == Some(true);
            // The bytes that are lost from this step to the next kept snapshot, and the step that the later one follows.
            let mut lost_bytes = u64::MAX;
            let mut next_base = None;
            for step in series.iter().rev() {
                let mut is_kept = false;
                if let Some(reasons) = reasons_by_id.get_mut(&step.id) {
                    let is_mostly_kept = step.bytes.is_some_and(|bytes| lost_bytes <= bytes / 2);
                    if reasons.is_empty() && !is_mostly_kept && (is_series_by_hand || is_by_hand(step) == Some(true)) {
                        reasons.insert(KeepReason::UniqueByHand);
                    }
                    is_kept = !reasons.is_empty() && !self.damaged.contains(&step.id);
                }
                if is_kept {
                    lost_bytes = 0;
                    next_base = None;
                }
                lost_bytes = lost_bytes.saturating_add(step.lost_bytes_until(next_base.unwrap_or(step.sequence)));
                next_base = step.loss.map(|loss| loss.base);
            }
        }
    }
}

impl MeasuredStep {
    /// The bytes that the series has lost from this step's predecessor to the snapshot `until`. If the ledger has dropped
    /// the records after this step, they are assumed to have lost data at its rate.
    fn lost_bytes_until(&self, until: u64) -> u64 {
        let Some(loss) = self.loss else { return u64::MAX };
        loss.size.bytes.saturating_mul(until.saturating_sub(loss.base)) / self.sequence.saturating_sub(loss.base).max(1)
    }
}
