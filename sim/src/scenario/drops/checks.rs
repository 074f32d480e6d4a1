//! Judges a prune by the records that it has dropped (I23).
//!
//! The checks share no code with the decision to drop. They compare what an admin is shown before and after the prune,
//! and read the prune records from the storage's bytes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use control::retention::KeepReason;
use protocol::{
    format::pruned,
    ids::SnapshotId,
    replicated::{Forgotten, PruneOptions},
    wire::ReviewedSnapshot,
};

use crate::{
    env::store::split_address,
    history::What,
    kernel::fault::{Fault, Lapse, Moment, Node},
    scenario::{
        pruning::directed::{director::Director, members::Member},
        stage::admin::THOROUGH,
    },
    world::World,
};

/// The days for which a record must stay after its commit, and after its purge.
pub const AGE_DAYS: u64 = 30;
pub const PURGED_DAYS: u64 = 15;
const DAY_MS: u64 = 86_400_000;
/// The largest difference between the cluster's time and the true time.
const CLOCK_ERROR_MS: u64 = 60_000;
/// The number of reviews, a second apart, in which retention must come to rest.
const REVIEWS_MAX: usize = 90;
/// The probability that a fault is aimed at a prune.
const DISTURBED_PPM: u32 = 400_000;

/// The result of a prune that has passed the checks.
pub struct Pruned {
    /// The number of records that it has dropped.
    pub dropped: usize,
    /// The reason why it stopped early, if it did.
    pub problem: Option<String>,
}

/// The details, if a snapshot is forgotten.
pub fn forgotten(snapshot: &ReviewedSnapshot) -> Option<&Forgotten> {
    snapshot.disposition.as_ref()?.forgotten()
}

fn is_purged(snapshot: &ReviewedSnapshot) -> bool {
    forgotten(snapshot).is_some_and(|forgotten| forgotten.purged.is_some())
}

/// The sequence number of each listed snapshot, with the reasons for which retention keeps it. They include the holds.
fn kept(snapshots: &[ReviewedSnapshot]) -> BTreeMap<u64, Vec<String>> {
    let listed = snapshots.iter().filter(|snapshot| forgotten(snapshot).is_none());
    listed.map(|snapshot| (snapshot.record.commit.sequence, snapshot.keep.clone().unwrap_or_default())).collect()
}

/// Whether a snapshot is measured, and its mark agrees with its reasons.
fn is_settled(snapshot: &ReviewedSnapshot) -> bool {
    let Some(reasons) = &snapshot.keep else { return true };
    let is_pending = KeepReason::Unmeasured.keeps(snapshot) || KeepReason::Unreadable.keeps(snapshot);
    !is_pending && reasons.is_empty() == forgotten(snapshot).is_some()
}

/// Returns a client's records with their reasons, once retention has come to rest.
pub fn settled(director: &mut Director<'_>, member: Member) -> anyhow::Result<Vec<ReviewedSnapshot>> {
    let mut unsettled = Vec::new();
    for _ in 0..REVIEWS_MAX {
        let review = director.admin("snapshot retention", move |it| async move {
            Ok(it.me.decide(|| it.operator.review_snapshots(member.id, Some(Vec::new()))).await?)
        })?;
        let snapshots = review.snapshots.items;
        let waiting = snapshots.iter().filter(|snapshot| !is_settled(snapshot));
        unsettled = waiting.map(|it| (it.record.commit.sequence, it.disposition, it.keep.clone())).collect();
        if unsettled.is_empty() {
            return Ok(snapshots);
        }
        director.pass(1)?;
    }
    bail!("I14: retention does not come to rest for these numbers: {unsettled:?}")
}

/// Prunes once, and expects no problem. Returns the number of a client's records that were dropped.
pub fn prune(director: &mut Director<'_>, member: Member) -> anyhow::Result<usize> {
    let Pruned { dropped, problem } = try_prune(director, member, THOROUGH)?;
    ensure!(problem.is_none(), "I14: a prune has stopped: {problem:?}");
    Ok(dropped)
}

/// Prunes, and fails unless a record is dropped. A leader that has just started may not know the cluster's time yet,
/// so there is a second try.
pub fn prune_and_expect_drop(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let has_dropped = prune(director, member)? > 0 || prune(director, member)? > 0;
    ensure!(has_dropped, "I14: prunes drop none of the records that are due");
    Ok(())
}

/// Prunes once with these options, and checks the effect on a client's records. The prune may stop early.
pub fn try_prune(director: &mut Director<'_>, member: Member, options: PruneOptions) -> anyhow::Result<Pruned> {
    let before = settled(director, member)?;
    for snapshot in before.iter().filter(|snapshot| forgotten(snapshot).is_some() && !is_purged(snapshot)) {
        director.stage.world.record(What::Forget { snapshot: snapshot.record.id.to_string() });
    }
    disturb(director);
    let problem = director.try_prune(options)?;
    let after = settled(director, member)?;

    let was_kept = kept(&before);
    let is_kept = kept(&after);
    ensure!(was_kept == is_kept, "I23: a prune has changed the kept snapshots from {was_kept:?} to {is_kept:?}");
    let remaining: BTreeSet<SnapshotId> = after.iter().map(|snapshot| snapshot.record.id).collect();
    let dropped: Vec<_> = before.iter().filter(|snapshot| !remaining.contains(&snapshot.record.id)).collect();
    let world = &*director.stage.world;
    for snapshot in &dropped {
        let sequence = snapshot.record.commit.sequence;
        world.note(format_args!("record {sequence} was dropped"));
        check_dropped(world, snapshot).with_context(|| format!("I23: record {sequence} was dropped"))?;
    }
    let newest = before.last().map(|snapshot| snapshot.record.id);
    ensure!(newest.is_none_or(|id| remaining.contains(&id)), "I23: the newest record was dropped");
    Ok(Pruned { dropped: dropped.len(), problem })
}

/// In some runs, lets an orchestrator lose its power or meet a failing storage during its next requests.
fn disturb(director: &mut Director<'_>) {
    let stream = &mut director.stream;
    if !stream.chance(DISTURBED_PPM) {
        return;
    }
    let node = Node(stream.below(u64::from(director.orchestrators.end)) as u32);
    let fault = if stream.chance(500_000) {
        let count = 1 + stream.below(12) as u32;
        Fault::PowerLossAt { node, moment: Moment::AfterStorageRequest, count, down_ms: 500 }
    } else {
        let lapse = if stream.chance(500_000) { Lapse::Busy } else { Lapse::InternalAfter };
        Fault::StorageLapse { node: Some(node), method: None, lapse, times: 2 }
    };
    director.stage.world.strike(fault);
}

/// Fails unless the record is old, its snapshot was purged long ago, and every location with its commit says so.
fn check_dropped(world: &World, snapshot: &ReviewedSnapshot) -> anyhow::Result<()> {
    let days_since = |at_ms: u64| (world.wall_ms() + CLOCK_ERROR_MS).saturating_sub(at_ms) / DAY_MS;
    let purge = forgotten(snapshot).filter(|_| is_purged(snapshot)).context("it was not purged")?;
    ensure!(days_since(snapshot.record.at.0) >= AGE_DAYS, "it is too young");
    ensure!(days_since(purge.at.0) >= PURGED_DAYS, "its purge is too recent");

    let commit = snapshot.record.commit.object.to_string();
    let objects = world.store().objects();
    for (root, _) in objects.keys().filter(|target| target.ends_with(&commit)).filter_map(|it| split_address(it)) {
        let records = objects.keys().filter(|target| target.starts_with(root) && target.contains("/pruned/"));
        let mut recorded = records.filter_map(|target| pruned::decode(&world.store().object(target)?).ok()).flatten();
        ensure!(recorded.any(|id| id == snapshot.record.id), "{root} has its commit, and no prune record of it");
    }
    Ok(())
}
