//! A scenario of concurrent enrollment. Clients race for a token with too few uses, while orchestrators crash, lose
//! power, are partitioned, hang and run out of disk space.
//!
//! Checks: exactly as many clients enroll as the token has uses (I4), each gets its secrets, and the rest are refused.
//! The first lease and all acknowledged enrollments survive a power loss of all orchestrators (I3). In the end all
//! orchestrators hold the same records (I2) and have erased the enrollment secret (I5). A revoked client and a removed
//! admin are disconnected within two seconds and stay out. On some seeds an expired token is tried, and is refused.

mod roles;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context, ensure};
use protocol::{ids::ClientId, replicated::Lease, token::Token};
use redb::{ReadableDatabase, TableDefinition};

use super::{
    Scenario,
    stage::{ORCHESTRATORS, Stage},
    swarm::{LAPSES_PASSING, OF_MACHINES, Swarm, Trouble, millis, nodes},
};
use crate::{
    kernel::{
        fault::{Fault, Moment, Node, Plan, Planned, Weather},
        rng::Stream,
    },
    points::sometimes,
    world::{Options, World, open_durable},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "joins",
    about: "clients race for a token, all power is lost, one is revoked",
    options,
    plan,
    panics: &[],
    play,
};

/// The number of clients that try to enroll, and the token's number of uses.
const CLIENTS: u32 = 4;
const USES: u32 = 2;
const FIRST_CLIENT: u32 = ORCHESTRATORS + 1;
/// The probability that a machine tries an expired token.
const TARDY_PPM: u32 = 250_000;
/// That token's lifetime, and the delay before it is tried. The gap allows for clocks that are minutes off.
const BRIEF_SECS: u64 = 60;
const TARDY_SECS: u64 = 400;
/// The period in which faults start, while clients enroll.
const FAULTS: std::ops::Range<Duration> = millis(2_500, 9_000);
const DEADLINE: Duration = Duration::from_secs(240);
const DEADLINE_TARDY: Duration = Duration::from_secs(600);
/// The orchestrator that is stopped and started again in the end.
const RESTARTS: Node = Node(0);
/// The duration of the power loss of all orchestrators.
const BLACKOUT: Duration = Duration::from_millis(700);
/// The time allowed for erasing unneeded enrollment secrets, which orchestrators check for about once a second.
const ERASED: Duration = Duration::from_secs(5);
/// The time within which a revocation must close live connections.
const CUT: Duration = Duration::from_secs(2);

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    /// The token, once it was made.
    token: Option<String>,
    /// The clients whose enrollment was acknowledged, with their machines.
    joined: BTreeMap<ClientId, Node>,
    /// The machines whose enrollment was refused.
    refused: BTreeSet<Node>,
    /// The first lease that was acknowledged.
    leased: Option<Lease>,
    /// Whether the orchestrators have lost power, and have it again.
    blackout_over: bool,
    /// The machines that were refused or have used their lease.
    done: BTreeSet<Node>,
    /// Set when the faults are over.
    calm: bool,
    /// Whether one orchestrator has been stopped and started again in one process.
    restarted: bool,
    /// The machines that are currently redeeming the token.
    redeeming: BTreeSet<Node>,
    /// The clients that hold connections to all orchestrators and wait for the revocation.
    connected: BTreeSet<ClientId>,
    /// The client that was revoked.
    revoked: Option<ClientId>,
    /// Whether its connections have ended.
    cut: bool,
    /// Whether it was refused when it came back.
    stays_out: bool,
    /// Whether the operator's final checks have passed.
    agreed: bool,
    /// Whether this run tries an expired token.
    has_tardy: bool,
    /// The short-lived token.
    brief: Option<String>,
    /// Whether the expired token was refused.
    tardy_refused: bool,
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "joins options", 0)), ..Options::default() }
}

/// Orchestrators fail, possibly several at a time, and clients lose power.
fn plan(seed: u64) -> Vec<Planned> {
    let mut stream = Stream::new(seed, "joins plan", 0);
    let mut plan = Plan::default();
    let orchestrators = nodes(0..ORCHESTRATORS);
    let swarm = Swarm {
        strikes: &orchestrators,
        machines: FIRST_CLIENT + CLIENTS,
        times: 1..6,
        during: FAULTS,
        lasts: millis(300, 5_000),
        allowed: &[OF_MACHINES, &[Trouble::DiskFull]].concat(),
        lapses: LAPSES_PASSING,
    };
    swarm.add(&mut plan, &mut stream);
    if stream.chance(500_000) {
        let at = Plan::moment(&mut stream, FAULTS.start, FAULTS.end);
        let client = Node(FIRST_CLIENT + stream.below(u64::from(CLIENTS)) as u32);
        plan.outage(at, client, Duration::from_secs(1));
    }
    // Targeted fault: a client loses power just as it saves its keys or its enrollment.
    if stream.chance(700_000) {
        let client = Node(FIRST_CLIENT + stream.below(u64::from(CLIENTS)) as u32);
        let moment = if stream.chance(500_000) { Moment::BeforeSync } else { Moment::AfterSync };
        // The three syncs save its keys, enrollment and domain secrets. With the long downtime, all others may have
        // finished with the token before it returns.
        let count = [1, 2, 3, 3][stream.below(4) as usize];
        let down_ms = if stream.chance(500_000) { 800 } else { 12_000 };
        plan.at(Duration::ZERO, Fault::PowerLossAt { node: client, moment, count, down_ms });
    } else {
        // Every client loses its power before its first sync, so those that win the race are certainly among them.
        for node in nodes(FIRST_CLIENT..FIRST_CLIENT + CLIENTS) {
            plan.at(Duration::ZERO, Fault::PowerLossAt { node, moment: Moment::BeforeSync, count: 1, down_ms: 800 });
        }
    }
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let has_tardy = world.stream("tardy").chance(TARDY_PPM);
    let deadline = if has_tardy { DEADLINE_TARDY } else { DEADLINE };
    let mut stage = Stage::<Script>::set(world, &SCENARIO, deadline);
    stage.script().has_tardy = has_tardy;
    // An orchestrator may fail to start while its disk is full.
    stage.fatal_errors(|error| error.contains(roles::AGAIN));
    for _ in 0..ORCHESTRATORS {
        stage.orchestrator(roles::orchestrate);
    }
    stage.person("operator", roles::operate);
    for number in 0..CLIENTS {
        stage.person(&format!("c{number}"), roles::join);
    }
    if has_tardy {
        stage.person("tardy", roles::come_late);
    }
    stage.world.boot_all();

    let are_uses_lost = |script: &Script| script.refused.len() > (CLIENTS - USES) as usize;
    stage.wait("lease", |script| script.leased.is_some() || are_uses_lost(script))?;
    ensure!(!are_uses_lost(&stage.script()), "I4: a use of the token was spent on keys that no client has");
    // Cut all power right after an acknowledgement, which random faults would rarely do.
    if !stage.script().redeeming.is_empty() {
        sometimes("joins: all power is lost in the middle of a redemption");
    }
    for node in nodes(0..ORCHESTRATORS) {
        stage.world.strike(Fault::PowerLoss(node));
        stage.world.schedule(stage.world.now() + BLACKOUT, Fault::Boot(node));
    }
    stage.world.run_for(BLACKOUT);
    stage.script().blackout_over = true;
    let are_answered = stage.reach(DEADLINE, |script| script.done.len() == CLIENTS as usize)?;
    ensure!(are_answered, "I14: somebody with a token is neither let in nor turned away: {:?}", stage.script());
    stage.pass_until(FAULTS.end)?;
    stage.world.strike(Fault::Calm);
    stage.script().calm = true;

    stage.wait("revocation", |script| script.revoked.is_some())?;
    let by = stage.world.now() + CUT;
    let is_cut = stage.reach(by, |script| script.cut)?;
    // Let the revoked client keep calling, to detect any orchestrator that still serves it.
    stage.pass_until(by + CUT)?;
    ensure!(is_cut, "I17: a client that was revoked was still connected after {CUT:?}");
    stage.wait("agreement", |script| script.agreed && script.stays_out)?;
    stage.pass_until(stage.world.now() + ERASED)?;
    check(stage.world, &stage.script())?;
    stage.wait("refusal of an old token", |script| script.tardy_refused == has_tardy)
}

fn check(world: &World, script: &Script) -> anyhow::Result<()> {
    ensure!(script.joined.len() == USES as usize, "{} clients joined with a token of {USES} uses", script.joined.len());
    let refused = script.refused.len();
    ensure!(refused == (CLIENTS - USES) as usize, "{refused} of {CLIENTS} clients were refused");
    const RELEASES: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("releases");
    let token: Token = script.token.as_ref().context("the token was made")?.parse()?;
    for node in nodes(0..ORCHESTRATORS) {
        let disk = world.disk(node).context("an orchestrator has a disk")?;
        let vault = open_durable(disk, "vault")?.with_context(|| format!("{node} has no vault"))?;
        // Check only this token: a creation that failed on a full disk may have left a secret, which decrypts nothing.
        let is_left = vault.begin_read()?.open_table(RELEASES)?.get(&token.id().0)?.is_some();
        ensure!(!is_left, "I5: {node} keeps a release value that nobody needs");
    }
    Ok(())
}
