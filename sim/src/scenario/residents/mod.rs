//! A scenario of agents. An operator changes their configuration repeatedly, while orchestrators and clients crash,
//! hang and are partitioned.
//!
//! Checks: no client ever reverts to an older version (I1). Once faults stop, all reach the newest version, and a
//! further change is pushed to each of them within seconds, without polling.

mod roles;

use std::{collections::BTreeMap, time::Duration};

use anyhow::ensure;
use protocol::{
    record::{Domain, Version},
    token::Token,
};

use super::{
    Scenario,
    stage::{ORCHESTRATORS, Stage},
    swarm::{LAPSES_PASSING, OF_MACHINES, Swarm, millis, nodes},
};
use crate::{
    kernel::{
        fault::{Fault, Node, Plan, Planned, Weather},
        rng::Stream,
    },
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "residents",
    about: "resident clients hear of changes while machines are lost",
    options,
    plan,
    panics: &[],
    play,
};

const CLIENTS: u32 = 3;
const FIRST_CLIENT: u32 = ORCHESTRATORS + 1;
/// The period in which faults start and changes are made.
const FAULTS: std::ops::Range<Duration> = millis(4_000, 40_000);
/// The minimum interval between changes.
const BETWEEN: Duration = Duration::from_secs(3);
/// The time in which a change must reach all clients. It covers a few round trips, a client's pause between long polls,
/// and retransmissions.
const SOON: Duration = Duration::from_secs(5);
/// The quiet period before the last change, which is longer than the idle timeout and than any long poll.
const REST: Duration = Duration::from_secs(100);
const DEADLINE: Duration = Duration::from_secs(600);

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    token: Option<Token>,
    domain: Option<Domain>,
    /// The number of changes requested of the operator.
    wanted: u64,
    /// The number of changes that it has made.
    made: u64,
    /// The highest acknowledged version of the domain's record.
    decided: Version,
    /// The version that each client follows.
    goes_by: BTreeMap<Node, Version>,
}

impl Script {
    fn all_are_up_to_date(&self) -> bool {
        self.goes_by.len() == CLIENTS as usize && self.goes_by.values().all(|version| *version >= self.decided)
    }
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "residents options", 0)), ..Options::default() }
}

fn plan(seed: u64) -> Vec<Planned> {
    let machines = FIRST_CLIENT + CLIENTS;
    let strikes = [nodes(0..ORCHESTRATORS), nodes(FIRST_CLIENT..machines)].concat();
    let swarm = Swarm {
        strikes: &strikes,
        machines,
        times: 1..8,
        during: FAULTS,
        lasts: millis(300, 8_000),
        allowed: OF_MACHINES,
        lapses: LAPSES_PASSING,
    };
    let mut plan = Plan::default();
    swarm.add(&mut plan, &mut Stream::new(seed, "residents plan", 0));
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.orchestrators();
    stage.person("operator", roles::operate);
    for number in 0..CLIENTS {
        stage.person(&format!("r{number}"), roles::reside);
    }
    stage.world.boot_all();
    while stage.world.now() < FAULTS.end {
        stage.script().wanted += 1;
        stage.pass_until(stage.world.now() + BETWEEN)?;
    }
    stage.world.strike(Fault::Calm);
    stage.wait("last change under trouble", |script| script.made == script.wanted)?;
    stage.wait("news for all", Script::all_are_up_to_date)?;

    stage.pass_until(stage.world.now() + REST)?;
    stage.script().wanted += 1;
    stage.wait("change", |script| script.made == script.wanted)?;
    let by = stage.world.now() + SOON;
    let is_news = stage.reach(by, Script::all_are_up_to_date)?;
    ensure!(is_news, "I14: a change did not reach all residents within {SOON:?}: {:?}", stage.script());
    Ok(())
}
