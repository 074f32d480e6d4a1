//! Accidents in which a copy is older than the primary. Each seed plays one of them.
//!
//! Invariant: one round returns to the primary whatever its snapshots need from the copy (I24), a snapshot counts as
//! copied only if the copy has it whole (I25), and the copy's pruned packs cause no lasting report of damage (I16).

use std::collections::BTreeSet;

use anyhow::ensure;
use protocol::{ids::SnapshotId, replicated::PruneAction};

use super::{
    Director, MAIN, Member, OFFSITE, SECOND_USB, USB, cluster_size,
    commands::{ROUND, SCRUB},
    faults::{Contents, Harm},
    found,
};
use crate::{
    env::store::Outage,
    scenario::{
        Scenario,
        pruning::directed::{director::Episode, members::FILE_BYTES, options, plan},
        stage::admin::is_idle,
    },
    world::World,
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "copy-lag",
    about: "a disk that has missed backups and prunes repairs or refills the primary, and its status stays true",
    options,
    plan,
    panics: &[],
    play,
};

const ACCIDENTS: &[(&str, Episode)] = &[
    ("the primary is refilled from a disk that has missed a prune", refill_after_prune),
    ("only a pruned pack has the lost data", only_pruned_pack_has_lost_data),
    ("a disk is plugged in for one repair", disk_is_plugged_in_for_one_repair),
    ("a backup heals a snapshot that was not copied", backup_heals_uncopied_snapshot),
    ("the former primary is promoted again", former_primary_is_promoted_again),
    ("the first backup is copied at once", first_backup_is_copied_at_once),
    ("the older disk refills the primary first", older_disk_refills_first),
    ("a commit is absent while its snapshot is attested", commit_is_absent_during_attestation),
    ("a restore reads the pruned pack of a disk", restore_reads_pruned_pack),
    ("damage spares some snapshots of a pack", damage_spares_some_snapshots),
];

/// The time in which attestation notices a change, in seconds.
const ATTESTATION_SECS: u64 = 15;
/// The time in which the leader notices that a missing object is back, in seconds.
const RECHECK_SECS: u64 = 120;
/// The time in which the leader rescues the chunks of a damaged pack and attests the snapshots, in seconds.
const RESCUE_SECS: u64 = 120;
/// The time in which an urgent round ends, in seconds.
const URGENT_ROUND_SECS: u64 = 90;

fn play(world: &mut World) -> anyhow::Result<()> {
    let size = cluster_size(world);
    let (mut director, member) = found(world, &SCENARIO, size)?;
    director.play(member, ACCIDENTS, 1)
}

/// The paths of the primary's packs with file data that are not among `known`.
fn new_data_packs(director: &Director<'_>, known: &Contents) -> anyhow::Result<Vec<String>> {
    let mut packs = director.intact(MAIN);
    packs
        .retain(|path, bytes| path.contains("/pack/") && !known.contains_key(path) && bytes.len() as u64 >= FILE_BYTES);
    ensure!(!packs.is_empty(), "the primary has no new pack");
    Ok(packs.into_keys().collect())
}

/// The index is rebuilt while the primary is still empty, and the newest snapshots are lost for good.
fn refill_after_prune(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let copied = director.make_half_used_pack(member)?;
    director.add_disk(USB)?;
    director.prune()?;
    for _ in 0..3 {
        let contents = director.fresh::<1>();
        director.back_up(member, &contents)?;
    }
    director.roll_back(MAIN, &Contents::new())?;
    director.refill(MAIN)?;
    director.visit(USB)?;
    ensure!(director.count_omitted(USB)? == 0, "I25: the disk has all of its snapshots, but counts as incomplete");
    ensure!(director.newest_copied(member)? == Some(copied.id), "I25: the disk's snapshot does not count as copied");
    director.check_copied(&[USB])?;
    director.conclude_with_remains(MAIN)
}

/// A refill returns the commits last, so attestation can look for one before it is back.
fn commit_is_absent_during_attestation(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let contents = director.fresh::<1>();
    director.back_up(member, &contents)?;
    let stored = director.intact(MAIN);
    for path in stored.keys().filter(|path| path.contains("/snapshot/")) {
        director.harm(MAIN, path, Harm::Loss)?;
    }
    director.pass(ATTESTATION_SECS)?;

    director.undelete(MAIN, &stored);
    director.pass(RECHECK_SECS)?;
    director.check_undamaged(&director.whole_in(&[MAIN]))
}

/// The newer disk then returns a snapshot from before the older disk's last round.
fn older_disk_refills_first(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    for disk in [USB, SECOND_USB] {
        let contents = director.fresh::<1>();
        director.back_up(member, &contents)?;
        director.add_disk(disk)?;
    }
    director.roll_back(MAIN, &Contents::new())?;
    director.refill(MAIN)?;
    director.visit(USB)?;
    if director.stream.chance(500_000) {
        director.skip_days(1)?;
    }
    director.visit(SECOND_USB)?;
    director.pass(ATTESTATION_SECS)?;
    [USB, SECOND_USB].into_iter().try_for_each(|disk| director.check_age(disk))?;
    director.restore_from_each(&[MAIN, SECOND_USB])
}

/// The repacked pack is lost before the disk returns, and a deletion record names the old one.
fn only_pruned_pack_has_lost_data(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    harm_repacked_data(director, member)?;
    director.visit(USB)?;
    director.check_copied(&[USB])?;
    director.restore_from_each(&[MAIN, USB])
}

/// The index names only the damaged pack, and no round has repaired it.
fn restore_reads_pruned_pack(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    harm_repacked_data(director, member)?;
    director.plug_in(USB);
    director.check_restorable(&director.whole_in(&[USB]))?;
    director.visit(USB)
}

/// Lets the disk miss a prune, and damages the packs that the prune has written.
fn harm_repacked_data(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    director.make_half_used_pack(member)?;
    director.add_disk(USB)?;
    director.prune()?;
    let harm = director.draw(&[Harm::Rot, Harm::Loss])?;
    for path in new_data_packs(director, &director.intact(USB))? {
        director.harm(MAIN, &path, harm)?;
    }
    Ok(())
}

/// The leader's own attempts at the repair have become rare by the time the disk arrives.
fn disk_is_plugged_in_for_one_repair(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let contents = director.fresh::<1>();
    director.back_up(member, &contents)?;
    director.add_disk(USB)?;
    for path in new_data_packs(director, &Contents::new())? {
        director.harm(MAIN, &path, Harm::Rot)?;
    }
    director.run_copy(MAIN, SCRUB)?;
    director.pass(45)?;
    director.visit(USB)?;
    ensure!(!director.has_damage(MAIN), "I24: the round has left a pack damaged that the disk has intact");
    director.restore_from_each(&[MAIN, USB])
}

/// One pack has three files, and each is the only file of a later snapshot. Only the snapshots that do not restore count
/// as damaged, and a prune keeps the damaged pack for the disk to repair.
fn damage_spares_some_snapshots(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let contents = director.fresh::<3>();
    director.back_up(member, &contents)?;
    let packs = new_data_packs(director, &Contents::new())?;
    for content in contents {
        director.back_up(member, &[content])?;
    }
    director.add_disk(USB)?;
    let harm = director.draw(&[Harm::Rot, Harm::Truncation])?;
    packs.iter().try_for_each(|path| director.harm(MAIN, path, harm))?;
    director.run_copy(MAIN, SCRUB)?;
    director.pass(RESCUE_SECS)?;

    let attests = director
        .admin("client list", |it| async move { Ok(it.me.decide(|| it.operator.clients_missing_data()).await?) })?;
    let incomplete = attests.iter().flat_map(|result| &result.attest.lacking);
    let damaged: BTreeSet<SnapshotId> = incomplete.map(|found| found.snapshot).collect();
    // Rot hits the second file, and truncation the third as well.
    let expected = if harm == Harm::Rot { 2 } else { 3 };
    ensure!(damaged.len() == expected, "I24: {} snapshots count as damaged instead of {expected}", damaged.len());

    director.prune()?;
    let whole = director.listed(member)?.into_iter().filter(|id| !damaged.contains(id)).collect();
    director.check_restorable(&whole)?;
    director.visit(USB)?;
    director.restore_from_each(&[MAIN, USB])
}

/// The disk's round cannot copy a pack. The next backup stores its data again, but only in the primary.
fn backup_heals_uncopied_snapshot(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let contents = director.fresh::<1>();
    let first = director.back_up(member, &contents)?;
    let harm = director.draw(&[Harm::Rot, Harm::Loss])?;
    for path in new_data_packs(director, &Contents::new())? {
        director.harm(MAIN, &path, harm)?;
    }
    director.add_disk(USB)?;
    ensure!(director.count_omitted(USB)? > 0, "I25: the round does not report the pack that it could not copy");
    let second = director.back_up(member, &contents)?;
    director.pass(ATTESTATION_SECS)?;
    director.restore(member, first.id)?;
    director.check_copied(&[USB])?;
    director.check_age(USB)?;

    director.visit(USB)?;
    ensure!(director.count_omitted(USB)? == 0, "I16: the round still reports a pack that no snapshot needs");
    ensure!(director.newest_copied(member)? == Some(second.id), "I25: the copied snapshot does not count");
    director.restore_from_each(&[MAIN, USB])
}

/// A pruned pack rots in a copy, and becomes suspect while that copy is the primary. No prune ever lists it again.
fn former_primary_is_promoted_again(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    director.make_garbage(member)?;
    director.add_complete_copy(OFFSITE)?;
    director.prune()?;
    let kept = director.intact(MAIN);
    let mut pruned = director.intact(OFFSITE);
    pruned.retain(|path, _| path.contains("/pack/") && !kept.contains_key(path));
    // The ledger remembers only the packs of the last prune.
    director.make_garbage(member)?;
    director.prune()?;
    director.run_copy(OFFSITE, ROUND)?;
    director.set_outage(MAIN, Some(Outage::Offline));
    director.promote(OFFSITE)?;
    if director.stream.chance(500_000) {
        director.order(PruneAction::Reindex)?;
        director.await_pruning(is_idle)?;
    }
    pruned.keys().try_for_each(|path| director.harm(OFFSITE, path, Harm::Rot))?;
    director.run_copy(OFFSITE, SCRUB)?;
    ensure!(director.count_suspects()? > 0, "I12: a rotten pack is not suspect");

    director.set_outage(MAIN, None);
    director.promote(MAIN)?;
    director.pass(URGENT_ROUND_SECS)?;
    let suspects = director.count_suspects()?;
    ensure!(suspects == 0, "I16: {suspects} pruned packs stay suspect in a primary that never lost them");
    director.conclude_with(&[MAIN, OFFSITE])
}

/// The copy was added before any backup, so its first round has found nothing.
fn first_backup_is_copied_at_once(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    director.add_complete_copy(OFFSITE)?;
    let contents = director.fresh::<1>();
    let first = director.back_up(member, &contents)?;
    director.pass(URGENT_ROUND_SECS)?;
    ensure!(director.newest_copied(member)? == Some(first.id), "I14: a machine's first backup waits for its copy");
    director.check_copied(&[OFFSITE])?;
    director.conclude_with(&[MAIN, OFFSITE])
}
