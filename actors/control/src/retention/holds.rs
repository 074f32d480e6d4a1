//! Holds, which keep the snapshots that have data which the newer ones of their series lack.
//!
//! A series can lose data in three ways. It shrinks, or its data is replaced, which orchestrators measure by
//! themselves. Or it loses a disk, which only the client can see, however small the disk is. Holds are derived from the
//! ledger, and only ever keep more.
//!
//! A snapshot is *judged* if retention still applies to it: no person has forgotten it, and it is not purged.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use protocol::{
    ids::{ClientId, LeaseId, RepositoryId, SeriesId, SnapshotId},
    job::JobId,
    limits,
    record::{Payload, Record, Subject},
    replicated::SnapshotRecord,
    time::UnixMillis,
};

use super::{
    KeepReason, SeriesChanges,
    changes::KEEP_AFTER_CHANGE_MS,
    ended_attacks::EndedAttack,
    exclusions,
    loss_periods::sign_of_attack,
    measured::{MeasuredSeries, MeasuredSnapshot, with_expected_sizes},
    thresholds::{has_halved, is_about_as_large},
};
use crate::{Ledger, RecordSet};

/// The holds of one client.
#[derive(Debug, Clone, Default)]
pub struct ClientHolds {
    /// The last snapshot before each loss, with the kind of loss.
    pub held: BTreeMap<SnapshotId, KeepReason>,
    /// The snapshots that cannot be compared yet: the unmeasured ones, and those directly before them.
    pub(super) awaiting_measurement: BTreeSet<SnapshotId>,
    /// The snapshots that stay without an alert: a loss in slices may go on, large directories were replaced, an
    /// attack has recently ended, or the data has come back only in snapshots that are damaged or forgotten by now.
    pub(super) kept_without_alert: BTreeSet<SnapshotId>,
    /// The snapshots that stay without an alert, because the policy has recently excluded a part of them.
    pub(super) before_exclusion: BTreeSet<SnapshotId>,
    /// For each series whose newest intact snapshot looks attacked, its job, and the time of that snapshot and of the
    /// last good one.
    pub(crate) attacked_series: Vec<(Option<JobId>, UnixMillis, UnixMillis)>,
    /// For each disk that a later snapshot lacks, the snapshots that have it. The rules apply to each set by itself.
    pub(super) snapshots_by_lost_disk: Vec<BTreeSet<SnapshotId>>,
    /// The held snapshots that look attacked themselves, as when files were encrypted and then deleted.
    pub(super) held_and_attacked: BTreeSet<SnapshotId>,
    /// For each series that the loss of another one has reached, the sequence number from which it is affected.
    pub(super) affected_since: BTreeMap<(RepositoryId, SeriesId), u64>,
    /// For each series, the sequence numbers of the snapshots from attacks that a restore has undone.
    ended_attacks: BTreeMap<(RepositoryId, SeriesId), Vec<Range<u64>>>,
}

/// The ids of the judged snapshots with these sequence numbers, oldest first.
fn judged_ids(series: &[MeasuredSnapshot<'_>], sequences: &BTreeSet<u64>) -> impl Iterator<Item = SnapshotId> {
    let named = series.iter().filter(|snapshot| snapshot.is_judged && sequences.contains(&snapshot.sequence()));
    named.map(|snapshot| snapshot.record.id)
}

/// The sequence number of the snapshot that carries the hold on `held`. The hold of a forgotten snapshot passes to the
/// last good one before it, which has most of the same data.
pub(super) fn snapshot_carrying_hold(series: &[MeasuredSnapshot<'_>], held: u64) -> Option<u64> {
    let can_hold = |snapshot: &MeasuredSnapshot<'_>| {
        snapshot.sequence() == held || (snapshot.sequence() < held && !snapshot.looks_attacked)
    };
    series.iter().rfind(|snapshot| snapshot.is_judged && can_hold(snapshot)).map(MeasuredSnapshot::sequence)
}

/// Finds the snapshot with which a series has halved soon after the one at `index`. The result is an offset from
/// `index + 1`, or `None` if the series has not shrunk suddenly.
pub(super) fn cause_of_shrinking(series: &[MeasuredSnapshot<'_>], index: usize) -> Option<usize> {
    let soon_after = with_expected_sizes(series, index).take(limits::SUDDEN_BACKUPS);
    let mut comparable = soon_after.take_while(|(later, _)| !later.adopts_new_defaults);
    comparable.position(|(later, expected)| has_halved(expected, later.extent.size))
}

/// Whether a snapshot has replaced its predecessor's data by that of an earlier snapshot, as a restore after ransomware
/// does. Encrypted files do not compress, so such a restore can halve the series.
pub(super) fn is_restore_of_earlier_data(before: &MeasuredSnapshot<'_>, after: &MeasuredSnapshot<'_>) -> bool {
    let losses = after.comparison.as_ref().map_or(&[][..], |comparison| comparison.snapshot_losses());
    let [of_predecessor, of_earlier @ ..] = losses else { return false };
    let negligible = after.extent.size.bytes / 10;
    let kept = before.extent.size.bytes.saturating_sub(of_predecessor.size.bytes);
    of_predecessor.base == before.sequence()
        && kept <= negligible
        && of_earlier.iter().any(|loss| loss.size.bytes <= negligible)
}

/// The losses of one client that an admin has confirmed by releasing their holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HoldReleases {
    of_all: Option<LeaseId>,
    by_series: BTreeMap<SeriesId, LeaseId>,
}

impl HoldReleases {
    /// The last lease whose losses are confirmed in this series.
    pub fn released_through(&self, series: &SeriesId) -> Option<LeaseId> {
        self.by_series.get(series).copied().max(self.of_all)
    }
}

impl RecordSet {
    /// The releases of a client's holds.
    pub fn released_holds(&self, client: &ClientId) -> HoldReleases {
        match self.winner(&Subject::ReleasedHolds(*client)).map(Record::payload) {
            Some(Payload::ReleasedHolds(released_through)) => {
                HoldReleases { of_all: Some(released_through.through), by_series: released_through.series.clone() }
            }
            _ => HoldReleases::default(),
        }
    }
}

impl ClientHolds {
    /// Derives the holds of these jobs that an admin has not released.
    pub fn of_jobs((records, ledger): (&RecordSet, &Ledger), client: &ClientId, jobs: &[Option<JobId>]) -> Self {
        Self::with_damage((records, ledger), client, jobs, &ledger.incomplete_snapshots(client))
    }

    /// Like `of_jobs`, if exactly these snapshots were `damaged`.
    pub(super) fn with_damage(
        (records, ledger): (&RecordSet, &Ledger),
        client: &ClientId,
        jobs: &[Option<JobId>],
        damaged: &BTreeSet<SnapshotId>,
    ) -> Self {
        let mut holds = Self::default();
        if jobs.is_empty() {
            return holds;
        }
        let MeasuredSeries { series: mut all_series, awaiting_measurement: pending } =
            MeasuredSeries::with_damage((records, ledger), client, damaged);
        holds.awaiting_measurement = pending;
        all_series.retain(|(_, series), _| jobs.contains(&series.job()));
        if !holds.awaiting_measurement.is_empty() {
            for other in
                ledger.history(client).into_iter().filter(|snapshot| !jobs.contains(&snapshot.commit.series.job()))
            {
                holds.awaiting_measurement.remove(&other.id);
            }
        }
        all_series.retain(|(repository, _), _| !records.is_storage_removed(repository));
        let releases = records.released_holds(client);
        for (key, series) in &mut all_series {
            let released_through = releases.released_through(&key.1);
            let changes = SeriesChanges::replay(ledger, series, released_through);
            for snapshot in series.iter_mut() {
                snapshot.looks_attacked |= changes.attacked.contains(&snapshot.sequence());
                snapshot.was_attacked |= snapshot.looks_attacked;
            }
            let ended_attacks = EndedAttack::all_of(series);
            holds.add_shrunk(series, &ended_attacks, released_through);
            holds.add_lost_disks(series, released_through);
            holds.add_replaced_disks(series, &ended_attacks, released_through);
            holds.add_changed(series, &changes);
            holds.add_mostly_excluded(series, released_through);
            holds.add_intact_predecessors(series);
            holds.add_last_good(series);
            holds.ended_attacks.insert(*key, ended_attacks.into_iter().map(|attack| attack.sequences).collect());
            let is_held = |snapshot: &&MeasuredSnapshot<'_>| holds.held.contains_key(&snapshot.record.id);
            let attacked = series.iter().filter(|snapshot| snapshot.looks_attacked).filter(is_held);
            holds.held_and_attacked.extend(attacked.map(|snapshot| snapshot.record.id));
        }
        holds.add_other_series(&all_series, &releases);
        holds
    }

    /// Whether the holds show that a snapshot is from after a loss. Its own findings may show that too.
    pub(crate) fn is_after_loss(&self, snapshot: &SnapshotRecord) -> bool {
        let key = (snapshot.repository, snapshot.commit.series);
        let sequence = snapshot.commit.sequence;
        let is_affected = self.affected_since.get(&key).is_some_and(|first| sequence >= *first);
        let was_affected = self.ended_attacks.get(&key).into_iter().flatten().any(|attack| attack.contains(&sequence));
        let is_backup = snapshot.original_time().is_none();
        ((is_affected || was_affected) && is_backup) || self.held_and_attacked.contains(&snapshot.id)
    }

    /// A damaged snapshot may lack the data for which it is held, so the last intact one before it is held too.
    pub(super) fn add_intact_predecessors(&mut self, series: &[MeasuredSnapshot<'_>]) {
        for (index, damaged) in series.iter().enumerate() {
            if !damaged.is_judged || damaged.is_good {
                continue;
            }
            let Some(reason) = self.held.get(&damaged.record.id).copied() else { continue };
            let has_its_data = |earlier: &MeasuredSnapshot<'_>| damaged.looks_attacked || !earlier.looks_attacked;
            if let Some(intact) = series[..index].iter().rfind(|earlier| earlier.is_intact() && has_its_data(earlier)) {
                self.held.entry(intact.record.id).or_insert(reason);
            }
        }
    }

    /// If the snapshots since a restore are all damaged or forgotten, the last one before the attack stays. It gets no
    /// hold, whose alert would advise restoring old files over the current ones.
    fn add_last_good(&mut self, series: &[MeasuredSnapshot<'_>]) {
        let mut intact = series.iter().rev().filter(|snapshot| snapshot.is_intact());
        let Some(attacked) = intact.next().filter(|newest| newest.looks_attacked) else { return };
        if let Some(good) = intact.find(|snapshot| !snapshot.looks_attacked) {
            self.kept_without_alert.insert(good.record.id);
            self.attacked_series.push((good.record.commit.series.job(), attacked.record.at, good.record.at));
        }
    }

    /// Whether `before` still needs a hold, because no snapshot is `with_data_back`. If only damaged or forgotten ones
    /// are, it needs none, but is recorded as at risk so that it stays without an alert.
    pub(super) fn needs_hold<'s, 'a: 's>(
        &mut self,
        before: &MeasuredSnapshot<'_>,
        with_data_back: impl Iterator<Item = &'s MeasuredSnapshot<'a>>,
    ) -> bool {
        let mut with_data_back = with_data_back.filter(|snapshot| !snapshot.is_skipped_as_base).peekable();
        if with_data_back.peek().is_none() {
            return true;
        }
        if !with_data_back.any(|snapshot| snapshot.is_good) {
            self.kept_without_alert.insert(before.record.id);
        }
        false
    }

    /// Keeps a snapshot of an ended attack for a while, in place of a hold for its size. It may have files that were
    /// created during the attack, and that the restore has not brought back.
    pub(super) fn keep_after_attack(
        &mut self,
        series: &[MeasuredSnapshot<'_>],
        snapshot: &MeasuredSnapshot<'_>,
        attack: &EndedAttack,
    ) {
        if series.last().is_some_and(|last| last.record.at.millis_since(attack.ended_at) <= KEEP_AFTER_CHANGE_MS) {
            self.kept_without_alert.insert(snapshot.record.id);
        }
    }

    /// Holds the snapshots from which a change of the policy has left almost nothing, until that is undone.
    fn add_mostly_excluded(&mut self, series: &[MeasuredSnapshot<'_>], released_through: Option<LeaseId>) {
        let mut held = Vec::new();
        let unreleased =
            series.iter().enumerate().filter(|(_, snapshot)| Some(snapshot.record.commit.lease) > released_through);
        for (index, after) in unreleased {
            let Some(excluded) = &after.excluded else { continue };
            let Some(before) = series[..index].iter().rfind(|earlier| earlier.sequence() == excluded.base) else {
                continue;
            };
            let size = before.extent.size;
            let back = series[index + 1..].iter().filter(|later| is_about_as_large(size, later.extent.size));
            if before.is_judged && exclusions::is_nearly_all(excluded, size) && self.needs_hold(before, back) {
                held.push(before.record.id);
            }
        }
        for id in held.into_iter().take(limits::HOLDS_MAX) {
            self.held.entry(id).or_insert(KeepReason::MostlyExcluded);
        }
    }

    /// Holds the snapshots whose data later backups have replaced.
    ///
    /// A snapshot that is held already keeps its reason, which says more, unless that is a missing disk and the data
    /// was also replaced. Beyond the limit the oldest holds stay.
    fn add_changed(&mut self, series: &[MeasuredSnapshot<'_>], changes: &SeriesChanges) {
        let holders =
            changes.bases_to_hold().into_iter().filter_map(|held| snapshot_carrying_hold(series, held)).collect();
        for id in judged_ids(series, &holders).take(limits::HOLDS_MAX) {
            let reason = self.held.entry(id).or_insert(KeepReason::BeforeChange);
            let position = series.iter().position(|snapshot| snapshot.record.id == id);
            if reason.is_for_gap() && position.is_some_and(|index| sign_of_attack(series, index).is_some()) {
                *reason = KeepReason::BeforeChange;
            }
        }
        self.kept_without_alert.extend(judged_ids(series, &changes.partly_lost_bases()));
        self.kept_without_alert.extend(judged_ids(series, &changes.before_wiped_directories()).take(limits::HOLDS_MAX));
        self.before_exclusion.extend(judged_ids(series, &changes.before_exclusions()));
    }

    /// Holds the last snapshot before each sudden shrinking of the series.
    ///
    /// Beyond the limit the oldest holds stay, because each of them is larger than all later snapshots.
    fn add_shrunk(
        &mut self,
        series: &[MeasuredSnapshot<'_>],
        ended_attacks: &[EndedAttack],
        released_through: Option<LeaseId>,
    ) {
        let mut held = Vec::new();
        for (index, before) in series.iter().enumerate().filter(|(_, snapshot)| snapshot.is_judged) {
            let Some(cause) = cause_of_shrinking(series, index) else { continue };
            let shrunk = &series[index + 1 + cause];
            let is_released = Some(shrunk.record.commit.lease) <= released_through;
            if is_released || is_restore_of_earlier_data(&series[index + cause], shrunk) {
                continue;
            }

            let is_as_large =
                |(later, expected): &(&MeasuredSnapshot<'_>, _)| is_about_as_large(*expected, later.extent.size);
            // An intact snapshot of the same size between this one and the loss is held instead.
            let mut until_loss = with_expected_sizes(series, index).take(cause).filter(is_as_large);
            let is_taken_over = until_loss.any(|(later, _)| later.is_intact());
            let after_loss = with_expected_sizes(series, index).skip(cause);
            let regrown = after_loss.filter(is_as_large).map(|(later, _)| later);
            if is_taken_over || !self.needs_hold(before, regrown) {
                continue;
            }

            match ended_attacks.iter().find(|attack| attack.includes(before)) {
                Some(attack) => self.keep_after_attack(series, before, attack),
                None => held.push((before.record.id, KeepReason::BeforeShrinking)),
            }
        }
        self.held.extend(held.into_iter().take(limits::HOLDS_MAX));
    }
}
