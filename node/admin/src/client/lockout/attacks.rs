//! The attacks that a machine's listing shows, and from which some series has not come back.
//!
//! Ransomware reaches the jobs one after another, so their losses count as one attack unless a restore lies between them.

use std::collections::{BTreeMap, BTreeSet};

use control::snapshots::Moment;
use protocol::{ids::SnapshotId, replicated::SnapshotRecord, time::UnixMillis};

/// The losses between two restores that keep series from being good up to their newest snapshots.
pub(super) struct Attack {
    /// The time of the earliest last good snapshot of those series.
    pub last_good: UnixMillis,
    /// The time of the first later snapshot, in any series, that is not good.
    pub first_seen: UnixMillis,
    /// Whether every series was good at `last_good`.
    pub follows_good_state: bool,
    /// Whether a series without a noticed loss has a snapshot after `last_good`.
    pub has_unheld_series: bool,
}

impl Attack {
    /// Oldest first.
    pub(super) fn all_of(listed: &[SnapshotRecord]) -> Vec<Self> {
        let newest = Moment::Now.newest_of_each_series(listed);
        let last_of_series = Moment::LastGood.newest_of_each_series(listed).into_iter();
        let (unheld, ended): (Vec<_>, Vec<_>) = last_of_series.partition(|snapshot| newest.contains(snapshot));

        let restores = restore_times(listed);
        let mut last_good_by_restores = BTreeMap::new();
        for time in ended.into_iter().map(SnapshotRecord::taken_at) {
            let earlier_restores = restores.iter().filter(|restore| **restore <= time).count();
            let earliest = last_good_by_restores.entry(earlier_restores).or_insert(time);
            *earliest = time.min(*earliest);
        }

        let good = good_ids(listed);
        let attack_after = |last_good: UnixMillis| {
            let bad_times = listed.iter().filter(|snapshot| !good.contains(&snapshot.id)).map(SnapshotRecord::taken_at);
            let state = Moment::At(last_good).newest_of_each_series(listed);
            Self {
                last_good,
                first_seen: bad_times.filter(|time| *time > last_good).min().unwrap_or(last_good),
                follows_good_state: state.iter().all(|snapshot| good.contains(&snapshot.id)),
                has_unheld_series: unheld.iter().any(|snapshot| snapshot.taken_at() > last_good),
            }
        };
        last_good_by_restores.into_values().map(attack_after).collect()
    }
}

/// The snapshots that count for the last good state.
pub(super) fn good_ids(listed: &[SnapshotRecord]) -> BTreeSet<SnapshotId> {
    Moment::LastGood.snapshots(listed).iter().map(|snapshot| snapshot.id).collect()
}

/// For each attack from which some series have come back, the time at which the first of them did. The jobs are backed up
/// one after another, so their snapshots after one restore have different times.
fn restore_times(listed: &[SnapshotRecord]) -> Vec<UnixMillis> {
    let mut attacked_series = BTreeSet::new();
    let mut is_attack_going_on = false;
    let mut times = Vec::new();
    for snapshot in Moment::Now.snapshots(listed).into_iter().filter(|snapshot| snapshot.commit.complete) {
        if snapshot.is_after_loss() {
            is_attack_going_on |= attacked_series.insert(snapshot.commit.series);
        } else if attacked_series.remove(&snapshot.commit.series) && is_attack_going_on {
            is_attack_going_on = false;
            times.push(snapshot.taken_at());
        }
    }
    times
}
