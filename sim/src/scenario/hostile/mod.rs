//! A scenario of hostile peers. Unauthenticated peers flood an orchestrator, and on some seeds stall all orchestrators
//! with unfinished handshakes. Another orchestrator is compromised, and sends invalid messages to the others.
//!
//! Checks: adoption needs the node's code. Unauthenticated peers stay within their connection limit, and a client
//! enrolls during the flood. The honest orchestrators keep committing, even after their gossip tasks panic. After the
//! attack all hold the same records (I2), including one that restarts after votes were forged in its name. The client
//! backs up and restores despite the forged storage credential.

mod attack;
mod roles;

use std::time::Duration;

use anyhow::{Context, ensure};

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
    points::sometimes,
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "hostile",
    about: "strangers flood an orchestrator, and one is taken over",
    options,
    plan,
    panics: &[PANIC],
    play,
};

/// The compromised orchestrator. It is the last, because the flood targets the first.
const TAKEN: Node = Node(ORCHESTRATORS - 1);
const DEADLINE: Duration = Duration::from_secs(240);
/// The probability that all orchestrators get a handshake flood.
const BESIEGED_PPM: u32 = 300_000;
/// The duration of the handshake flood.
const SIEGE: Duration = Duration::from_secs(30);
/// The time after which the flood occupies all handshake slots that it can.
const SIEGE_STANDS: Duration = Duration::from_secs(2);
/// Part of chitchat's panic message for the malformed gossip.
const PANIC: &str = "node_delta.max_version >= self.max_version";

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    /// Whether the attacker has tried to adopt the orchestrators.
    tried: bool,
    /// The token, once it was made.
    token: Option<String>,
    /// Whether the unauthenticated peers are connected.
    flooded: bool,
    /// Whether the client may try to join.
    open: bool,
    /// Whether the client has joined.
    joined: bool,
    /// Whether the third orchestrator is compromised.
    taken_over: bool,
    /// Whether it has finished its attack.
    attacked: bool,
    /// Whether the cluster has committed changes since the attack.
    decided: bool,
    /// Whether all orchestrators hold the same records again.
    agreed: bool,
    /// Whether the client has backed up, and restored.
    restored: bool,
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "hostile options", 0)), ..Options::default() }
}

/// Only clock and storage faults. Crashes and partitions would distort the count of rejected connections.
fn plan(seed: u64) -> Vec<Planned> {
    let mut plan = Plan::default();
    let orchestrators = nodes(0..ORCHESTRATORS);
    let swarm = Swarm {
        strikes: &orchestrators,
        machines: ORCHESTRATORS + 3,
        times: 0..4,
        during: millis(2_000, 30_000),
        lasts: millis(1_000, 10_000),
        allowed: &[Trouble::ClockStepped, Trouble::ClockDrifts, Trouble::StorageLapses],
        lapses: LAPSES_PASSING,
    };
    swarm.add(&mut plan, &mut Stream::new(seed, "hostile plan", 0));
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.fatal_errors(|_| true);
    for _ in 0..ORCHESTRATORS {
        stage.orchestrator(roles::orchestrate);
    }
    stage.person("operator", roles::operate);
    stage.person("strangers", roles::flood);
    let client = stage.person("client", roles::join);
    tree::plant_little(&stage.world.files(client).context("a client has files")?, "kept from a thief")?;
    stage.prune_in_background()?;
    stage.world.boot_all();

    stage.wait("token", |script| script.token.is_some())?;
    if stage.world.stream("siege").chance(BESIEGED_PPM) {
        let over = stage.world.now() + SIEGE;
        for node in nodes(0..ORCHESTRATORS) {
            stage.world.strike(Fault::Siege { node, for_ms: SIEGE.as_millis() as u64 });
        }
        stage.pass_until(over - SIEGE + SIEGE_STANDS)?;
        stage.script().open = true;
        ensure!(stage.reach(over, |script| script.joined)?, "I14: strangers who begin handshakes keep a client out");
        sometimes("hostile: a client joins while all orchestrators are besieged");
    }
    stage.script().open = true;
    stage.wait("client that joins", |script| script.joined)?;
    ensure!(stage.world.panics().is_empty(), "a panic: {:?}", stage.world.panics());
    stage.script().taken_over = true;
    stage.restart(TAKEN);
    stage.wait("attack", |script| script.attacked)?;
    stage.wait("decision after the attack", |script| script.decided)?;
    ensure!(!stage.world.panics().is_empty(), "the gossip tasks did not die: the attack is too weak to show anything");
    stage.script().taken_over = false;
    stage.restart(TAKEN);
    // Restart a victim, to check that neither the forged votes nor the forged credential take effect at boot.
    stage.restart(Node(0));
    stage.wait("agreement", |script| script.agreed)?;
    stage.wait("backup", |script| script.restored)
}
