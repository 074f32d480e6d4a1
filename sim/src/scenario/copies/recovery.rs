//! Accidents in which a copy takes over from the primary, by a promotion or a rebuild. Each seed plays one of them.
//!
//! Invariant: the new primary restores every snapshot that was copied (I21), and backups and prunes go on there (I14).
//! Snapshots that only the old primary has arrive when it returns (I22), unless the cluster was rebuilt.

use std::time::Duration;

use anyhow::{Context, ensure};
use protocol::{format::ledger::HEADS_PREFIX, ids::SnapshotId};

use super::{
    Director, MAIN, Member, OFFSITE, cluster_size,
    commands::{ROUND, SCRUB, SWEEP},
    faults::Harm,
    found,
};
use crate::{
    env::store::{Hold, Outage},
    history::What,
    kernel::fault::{Fault, Method, Node},
    scenario::{
        Scenario,
        pruning::directed::{
            director::Episode,
            members::{AT_COMMIT, AT_PACK},
            options, plan,
        },
        stage::admin::is_idle,
        swarm::nodes,
    },
    world::World,
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "copy-recovery",
    about: "a copy is promoted during a backup or a sweep, or the cluster is rebuilt from it after the site is lost",
    options,
    plan,
    panics: &[],
    play,
};

const ACCIDENTS: &[(&str, Episode)] = &[
    ("the lost site comes back", lost_site_comes_back),
    ("the site is lost during a round", site_is_lost_during_round),
    ("a commit races with a promotion", commit_races_with_promotion),
    ("a sweep races with a promotion", sweep_races_with_promotion),
    ("an outdated copy is promoted", outdated_copy_is_promoted),
    ("a rotting primary is replaced", rotting_primary_is_replaced),
    ("a pruned pack has rotted in the promoted copy", pruned_pack_rots_in_promoted_copy),
];

/// The time for which the lost site's leader is watched, in seconds. It tries a round and a ledger backup at once.
const WATCH_SECS: u64 = 15;
/// The time that a leader gets to check a promoted location, in seconds.
const PROMOTION_CHECK_SECS: u64 = 60;

fn play(world: &mut World) -> anyhow::Result<()> {
    let size = cluster_size(world);
    let (mut director, member) = found(world, &SCENARIO, size)?;
    // The first accident needs a spare machine for its second cluster.
    director.play(member, if size == 1 { ACCIDENTS } else { &ACCIDENTS[1..] }, 1)
}

/// One backup ends just before the promotion, and another has an upload on its way to the old primary.
fn commit_races_with_promotion(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let [first, second] = director.fresh();
    director.add_complete_copy(OFFSITE)?;
    director.back_up(member, &[first])?;
    let part = director.draw(&[AT_COMMIT, AT_PACK])?;
    let held = director.hold_backup(member, &[first, second], part)?;
    if director.stream.chance(500_000) {
        director.run_copy(OFFSITE, ROUND)?;
    }
    director.promote(OFFSITE)?;
    director.risk_trouble();
    let pause = director.stream.below(3);
    director.pass(pause)?;
    director.resume(held)?;
    director.conclude_with(&[OFFSITE, MAIN])
}

/// The promotion must wait, because the objects of a primary can come into use again at any time.
fn sweep_races_with_promotion(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let [garbage, kept] = director.make_garbage(member)?;
    director.add_complete_copy(OFFSITE)?;
    director.prune()?;
    director.skip_days(15)?;
    let part = director.draw(&["offsite.example*/index/", "offsite.example*/pack/"])?;
    let delete = Hold { node: None, method: Method::Delete, part };
    director.hold(delete);
    director.request_run(OFFSITE, SWEEP)?;
    director.await_held(delete)?;
    let is_promoted = director.try_promote(OFFSITE, Duration::from_secs(3))?;
    ensure!(!is_promoted, "I22: a copy was promoted while a sweep was deleting in it");
    director.release(delete);
    director.promote(OFFSITE)?;
    director.back_up(member, &[garbage, kept])?;
    director.conclude_with(&[OFFSITE, MAIN])
}

/// The primary fails after a backup, and perhaps a repack, that the copy has not seen. It returns later.
fn outdated_copy_is_promoted(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let copied = director.make_half_used_pack(member)?;
    let contents = director.fresh::<1>();
    director.add_complete_copy(OFFSITE)?;
    if director.stream.chance(500_000) {
        director.prune()?;
    }
    director.back_up(member, &contents)?;
    director.set_outage(MAIN, Some(Outage::Offline));
    director.promote(OFFSITE)?;
    continue_on_new_primary(director, member, copied.id, &contents)?;
    director.conclude_with(&[OFFSITE, MAIN])
}

/// Objects become suspect in a primary that then fails. The promoted copy has them intact, and no other location does.
fn rotting_primary_is_replaced(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let contents = director.fresh::<1>();
    director.back_up(member, &contents)?;
    director.add_complete_copy(OFFSITE)?;
    director.set_outage(OFFSITE, Some(Outage::Offline));
    let copied = director.intact(OFFSITE);
    copied.keys().filter(|path| path.contains("/pack/")).try_for_each(|path| director.harm(MAIN, path, Harm::Rot))?;
    director.run_copy(MAIN, SCRUB)?;
    ensure!(director.count_suspects()? > 0, "the scrub has found no damage");
    director.set_outage(MAIN, Some(Outage::Offline));
    director.set_outage(OFFSITE, None);
    director.promote(OFFSITE)?;
    director.pass(PROMOTION_CHECK_SECS)?;
    let suspects = director.count_suspects()?;
    ensure!(suspects == 0, "I16: {suspects} objects stay suspect although the new primary has them intact");
    director.conclude_with(&[OFFSITE, MAIN])
}

/// The copy still holds the pack because of its delay. It must become suspect in the new primary, or a rebuilt index
/// would offer it for reuse. The next prune ends the report.
fn pruned_pack_rots_in_promoted_copy(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    director.make_garbage(member)?;
    director.add_complete_copy(OFFSITE)?;
    director.prune()?;
    let kept = director.intact(MAIN);
    let mut pruned = director.intact(OFFSITE);
    pruned.retain(|path, _| path.contains("/pack/") && !kept.contains_key(path));
    ensure!(!pruned.is_empty(), "the prune has deleted no pack");
    // The ledger remembers only the packs of the last prune.
    director.make_garbage(member)?;
    director.prune()?;
    director.run_copy(OFFSITE, ROUND)?;
    pruned.keys().try_for_each(|path| director.harm(OFFSITE, path, Harm::Rot))?;
    director.promote(OFFSITE)?;
    director.run_copy(OFFSITE, SCRUB)?;
    ensure!(director.count_suspects()? == pruned.len() as u64, "I12: a rotten pack is not suspect");
    director.prune()?;
    director.run_copy(MAIN, ROUND)?;
    let reported = (director.count_suspects()?, director.count_omitted(MAIN)?);
    ensure!(reported == (0, 0), "I16: after the prune, {reported:?} objects are still suspect and omitted");
    director.conclude_with(&[OFFSITE, MAIN])
}

/// Backs up files that only the old primary had, and restores both that snapshot and one that was copied.
fn continue_on_new_primary(
    director: &mut Director<'_>,
    member: Member,
    copied: SnapshotId,
    contents: &[u64],
) -> anyhow::Result<()> {
    let made = director.back_up(member, contents)?;
    director.await_pruning(is_idle)?;
    director.restore(member, made.id)?;
    director.restore(member, copied)
}

/// The ledger backup in the copy knows a snapshot, and perhaps a repack, whose objects have not all arrived.
fn site_is_lost_during_round(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let copied = director.make_half_used_pack(member)?;
    let contents = director.fresh::<1>();
    director.add_complete_copy(OFFSITE)?;
    let part = director.draw(&["offsite.example*/pack/", "offsite.example*/index/", "offsite.example*/snapshot/"])?;
    let upload = Hold { node: None, method: Method::Put, part };
    director.hold(upload);
    if director.stream.chance(500_000) {
        director.prune()?;
    }
    let lost = director.back_up(member, &contents)?;
    director.request_run(OFFSITE, ROUND)?;
    director.await_held(upload)?;
    director.pass(1)?;
    lose_site(director, lost.id)?;
    director.stage.world.store().gate().discard(upload);
    for node in nodes(director.orchestrators.clone()) {
        director.stage.world.strike(Fault::DiskWipe(node));
    }
    director.rebuild_from(OFFSITE)?;

    let snapshots = director.review(member)?.snapshots.items;
    let listed =
        snapshots.iter().filter(|it| it.disposition.is_none_or(|disposition| disposition.forgotten().is_none()));
    let latest = listed.max_by_key(|it| it.record.commit.sequence).context("I21: no snapshot is listed")?.record.id;
    ensure!(latest == copied.id, "I21: the rebuilt cluster's latest snapshot is not the copy's, but {latest}");
    director.restore(member, latest)?;
    continue_on_new_primary(director, member, latest, &contents)?;
    director.prune()?;
    director.restore_from_each(&[OFFSITE])
}

/// The old leader has a snapshot to copy and a ledger to back up, but the copy now belongs to the new cluster.
fn lost_site_comes_back(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let old_leader = Node(0);
    let [first, second] = director.fresh();
    director.back_up(member, &[first])?;
    director.add_complete_copy(OFFSITE)?;
    director.set_outage(OFFSITE, Some(Outage::Offline));
    let lost = director.back_up(member, &[second])?;
    lose_site(director, lost.id)?;
    director.set_outage(OFFSITE, None);

    let store = director.stage.world.store().clone();
    let directory = OFFSITE.address(HEADS_PREFIX);
    let newest_head = || store.disk(|disk| disk.list(&directory)).pop();
    let old_head = newest_head();
    director.orchestrators = 1..2;
    director.rebuild_from(OFFSITE)?;
    director.until("ledger backup of the new cluster", |_| newest_head() != old_head)?;

    let changes = [Method::Put, Method::Delete].map(|method| Hold { node: Some(old_leader), method, part: "offsite." });
    for hold in &changes {
        director.hold(*hold);
    }
    director.set_outage(MAIN, None);
    director.stage.world.strike(Fault::Boot(old_leader));
    director.pass(WATCH_SECS)?;
    let change = changes.iter().find_map(|hold| store.gate().first(*hold));
    ensure!(change.is_none(), "I22: the lost site's leader changes the new cluster's storage: {change:?}");
    director.restore_from_each(&[OFFSITE])
}

/// Stops the orchestrators and the primary, and gives up the snapshot that was not copied.
fn lose_site(director: &mut Director<'_>, lost: SnapshotId) -> anyhow::Result<()> {
    director.switch_off()?;
    director.set_outage(MAIN, Some(Outage::Offline));
    director.stage.world.record(What::Forget { snapshot: lost.to_string() });
    Ok(())
}
