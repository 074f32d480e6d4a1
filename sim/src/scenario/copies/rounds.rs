//! Accidents of rounds, repairs and sweeps. Each seed plays one of them.
//!
//! Invariant: the copy keeps every snapshot that it has (I21), and what either side has lost returns (I22).

use anyhow::ensure;
use protocol::{
    record::{Channel, Matcher, Payload, Target},
    replicated::{PruneAction, PruneOptions},
};

use super::{
    Director, MAIN, Member, OFFSITE, USB, cluster_size,
    commands::{ROUND, SCRUB, SWEEP},
    faults::{Contents, Harm},
    found,
};
use crate::{
    env::store::{Hold, Outage},
    kernel::fault::{Fault, Method},
    points::sometimes,
    scenario::{
        Scenario,
        pruning::directed::{director::Episode, members::FILE_BYTES, options, plan},
        stage::admin::{THOROUGH, is_idle},
        swarm::nodes,
    },
    world::World,
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "copy-rounds",
    about: "rounds, repairs and sweeps meet rollbacks, prunes, rot, a full copy, an unplugged disk and a crash",
    options,
    plan,
    panics: &[],
    play,
};

const ACCIDENTS: &[(&str, Episode)] = &[
    ("the primary is empty or old", primary_is_empty_or_old),
    ("a prune repacks during the first round", prune_repacks_during_first_round),
    ("a repacked pack rots", repacked_pack_rots),
    ("a wrong prune is undone", wrong_prune_is_undone),
    ("an old disk is unplugged", old_disk_is_unplugged),
    ("the copy is rolled back", copy_is_rolled_back),
    ("the copy fills up", copy_fills_up),
    ("the leader dies in a repair", leader_dies_in_repair),
];

fn play(world: &mut World) -> anyhow::Result<()> {
    let size = cluster_size(world);
    let (mut director, member) = found(world, &SCENARIO, size)?;
    director.play(member, ACCIDENTS, 1)
}

/// Backs up one new file.
fn back_up_fresh(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let contents = director.fresh::<1>();
    director.back_up(member, &contents).map(drop)
}

/// Absence must not cause a deletion, and the missing objects must return.
fn primary_is_empty_or_old(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    director.make_half_used_pack(member)?;
    director.add_copy(OFFSITE)?;
    let yesterday = director.image(MAIN);
    if director.stream.chance(500_000) {
        director.prune()?;
    }
    back_up_fresh(director, member)?;
    director.run_copy(OFFSITE, ROUND)?;
    let copied = director.intact(OFFSITE);
    if director.stream.chance(500_000) {
        director.roll_back(MAIN, &yesterday)?;
    } else {
        director.roll_back(MAIN, &Contents::new())?;
        ensure!(director.try_run(OFFSITE, SWEEP)?.is_some(), "I22: a run has succeeded although the primary is empty");
        director.refill(MAIN)?;
    }
    if director.stream.chance(500_000) {
        // The orchestrators then notice the loss before a round does.
        back_up_fresh(director, member)?;
    }
    director.run_copy(OFFSITE, SWEEP)?;
    director.check_holds(OFFSITE, &copied)?;
    director.conclude_with(&[MAIN, OFFSITE])
}

/// The round has listed the primary before the prune, so it knows only the pack that is then deleted.
fn prune_repacks_during_first_round(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let listing = Hold { node: None, method: Method::List, part: "offsite.example*/client/" };
    director.make_half_used_pack(member)?;
    // `storage copy add` lists the location too, so only the orchestrators are delayed.
    let holds = nodes(director.orchestrators.clone()).into_iter().map(|node| Hold { node: Some(node), ..listing });
    let holds: Vec<Hold> = holds.collect();
    let store = director.stage.world.store().clone();
    for hold in &holds {
        director.hold(*hold);
    }
    director.add_copy(OFFSITE)?;
    director.until("listing of the copy", |_| holds.iter().any(|hold| store.gate().first(*hold).is_some()))?;
    director.prune()?;
    director.check_status(OFFSITE)?;
    for hold in &holds {
        director.release(*hold);
    }
    director.conclude_with(&[MAIN, OFFSITE])
}

/// The old pack in the copy then holds the only intact instance of a file, although its delay passes.
fn repacked_pack_rots(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    director.make_half_used_pack(member)?;
    director.add_complete_copy(OFFSITE)?;
    director.set_outage(OFFSITE, Some(Outage::Offline));
    director.prune()?;
    let copied = director.intact(OFFSITE);
    let mut repacked = director.intact(MAIN);
    repacked.retain(|path, bytes| !copied.contains_key(path) && bytes.len() as u64 >= FILE_BYTES);
    ensure!(!repacked.is_empty(), "the prune has repacked nothing");
    let harm = director.draw(&[Harm::Rot, Harm::Truncation, Harm::Loss])?;
    repacked.keys().try_for_each(|path| director.harm(MAIN, path, harm))?;
    director.set_outage(OFFSITE, None);
    director.skip_days(15)?;
    // A full primary cannot take the old pack back, so the run fails, and only its sweep can save the file.
    director.set_outage(MAIN, Some(Outage::Full));
    director.try_run(OFFSITE, SWEEP)?;
    director.restore_from_each(&[OFFSITE])
}

/// For ten days the delay protects the copy. After that, either the undelete or the disabled pruning does.
fn wrong_prune_is_undone(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    director.make_garbage(member)?;
    director.add_complete_copy(OFFSITE)?;
    let copied = director.intact(OFFSITE);
    director.prune()?;
    director.order(PruneAction::Enable(PruneOptions { now: false, ..THOROUGH }))?;
    director.skip_days(10)?;
    director.run_copy(OFFSITE, ROUND)?;
    director.order(PruneAction::Disable)?;
    let is_undeleted = director.stream.chance(500_000);
    if is_undeleted {
        director.undelete(MAIN, &copied);
        director.order(PruneAction::Reindex)?;
        director.await_pruning(is_idle)?;
    }
    director.skip_days(8)?;
    director.run_copy(OFFSITE, if is_undeleted { SWEEP } else { ROUND })?;
    director.check_holds(OFFSITE, &copied)?;
    if !is_undeleted {
        director.run_copy(OFFSITE, SWEEP)?;
        ensure!(director.check_holds(OFFSITE, &copied).is_err(), "I22: a sweep has left all pruned objects");
    }
    director.conclude_with(&[MAIN, OFFSITE])
}

/// Every snapshot on the disk was pruned long ago. Each machine must keep one there until its new one has arrived.
fn old_disk_is_unplugged(director: &mut Director<'_>, _: Member) -> anyhow::Result<()> {
    if director.stream.chance(300_000) {
        director.join()?;
    }
    let members = director.members.clone();
    members.iter().try_for_each(|member| back_up_fresh(director, *member))?;
    director.add_complete_copy(USB)?;
    director.set_outage(USB, Some(Outage::Offline));
    for member in members {
        let contents = director.fresh::<1>();
        let newest = director.back_up(member, &contents)?;
        director.forget_except(member, &[newest.id])?;
    }
    director.prune()?;
    director.skip_days(60)?;
    let part = director.draw(&["usb.example*/pack/", "usb.example*/snapshot/", "usb.example*/pruned/"])?;
    let upload = Hold { node: None, method: Method::Put, part };
    director.hold(upload);
    director.set_outage(USB, None);
    director.request_run(USB, ROUND)?;
    director.await_held(upload)?;
    director.set_outage(USB, Some(Outage::Offline));
    director.release(upload);
    director.check_status(USB)?;
    if director.stream.chance(500_000) {
        sometimes("copy-rounds: a full disk is swept without a complete round");
        director.set_outage(USB, Some(Outage::Full));
        director.try_run(USB, SWEEP)?;
    }
    director.set_outage(USB, None);
    director.run_copy(USB, SWEEP)?;
    director.conclude_with(&[MAIN, USB])
}

/// A round must not rely on what an earlier one has copied.
fn copy_is_rolled_back(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    back_up_fresh(director, member)?;
    director.add_copy(OFFSITE)?;
    let earlier = director.image(OFFSITE);
    back_up_fresh(director, member)?;
    director.run_copy(OFFSITE, ROUND)?;
    let copied = director.intact(OFFSITE);
    director.roll_back(OFFSITE, &earlier)?;
    director.run_copy(OFFSITE, ROUND)?;
    director.check_holds(OFFSITE, &copied)?;
    director.conclude_with(&[MAIN, OFFSITE])
}

/// Backups go on, and an alert reports that the copy is late.
fn copy_fills_up(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    const LATE: &str = "copy_late";
    let matcher = Matcher { kinds: vec![LATE.into()], ..Matcher::default() };
    let channel = Some(Channel::Command("notify".into()));
    let target = Payload::Target(Target { name: "ops".into(), channel, matcher, ..Target::default() });
    director.admin("alert target add", move |it| async move {
        Ok(it.me.decide(|| it.operator.submit(vec![target.clone()])).await?)
    })?;
    director.add_complete_copy(OFFSITE)?;
    director.set_outage(OFFSITE, Some(Outage::Full));
    back_up_fresh(director, member)?;
    ensure!(director.try_run(OFFSITE, ROUND)?.is_some(), "I21: a round has succeeded although the copy is full");
    director.check_status(OFFSITE)?;
    ensure!(!director.stage.script().alerts.contains(LATE), "I21: a copy is reported as late after seconds");
    director.skip_days(3)?;
    director.until("alert about the late copy (I21)", |script| script.alerts.contains(LATE))?;
    director.conclude_with(&[MAIN, OFFSITE])
}

/// The damaged object is deleted, and its replacement is never written.
fn leader_dies_in_repair(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    back_up_fresh(director, member)?;
    director.add_complete_copy(OFFSITE)?;
    let copied = director.intact(OFFSITE);
    let site = director.draw(&[MAIN, OFFSITE])?;
    let path = director.draw(&copied.keys().collect::<Vec<_>>())?;
    let harm = director.draw(&[Harm::Rot, Harm::Rot, Harm::Truncation, Harm::Truncation, Harm::BadSector])?;
    let part = if path.starts_with("client/") { "/client/" } else { "/domain/" };
    let delete = Hold { node: None, method: Method::Delete, part };
    director.hold(delete);
    director.harm(site, path, harm)?;
    if harm == Harm::BadSector {
        // An object counts as unreadable only when it has failed for two minutes.
        director.request_run(site, SCRUB)?;
        director.pass(150)?;
    }
    director.request_run(site, SCRUB)?;
    let (leader, _) = director.await_held(delete)?;
    director.stage.world.strike(Fault::PowerLoss(leader));
    director.release(delete);
    director.pass(1)?;
    director.switch_on();
    director.run_copy(OFFSITE, ROUND)?;
    director.check_holds(site, &copied)?;
    director.conclude_with(&[MAIN, OFFSITE])
}
