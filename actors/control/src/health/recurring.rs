//! Finds the series that are backed up regularly, so that a job can notice when one of them stops.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, SeriesId, SnapshotId},
    time::UnixMillis,
};

use crate::Ledger;

/// The recent days that count. A retired series lapses when its backups are older.
const WINDOW_DAYS: u32 = 30;
/// The days with a backup from which a series is regular. A dump that was made once or twice is not.
const DAYS_MIN: usize = 3;

/// A series with recent backups. Its times are corrected.
#[derive(Debug)]
pub(super) struct RecentSeries {
    pub id: SeriesId,
    /// Its last complete backup.
    pub last_snapshot: SnapshotId,
    pub last_at: UnixMillis,
    first_at: UnixMillis,
    days: BTreeSet<u32>,
}

/// A client's regular series. One is left out if a new series of its job began after its last backup, because its
/// sources were probably renamed.
pub(super) fn regular_series(ledger: &Ledger, client: &ClientId, today: u32) -> Vec<RecentSeries> {
    let mut all = BTreeMap::new();
    let recent = ledger.committed_since(client, UnixMillis::of_day(today.saturating_sub(WINDOW_DAYS - 1)));
    for snapshot in recent.filter(|snapshot| snapshot.commit.complete && snapshot.original_time().is_none()) {
        let id = snapshot.commit.series;
        let at = ledger.corrected_time(snapshot.at);
        let new = || RecentSeries { id, last_snapshot: snapshot.id, last_at: at, first_at: at, days: BTreeSet::new() };
        let series = all.entry(id).or_insert_with(new);
        series.first_at = series.first_at.min(at);
        series.days.insert(at.day());
        if at > series.last_at {
            series.last_snapshot = snapshot.id;
            series.last_at = at;
        }
    }

    let mut latest_starts = BTreeMap::new();
    for series in all.values() {
        let start = latest_starts.entry(series.id.job()).or_insert(series.first_at);
        *start = series.first_at.max(*start);
    }
    let is_replaced = |series: &RecentSeries| latest_starts[&series.id.job()] > series.last_at;
    all.into_values().filter(|series| series.days.len() >= DAYS_MIN && !is_replaced(series)).collect()
}
