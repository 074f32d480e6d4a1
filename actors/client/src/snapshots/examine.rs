//! Marks the losses in the snapshots that no orchestrator has examined, by the rules of `control::retention`.

use std::collections::{BTreeMap, BTreeSet};

use control::{
    retention::{Alarm, LossSign, thresholds::is_lost},
    snapshots::{CommitTotals, in_time_order, signs_in_statistics},
};
use protocol::{
    failure::Failure,
    ids::{SeriesId, SnapshotId},
    limits,
    replicated::{LossKind, SnapshotRecord},
};
use repo::{PathChange, RepoError, RepoErrorKind};

use super::{
    SelectionScope,
    losses::{is_file_lost, within_timeout},
};
use crate::SnapshotReader;

/// The most snapshots of a series whose manifests are decrypted.
const SERIES_LEN_MAX: usize = 256;

/// The reader's snapshots, oldest first, with the marks of their alarms. A series stays unexamined during an outage.
#[env::boxed]
pub async fn examined_snapshots(reader: &mut dyn SnapshotReader) -> Result<Vec<SnapshotRecord>, Failure> {
    let mut records = reader.snapshots().await?;
    let mut all_series = BTreeMap::<SeriesId, Vec<&SnapshotRecord>>::new();
    // A former storage may be offline.
    let repository = records.last().map(|newest| newest.repository);
    let own = SelectionScope::of(&records).own_snapshots(reader);
    for record in in_time_order(own).into_iter().filter(|record| Some(record.repository) == repository) {
        all_series.entry(record.commit.series).or_default().push(record);
    }
    all_series.retain(|_, series| series.len() > 1 && series.iter().any(|record| !record.is_examined()));

    let mut signs = Vec::new();
    let mut before_gaps = BTreeSet::new();
    let mut failed_series = BTreeSet::new();
    for (id, series) in &all_series {
        // Each further series would wait for the same outage.
        if !failed_series.is_empty() || examine(reader, series, &mut signs, &mut before_gaps).await.is_err() {
            failed_series.insert(*id);
        }
    }

    let alarms = Alarm::all_of(signs);
    for record in &mut records {
        if !record.is_after_loss() {
            Alarm::mark(record, Alarm::after(&alarms, record.commit.series, record.taken_at()));
        }
        if before_gaps.contains(&record.id) {
            record.more.set(SnapshotRecord::HELD_FOR_GAP, &());
        }
        if !failed_series.contains(&record.commit.series) {
            record.more.set(SnapshotRecord::EXAMINED, &());
        }
    }
    Ok(records)
}

/// Adds the signs of one series, and the last snapshot with a disk that its newest lacks.
async fn examine(
    reader: &mut dyn SnapshotReader,
    series: &[&SnapshotRecord],
    signs: &mut Vec<LossSign>,
    before_gaps: &mut BTreeSet<SnapshotId>,
) -> Result<(), RepoError> {
    let series = &series[series.len().saturating_sub(SERIES_LEN_MAX)..];
    let first_new = series.iter().position(|record| !record.is_examined()).unwrap_or(0);
    let first_read = first_new.saturating_sub(limits::SUDDEN_BACKUPS - 1);
    let mut totals = within_timeout(read_totals(reader, &series[first_read..])).await?;
    // Only a loss needs the earlier manifests, which show whether it is usual.
    if first_read > 0 && totals.windows(2).any(|pair| pair[0].is_replaced_in(&pair[1])) {
        totals = within_timeout(read_totals(reader, series)).await?;
    }

    if let Some(newest) =
        totals.last().filter(|newest| !newest.record.is_examined() && !newest.record.is_loss_confirmed())
    {
        let with_disk = totals.iter().rfind(|earlier| earlier.has_disk_missing_in(newest));
        before_gaps.extend(with_disk.map(|earlier| earlier.record.id));
    }
    let found = signs_in_statistics(&totals);
    for (index, sign) in &found {
        if sign.raised_at.is_none() || sign.kind == LossKind::Deleted {
            signs.push(*sign);
            continue;
        }
        // The data may have come back before the next attack.
        let next_attack = found
            .iter()
            .find(|(later, other)| later > index && other.raised_at.is_some() && other.kind > LossKind::Deleted);
        let last = &totals[next_attack.map_or(totals.len(), |(later, _)| *later) - 1];
        if is_still_lost(reader, &totals[index - 1], &totals[*index], last.record).await {
            signs.push(*sign);
        } else {
            signs.retain(|earlier| earlier.series != sign.series || earlier.at != sign.at);
        }
    }
    Ok(())
}

/// The totals of the complete snapshots, without those that are damaged or under other keys. An outage is an error.
async fn read_totals<'a>(
    reader: &mut dyn SnapshotReader,
    series: &[&'a SnapshotRecord],
) -> Result<Vec<CommitTotals<'a>>, RepoError> {
    let groups: Vec<_> = series.chunk_by(|one, next| reader.can_share_context(one, next)).collect();
    let mut totals = Vec::new();
    let mut bytes_new = 0_u64;
    for group in groups {
        let records: Vec<SnapshotRecord> = group.iter().copied().cloned().collect();
        let shown = reader.show_all(&records).await.unwrap_or_else(|error| vec![Err(error); group.len()]);
        for (record, snapshot) in group.iter().copied().zip(shown) {
            let repo::Snapshot { manifest, commit, .. } = match snapshot {
                Ok(snapshot) => snapshot,
                Err(error) if error.kind == RepoErrorKind::Retry => return Err(error),
                Err(_) => continue,
            };
            let mut stats = manifest.stats;
            bytes_new = bytes_new.saturating_add(stats.bytes_new);
            if record.commit.complete {
                stats.bytes_new = std::mem::take(&mut bytes_new);
                let counts = commit.file_counts.unwrap_or_default();
                let (excluded, coverage) = (manifest.excluded_files, commit.coverage.clone());
                totals.push(CommitTotals { record, stats, counts, excluded, coverage });
            }
        }
    }
    Ok(totals)
}

/// Whether `last` lacks half of what the statistics of `after` have shown as lost. Those overstate a rewritten
/// snapshot's loss too. A comparison that fails or takes too long counts as a loss.
async fn is_still_lost(
    reader: &mut dyn SnapshotReader,
    before: &CommitTotals<'_>,
    after: &CommitTotals<'_>,
    last: &SnapshotRecord,
) -> bool {
    let (mut lost_files, mut lost_bytes) = (0, 0_u64);
    let mut is_proven = false;
    let mut visit = |change: &PathChange<'_>| {
        lost_files += u64::from(is_file_lost(change, true));
        lost_bytes = lost_bytes.saturating_add(change.bytes_removed);
        let bytes = before.stats.bytes_source;
        is_proven = (after.has_many_encrypted_files() && lost_files > after.counts.encrypted / 2)
            || is_lost(bytes, bytes.saturating_sub(lost_bytes));
        !is_proven
    };
    within_timeout(reader.diff(before.record, last, "/".into(), &mut visit)).await.is_err() || is_proven
}
