//! Backups, prunes, runs, promotions, crashes and storage faults in a random order. Prunes and runs are only requested,
//! so they overlap with the steps that follow.
//!
//! Invariant: a fault damages only objects that another location has intact. No snapshot may therefore be lost, and in
//! the end each location alone restores all of them (I21, I22).

use std::time::Duration;

use protocol::replicated::PruneAction;

use super::{
    Director, MAIN, OFFSITE, Site, USB, cluster_size,
    commands::{ROUND, SCRUB, SWEEP},
    faults::{Contents, Harm},
    found,
};
use crate::{
    env::store::Outage,
    kernel::fault::{Fault, Lapse, Moment},
    rare,
    scenario::{
        Scenario,
        pruning::directed::{options, plan},
        stage::admin::THOROUGH,
        swarm::nodes,
    },
    world::World,
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "copies",
    about: "a storage is copied during random backups, prunes, promotions, crashes and damage on either side",
    options,
    plan,
    panics: &[],
    play,
};

#[derive(Debug, Clone, Copy)]
enum Step {
    Backup,
    Prune,
    Run,
    /// A sweep, when the delay of all earlier prunes has passed.
    LateSweep,
    Promotion,
    Damage,
    Outage,
    Lapses,
    Crash,
}

/// The steps that every run draws from.
const WORK: &[Step] = &[Step::Backup, Step::Prune, Step::Prune, Step::Run, Step::Run, Step::LateSweep];
/// The steps of which each seed enables some, so that one kind cannot always mask another.
const TROUBLES: &[Step] = &[Step::Promotion, Step::Damage, Step::Damage, Step::Outage, Step::Lapses, Step::Crash];
const STEPS_PER_RUN: usize = 9;
/// The longest pause between two steps, in milliseconds.
const PAUSE_MS_MAX: u64 = 2_000;
/// The number of file contents. With so few, backups reuse chunks that prunes are deleting.
const CONTENTS: u64 = 5;

fn play(world: &mut World) -> anyhow::Result<()> {
    rare::allow_early_drops(world.seed());
    let size = cluster_size(world);
    let (mut director, member) = found(world, &SCENARIO, size)?;
    director.back_up(member, &[0, 1])?;
    if director.stream.chance(250_000) {
        let other = director.join()?;
        director.back_up(other, &[1, 2])?;
    }
    let mut sites = vec![MAIN, OFFSITE];
    if director.stream.chance(250_000) {
        sites.push(USB);
    }
    sites[1..].iter().try_for_each(|site| director.add_copy(*site))?;
    let mut steps = WORK.to_vec();
    steps.extend(TROUBLES.iter().filter(|_| director.stream.chance(600_000)));
    for _ in 0..STEPS_PER_RUN {
        let pause = Duration::from_millis(director.stream.below(PAUSE_MS_MAX));
        director.stage.pass_until(director.stage.world.now() + pause)?;
        let step = director.draw(&steps)?;
        director.stage.world.note(format_args!("step: {step:?}"));
        take_step(&mut director, step, &mut sites)?;
    }
    sites[1..].iter().try_for_each(|site| director.check_status(*site))?;
    director.conclude_with(&sites)
}

/// The primary is always the first of `sites`.
fn take_step(director: &mut Director<'_>, step: Step, sites: &mut [Site]) -> anyhow::Result<()> {
    let position = 1 + director.stream.below(sites.len() as u64 - 1) as usize;
    let copy = sites[position];
    let members = director.members.clone();
    let member = director.draw(&members)?;
    let node = director.draw(&nodes(director.orchestrators.clone()))?;
    let contents = [director.stream.below(CONTENTS), director.stream.below(CONTENTS)];
    match step {
        Step::Backup => _ = director.back_up(member, &contents)?,
        Step::Prune => {
            let newest = director.back_up(member, &contents)?;
            director.forget_except(member, &[newest.id])?;
            director.order(PruneAction::Run(THOROUGH))?;
        }
        Step::Run => {
            let (site, request) = director.draw(&[(copy, ROUND), (copy, SWEEP), (copy, SCRUB), (sites[0], SCRUB)])?;
            director.request_run(site, request)?;
            director.risk_trouble();
        }
        Step::LateSweep => {
            director.skip_days(15)?;
            director.request_run(copy, SWEEP)?;
        }
        Step::Promotion => {
            director.set_outage(copy, None);
            director.promote(copy)?;
            sites.swap(0, position);
        }
        Step::Damage => damage(director, sites)?,
        Step::Outage => {
            let outage = director.draw(&[Some(Outage::Offline), Some(Outage::Full), None])?;
            director.set_outage(copy, outage);
        }
        Step::Lapses => {
            let lapse = director.draw(&[Lapse::Busy, Lapse::InternalAfter, Lapse::LostAnswer, Lapse::Corrupt])?;
            director.request_run(copy, ROUND)?;
            let at = director.stage.world.now() + Duration::from_millis(director.stream.below(500));
            director.stage.world.schedule(at, Fault::StorageLapse { node: Some(node), method: None, lapse, times: 2 });
        }
        Step::Crash => {
            director.request_run(copy, ROUND)?;
            let moment = Moment::AfterStorageRequest;
            let count = 1 + director.stream.below(40) as u32;
            director.stage.world.strike(Fault::PowerLossAt { node, moment, count, down_ms: 500 });
        }
    }
    Ok(())
}

/// Damages about a third of those objects in one location that another has intact.
fn damage(director: &mut Director<'_>, sites: &[Site]) -> anyhow::Result<()> {
    let site = director.draw(sites)?;
    let elsewhere: Contents = sites.iter().filter(|it| **it != site).flat_map(|it| director.intact(*it)).collect();
    for path in director.intact(site).keys().filter(|path| elsewhere.contains_key(*path)) {
        if director.stream.chance(330_000) {
            let harm = director.draw(&[Harm::Rot, Harm::Truncation, Harm::Loss])?;
            director.harm(site, path, harm)?;
        }
    }
    Ok(())
}
