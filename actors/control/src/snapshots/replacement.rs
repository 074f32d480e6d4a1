//! Finds the last snapshot before most of a series' data was replaced or its files were encrypted, for readers that know no holds.
//!
//! Orchestrators compare trees. This rule uses only the statistics in the commits, so it needs no further request,
//! but it misses data that is replaced in slices.
//!
//! A rewritten snapshot has its original's count of new bytes, which includes the removed files. Only a comparison of the
//! trees may lower that count, because malware can rewrite snapshots too.

use protocol::{
    format::manifest::{BackupStats, ExcludedFiles},
    replicated::{FileCounts, SnapshotRecord, TreeSize},
};

use super::in_time_order;
use crate::retention::thresholds::{TINY_SIZE, is_lost, is_tiny, notable_encrypted_files};

/// A replacement is reported for this long, because nothing in a storage says that an admin has confirmed it.
const RECENT_SECS: u64 = 30 * 24 * 3600;
/// More replacements than this in that time are usual for the series, as with a weekly dump.
const UNUSUAL_REPLACEMENTS_MAX: usize = 2;
/// The most snapshots whose manifests are decrypted.
const SERIES_MAX: usize = 256;
/// The most rewritten snapshots whose trees are compared. It covers the daily backups of `RECENT_SECS`.
const COMPARED_MAX: usize = 32;

/// The newest snapshots of a series up to `chosen`, oldest first. Partial ones count, because they store new data too.
pub fn series_up_to<'a>(
    snapshots: impl IntoIterator<Item = &'a SnapshotRecord>,
    chosen: &SnapshotRecord,
) -> Vec<&'a SnapshotRecord> {
    let earlier = in_time_order(snapshots).into_iter().rev().skip_while(|snapshot| snapshot.id != chosen.id);
    let in_series = earlier.filter(|snapshot| snapshot.commit.series == chosen.commit.series);
    let mut series: Vec<_> = in_series.take(SERIES_MAX).collect();
    series.reverse();
    series
}

/// The totals of a snapshot, from its commit.
#[derive(Debug, Clone, Copy, Default)]
pub struct CommitTotals {
    /// Its statistics.
    pub stats: BackupStats,
    /// The client's count of its files.
    pub counts: FileCounts,
    /// The files that changes of the policy have taken out of its series so far.
    pub excluded: ExcludedFiles,
    /// Whether it claims to be the result of a rewrite.
    pub is_rewritten: bool,
    /// The file bytes that the complete snapshot before it lacks, if their trees were compared.
    pub bytes_added: Option<u64>,
}

/// The backup that followed a complete snapshot.
struct SeriesTransition<'a> {
    from: &'a SnapshotRecord,
    /// The position of the resulting snapshot in the series.
    to: usize,
    is_replacement: bool,
    is_recent: bool,
}

/// The steps between the complete snapshots of a series, oldest first.
fn transitions_of<'a>(series: &[(&'a SnapshotRecord, CommitTotals)]) -> Vec<SeriesTransition<'a>> {
    let Some((newest, _)) = series.last() else { return Vec::new() };
    let now = newest.taken_at();
    let mut steps = Vec::new();
    let mut previous = None;
    let mut bytes_new = 0_u64;
    for (to, (snapshot, totals)) in series.iter().enumerate() {
        bytes_new = bytes_new.saturating_add(totals.stats.bytes_new);
        if !snapshot.commit.complete {
            continue;
        }
        if let Some(bytes_added) = totals.bytes_added {
            bytes_new = bytes_new.min(bytes_added);
        }
        if let Some((from, before)) = previous {
            let is_recent = now < snapshot.taken_at().plus_secs(RECENT_SECS);
            steps.push(SeriesTransition {
                from,
                to,
                is_replacement: is_replaced(before, totals, bytes_new),
                is_recent,
            });
        }
        previous = Some((*snapshot, totals));
        bytes_new = 0;
    }
    steps
}

/// The rewritten snapshots that need [`CommitTotals::bytes_added`], because their statistics look like a recent replacement.
/// Each is given as the snapshot to compare it with and its own position in the series, newest first.
pub fn rewrites_to_compare<'a>(series: &[(&'a SnapshotRecord, CommitTotals)]) -> Vec<(&'a SnapshotRecord, usize)> {
    let mut steps = transitions_of(series);
    steps.retain(|step| step.is_recent && step.is_replacement && series[step.to].1.is_rewritten);
    steps.iter().rev().take(COMPARED_MAX).map(|step| (step.from, step.to)).collect()
}

/// The last snapshot before a recent and unusual replacement, given the statistics of [`series_up_to`].
pub fn last_before_replacement<'a>(series: &[(&'a SnapshotRecord, CommitTotals)]) -> Option<&'a SnapshotRecord> {
    let steps = transitions_of(series);
    let replacements = steps.iter().filter(|step| step.is_recent && step.is_replacement).count();
    if replacements > UNUSUAL_REPLACEMENTS_MAX {
        return None;
    }
    // Only an ordinary backup before it shows that a replacement is unusual.
    let sudden = steps.windows(2).rfind(|pair| !pair[0].is_replacement && pair[1].is_replacement)?;
    sudden[1].is_recent.then_some(sudden[1].from)
}

/// Whether many files were encrypted, or less than half of the earlier data can be left although the size has not halved.
fn is_replaced(before: &CommitTotals, after: &CommitTotals, bytes_new: u64) -> bool {
    let excluded = after.excluded.since(before.excluded);
    let CommitTotals { stats: after, counts, .. } = after;
    let whole = TreeSize { chunks: before.stats.files, bytes: before.stats.bytes_source };
    let size = whole.minus(TreeSize { chunks: excluded.files, bytes: excluded.bytes });
    let bytes_old = after.bytes_source.saturating_sub(bytes_new);
    let is_mostly_new = !is_tiny(size) && !is_lost(size.bytes, after.bytes_source) && is_lost(size.bytes, bytes_old);
    let looks_encrypted = whole.bytes >= TINY_SIZE.bytes && counts.encrypted >= notable_encrypted_files(counts.all);
    is_mostly_new || looks_encrypted
}
