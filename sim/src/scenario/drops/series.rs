//! Builds the histories whose records are dropped.

use anyhow::bail;
use protocol::{
    ids::SnapshotId,
    limits,
    record::Selector,
    replicated::{Disposition, PruneAction},
};

use super::checks::{self, forgotten};
use crate::scenario::pruning::directed::{
    director::Director,
    members::{Made, Member, SMALL},
};

const GRACE_DAYS: u64 = limits::GRACE_SECS / 86_400;

/// Returns so many small file contents that nobody has had yet.
pub fn fresh_files(director: &mut Director<'_>, count: usize) -> Vec<u64> {
    (0..count).map(|_| director.fresh::<1>()[0] | SMALL).collect()
}

/// Makes so many snapshots of one new file each, and returns the last.
pub fn back_up(director: &mut Director<'_>, member: Member, count: usize) -> anyhow::Result<Made> {
    let mut once = || {
        let files = fresh_files(director, 1);
        director.risk_trouble();
        director.back_up(member, &files)
    };
    for _ in 1..count {
        once()?;
    }
    once()
}

/// Lets every snapshot expire that is not the newest, pinned or held.
pub fn keep_only_last(director: &mut Director<'_>) -> anyhow::Result<()> {
    director.set_policy(Selector::Cluster, "keep_last=1".into())
}

/// Purges the expired snapshots after their grace period.
pub fn purge_after_grace(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    checks::settled(director, member)?;
    director.order(PruneAction::Disable)?;
    for day in 1..=2 * GRACE_DAYS {
        // A day counts only if it has a log entry whose time a majority has confirmed.
        director.skip_days(1)?;
        if day < GRACE_DAYS {
            director.order(PruneAction::Disable)?;
            continue;
        }
        checks::prune(director, member)?;
        let snapshots = director.review(member)?.snapshots.items;
        if snapshots.iter().filter_map(forgotten).all(|forgotten| forgotten.purged.is_some()) {
            return Ok(());
        }
    }
    bail!("I14: the grace period of the expired snapshots does not end")
}

/// Purges the expired snapshots at once, by a statement of the admin. Returns the number of records that were dropped.
pub fn purge_now(director: &mut Director<'_>, member: Member) -> anyhow::Result<usize> {
    let snapshots = checks::settled(director, member)?;
    let listed = snapshots.iter().filter(|snapshot| forgotten(snapshot).is_none());
    let kept: Vec<SnapshotId> = listed.map(|snapshot| snapshot.record.id).collect();
    if snapshots.iter().filter_map(forgotten).any(|forgotten| forgotten.purged.is_none()) {
        director.forget_except(member, &kept)?;
    }
    checks::prune(director, member)
}

/// Purges the expired snapshots in one of the two ways. The wait is the rarer one, because it costs more.
pub fn purge(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    if director.stream.chance(300_000) {
        purge_after_grace(director, member)
    } else {
        purge_now(director, member).map(drop)
    }
}

/// Whether the cluster lists this snapshot as pinned.
pub fn is_pinned(director: &mut Director<'_>, member: Member, id: SnapshotId) -> anyhow::Result<bool> {
    let snapshots = director.review(member)?.snapshots.items;
    Ok(snapshots.iter().any(|snapshot| snapshot.record.id == id && snapshot.disposition == Some(Disposition::Pinned)))
}
