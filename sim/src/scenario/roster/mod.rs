//! A scenario of membership changes. A fourth orchestrator joins, one loses its disk and is removed, and that machine
//! then replaces another as a new node. Meanwhile orchestrators and the operator crash, hang and are partitioned. The
//! operator repeats any interrupted command.
//!
//! Checks: no enrollment is lost (I3), and all members end with the same records and log (I2). While one orchestrator
//! is down, a client enrolls with a token from before the changes and gets tickets from each of the others. A client
//! that was offline throughout finds the cluster again.

mod roles;

use std::time::Duration;

use protocol::ids::ClientId;

use super::{
    Scenario,
    stage::{
        ORCHESTRATORS, Stage,
        founding::{self, Home},
    },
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
    name: "roster",
    about: "orchestrators join, are lost, removed and replaced, with faults on the way",
    options,
    plan,
    panics: &[],
    play,
};

/// The number of orchestrator machines. The cluster starts with all but the last.
const MACHINES: u32 = ORCHESTRATORS + 1;
const OPERATOR: Node = Node(MACHINES);
/// One client enrolls before the changes, and one after them.
const CLIENTS: u32 = 2;
/// The orchestrator that loses its disk.
const LOST: Node = Node(0);
/// The orchestrator that `LOST` replaces when it returns.
const REPLACED: Node = Node(1);
/// The orchestrator that is down when the late client enrolls.
const DOWN: Node = Node(2);
/// The period in which faults start, while the roster changes.
const FAULTS: std::ops::Range<Duration> = millis(10_000, 34_000);
/// The downtime of a second orchestrator that fails together with `LOST`.
const AWAY: Duration = Duration::from_secs(5);
const DEADLINE: Duration = Duration::from_secs(400);

/// The operator's current step, which it repeats after an interruption.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// The cluster is being created.
    #[default]
    Founding,
    /// The fourth orchestrator joins.
    Adding,
    /// `LOST` is removed.
    Removing,
    /// `LOST` returns with an empty disk, and replaces `REPLACED`.
    Replacing,
    /// The last client joins.
    Joining,
    /// The final checks have passed.
    Checked,
}

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    step: Step,
    /// The operator's home directory, which survives its reboots.
    home: Option<Home>,
    /// The token, once it was made.
    token: Option<String>,
    /// The clients whose enrollment was acknowledged.
    joined: Vec<ClientId>,
    /// Whether the offline client has reconnected.
    is_back: bool,
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "roster options", 0)), ..Options::default() }
}

/// Faults are short, because a membership change may legitimately wait for offline nodes.
fn plan(seed: u64) -> Vec<Planned> {
    // Spare `LOST`, because `play` controls when it boots.
    let mut plan = Plan::default();
    let strikes = nodes(LOST.0 + 1..OPERATOR.0 + 1);
    let swarm = Swarm {
        strikes: &strikes,
        machines: OPERATOR.0 + 1 + CLIENTS,
        times: 2..6,
        during: FAULTS,
        lasts: millis(300, 4_000),
        allowed: OF_MACHINES,
        lapses: LAPSES_PASSING,
    };
    swarm.add(&mut plan, &mut Stream::new(seed, "roster plan", 0));
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    for _ in 0..MACHINES {
        stage.orchestrator(founding::orchestrate);
    }
    stage.person("operator", roles::operate);
    stage.person("early", roles::go_away);
    stage.person("late", roles::come_late);
    stage.world.boot_all();

    stage.wait("fourth orchestrator", |script| script.step == Step::Removing)?;
    stage.world.strike(Fault::Kill(LOST));
    stage.world.strike(Fault::DiskWipe(LOST));
    // Take down a second orchestrator at the same time, so that there is no quorum. Random faults rarely do this.
    if stage.world.stream("roster").chance(500_000) {
        stage.world.strike(Fault::PowerLoss(REPLACED));
        stage.world.schedule(stage.world.now() + AWAY, Fault::Boot(REPLACED));
    }
    stage.wait("removal", |script| script.step == Step::Replacing)?;
    stage.world.strike(Fault::Boot(LOST));
    stage.wait("replacement", |script| script.step == Step::Joining)?;
    stage.world.strike(Fault::Calm);
    stage.world.strike(Fault::Kill(DOWN));
    stage.wait("late client", |script| script.joined.len() == CLIENTS as usize)?;
    stage.wait("client that was away", |script| script.is_back)?;
    stage.world.strike(Fault::Boot(DOWN));
    stage.wait("agreement", |script| script.step == Step::Checked)
}
