//! The basic scenario, with three orchestrators, an operator and a client. The client enrolls, backs up a changing tree
//! several times while an orchestrator fails, and restores.
//!
//! Checks: every acknowledged backup restores byte for byte, the operator and the client finish despite the failure,
//! and the storage holds no file name or content in plaintext.

mod roles;

use std::time::Duration;

use anyhow::{Context, ensure};

use super::{
    Scenario,
    stage::{ORCHESTRATORS, Stage, tree},
    swarm::{LAPSES_PASSING, OF_STORAGE, Swarm, Trouble, millis, nodes},
};
use crate::{
    kernel::{
        fault::{Fault, Lapse, Method, Node, Plan, Planned, Weather},
        rng::Stream,
    },
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "cluster",
    about: "join, back up with an orchestrator lost on the way, back up again, restore",
    options,
    plan,
    panics: &[],
    play,
};

const CLIENT: Node = Node(ORCHESTRATORS + 1);
/// Backups, failovers and elections take seconds of simulated time, so a run that takes this long is stuck.
const DEADLINE: Duration = Duration::from_secs(300);
/// The period in which faults start, during enrollment and the backups.
const FAULTS: std::ops::Range<Duration> = millis(500, 11_000);

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    /// The enrollment token, once the operator has created it.
    token: Option<String>,
    /// Set once the client has restored, and a second enrollment with its token was refused.
    refused: bool,
}

fn options(seed: u64) -> Options {
    let weather = Weather::drawn(&mut Stream::new(seed, "cluster options", 0));
    Options { weather, storage_ms: 40..400, ..Options::default() }
}

/// One orchestrator fails once. Some seeds add storage faults.
fn plan(seed: u64) -> Vec<Planned> {
    let mut stream = Stream::new(seed, "cluster plan", 0);
    let mut plan = Plan::default();
    let orchestrators = nodes(0..ORCHESTRATORS);
    let kinds = [Trouble::Killed, Trouble::Unpowered, Trouble::UnpoweredAt, Trouble::CutOff, Trouble::Paused];
    let lost = Swarm {
        strikes: &orchestrators,
        machines: ORCHESTRATORS + 2,
        times: 1..2,
        during: FAULTS,
        lasts: millis(4_000, 20_000),
        allowed: &kinds,
        lapses: LAPSES_PASSING,
    };
    lost.add(&mut plan, &mut stream);
    let storage = Swarm { times: 0..2, lasts: millis(500, 4_000), allowed: OF_STORAGE, ..lost };
    storage.add(&mut plan, &mut stream);
    // Targeted fault: one upload or its response is lost, or the storage falsely reports that the object exists.
    if stream.chance(300_000) {
        let kinds = [Lapse::LostRequest, Lapse::LostAnswer, Lapse::Exists];
        let lapse = stream.choose(&kinds).copied().unwrap_or(Lapse::LostRequest);
        let at = Plan::moment(&mut stream, FAULTS.start, FAULTS.end);
        let node = Some(CLIENT);
        let method = Some(Method::Put);
        plan.at(at, Fault::StorageLapse { node, method, lapse, times: 1 });
    }
    // Targeted fault: orchestrators issue false tickets throughout the backups.
    if stream.chance(150_000) {
        plan.at(FAULTS.start, Fault::TicketsMislead).at(FAULTS.end, Fault::TicketsServe);
    }
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.orchestrators();
    stage.person("operator", roles::operate);
    let client = stage.person("client", roles::back_up);
    let files = stage.world.files(client).context("the client has files")?;
    tree::plant(&files, &mut stage.world.stream("tree"))?;
    stage.prune_in_background()?;
    stage.world.boot_all();
    stage.wait("second enrollment that is refused", |script| script.refused)?;
    tree::compare_restored(&files)?;
    check_storage(stage.world)
}

/// I5, I10: no file name or content is readable in the storage.
fn check_storage(world: &World) -> anyhow::Result<()> {
    for target in world.store().objects().into_keys() {
        let object = world.store().object(&target).unwrap_or_default();
        for marked in [tree::MARKED_NAME, tree::MARKED_CONTENT] {
            let found = object.windows(marked.len()).any(|window| window == marked.as_bytes());
            ensure!(!found, "{marked:?} stands in {target} in the clear");
            ensure!(!target.contains(marked), "{marked:?} stands in the name {target}");
        }
    }
    Ok(())
}
