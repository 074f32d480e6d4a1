//! The moment at which a machine is read: now, at a time, or in its last good state.
//!
//! A moment only chooses snapshots. `repo::last_state` then gives each path to the newest of them that covered it.

use std::collections::BTreeSet;

use protocol::{replicated::SnapshotRecord, time::UnixMillis};

use super::in_time_order;

/// A point in a machine's history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Moment {
    /// All snapshots count.
    #[default]
    Now,
    /// The snapshots count that were taken at or before this time.
    At(UnixMillis),
    /// Each series ends at its held snapshot if it has a hold for lost or replaced data. No snapshot from the time of
    /// an attack counts.
    LastGood,
}

impl Moment {
    /// The snapshots of a listing that count at this moment, in the order in which they were taken.
    pub fn snapshots<'a>(self, listed: impl IntoIterator<Item = &'a SnapshotRecord>) -> Vec<&'a SnapshotRecord> {
        let mut snapshots = in_time_order(listed);
        match self {
            Self::Now => {}
            Self::At(time) => snapshots.retain(|snapshot| snapshot.taken_at() <= time),
            Self::LastGood => keep_before_losses(&mut snapshots),
        }
        snapshots
    }

    /// The last complete snapshot of each series at this moment, the newest first.
    pub fn newest_of_each_series<'a>(
        self,
        listed: impl IntoIterator<Item = &'a SnapshotRecord>,
    ) -> Vec<&'a SnapshotRecord> {
        let mut seen = BTreeSet::new();
        let newest_first = self.snapshots(listed).into_iter().rev();
        newest_first.filter(|snapshot| snapshot.commit.complete && seen.insert(snapshot.commit.series)).collect()
    }
}

/// Whether the last good state differs from the newest one.
pub fn has_earlier_good_state(listed: &[SnapshotRecord]) -> bool {
    Moment::LastGood.newest_of_each_series(listed) != Moment::Now.newest_of_each_series(listed)
}

/// Ends each series at its first hold for a loss, because a later held snapshot already lacks a part of the data.
fn keep_before_losses(oldest_first: &mut Vec<&SnapshotRecord>) {
    let mut ended_series = BTreeSet::new();
    oldest_first.retain(|snapshot| {
        let series = (snapshot.client, snapshot.repository, snapshot.commit.series);
        if snapshot.looks_attacked() || ended_series.contains(&series) {
            return false;
        }
        if snapshot.is_held_for_loss() {
            ended_series.insert(series);
        }
        true
    });
}
