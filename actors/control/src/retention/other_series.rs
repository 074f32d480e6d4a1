//! Extends the hold of one series to the other series of its machine that the same attack has reached.
//!
//! A small job gets no hold of its own, because the replacement of three files is no sign of an attack. It is one while
//! another series loses data. Without a hold, the job's newer snapshots would put encrypted files into the last good state.
//!
//! Invariant: such a hold outlasts that of the other series. It ends when its own data is back or its series is released.

use std::collections::{BTreeMap, BTreeSet};

use protocol::ids::{LeaseId, RepositoryId, SeriesId};

use super::{
    ClientHolds, HoldReleases, KeepReason,
    backup_change::BackupChange,
    disks::lost_mounts,
    ended_attacks::EndedAttack,
    holds::snapshot_carrying_hold,
    loss_periods::{LossPeriod, RecordedLoss},
    measured::MeasuredSnapshot,
    thresholds::{has_halved, is_about_as_large},
    tracker::CONTINUED_LOSS_MS,
};

type SeriesKey = (RepositoryId, SeriesId);
type AllSeries<'a> = BTreeMap<SeriesKey, Vec<MeasuredSnapshot<'a>>>;

/// The effect of the losses of other series on one series.
#[derive(Default)]
struct LossEffect<'s, 'a> {
    /// The snapshot before the first affected change whose data is neither back nor released.
    last_good: Option<&'s MeasuredSnapshot<'a>>,
    /// The snapshots whose data is back only in snapshots that are damaged or forgotten by now.
    at_risk: Vec<&'s MeasuredSnapshot<'a>>,
    /// The sequence numbers of the records that this is derived from.
    records: Vec<u64>,
}

impl<'s, 'a> LossEffect<'s, 'a> {
    fn of(series: &'s [MeasuredSnapshot<'a>], periods: &[LossPeriod], released_through: Option<LeaseId>) -> Self {
        let mut effect = Self::default();
        let changes = BackupChange::all_of(series);
        // An attack must not make the next one usual.
        let mut ordinary = BackupChange::all_of(series);
        for attack in EndedAttack::all_of(series) {
            ordinary.retain(|change| !attack.explains(change));
            if !periods.is_empty() {
                effect.records.extend(attack.records);
            }
        }
        let before_period = |period: &LossPeriod| {
            &ordinary[..ordinary.partition_point(|change| change.after.record.at <= period.last_good_at)]
        };
        for period in periods {
            effect.records.extend(BackupChange::records_showing_usual(before_period(period)));
        }

        let mut back_at_sequence = 0;
        let mut released_at = None;
        // The series' own holds judge the snapshots from the time of its own attack, and the restore after them.
        for (index, change) in changes.iter().enumerate() {
            if change.before.was_attacked || change.after.was_attacked {
                continue;
            }
            let is_affected_in = |period: &LossPeriod| {
                let earlier = before_period(period);
                // The restore after a release replaces most of the data too.
                let may_be_restore = released_at > Some(period.last_good_at);
                let is_lost =
                    !may_be_restore && is_lost_near(change, period) && change.has_lost_most_unusually(earlier);
                is_lost || change.has_encrypted_unusually(earlier)
            };
            let mut overlapping = periods.iter().filter(|period| overlaps(change, period));
            if change.after.sequence() <= back_at_sequence || !overlapping.any(is_affected_in) {
                continue;
            }
            effect.records.extend(change.sequences());

            // The series was encrypted before the period, and restored in it. A hold would keep the encrypted files.
            if let Some(encryption) = change.replaced_encryption(&changes[..index]) {
                effect.records.extend(encryption.sequences());
                continue;
            }

            if let Some(back) = series.iter().find(|later| has_data_back(change, later)) {
                back_at_sequence = back.sequence();
                effect.records.push(back_at_sequence);
                let has_good_copy = series.iter().any(|later| later.is_good && later.sequence() >= back_at_sequence);
                if !has_good_copy && Some(change.after.record.commit.lease) > released_through {
                    effect.at_risk.push(change.before);
                }
            } else if Some(change.after.record.commit.lease) <= released_through || has_lapsed(change, periods) {
                released_at = Some(change.after.record.at);
            } else {
                effect.last_good = Some(change.before);
                break;
            }
        }
        effect
    }
}

/// Whether the change can have happened in that period.
fn overlaps(change: &BackupChange<'_, '_>, period: &LossPeriod) -> bool {
    change.after.record.at > period.last_good_at && period.ended_at.is_none_or(|end| change.before.record.at < end)
}

/// Whether both the other series' hold and the snapshot to hold are gone. An older snapshot is not held in its place,
/// because a loss of long ago would then raise an alarm.
fn has_lapsed(change: &BackupChange<'_, '_>, periods: &[LossPeriod]) -> bool {
    let has_expired = change.before.is_purged && change.before.is_good;
    has_expired && !periods.iter().any(|period| period.ended_at.is_none() && overlaps(change, period))
}

/// An edit can replace most of a small job, so that counts only near the time of the loss. A missing disk never does.
fn is_lost_near(change: &BackupChange<'_, '_>, period: &LossPeriod) -> bool {
    change.before.record.at.millis_since(period.seen_at) <= CONTINUED_LOSS_MS
        && lost_mounts(change.before, change.after).next().is_none()
}

/// Whether a later snapshot has nine tenths of what the change has lost. After a shrinking, its size shows that.
fn has_data_back(change: &BackupChange<'_, '_>, later: &MeasuredSnapshot<'_>) -> bool {
    if later.sequence() <= change.after.sequence() {
        return false;
    }
    let losses = later.comparison.as_ref().map_or(&[][..], |comparison| comparison.snapshot_losses());
    // An earlier base stands in for a held snapshot that is damaged or forgotten.
    let mut good_bases = losses.iter().filter(|loss| loss.base <= change.before.sequence());
    let has_same_data = good_bases.any(|loss| {
        let missing = loss.size.minus(change.after.excluded_data());
        missing.chunks <= change.lost.chunks / 10 && missing.bytes <= change.lost.bytes / 10
    });
    let size = change.before.extent.size;
    has_same_data || (has_halved(size, change.after.extent.size) && is_about_as_large(size, later.extent.size))
}

/// The periods of all recorded losses that are more than a missing disk, each with its series.
fn recorded_periods(all_series: &AllSeries<'_>) -> Vec<(SeriesKey, LossPeriod)> {
    let mut periods = Vec::new();
    for (key, series) in all_series {
        let losses = RecordedLoss::all_of(series).into_iter().filter(|loss| !loss.is_gap);
        periods.extend(losses.map(|loss| (*key, loss.period)));
    }
    periods
}

fn periods_beside(key: &SeriesKey, periods: &[(SeriesKey, LossPeriod)]) -> Vec<LossPeriod> {
    periods.iter().filter(|(other, _)| other != key).map(|(_, period)| *period).collect()
}

/// The records of one repository that these holds rest on. A loss needs none once all snapshots up to its end are purged.
pub(super) fn records_beside_losses(
    all_series: &AllSeries<'_>,
    repository: &RepositoryId,
    releases: &HoldReleases,
) -> BTreeSet<u64> {
    let unpurged = all_series.values().flatten().filter(|snapshot| !snapshot.is_purged);
    let oldest_at = unpurged.map(|snapshot| snapshot.record.at).min();
    let mut periods = recorded_periods(all_series);
    periods.retain(|(_, period)| period.ended_at >= oldest_at);

    let mut needed = BTreeSet::new();
    for (key, series) in all_series.iter().filter(|((of_series, _), _)| of_series == repository) {
        for loss in RecordedLoss::all_of(series) {
            // A single series needs them only to tell a missing disk from an attack.
            if loss.period.ended_at >= oldest_at && (all_series.len() > 1 || loss.has_lost_disk) {
                needed.extend(loss.records);
            }
        }
        needed
            .extend(LossEffect::of(series, &periods_beside(key, &periods), releases.released_through(&key.1)).records);
    }
    needed
}

impl ClientHolds {
    /// Holds the last good snapshot of each series that was affected by the loss of another.
    pub(super) fn add_other_series(&mut self, all_series: &AllSeries<'_>, releases: &HoldReleases) {
        if all_series.len() < 2 {
            return;
        }
        let mut periods: Vec<_> =
            all_series.iter().filter_map(|(key, series)| Some((*key, self.open_period(series)?))).collect();
        let first_seen_at = periods.iter().map(|(_, period)| period.seen_at).min();
        let held_series: BTreeSet<SeriesKey> = periods.iter().map(|(key, _)| *key).collect();
        periods.extend(recorded_periods(all_series));

        for (key, series) in all_series {
            let released_through = releases.released_through(&key.1);
            let Some(first) = series.first() else { continue };
            let began_after_loss = first_seen_at.is_some_and(|seen_at| first.record.at > seen_at);
            if began_after_loss && !held_series.contains(key) {
                // It has no good snapshot to compare with or to hold.
                if Some(first.record.commit.lease) > released_through {
                    self.affected_since.insert(*key, first.sequence());
                }
                continue;
            }

            let mut periods = periods_beside(key, &periods);
            periods.retain(|period| first.record.at <= period.seen_at);
            if periods.is_empty() {
                continue;
            }
            let effect = LossEffect::of(series, &periods, released_through);
            self.kept_without_alert.extend(effect.at_risk.iter().map(|snapshot| snapshot.record.id));
            if let Some(last_good) = effect.last_good {
                self.affected_since.insert(*key, last_good.sequence() + 1);
                self.hold_beside_loss(series, last_good.sequence());
            }
        }
    }

    fn hold_beside_loss(&mut self, series: &[MeasuredSnapshot<'_>], last_good: u64) {
        let carrier = snapshot_carrying_hold(series, last_good);
        let Some(good) = series.iter().find(|snapshot| Some(snapshot.sequence()) == carrier) else { return };
        if self.held.get(&good.record.id).is_none_or(|reason| reason.is_for_gap()) {
            self.held.insert(good.record.id, KeepReason::BesideLoss);
        }
        self.add_intact_predecessors(series);
    }

    /// The period of the first loss for which a series has a hold.
    fn open_period(&self, series: &[MeasuredSnapshot<'_>]) -> Option<LossPeriod> {
        let is_held_for_loss = |snapshot: &MeasuredSnapshot<'_>| {
            !snapshot.looks_attacked && self.held.get(&snapshot.record.id).is_some_and(|reason| !reason.is_for_gap())
        };
        let pair = series.windows(2).find(|pair| is_held_for_loss(&pair[0]))?;
        Some(LossPeriod { last_good_at: pair[0].record.at, seen_at: pair[1].record.at, ended_at: None })
    }
}
