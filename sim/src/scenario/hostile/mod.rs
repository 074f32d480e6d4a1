//! A scenario of hostile peers. Unauthenticated peers flood an orchestrator, and on some seeds stall all orchestrators
//! with handshakes that never end. Another orchestrator is compromised, and sends the others every kind of invalid
//! message.
//!
//! What must hold: nobody adopts a node without its code; strangers take no more than their share, and a client with a token
//! joins meanwhile; the orchestrators that were not taken over go on deciding, also
//! after their gossip died of what it was fed; once the third is itself again, all
//! hold the same records (I2), also one that starts again, of whom it has made promises up; and the client, whose
//! storage it has given another credential, backs up and restores.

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

/// The orchestrator that is taken over: the flood strikes the first.
const TAKEN: Node = Node(ORCHESTRATORS - 1);
const DEADLINE: Duration = Duration::from_secs(240);
/// On how many of a million seeds all orchestrators are besieged.
const BESIEGED_PPM: u32 = 300_000;
/// For how long.
const SIEGE: Duration = Duration::from_secs(30);
/// After how long all places are taken that can be.
const SIEGE_STANDS: Duration = Duration::from_secs(2);
/// Part of what gossip says when it dies of the message that it is fed here.
const PANIC: &str = "node_delta.max_version >= self.max_version";

/// What the machines tell each other.
#[derive(Debug, Default)]
struct Script {
    /// Whether a stranger has tried to adopt the orchestrators.
    tried: bool,
    /// The token, once it was made.
    token: Option<String>,
    /// Whether the strangers stand at the door.
    flooded: bool,
    /// Whether the client may try to join.
    open: bool,
    /// Whether the client has joined.
    joined: bool,
    /// Whether the third orchestrator is someone else's.
    taken_over: bool,
    /// Whether that one has done its worst.
    attacked: bool,
    /// Whether decisions were made afterwards.
    decided: bool,
    /// Whether all orchestrators hold the same records again.
    agreed: bool,
    /// Whether the client has backed up, and restored.
    restored: bool,
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "hostile options", 0)), ..Options::default() }
}

/// Nobody is lost, as it is counted who is turned away; but clocks are wrong, and the
/// storage answers badly.
fn plan(seed: u64) -> Vec<Planned> {
    let (mut plan, orchestrators) = (Plan::default(), nodes(0..ORCHESTRATORS));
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
    stage.unforgiven(|_| true);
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
    // What it was told of this one, and what this one was told of the storage, has to be true.
    stage.restart(Node(0));
    stage.wait("agreement", |script| script.agreed)?;
    stage.wait("backup", |script| script.restored)
}
