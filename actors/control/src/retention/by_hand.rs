//! Keeps the backups by hand that are no versions of each other, such as camera cards at one mount point.
//!
//! Invariant: such a backup expires only if the losses that were measured between it and the next kept snapshot of its
//! series add up to at most half of it. The sum counts a file that changes twice two times, which only keeps more. The
//! series is judged from its oldest backup on, so that a new one does not change which of the others stay.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, RepositoryId, SeriesId, SnapshotId},
    replicated::Loss,
};

use super::{KeepReason, RetentionHistory, SignedCommits};
use crate::Ledger;

/// The backups before a gap in the records from which the losses in that gap are estimated.
const STEPS_BEFORE_GAP: usize = 3;

/// A complete backup, as far as it has been measured.
#[derive(Debug, Clone)]
pub(super) struct MeasuredStep {
    id: SnapshotId,
    sequence: u64,
    bytes: Option<u64>,
    /// The bytes that it has added to the storage.
    bytes_stored: u64,
    /// The data of its predecessor that it lacks.
    loss: Option<Loss>,
}

/// The backups of each series, oldest first. Forgotten ones are included while the ledger has their records.
pub(super) fn steps_by_series(ledger: &Ledger, client: &ClientId) -> Vec<Vec<MeasuredStep>> {
    let mut by_series = BTreeMap::<(RepositoryId, SeriesId), Vec<MeasuredStep>>::new();
    for (entry, extent) in ledger.backups_with_extents(client) {
        let record = entry.judged_record();
        by_series.entry((record.repository, record.commit.series)).or_default().push(MeasuredStep {
            id: record.id,
            sequence: record.commit.sequence,
            bytes: extent.map(|extent| extent.size.bytes),
            bytes_stored: record.commit.bytes_stored,
            loss: ledger.comparison(entry.original).and_then(|compared| compared.snapshot_losses().first().copied()),
        });
    }
    by_series.into_values().collect()
}

impl RetentionHistory {
    /// Whether a backup by hand stays until it has been measured. Holds ask for that only while they are on.
    pub fn has_unmeasured_by_hand(&self, signed: &SignedCommits) -> bool {
        let unmeasured = self.steps_by_series.iter().flatten().filter(|step| step.bytes.is_none());
        unmeasured
            .filter(|step| !self.damaged.contains(&step.id))
            .any(|step| signed.get(&step.id).is_some_and(|facts| facts.is_by_hand))
    }

    /// Adds a reason for each backup by hand that nothing else keeps, and without which a backup would lose most of its
    /// data.
    pub(super) fn keep_unique_backups(
        &self,
        signed: &SignedCommits,
        reasons_by_id: &mut BTreeMap<SnapshotId, BTreeSet<KeepReason>>,
    ) {
        let is_by_hand = |step: &MeasuredStep| signed.get(&step.id).map(|facts| facts.is_by_hand);
        let mut unique = Vec::new();
        for series in &self.steps_by_series {
            // The commits of earlier releases do not say it, but those that continue their series do.
            let is_series_by_hand = series.iter().rev().find_map(is_by_hand) == Some(true);
            // The bytes that the backups since the last kept one may still lose, and the newest of them that can stay.
            let mut allowance: Option<u64> = None;
            let mut candidate = None;
            for (index, step) in series.iter().enumerate() {
                allowance = allowance.and_then(|bytes| bytes.checked_sub(lost_bytes(&series[..index], step)?));
                if allowance.is_none() {
                    unique.extend(candidate.take());
                }

                let reasons = reasons_by_id.get(&step.id);
                let is_kept = reasons.is_some_and(|reasons| !reasons.is_empty());
                let is_covered = is_series_by_hand || is_by_hand(step) == Some(true);
                if self.damaged.contains(&step.id) {
                    unique.extend((is_covered && !is_kept).then_some(step.id));
                } else if is_kept {
                    allowance = None;
                    candidate = None;
                } else if is_covered {
                    let half = step.bytes.unwrap_or(0) / 2;
                    allowance = Some(allowance.map_or(half, |bytes| bytes.min(half)));
                    candidate = reasons.map(|_| step.id).or(candidate);
                }
            }
            unique.extend(candidate);
        }
        for id in unique {
            reasons_by_id.entry(id).and_modify(|reasons| _ = reasons.insert(KeepReason::UniqueByHand));
        }
    }
}

/// The bytes that a series has lost between the last of the `earlier` records and `step`, unless that is unknown.
fn lost_bytes(earlier: &[MeasuredStep], step: &MeasuredStep) -> Option<u64> {
    let previous = earlier.last()?;
    let loss = step.loss?;
    // The backup was compared with an earlier one if its predecessor was forgotten at the time.
    let dropped_count = loss.base.checked_sub(previous.sequence)?;
    if dropped_count == 0 {
        // A loss leaves out the tree nodes, in which tiny files are. What was not stored anew must have been there.
        let retained_at_most = step.bytes?.saturating_sub(step.bytes_stored);
        return Some(loss.size.bytes.max(previous.bytes?.saturating_sub(retained_at_most)));
    }
    // Each record that the ledger has dropped is assumed to have lost as much as the worst one around it.
    let neighbours = earlier.iter().rev().take(STEPS_BEFORE_GAP).filter_map(|neighbour| neighbour.loss);
    let worst = neighbours.map(|loss| loss.size.bytes).fold(loss.size.bytes, u64::max);
    Some(worst.saturating_mul(dropped_count.saturating_add(1)))
}
