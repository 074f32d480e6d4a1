//! A scenario of removing an admin during a partition. The admin reaches one orchestrator, and submits harmful records
//! with the highest possible version there, before or after its removal. A client reaches both sides. On some seeds the
//! operator reaches all orchestrators instead, and only one of them holds a revocation that the admin signed.
//!
//! Checks (I1, I2): after healing, all orchestrators hold the same records. The admin's harmful records have no effect
//! despite their versions, and its legitimate ones remain in force. The client trusts the remaining admin, backs up and
//! restores. No orchestrator accepts further records from the removed admin.

mod roles;

use std::time::Duration;

use anyhow::Context;
use protocol::{ids::ClientId, record::Domain};

use super::{
    Scenario,
    stage::{ORCHESTRATORS, Stage, tree},
    swarm::{LAPSES_PASSING, Swarm, Trouble, millis, nodes},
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
    name: "removals",
    about: "an admin is removed during a partition, and goes on signing",
    options,
    plan,
    panics: &[],
    play,
};

const DEADLINE: Duration = Duration::from_secs(300);
/// The period in which faults start. The cluster exists by its start, and the partition lasts at least to its end.
const FAULTS: std::ops::Range<Duration> = millis(8_000, 24_000);
/// The probability that the removal does not wait for the admin's harmful records.
const AT_ONCE_PPM: u32 = 400_000;

/// The probability that the operator still reaches all orchestrators during the partition.
const BETWEEN_THEM_PPM: u32 = 250_000;
/// The time after which the orchestrators report one that is cut off as offline.
const OFFLINE_NOTICED: Duration = Duration::from_secs(4);
/// A delay that outlasts the operator's wait for an offline orchestrator, but not the timeout of a dial.
const SLOW_ANSWER_MS: u64 = 700;

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    /// The seed of the key that is to be removed, once it is an admin's.
    leaves: Option<[u8; 32]>,
    /// The client's token, and its unaltered domain.
    token: Option<(String, Domain)>,
    /// Whether the admin has done honest work.
    worked: bool,
    /// The client, once it has joined.
    client: Option<ClientId>,
    /// The orchestrator that the admin reaches, once they are split.
    alone: Option<u32>,
    /// Whether the operator also reaches that orchestrator.
    is_reached: bool,
    /// Whether the removal starts without waiting for `said`.
    at_once: bool,
    /// Whether the admin has submitted its first record to the isolated orchestrator.
    said: bool,
    /// Whether the client has finished refreshing its records during the partition.
    listened: bool,
    /// Whether the admin was removed.
    removed: bool,
    /// Whether the partition has healed.
    healed: bool,
    /// Whether the operator has seen them agree.
    agreed: bool,
    /// Whether all orchestrators have refused the removed admin.
    refused: bool,
    /// Whether the faults that precede the removal have begun.
    may_remove: bool,
    /// Whether the client has backed up, and restored.
    restored: bool,
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "removals options", 0)), ..Options::default() }
}

/// Draws whether the operator still reaches all orchestrators during the partition.
fn is_between_them(stream: &mut Stream) -> bool {
    stream.chance(BETWEEN_THEM_PPM)
}

/// Orchestrators fail temporarily. No links are cut, because healing them would also heal the partition.
fn plan(seed: u64) -> Vec<Planned> {
    use Trouble as T;
    if is_between_them(&mut Stream::new(seed, "scenario removals split", 0)) {
        // No faults: only one orchestrator holds the revocation, so it must be up during the removal.
        return Vec::new();
    }
    let mut plan = Plan::default();
    let orchestrators = nodes(0..ORCHESTRATORS);
    let swarm = Swarm {
        strikes: &orchestrators,
        machines: ORCHESTRATORS + 3,
        times: 0..4,
        during: FAULTS,
        lasts: millis(300, 4_000),
        allowed: &[T::Killed, T::Unpowered, T::UnpoweredAt, T::Paused],
        lapses: LAPSES_PASSING,
    };
    swarm.add(&mut plan, &mut Stream::new(seed, "removals plan", 0));
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.fatal_errors(|_| true);
    stage.orchestrators();
    let operator = stage.person("operator", roles::operate);
    let admin = stage.person("admin", roles::leave);
    let client = stage.person("client", roles::stay);
    tree::plant_little(&stage.world.files(client).context("a client has files")?, "kept whoever leaves")?;
    let is_reached = is_between_them(&mut stage.world.stream("removals split"));
    stage.script().is_reached = is_reached;
    stage.prune_in_background()?;
    stage.world.boot_all();

    stage.wait("cluster with a client", |script| script.worked && script.client.is_some())?;
    let mut stream = stage.world.stream("removals");
    let alone = stream.below(u64::from(ORCHESTRATORS)) as u32;
    let at_once = stream.chance(AT_ONCE_PPM) && !is_reached;
    let others = nodes(0..ORCHESTRATORS).into_iter().filter(|node| node.0 != alone);
    let others = others.chain((!is_reached).then_some(operator));
    for (one, other) in others.flat_map(|other| [(Node(alone), other), (admin, other)]) {
        stage.world.strike(Fault::Cut { from: one, to: other });
        stage.world.strike(Fault::Cut { from: other, to: one });
    }
    {
        let mut script = stage.script();
        script.alone = Some(alone);
        script.at_once = at_once;
    }
    if is_reached {
        // The others report that orchestrator as offline, and it is slow to answer the operator.
        stage.wait("a revocation", |script| script.said)?;
        stage.pass_until(stage.world.now() + OFFLINE_NOTICED)?;
        stage.world.strike(Fault::Pause { node: Node(alone), for_ms: SLOW_ANSWER_MS });
    }
    stage.script().may_remove = true;
    stage.wait("removal of an admin", |script| script.said && script.listened && script.removed)?;
    stage.pass_until(FAULTS.end)?;
    stage.world.strike(Fault::Calm);
    stage.script().healed = true;
    stage.wait("agreement", |script| script.agreed && script.refused)?;
    stage.wait("backup", |script| script.restored)
}
