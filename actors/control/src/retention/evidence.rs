//! The records that holds rest on, and the summary that replaces the comparisons of the others.
//!
//! Invariant: a series has the same holds after a drop as before, so none ends and none returns. The ledger keeps the
//! direct successors of each snapshot by itself (`Ledger::droppable`).

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, RepositoryId, SeriesId},
    limits,
    replicated::{SeriesSummary, SnapshotRecord},
};

use super::{
    Changes, Holds, SUDDEN_BACKUPS,
    holds::Measured,
    thresholds::{TINY, has_halved, is_about_as_large},
};
use crate::{Ledger, RecordSet};

/// The records of one series that no hold needs.
#[derive(Debug)]
pub struct Unneeded {
    /// Their sequence numbers.
    pub snapshots: BTreeSet<u64>,
    /// The summary that includes their comparisons, unless the stored one does.
    pub summary: Option<SeriesSummary>,
}

/// Sorts these records of a chain into their series, and leaves out those that holds need.
pub fn unneeded(
    (records, ledger): (&RecordSet, &Ledger),
    (client, repository): (&ClientId, &RepositoryId),
    droppable: &BTreeSet<u64>,
) -> Vec<Unneeded> {
    let mut candidates = BTreeMap::<SeriesId, BTreeSet<u64>>::new();
    for snapshot in ledger.history_in(client, repository).filter(|it| droppable.contains(&it.commit.sequence)) {
        candidates.entry(snapshot.commit.series).or_default().insert(snapshot.commit.sequence);
    }
    let mut measured = Holds::default().measured_series(ledger, client);
    let each = candidates.into_iter().filter_map(|(id, snapshots)| {
        let series = measured.remove(&(*repository, id)).unwrap_or_default();
        unneeded_in((records, ledger), &series, snapshots)
    });
    each.filter(|unneeded| !unneeded.snapshots.is_empty()).collect()
}

/// None if the series has so many holds that its summary would be too long.
fn unneeded_in(
    (records, ledger): (&RecordSet, &Ledger),
    series: &[Measured<'_>],
    mut snapshots: BTreeSet<u64>,
) -> Option<Unneeded> {
    for sequence in recoveries(ledger, series).into_iter().chain(correction(ledger, series)) {
        snapshots.remove(&sequence);
    }

    let stored = series.first().and_then(|first| first.summary(ledger)).map_or(0, |summary| summary.through);
    let last = series.iter().rposition(|it| it.comparison.is_some() && snapshots.contains(&it.sequence()));
    let summary = last.filter(|last| series[*last].sequence() > stored).map(|last| {
        let SnapshotRecord { client, at, commit, .. } = series[last].record;
        let changes = Changes::of(ledger, &series[..=last], records.released_holds(client)).encode();
        SeriesSummary { series: commit.series, through: commit.sequence, lease: commit.lease, at: *at, changes }
    });
    if summary.as_ref().is_some_and(|summary| summary.changes.0.len() > limits::SUMMARY_BYTES_MAX) {
        return None;
    }

    // A later comparison counts only with the size of the predecessor that it names.
    let through = summary.as_ref().map_or(stored, |summary| summary.through);
    let later = series.iter().filter(|snapshot| snapshot.sequence() > through);
    for loss in later.filter_map(|snapshot| snapshot.comparison.as_ref()?.losses.first()) {
        snapshots.remove(&loss.base);
    }
    Some(Unneeded { snapshots, summary })
}

/// For each loss after an unpurged snapshot, the first purged one that shows that the data came back. An unpurged one
/// would not do, because a person can still forget it.
fn recoveries(ledger: &Ledger, series: &[Measured<'_>]) -> Vec<u64> {
    let is_purged = |snapshot: &Measured<'_>| ledger.disposition_of(snapshot.record).is_some_and(|it| it.is_purged());
    let mut needed = Vec::new();
    for (index, before) in series.iter().enumerate().filter(|(_, snapshot)| !is_purged(snapshot)) {
        let size = before.extent.size;
        let later = &series[index + 1..];
        let good_from = |start: usize| later[start..].iter().filter(|it| it.is_good && is_purged(it));

        if let Some(cause) = later.iter().take(SUDDEN_BACKUPS).position(|it| has_halved(size, it.extent.size)) {
            needed.extend(good_from(cause).find(|it| is_about_as_large(size, it.extent.size)).map(Measured::sequence));
        }
        if let Some(after) = later.first()
            && after.extent.coverage != before.extent.coverage
            && size.bytes.saturating_sub(after.extent.size.bytes) >= TINY.bytes
        {
            let half_back = size.bytes.midpoint(after.extent.size.bytes);
            needed.extend(good_from(1).find(|it| it.extent.size.bytes >= half_back).map(Measured::sequence));
        }
    }
    needed
}

/// The first backup with the corrected default exclusions, and the one before it. Without them a later backup would
/// count as the correction, which excuses its losses.
fn correction(ledger: &Ledger, series: &[Measured<'_>]) -> Vec<u64> {
    let Some(first) = series.iter().find(|snapshot| snapshot.has_corrected_defaults()) else { return Vec::new() };
    let SnapshotRecord { client, repository, commit, .. } = first.record;
    let predecessor = ledger.history_in(client, repository).find(|earlier| {
        let is_backup = earlier.commit.complete && earlier.imported().is_none();
        is_backup && earlier.commit.series == commit.series && earlier.commit.sequence < commit.sequence
    });
    predecessor.map(|earlier| earlier.commit.sequence).into_iter().chain([commit.sequence]).collect()
}
