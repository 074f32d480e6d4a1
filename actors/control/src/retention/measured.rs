//! The measured snapshots of a client, sorted into the series that holds are derived from.
//!
//! Invariant: damage or a `forget` changes no measurement, so it neither ends a hold nor brings one back. Only a new
//! backup does.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use protocol::{
    ids::{ClientId, LeaseId, RepositoryId, SeriesId, SnapshotId},
    replicated::{
        Comparison, Coverage, Disposition, Excluded, Extent, Findings, ForgottenBy, Loss, SeriesSummary,
        SnapshotRecord, TreeSize,
    },
};

use super::{HoldReleases, MeasuredBackup, SeriesChanges, is_judged};
use crate::{Ledger, RecordSet};

/// A snapshot whose extent is known.
pub(super) struct MeasuredSnapshot<'a> {
    /// See `HistoryEntry::judged_record`.
    pub record: Cow<'a, SnapshotRecord>,
    pub extent: Cow<'a, Extent>,
    pub comparison: Option<Cow<'a, Comparison>>,
    /// The part of its predecessor that the policy has excluded.
    pub excluded: Option<Excluded>,
    /// Whether it began or continued a hold for replaced data, and no admin has released that.
    pub looks_attacked: bool,
    /// The same, even if an admin has released it.
    pub was_attacked: bool,
    /// Whether an admin has confirmed its losses.
    pub is_released: bool,
    /// False if a person has forgotten it, or it was purged.
    pub is_judged: bool,
    pub is_purged: bool,
    /// False if a person has forgotten it, or it is damaged.
    pub is_good: bool,
    /// Whether it was forgotten before the next backup, which was therefore compared with an earlier one.
    pub is_skipped_as_base: bool,
    /// Whether it differs from its predecessor only by new default exclusions. A series has at most one such snapshot.
    pub adopts_new_defaults: bool,
}

impl MeasuredSnapshot<'_> {
    pub fn sequence(&self) -> u64 {
        self.record.commit.sequence
    }

    /// The data of its predecessor that it lacks, if the two were compared.
    pub fn loss(&self) -> Option<Loss> {
        self.comparison.as_ref()?.snapshot_losses().first().copied()
    }

    /// The data of its predecessor that the policy has excluded.
    pub fn excluded_data(&self) -> TreeSize {
        self.excluded.as_ref().map(|excluded| excluded.data).unwrap_or_default()
    }

    /// The sequence number of the last good snapshot before an alarm, if it has that data again.
    pub fn returns_to(&self) -> Option<u64> {
        self.comparison.as_ref()?.returns_to()
    }

    /// Whether retention judges it, and it is not damaged.
    pub fn is_intact(&self) -> bool {
        self.is_judged && self.is_good
    }

    /// The stored summary of its series.
    pub fn summary<'l>(&self, ledger: &'l Ledger) -> Option<&'l SeriesSummary> {
        ledger.series_summary(&self.record.client, &self.record.repository, &self.record.commit.series)
    }

    pub fn has_corrected_defaults(&self) -> bool {
        self.extent.coverage.mounted.contains(&Coverage::CORRECTED_DEFAULTS)
    }
}

/// The snapshots after the one at `index`, each with the size of what its policy has not excluded from that one.
pub(super) fn with_expected_sizes<'s, 'a>(
    series: &'s [MeasuredSnapshot<'a>],
    index: usize,
) -> impl Iterator<Item = (&'s MeasuredSnapshot<'a>, TreeSize)> {
    let mut expected = series[index].extent.size;
    let mut counted_through = series[index].sequence();
    series[index + 1..].iter().map(move |snapshot| {
        // If the first snapshot with an exclusion is forgotten, the next one states the same exclusion again.
        if let Some(excluded) = snapshot.excluded.as_ref().filter(|excluded| excluded.base >= counted_through) {
            expected = excluded.remainder_of(expected);
            counted_through = snapshot.sequence();
        }
        (snapshot, expected)
    })
}

/// The snapshots of a client.
#[derive(Default)]
pub(super) struct MeasuredSeries<'a> {
    /// The measured ones of each series, oldest first.
    pub series: BTreeMap<(RepositoryId, SeriesId), Vec<MeasuredSnapshot<'a>>>,
    /// Those that cannot be compared yet: the unmeasured ones, and those directly before them.
    pub awaiting_measurement: BTreeSet<SnapshotId>,
}

impl<'a> MeasuredSeries<'a> {
    /// Sorts a client's measured snapshots into their series. A judged and undamaged snapshot that is not measured yet
    /// becomes pending, together with the last measured one before it.
    pub fn of((records, ledger): (&RecordSet, &'a Ledger), client: &'a ClientId) -> Self {
        Self::with_inputs(ledger, client, &records.released_holds(client), &ledger.incomplete_snapshots(client))
    }

    /// Like `of`, with these `releases`, and if exactly these snapshots were `incomplete`.
    pub fn with_inputs(
        ledger: &'a Ledger,
        client: &'a ClientId,
        releases: &HoldReleases,
        incomplete: &BTreeSet<SnapshotId>,
    ) -> Self {
        let mut all = Self::default();
        // For each series, whether its previous snapshot is measured. Otherwise a loss may hide in the gap.
        let mut is_measured = BTreeMap::new();
        for (entry, extent) in ledger.backups_with_extents(client) {
            let record = entry.judged_record();
            let disposition = entry.disposition;
            let key = (record.repository, record.commit.series);
            let series = all.series.entry(key).or_default();
            let follows_measured = is_measured.insert(key, extent.is_some()) == Some(true);
            let is_judged = is_judged(disposition);
            let is_incomplete = incomplete.contains(&record.id);
            let Some(extent) = extent else {
                if is_judged && !is_incomplete {
                    all.awaiting_measurement.extend(series.last().map(|before| before.record.id));
                    all.awaiting_measurement.insert(record.id);
                }
                continue;
            };

            let forgotten_by = disposition.as_ref().and_then(Disposition::forgotten).map(|forgotten| forgotten.by);
            let Findings { excluded, looks_attacked } = record.findings();
            let is_released = Some(record.commit.lease) <= releases.released_through(&record.commit.series);
            let mut snapshot = MeasuredSnapshot {
                record: entry.judged_record(),
                extent,
                comparison: ledger.comparison(entry.original),
                excluded,
                looks_attacked: looks_attacked && !is_released,
                was_attacked: looks_attacked,
                is_released,
                is_judged,
                is_purged: disposition.is_some_and(|disposition| disposition.is_purged()),
                is_good: !is_incomplete && matches!(forgotten_by, None | Some(ForgottenBy::Policy(_))),
                is_skipped_as_base: false,
                adopts_new_defaults: false,
            };
            snapshot.adopts_new_defaults = follows_measured
                && snapshot.has_corrected_defaults()
                && !series.iter().rev().any(MeasuredSnapshot::has_corrected_defaults);
            if let Some(loss) = snapshot.loss() {
                for skipped in series.iter_mut().rev().take_while(|earlier| earlier.sequence() > loss.base) {
                    skipped.is_skipped_as_base = true;
                }
            }
            series.push(snapshot);
        }
        all
    }
}

impl SeriesChanges {
    /// The changes of a snapshot's series up to its predecessor.
    pub fn before((records, ledger): (&RecordSet, &Ledger), snapshot: &SnapshotRecord) -> Self {
        let mut all = MeasuredSeries::of((records, ledger), &snapshot.client).series;
        let mut series = all.remove(&(snapshot.repository, snapshot.commit.series)).unwrap_or_default();
        series.retain(|earlier| earlier.record.commit.sequence < snapshot.commit.sequence);
        for forgotten in series.iter_mut().rev().take_while(|earlier| !earlier.is_judged) {
            forgotten.is_skipped_as_base = true;
        }
        let released_through = records.released_holds(&snapshot.client).released_through(&snapshot.commit.series);
        Self::replay(ledger, &series, released_through)
    }

    /// Replays the snapshots of a series, starting from its stored summary if it has one. `released_through` is the
    /// last lease whose losses an admin has confirmed.
    pub(super) fn replay(ledger: &Ledger, series: &[MeasuredSnapshot<'_>], released_through: Option<LeaseId>) -> Self {
        let summary = series.first().and_then(|first| first.summary(ledger));
        let mut changes = summary.and_then(|summary| Self::resume(summary, released_through)).unwrap_or_default();
        changes.has_corrected_defaults = series.iter().any(MeasuredSnapshot::has_corrected_defaults);
        for snapshot in series {
            // The next comparison starts before it, and shows by itself whether the held data is back.
            if snapshot.is_skipped_as_base && changes.is_holding() {
                continue;
            }
            changes.add(&MeasuredBackup {
                sequence: snapshot.record.commit.sequence,
                at: snapshot.record.at,
                size: snapshot.extent.size,
                comparison: snapshot.comparison.as_deref(),
                is_released: Some(snapshot.record.commit.lease) <= released_through,
                excluded: snapshot.excluded.as_ref(),
                adopts_new_defaults: snapshot.adopts_new_defaults,
                ends_holds_from: snapshot.returns_to().map(|restored| first_hold_ended_by(series, restored)),
            });
        }
        changes
    }
}

/// The lowest sequence number whose hold ends with a return to the snapshot `restored`. If that was under no hold, all
/// do, because the smaller losses before it were held only together with the later one.
pub(super) fn first_hold_ended_by(series: &[MeasuredSnapshot<'_>], restored: u64) -> u64 {
    let is_under_hold = series.iter().any(|snapshot| snapshot.sequence() == restored && snapshot.looks_attacked);
    if is_under_hold { restored } else { 0 }
}
