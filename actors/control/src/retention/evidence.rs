//! The records that holds rest on, and the summary that replaces the comparisons of the others.
//!
//! Invariant: a series has the same holds after a drop as before, so none ends and none returns. The ledger keeps the
//! direct successors of each snapshot by itself (`Ledger::droppable_records`).

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, RepositoryId, SeriesId},
    limits,
    replicated::{SeriesSummary, SnapshotRecord},
};

use super::{
    ClientHolds, LossSign, SeriesChanges,
    disks::{bytes_with_disk_back, has_moved_disk},
    measured::{MeasuredSeries, MeasuredSnapshot, with_expected_sizes},
    signs::cause_of_shrinking,
    thresholds::is_about_as_large,
};
use crate::{Ledger, RecordSet};

/// The records of one series that no hold needs.
#[derive(Debug)]
pub struct UnneededRecords {
    /// Their sequence numbers.
    pub snapshots: BTreeSet<u64>,
    /// The summary that includes their comparisons, unless the stored one does.
    pub summary: Option<SeriesSummary>,
}

/// Sorts these records of a chain into their series, and leaves out those that holds need.
pub fn unneeded_records(
    (records, ledger): (&RecordSet, &Ledger),
    (client, repository): (&ClientId, &RepositoryId),
    droppable: &BTreeSet<u64>,
) -> Vec<UnneededRecords> {
    let mut measured = MeasuredSeries::of((records, ledger), client).series;
    let droppable = droppable - &records_of_alarms((records, ledger), (client, repository), droppable);
    let mut candidates = BTreeMap::<SeriesId, BTreeSet<u64>>::new();
    for snapshot in
        ledger.history_in(client, repository).filter(|snapshot| droppable.contains(&snapshot.commit.sequence))
    {
        candidates.entry(snapshot.commit.series).or_default().insert(snapshot.commit.sequence);
    }
    let by_series = candidates.into_iter().filter_map(|(id, snapshots)| {
        let series = measured.remove(&(*repository, id)).unwrap_or_default();
        unneeded_in_series((records, ledger), &series, snapshots)
    });
    by_series.filter(|unneeded| !unneeded.snapshots.is_empty()).collect()
}

/// The records at which alarms and the last lockout begin and end. Without its end, an alarm would last until the next
/// record, so they stay as long as any snapshot from before that end does.
fn records_of_alarms(
    (records, ledger): (&RecordSet, &Ledger),
    (client, repository): (&ClientId, &RepositoryId),
    droppable: &BTreeSet<u64>,
) -> BTreeSet<u64> {
    let backups = || ledger.history_in(client, repository).filter(|snapshot| snapshot.commit.complete);
    let staying = backups().filter(|snapshot| !droppable.contains(&snapshot.commit.sequence));
    let staying_times: BTreeSet<_> = staying.map(|snapshot| snapshot.at).collect();
    let unpurged = backups().filter(|snapshot| !ledger.disposition_of(snapshot).is_some_and(|mark| mark.is_purged()));
    let oldest_at = unpurged.map(|snapshot| snapshot.at).min();

    let mut times = BTreeSet::new();
    for alarm in ClientHolds::by_policy((records, ledger), client).alarms {
        let has_record = staying_times.range(alarm.good_until()..=alarm.last_event_at()).next().is_some();
        if alarm.is_open() || has_record || oldest_at <= Some(alarm.last_event_at()) {
            let times_of = |sign: &LossSign| [Some(sign.before_at), Some(sign.at), sign.raised_at, sign.back_at];
            times.extend(alarm.signs().iter().flat_map(times_of).flatten());
        }
    }
    if let Some(lockout) = records.lockout(client) {
        let replacements = backups().filter(|snapshot| Some(snapshot.commit.lease) > lockout.through);
        times.extend(replacements.map(|snapshot| snapshot.at).min());
    }
    backups().filter(|snapshot| times.contains(&snapshot.at)).map(|snapshot| snapshot.commit.sequence).collect()
}

/// Narrows `snapshots` to those whose records no hold of this series needs, and summarizes their comparisons.
///
/// None if the series has so many holds that its summary would be too long.
fn unneeded_in_series(
    (records, ledger): (&RecordSet, &Ledger),
    series: &[MeasuredSnapshot<'_>],
    mut snapshots: BTreeSet<u64>,
) -> Option<UnneededRecords> {
    for sequence in records_showing_recovery(series).into_iter().chain(records_around_new_defaults(ledger, series)) {
        snapshots.remove(&sequence);
    }

    let stored_through = series.first().and_then(|first| first.summary(ledger)).map_or(0, |summary| summary.through);
    let last =
        series.iter().rposition(|snapshot| snapshot.comparison.is_some() && snapshots.contains(&snapshot.sequence()));
    let summary = last.filter(|last| series[*last].sequence() > stored_through).map(|last| {
        let SnapshotRecord { client, at, commit, .. } = &*series[last].record;
        let changes = SeriesChanges::replay(
            ledger,
            &series[..=last],
            records.released_holds(client).released_through(&commit.series),
        )
        .encode();
        SeriesSummary { series: commit.series, through: commit.sequence, lease: commit.lease, at: *at, changes }
    });
    if summary.as_ref().is_some_and(|summary| summary.changes.0.len() > limits::SUMMARY_BYTES_MAX) {
        return None;
    }

    // A later comparison counts only with the size of the predecessor that it names.
    let through = summary.as_ref().map_or(stored_through, |summary| summary.through);
    let later = series.iter().filter(|snapshot| snapshot.sequence() > through);
    for loss in later.filter_map(|snapshot| snapshot.comparison.as_ref()?.losses.first()) {
        snapshots.remove(&loss.base);
    }
    Some(UnneededRecords { snapshots, summary })
}

/// For each loss after an unpurged snapshot, the first later one that shows that the data came back. Also those with an
/// exclusion or a moved disk since then, because they explain what later snapshots lack.
fn records_showing_recovery(series: &[MeasuredSnapshot<'_>]) -> Vec<u64> {
    let before_exclusions: BTreeSet<u64> =
        series.iter().filter_map(|snapshot| Some(snapshot.excluded.as_ref()?.base)).collect();

    let mut needed = Vec::new();
    for (index, before) in series.iter().enumerate().filter(|(_, snapshot)| !snapshot.is_purged) {
        if let Some(cause) = cause_of_shrinking(series, index) {
            let after_loss = with_expected_sizes(series, index).skip(cause);
            let regrown = after_loss.filter(|(later, expected)| is_about_as_large(*expected, later.extent.size));
            needed.extend(recovery_witnesses(regrown.map(|(later, _)| later)));
        }
        if let Some(bytes) = bytes_with_disk_back(series, index) {
            // The snapshot at `index + 1` is the one that has lost the disk.
            let with_disk = series[index + 2..].iter().filter(|later| later.extent.size.bytes >= bytes);
            needed.extend(recovery_witnesses(with_disk));
        }
        if before_exclusions.contains(&before.sequence()) {
            let regrown =
                series[index + 1..].iter().filter(|later| is_about_as_large(before.extent.size, later.extent.size));
            needed.extend(recovery_witnesses(regrown));
        }
    }

    let since_unpurged = &series[series.iter().take_while(|snapshot| snapshot.is_purged).count()..];
    needed.extend(since_unpurged.iter().filter(|snapshot| snapshot.excluded.is_some()).map(MeasuredSnapshot::sequence));
    for pair in since_unpurged.windows(2).filter(|pair| has_moved_disk(&pair[0], &pair[1])) {
        needed.extend(pair.iter().map(MeasuredSnapshot::sequence));
    }
    needed
}

/// Of the snapshots in which lost data is `back`, selects those whose records must stay. One is the first, because it
/// has ended a hold. The other is the first that stayed good until it was purged: an unpurged one would not do, because
/// the earlier snapshot must stay if a person forgets it.
fn recovery_witnesses<'s, 'a: 's>(back: impl Iterator<Item = &'s MeasuredSnapshot<'a>>) -> Vec<u64> {
    let mut back = back.filter(|snapshot| !snapshot.is_skipped_as_base).peekable();
    let first = back.peek().copied();
    let lasting = back.find(|snapshot| snapshot.is_good && snapshot.is_purged);
    first.into_iter().chain(lasting).map(MeasuredSnapshot::sequence).collect()
}

/// The first backup with the corrected default exclusions, and the one before it. Without them a later backup would
/// count as the correction, which excuses its losses.
fn records_around_new_defaults(ledger: &Ledger, series: &[MeasuredSnapshot<'_>]) -> Vec<u64> {
    let Some(first) = series.iter().find(|snapshot| snapshot.has_corrected_defaults()) else { return Vec::new() };
    let SnapshotRecord { client, repository, commit, .. } = &*first.record;
    let predecessor = ledger.history_in(client, repository).find(|earlier| {
        let is_backup = earlier.commit.complete && earlier.original_time().is_none();
        is_backup && earlier.commit.series == commit.series && earlier.commit.sequence < commit.sequence
    });
    predecessor.map(|earlier| earlier.commit.sequence).into_iter().chain([commit.sequence]).collect()
}
