//! Backups that sleep, crash and resume while a prune passes its phases, and a leader whose deletes arrive late.
//!
//! Invariant: every backup that reports success has all its data (I13), and restores at once (I15).

use anyhow::ensure;
use probe::Limit;
use protocol::{format::commit::CommitBody, ids::SnapshotId, names::ObjectPrefix, replicated::PruneAction};

use super::{
    director::{Director, Episode},
    members::{AT_COMMIT, AT_PACK, LARGE, Member},
    options, plan,
};
use crate::{
    env::store::Hold,
    kernel::fault::{Fault, Method},
    points::sometimes,
    scenario::{
        Scenario,
        stage::admin::{THOROUGH, is_idle},
    },
    world::World,
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "prune-races",
    about: "backups are held at chosen steps while a prune passes its phases",
    options,
    plan,
    panics: &[],
    play,
};

const EPISODES: &[(&str, Episode)] = &[
    ("deleted data returns", deleted_data_returns),
    ("a backup outlasts the fence", backup_outlasts_the_fence),
    ("a backup inherits a retired chunk", backup_inherits_a_retired_chunk),
    ("a backup loses its lease", backup_loses_its_lease),
    ("a killed backup is resumed", killed_backup_is_resumed),
    ("a commit is never registered", commit_is_never_registered),
    ("only partial snapshots stay", only_partial_snapshots_stay),
    ("a batch is cancelled", batch_is_cancelled),
    ("a delete arrives late", delete_arrives_late),
];
const EPISODES_PER_RUN: usize = 4;
const DELETES: Hold = Hold { node: None, method: Method::Delete, part: AT_PACK };

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut director = Director::found(world, &SCENARIO, None)?;
    let member = director.join()?;
    if director.stream.chance(400_000) {
        fence_covers_a_run_of_several_segments(&mut director, member)?;
    }
    director.play(member, EPISODES, EPISODES_PER_RUN)?;
    director.conclude()
}

/// One run of the index has many segments, of which few name garbage. That is deleted, and then backed up again.
fn fence_covers_a_run_of_several_segments(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let lasting = director.fresh::<16>();
    let garbage = director.fresh::<1>();
    let kept = director.back_up(member, &lasting)?;
    director.back_up(member, &garbage)?;
    director.forget_except(member, &[kept.id])?;
    let rows = probe::limit(Limit::PublishedSegmentRows, usize::MAX);
    limit_segment_rows(2);
    let segments = |director: &Director<'_>| director.objects(|key, _| matches!(key.prefix, ObjectPrefix::Index(_)));
    let earlier = segments(director);
    // This publishes all packs as one run.
    director.order(PruneAction::Reindex)?;
    director.await_pruning(is_idle)?;
    let run: Vec<String> = segments(director).into_iter().filter(|it| !earlier.contains(it)).collect();
    director.prune()?;
    limit_segment_rows(rows);
    let left = segments(director);
    ensure!(!run.iter().all(|it| left.contains(it)), "I13: an index run that names deleted packs was not replaced");
    let made = director.back_up(member, &garbage)?;
    director.restore(member, made.id)?;
    director.restore(member, kept.id)
}

fn limit_segment_rows(rows: usize) {
    probe::shrink_limits(|it| {
        Some(if it == Limit::PublishedSegmentRows { rows } else { probe::limit(it, usize::MAX) })
    });
}

/// Everything is forgotten and deleted, and then the client backs up the same files.
fn deleted_data_returns(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let contents = director.make_garbage(member)?;
    director.forget_except(member, &[])?;
    let parent = director.take_lease(member)?.parent;
    ensure!(parent.is_none(), "I13: a backup is given a forgotten snapshot as its parent: {parent:?}");
    director.prune()?;
    let made = director.back_up(member, &contents)?;
    director.restore(member, made.id)
}

/// A backup reuses garbage, and commits only when a prune has had the time to delete it.
fn backup_outlasts_the_fence(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let contents = director.make_garbage(member)?;
    let backup = director.hold_backup(member, &contents, AT_COMMIT)?;
    director.prune_until_blocked()?;
    director.pass(5)?;
    let made = director.resume(backup)?;
    director.await_pruning(is_idle)?;
    director.restore(member, made.id)
}

/// One backup reuses a chunk that is then retired. The next begins after the fence and inherits the chunk from that
/// parent, which is forgotten before the second mark.
fn backup_inherits_a_retired_chunk(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let [garbage, kept] = director.make_garbage(member)?;
    let [new] = director.fresh();
    // A file that is only seconds old would be read again instead of being inherited.
    director.write(member, &[garbage, kept])?;
    director.pass(3)?;
    let first = director.hold_backup(member, &[garbage, kept], AT_COMMIT)?;
    director.prune_to_fence()?;
    let parent = director.resume(first)?;
    director.restore(member, parent.id)?;
    let second = director.hold_backup(member, &[garbage, kept, new], AT_COMMIT)?;
    director.forget_except(member, &[])?;
    director.prune_until_blocked()?;
    let made = director.resume(second)?;
    director.await_pruning(is_idle)?;
    director.restore(member, made.id)
}

/// A backup reuses garbage and sleeps. Its lease ends, the garbage is deleted, and the backup wakes up.
fn backup_loses_its_lease(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let [garbage, kept] = director.make_garbage(member)?;
    let [new] = director.fresh();
    let step = if director.stream.chance(500_000) { AT_PACK } else { AT_COMMIT };
    let backup = director.hold_backup(member, &[garbage, kept, new], step)?;
    director.stage.script().close = Some(backup.lease);
    director.until("end of a lease", |script| script.close.is_none())?;
    if director.stream.chance(300_000) {
        // `--now` gives up its uploads as well.
        director.prune()?;
    } else {
        // Only the wait is waived, and no further run follows, so its uploads stay.
        director.prune_to_fence()?;
        director.hold(DELETES);
        director.order(PruneAction::Run(THOROUGH))?;
        director.await_held(DELETES)?;
        director.order(PruneAction::Disable)?;
        director.release(DELETES);
        director.await_pruning(is_idle)?;
    }
    let made = director.resume(backup)?;
    director.restore(member, made.id)
}

/// A backup is killed after its uploads. The next one begins after the fence, and adopts them.
fn killed_backup_is_resumed(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let [_, kept] = director.make_garbage(member)?;
    let [new] = director.fresh();
    let killed = director.hold_backup(member, &[kept, new], AT_COMMIT)?;
    director.stage.world.strike(Fault::Kill(member.node));
    director.pass(1)?;
    director.stage.world.store().gate().discard(killed.hold);
    director.take_lease(member)?;
    director.prune_to_fence()?;
    let backup = director.hold_backup(member, &[kept, new], AT_COMMIT)?;
    director.prune_until_blocked()?;
    let made = director.resume(backup)?;
    director.await_pruning(is_idle)?;
    director.restore(member, made.id)
}

/// A backup is killed between storing its commit and registering it. The ledger cannot tell that from a snapshot that it
/// has lost, so pruning stops until the backup has been repeated.
fn commit_is_never_registered(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let contents = director.make_garbage(member)?;
    let killed = director.hold_backup(member, &contents, AT_COMMIT)?;
    director.stage.world.strike(Fault::Kill(member.node));
    director.pass(1)?;
    director.release(killed.hold);
    director.take_lease(member)?;
    let commits =
        director.objects(|key, _| key.prefix == ObjectPrefix::Snapshot(member.id) && key.name.lease == killed.lease);
    let problem = director.try_prune(THOROUGH)?;
    ensure!(commits.is_empty() || problem.is_some(), "I13: a prune has given up the complete commit {commits:?}");
    let made = director.back_up(member, &contents)?;
    director.prune()?;
    director.restore(member, made.id)
}

/// A large file is backed up in parts, and the complete snapshot is forgotten. The parts hold what they have read of
/// the file outside their trees.
fn only_partial_snapshots_stay(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let [large, small] = director.fresh();
    director.back_up_in_parts(member, &[large | LARGE], 1 << 20)?;
    let records = director.review(member)?.snapshots.items.into_iter().map(|it| it.record);
    let parts: Vec<SnapshotId> = records.filter(|it| !it.commit.complete).map(|it| it.id).collect();
    let commits = director.objects(|key, _| key.prefix == ObjectPrefix::Snapshot(member.id));
    let commits = commits.iter().filter_map(|target| director.stage.world.store().object(target));
    if commits.filter_map(|it| CommitBody::verify_self_certified(&it, &member.id).ok()).any(|it| !it.0.held.is_empty())
    {
        sometimes("prune-races: a partial snapshot holds a part of a file");
    }
    director.forget_except(member, &parts)?;
    director.prune()?;
    let made = director.back_up(member, &[small])?;
    director.forget_except(member, &[made.id])
}

/// The admin disables pruning while a batch waits. It closes without deleting, and its data can be reused.
fn batch_is_cancelled(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let contents = director.make_garbage(member)?;
    let before = director.await_pruning(is_idle)?.totals.objects;
    director.prune_to_fence()?;
    director.order(PruneAction::Disable)?;
    let after = director.await_pruning(is_idle)?.totals.objects;
    ensure!(after == before, "I13: a cancelled run has deleted {} objects", after - before);
    let made = director.back_up(member, &contents)?;
    director.restore(member, made.id)
}

/// The leader dies while its deletes are under way. The index is rebuilt from the packs, the client backs up the
/// condemned data again, and only then do the deletes arrive.
fn delete_arrives_late(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    // Only a few deletes are under way at once, so no other garbage may be left.
    let [first, trigger] = director.fresh();
    let made = director.back_up(member, &[first])?;
    director.forget_except(member, &[made.id])?;
    director.prune()?;
    let [garbage, kept] = director.make_garbage(member)?;

    director.hold(DELETES);
    director.order(PruneAction::Run(THOROUGH))?;
    let (leader, _) = director.await_held(DELETES)?;
    director.order(PruneAction::Disable)?;
    director.stage.restart(leader);
    director.await_pruning(is_idle)?;
    director.lose_published_segments()?;
    director.back_up(member, &[kept, trigger])?;
    director.await_pruning(is_idle)?;
    let made = director.back_up(member, &[garbage, kept])?;
    director.release(DELETES);
    director.pass(1)?;
    director.restore(member, made.id)
}
