//! The times in which a series has lost data, whether or not its hold is still open.
//!
//! Invariant: a recorded loss rests on stored measurements alone, so neither a restore nor a release undoes it.
//! A release only ends a shrinking with the backup that has shown it.

use protocol::{limits, replicated::Measure, time::UnixMillis};

use super::{
    backup_change::BackupChange,
    disks::has_lost_disk,
    holds::{cause_of_shrinking, is_restore_of_earlier_data},
    measured::{MeasuredSnapshot, with_expected_sizes},
    thresholds::is_about_as_large,
    tracker::{CONTINUED_LOSS_MS, RELATED_LOSS_MS},
};

/// The most recorded losses of one series that count. Each costs a pass over the records of every series.
const RECORDED_LOSSES_MAX: usize = 32;

/// The time in which a series has lost data.
#[derive(Clone, Copy)]
pub(super) struct LossPeriod {
    /// The time of the last good snapshot.
    pub last_good_at: UnixMillis,
    /// The time of the backup after it.
    pub seen_at: UnixMillis,
    /// The time of the first backup that no longer showed the loss. `None` stands for a hold that is open.
    pub ended_at: Option<UnixMillis>,
}

/// Consecutive snapshots that were measured during a hold for replaced data, or for a shrinking.
pub(super) struct RecordedLoss {
    pub period: LossPeriod,
    /// Whether it began with a missing source or disk.
    pub has_lost_disk: bool,
    /// Whether that is all.
    pub is_gap: bool,
    /// The sequence numbers of the records that all this is derived from.
    pub records: Vec<u64>,
}

impl RecordedLoss {
    /// The most recent losses of a series.
    pub fn all_of(series: &[MeasuredSnapshot<'_>]) -> Vec<Self> {
        let mut losses = Vec::new();
        for first in (1..series.len()).rev().filter(|first| !series[first - 1].was_attacked) {
            if losses.len() == RECORDED_LOSSES_MAX {
                break;
            }
            let attacked_count = series[first..].iter().take_while(|snapshot| snapshot.was_attacked).count();
            if attacked_count > 0 {
                losses.extend(Self::of(series, first, first + attacked_count - 1));
            } else if let Some(last) = last_of_shrinking(series, first) {
                losses.extend(Self::of(series, first, last));
            }
        }
        losses
    }

    /// The loss in the snapshots at these positions. Returns `None` if the ledger has dropped its beginning.
    fn of(series: &[MeasuredSnapshot<'_>], first: usize, last: usize) -> Option<Self> {
        let change = BackupChange::of(series, &series[first])?;
        let slice_base = first_slice_base(series, &change).or_else(|| encrypted_slice_base(series, first));
        let good = slice_base.unwrap_or(first - 1);
        let follows_last =
            |next: &&MeasuredSnapshot<'_>| next.loss().is_none_or(|loss| loss.base <= series[last].sequence());
        let next = series.get(last + 1).filter(follows_last);
        // A series may never be continued, and its loss must not count against the others for ever.
        let timeout_at = series[last].record.at.plus_secs(CONTINUED_LOSS_MS / 1000);
        let period = LossPeriod {
            last_good_at: series[good].record.at,
            seen_at: series[good + 1].record.at,
            ended_at: Some(next.map_or(timeout_at, |next| next.record.at)),
        };

        let attack = sign_of_attack(&series[..=last], first - 1);
        let has_lost_disk = has_lost_disk(&series[first - 1], &series[first]);
        let is_gap = has_lost_disk && attack.is_none();
        let mut records = BackupChange::records_showing_usual(&BackupChange::all_of(&series[..first]));
        records.extend([good, good + 1, first - 1, last].map(|index| series[index].sequence()));
        records.extend(change.sequences());
        records.extend(series[first..=last].iter().take(limits::SUDDEN_BACKUPS).map(MeasuredSnapshot::sequence));
        records.extend(next.into_iter().chain(attack).map(MeasuredSnapshot::sequence));
        Some(Self { period, has_lost_disk, is_gap, records })
    }
}

/// If a sudden shrinking begins with the snapshot at `first`, returns the position of the last one before the size was
/// back. If it is not back, or an admin has confirmed the loss, that of the one with which the series has halved.
fn last_of_shrinking(series: &[MeasuredSnapshot<'_>], first: usize) -> Option<usize> {
    let halved = first + cause_of_shrinking(series, first - 1)?;
    // Dropped records must not make a slow loss look sudden.
    let mut steps = series[first..=halved].windows(2);
    let is_sudden = steps.all(|pair| pair[1].loss().is_some_and(|loss| loss.base == pair[0].sequence()));
    if !is_sudden || is_restore_of_earlier_data(&series[halved - 1], &series[halved]) {
        return None;
    }

    let mut later_sizes = with_expected_sizes(series, first - 1);
    let offset = later_sizes.position(|(later, expected)| is_about_as_large(expected, later.extent.size));
    match offset.map(|offset| first + offset) {
        // The loss begins after that snapshot.
        Some(as_large) if as_large <= halved => None,
        Some(regrown) if !series[halved].is_released => Some(regrown - 1),
        _ => Some(halved),
    }
}

/// The position of the snapshot before the first slice, if this change has begun a hold only together with earlier
/// ones. That snapshot is the oldest watched one, which is compared directly after the predecessor.
fn first_slice_base(series: &[MeasuredSnapshot<'_>], change: &BackupChange<'_, '_>) -> Option<usize> {
    let size = change.before.extent.size;
    let has_lost_most = change.lost.bytes > size.bytes / 2 || change.lost.chunks > size.chunks / 2;
    if !change.after.was_attacked || has_lost_most || has_many_encrypted_files(change.after) {
        return None;
    }
    let watched = change.after.comparison.as_ref()?.snapshot_losses().get(1)?;
    let position = series.binary_search_by_key(&watched.base, MeasuredSnapshot::sequence).ok()?;
    (watched.base < change.before.sequence()).then_some(position)
}

/// The position of the snapshot before an attack that encrypted some files shortly before it caused a hold, with the
/// snapshot at `first`. That one was compared with it, because the earlier loss was unusual.
pub(super) fn encrypted_slice_base(series: &[MeasuredSnapshot<'_>], first: usize) -> Option<usize> {
    let attacked = Some(&series[first]).filter(|snapshot| snapshot.was_attacked)?;
    let is_before_slice = |position: &usize| {
        let since = &series[*position + 1..first];
        let Some(slice) = since.first().and_then(|next| BackupChange::of(series, next)) else { return false };
        // The first snapshot of a series, and the one before an earlier attack, are compared without being watched.
        let is_watched = slice.before.loss().is_some() && !since.iter().any(|snapshot| snapshot.was_attacked);
        let is_recent = attacked.record.at.millis_since(slice.after.record.at) <= RELATED_LOSS_MS;
        is_watched && is_recent && slice.has_encrypted()
    };
    let losses = attacked.comparison.as_ref()?.snapshot_losses().iter();
    let bases =
        losses.filter_map(|loss| series[..first].binary_search_by_key(&loss.base, MeasuredSnapshot::sequence).ok());
    bases.filter(is_before_slice).min()
}

fn has_many_encrypted_files(snapshot: &MeasuredSnapshot<'_>) -> bool {
    snapshot.comparison.as_ref().is_some_and(|comparison| comparison.amount(Measure::EncryptedFiles).unusual > 0)
}

/// The snapshot which shows that the data of the one at `index` was replaced or encrypted, and is not only missing.
pub(super) fn sign_of_attack<'s, 'a>(
    series: &'s [MeasuredSnapshot<'a>],
    index: usize,
) -> Option<&'s MeasuredSnapshot<'a>> {
    let change = BackupChange::of(series, series.get(index + 1)?);
    let earlier = BackupChange::all_of(&series[..=index]);
    if let Some(change) = change.filter(|change| change.has_replaced_unusually(&earlier)) {
        return Some(change.after);
    }
    let mut attacked = series[index + 1..].iter().take_while(|later| later.was_attacked);
    attacked.find(|later| has_many_encrypted_files(later))
}
