//! Two removable disks that stay away across backups, prunes and weeks, while the primary rots or is lost and refilled.
//! In the end the cluster is rebuilt from one of the three locations.
//!
//! Invariant: faults strike only the primary, and may destroy the only instance of an object. A snapshot that is still
//! whole restores (I24), and one that counts as copied is whole in a copy (I25).

use std::time::Duration;

use anyhow::{Context, ensure};

use super::{
    Director, MAIN, Member, SECOND_USB, Site, USB, cluster_size,
    commands::{ROUND, SCRUB, SWEEP},
    faults::{Contents, Harm},
    found,
};
use crate::{
    history::What,
    kernel::fault::Fault,
    points::sometimes,
    rare,
    scenario::{
        Scenario,
        pruning::directed::{options, plan},
        stage::admin::{THOROUGH, is_idle},
        swarm::nodes,
    },
    world::World,
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "copy-disks",
    about: "two disks rotate and miss prunes, the primary rots or is refilled, and the cluster is rebuilt from any of them",
    options,
    plan,
    panics: &[],
    play,
};

const DISKS: [Site; 2] = [USB, SECOND_USB];

#[derive(Debug, Clone, Copy)]
enum Step {
    Backup,
    Prune,
    /// A disk is plugged in for one round.
    Visit,
    /// A disk is plugged in after weeks, and is swept.
    LateVisit,
    /// A disk is unplugged during its round.
    ShortVisit,
    Damage,
    Refill,
}

const STEPS: &[Step] = &[
    Step::Backup,
    Step::Prune,
    Step::Prune,
    Step::Visit,
    Step::Visit,
    Step::LateVisit,
    Step::ShortVisit,
    Step::Damage,
    Step::Damage,
    Step::Refill,
];
const STEPS_PER_RUN: usize = 7;
/// The number of file contents. With so few, packs become half unused, and backups store lost chunks again.
const CONTENTS: u64 = 5;
/// The longest time for which a disk stays during a short visit, in milliseconds.
const SHORT_VISIT_MS_MAX: u64 = 1_500;
/// The time in which the leader backs up its ledger and finishes the repairs that need no disk, in seconds.
const SETTLING_SECS: u64 = 60;

fn play(world: &mut World) -> anyhow::Result<()> {
    rare::allow_early_drops(world.seed());
    let size = cluster_size(world);
    let (mut director, member) = found(world, &SCENARIO, size)?;
    director.back_up(member, &[0, 1])?;
    if director.stream.chance(250_000) {
        let other = director.join()?;
        director.back_up(other, &[1, 2])?;
    }
    director.add_disk(USB)?;
    director.back_up(member, &[1, 3])?;
    director.add_disk(SECOND_USB)?;
    for _ in 0..STEPS_PER_RUN {
        let step = director.draw(STEPS)?;
        director.stage.world.note(format_args!("step: {step:?}"));
        take_step(&mut director, step).with_context(|| format!("in the step {step:?}"))?;
        director.check_copied(&DISKS)?;
    }
    director.pass(SETTLING_SECS)?;
    DISKS.into_iter().try_for_each(|disk| director.check_age(disk))?;
    let site = director.draw(&[MAIN, USB, SECOND_USB])?;
    rebuild(&mut director, member, site).with_context(|| format!("in the rebuild from {}", site.0))
}

fn take_step(director: &mut Director<'_>, step: Step) -> anyhow::Result<()> {
    let disk = director.draw(&DISKS)?;
    let members = director.members.clone();
    let member = director.draw(&members)?;
    let contents = [director.stream.below(CONTENTS), director.stream.below(CONTENTS)];
    match step {
        Step::Backup => director.back_up(member, &contents).map(drop),
        Step::Prune => prune(director, member, &contents),
        Step::Visit => director.visit(disk),
        Step::LateVisit => {
            director.skip_days(15)?;
            director.visit(disk)?;
            director.plug_in(disk);
            // The sweep may report the snapshots that the primary has lost.
            director.try_run(disk, SWEEP)?;
            director.unplug(disk);
            Ok(())
        }
        Step::ShortVisit => {
            director.plug_in(disk);
            director.request_run(disk, ROUND)?;
            let stay = Duration::from_millis(director.stream.below(SHORT_VISIT_MS_MAX));
            director.stage.pass_until(director.stage.world.now() + stay)?;
            director.unplug(disk);
            Ok(())
        }
        Step::Damage => damage(director, disk),
        Step::Refill => {
            director.roll_back(MAIN, &Contents::new())?;
            director.refill(MAIN)?;
            director.visit(disk)
        }
    }
}

/// Backs up, forgets the member's other snapshots except perhaps one, and prunes. Lost snapshots may stop the prune.
fn prune(director: &mut Director<'_>, member: Member, contents: &[u64]) -> anyhow::Result<()> {
    let older = director.listed(member)?;
    let mut kept = vec![director.back_up(member, contents)?.id];
    if older.len() > 1 {
        kept.push(director.draw(&older)?);
    }
    director.forget_except(member, &kept)?;
    director.try_prune(THOROUGH).map(drop)
}

/// Damages about a quarter of the primary's objects, and has it read. A restore may then need the disk.
fn damage(director: &mut Director<'_>, disk: Site) -> anyhow::Result<()> {
    for path in director.intact(MAIN).keys() {
        if director.stream.chance(250_000) {
            let harm = director.draw(&[Harm::Rot, Harm::Loss])?;
            director.harm(MAIN, path, harm)?;
        }
    }
    director.run_copy(MAIN, SCRUB)?;
    if director.stream.chance(300_000) {
        sometimes("copy-disks: a snapshot is restored from a damaged primary and a disk");
        let whole = director.whole_in(&[disk]);
        director.plug_in(disk);
        director.check_restorable(&whole)?;
        director.unplug(disk);
    }
    Ok(())
}

/// Loses everything but one location. The new cluster must list and restore each kept snapshot that is whole there.
fn rebuild(director: &mut Director<'_>, member: Member, site: Site) -> anyhow::Result<()> {
    director.switch_off()?;
    director.unplug(MAIN);
    director.plug_in(site);
    for node in nodes(director.orchestrators.clone()) {
        director.stage.world.strike(Fault::DiskWipe(node));
    }
    let mut whole = director.whole_in(&[site]);
    for event in director.stage.world.history() {
        if let What::Forget { snapshot } = event.what {
            whole.retain(|id| id.to_string() != snapshot);
        }
    }
    director.rebuild_from(site)?;
    director.await_pruning(is_idle)?;
    director.pass(SETTLING_SECS)?;

    director.check_restorable(&whole)?;
    for member in director.members.clone() {
        for id in director.listed(member)? {
            whole.remove(&id);
        }
    }
    ensure!(whole.is_empty(), "I24: the new cluster does not list the whole snapshots {whole:?}");
    let contents = director.fresh::<1>();
    let made = director.back_up(member, &contents)?;
    director.restore(member, made.id)?;
    director.conclude_with_remains(site)
}
