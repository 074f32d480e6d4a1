//! Finds the backups that have lost data in a measured series, and the later ones that have it back.

use std::collections::BTreeMap;

use protocol::{
    limits,
    replicated::{LossKind, Measure, TreeSize},
};

use super::{
    LossSign, SeriesChanges,
    disks::has_lost_disk,
    measured::{MeasuredSnapshot, with_expected_sizes},
    thresholds::{TINY_SIZE, has_halved, is_about_as_large, is_lost},
    unusual_amounts,
};

/// A backup of a series that has a predecessor.
#[derive(Clone, Copy)]
pub(super) struct Step<'s, 'a> {
    series: &'s [MeasuredSnapshot<'a>],
    index: usize,
}

impl<'s, 'a> Step<'s, 'a> {
    pub fn all_of(series: &'s [MeasuredSnapshot<'a>]) -> impl Iterator<Item = Self> {
        (1..series.len()).map(move |index| Self { series, index })
    }

    pub fn before(self) -> &'s MeasuredSnapshot<'a> {
        &self.series[self.index - 1]
    }

    pub fn after(self) -> &'s MeasuredSnapshot<'a> {
        &self.series[self.index]
    }

    /// The data that it has lost, without what the policy has excluded.
    pub fn lost(self) -> TreeSize {
        let loss =
            self.after().loss().filter(|_| !self.after().adopts_new_defaults && self.after().returns_to().is_none());
        loss.map(|loss| loss.size.minus(self.after().excluded_data())).unwrap_or_default()
    }

    /// The files that it has replaced by ones that look encrypted, and the part of them that has raised an alarm.
    pub fn encrypted_files(self) -> (u64, u64) {
        let amount = self.after().comparison.as_ref().map(|comparison| comparison.amount(Measure::EncryptedFiles));
        amount.map_or((0, 0), |amount| (amount.seen.min(self.lost().chunks), amount.unusual))
    }

    fn gained_bytes(self) -> u64 {
        let kept_bytes = self.before().extent.size.bytes.saturating_sub(self.lost().bytes);
        self.after().extent.size.bytes.saturating_sub(kept_bytes)
    }

    fn has_lost_most(self) -> bool {
        let bytes = self.before().extent.size.bytes;
        is_lost(bytes, bytes.saturating_sub(self.lost().bytes))
    }

    /// Whether it only lacks a source or disk, which has a hold of its own. A missing disk brings no new data.
    fn is_gap(self) -> bool {
        let new_bytes_max = (self.after().extent.size.bytes / 2).max(self.before().extent.size.bytes / 4);
        has_lost_disk(self.before(), self.after())
            && self.encrypted_files().1 == 0
            && self.gained_bytes() <= new_bytes_max.max(TINY_SIZE.bytes)
    }

    /// Its sign. The data is back with a return to an earlier snapshot, or with the first later one that `is_back`.
    fn sign(self, is_encryption: bool, is_back: impl Fn(&MeasuredSnapshot<'_>) -> bool) -> LossSign {
        let after = self.after();
        let kind = if is_encryption || self.encrypted_files().1 > 0 {
            LossKind::Encrypted
        } else if self.gained_bytes() > self.lost().bytes / 2 && self.lost().bytes > 0 {
            LossKind::Replaced
        } else {
            LossKind::Deleted
        };
        let has_ended = |later: &&MeasuredSnapshot<'_>| {
            let is_return = later.returns_to().is_some_and(|restored| restored < after.sequence());
            !later.is_skipped_as_base && (is_return || is_back(later) || (after.is_released && !later.is_released))
        };
        let back_at = self.series[self.index + 1..].iter().find(has_ended).map(|later| later.record.at);
        LossSign {
            back_at,
            is_released: after.is_released,
            ..LossSign::between(&self.before().record, &after.record, kind)
        }
    }
}

/// Finds the snapshot with which a series has halved soon after the one at `index`. The result is an offset from
/// `index + 1`, or `None` if the series has not shrunk suddenly.
pub(super) fn cause_of_shrinking(series: &[MeasuredSnapshot<'_>], index: usize) -> Option<usize> {
    let soon_after = with_expected_sizes(series, index).take(limits::SUDDEN_BACKUPS);
    let mut comparable = soon_after.take_while(|(later, _)| !later.adopts_new_defaults && later.returns_to().is_none());
    comparable.position(|(later, expected)| has_halved(expected, later.extent.size))
}

/// Whether a snapshot has replaced its predecessor's data by that of an earlier snapshot, as a restore after ransomware
/// does. Encrypted files do not compress, so such a restore can halve the series.
fn is_restore_of_earlier_data(step: Step<'_, '_>) -> bool {
    let losses = step.after().comparison.as_ref().map_or(&[][..], |comparison| comparison.snapshot_losses());
    let [of_predecessor, of_earlier @ ..] = losses else { return false };
    let negligible = step.after().extent.size.bytes / 10;
    let kept = step.before().extent.size.bytes.saturating_sub(of_predecessor.size.bytes);
    of_predecessor.base == step.before().sequence()
        && kept <= negligible
        && of_earlier.iter().any(|loss| loss.size.bytes <= negligible)
}

/// The backups of a series whose amounts are no habit of it. An attack must not make the next one a habit.
fn unusual_steps<'s, 'a>(
    series: &'s [MeasuredSnapshot<'a>],
    amount: impl Fn(Step<'_, '_>) -> u64,
) -> Vec<Step<'s, 'a>> {
    let returns: Vec<_> = series.iter().filter_map(|later| Some(later.returns_to()? + 1..later.sequence())).collect();
    let is_of_attack = |step: &Step<'_, '_>| {
        let is_undone = returns.iter().any(|undone| undone.contains(&step.after().sequence()));
        is_undone || (step.after().looks_attacked && !step.before().looks_attacked)
    };
    let (mut unusual, others): (Vec<_>, Vec<_>) = Step::all_of(series).partition(is_of_attack);
    unusual.retain(|step| amount(*step) > 0);
    let amounts: Vec<_> = others.iter().map(|step| (step.after().record.at, amount(*step))).collect();
    unusual.extend(unusual_amounts(&amounts).map(|position| others[position]));
    unusual
}

/// The signs of a series that raise an alarm: replaced data, encrypted files and sudden shrinking.
pub(super) fn raising_signs(series: &[MeasuredSnapshot<'_>], changes: &SeriesChanges) -> Vec<LossSign> {
    let has_no_hold = |later: &MeasuredSnapshot<'_>| !later.was_attacked;
    let step_at = |index| Step { series, index };
    // For the position of each loss, that of the backup that has raised its alarm.
    let mut replaced = BTreeMap::new();
    for base in changes.bases_to_hold() {
        let index = series.partition_point(|snapshot| snapshot.sequence() <= base).max(1);
        let first_attacked = (index..series.len()).rev().take_while(|later| series[*later].looks_attacked).last();
        let is_own_loss = |_: &usize| !changes.is_later_slice(base) || step_at(index).has_lost_most();
        replaced.extend(first_attacked.filter(is_own_loss).map(|first| (index, first)));
    }
    for step in Step::all_of(series).filter(|step| step.after().was_attacked) {
        let is_first = step.after().looks_attacked != step.before().looks_attacked || !step.before().was_attacked;
        let is_known = replaced.values().any(|raising| *raising == step.index);
        if (is_first && !is_known) || step.encrypted_files().1 > 0 {
            replaced.entry(step.index).or_insert(step.index);
        }
    }

    let mut signs = Vec::new();
    let encrypting =
        if replaced.is_empty() { Vec::new() } else { unusual_steps(series, |step| step.encrypted_files().0) };
    for (index, raising) in replaced.into_iter().filter(|(index, _)| !step_at(*index).is_gap()) {
        let raised_at = series[raising].record.at;
        let is_encryption = encrypting.iter().any(|step| step.index == index);
        let sign = step_at(index).sign(is_encryption, |later| later.record.at > raised_at && has_no_hold(later));
        signs.push(LossSign { raised_at: Some(raised_at), ..sign });
    }

    for step in Step::all_of(series).filter(|step| step.before().is_judged) {
        let Some(cause) = cause_of_shrinking(series, step.index - 1) else { continue };
        let shrinking = step_at(step.index + cause);
        let mut as_large = with_expected_sizes(series, step.index - 1)
            .filter(|(later, expected)| is_about_as_large(*expected, later.extent.size) && !later.is_skipped_as_base);
        let regrown = as_large.find(|(later, _)| later.is_intact() || later.sequence() > shrinking.after().sequence());
        let regrown = regrown.map(|(later, _)| later.sequence());
        // The loss then begins after that snapshot.
        let is_taken_over = regrown.is_some_and(|regrown| regrown < shrinking.after().sequence());
        if is_taken_over || shrinking.is_gap() || is_restore_of_earlier_data(shrinking) {
            continue;
        }
        // The restored files may never be as large as encrypted ones.
        let is_back = |later: &MeasuredSnapshot<'_>| {
            Some(later.sequence()) == regrown || (step.before().looks_attacked && has_no_hold(later))
        };
        let LossSign { back_at, is_released, at, .. } = shrinking.sign(false, is_back);
        let sign = LossSign::between(&step.before().record, &step.after().record, LossKind::Deleted);
        signs.push(LossSign { raised_at: Some(at), back_at, is_released, ..sign });
    }
    signs
}

/// The signs of a series that are too small for an alarm, but show when one has begun and which jobs it has reached.
pub(super) fn joining_signs(series: &[MeasuredSnapshot<'_>]) -> Vec<LossSign> {
    let encrypting = unusual_steps(series, |step| step.encrypted_files().0).into_iter().map(|step| (step, true));
    let mut losing = unusual_steps(series, |step| step.has_lost_most().into());
    // The raising signs cover a series that is held, and the restore after that.
    losing.retain(|step| !step.after().was_attacked && !step.before().was_attacked && !step.is_gap());

    let mut signs = Vec::new();
    for (step, is_encryption) in encrypting.chain(losing.into_iter().map(|step| (step, false))) {
        let is_back = |later: &MeasuredSnapshot<'_>| {
            let losses = later.comparison.as_ref().map_or(&[][..], |comparison| comparison.snapshot_losses());
            let has_same_data = losses
                .iter()
                .filter(|loss| loss.base <= step.before().sequence())
                .any(|loss| loss.size.chunks <= step.lost().chunks / 10 && loss.size.bytes <= step.lost().bytes / 10);
            let size = step.before().extent.size;
            let is_regrown = has_halved(size, step.after().extent.size) && is_about_as_large(size, later.extent.size);
            // Nothing is left to compare with, or to hold.
            has_same_data || is_regrown || step.before().is_purged
        };
        signs.push(step.sign(is_encryption, is_back));
    }
    signs
}
