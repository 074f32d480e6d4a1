//! A scenario of fleet management. Agents follow schedules and orders, and two admins change policies concurrently,
//! while machines crash, hang and are partitioned. Then one client falsely reports backups. The leader either dies just
//! before it sends the alert, or falsely claims to have sent it. On some seeds the other orchestrators then fail.
//!
//! Checks: the policies contain every acknowledged change and no refused one (I3). No order runs twice, and no client
//! follows an incomplete set of policies (I1). Once faults stop, scheduled backups continue (I14) and restore (I15).
//! The missed backup raises an alert, and its resolution is delivered too. On some seeds, `jobs` follows.

mod jobs;
mod roles;
mod seams;
mod week;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use protocol::ids::ClientId;

pub use self::week::WEEK;
use super::{
    Scenario,
    stage::{ORCHESTRATORS, Redacted, Stage, founding::Home, tree},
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
    name: "fleet",
    about: "schedules, orders and changes of the policies under trouble; then an alert that its sender does not survive, or keeps back",
    options,
    plan,
    panics: &[],
    play,
};

/// Two admins come after the orchestrators, and then the clients.
const FIRST_CLIENT: u32 = ORCHESTRATORS + 2;
/// Backs up by a schedule.
const SCHEDULED: Node = Node(FIRST_CLIENT);
/// Backs up when it is ordered to.
const ORDERED: Node = Node(FIRST_CLIENT + 1);
const FAULTS: std::ops::Range<Duration> = millis(10_000, 50_000);
/// The interval between the admins' rounds of changes.
const BETWEEN: Duration = Duration::from_secs(8);
/// The time for which clients are offered the incomplete set of policies.
const TEMPTED: Duration = Duration::from_secs(25);
/// The time in which the next leader must deliver the alert if the clocks agree. It is shorter than the delay of
/// followers' reminders.
const BEFORE_REMINDERS: Duration = Duration::from_secs(45);
const DEADLINE: Duration = Duration::from_secs(1800);

/// The phase of the scenario.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    #[default]
    Trouble,
    /// The policy index lists a policy that no orchestrator has.
    Withheld,
    /// The policies are complete again, and the scheduled client reports backups without making them.
    Lying,
    /// The scheduled client backs up again.
    Honest,
    /// The scheduled client restores.
    Restoring,
    Checked,
    /// The ordered client gets jobs.
    Jobs,
}

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    step: Step,
    /// The step for which the first admin has done its part.
    ruled: Option<Step>,
    home: Redacted<Option<Home>>,
    token: Redacted<Option<String>>,
    clients: BTreeMap<Node, ClientId>,
    /// The number of rounds requested, and the last round that each admin has completed.
    wanted: u32,
    made: [u32; 2],
    /// The exclude patterns whose addition was acknowledged, and those whose addition was refused.
    added: BTreeSet<String>,
    refused: BTreeSet<String>,
    /// The number of orders attempted, including those with an unclear outcome.
    orders: usize,
    /// The hooks that have run, in order.
    hooks: Redacted<Vec<(Node, String)>>,
    /// The hook that fails at present.
    failing_hook: Option<&'static str>,
    /// The orchestrator that is currently sending the alert.
    sending: Option<Node>,
    /// The orchestrator that drops its alerts but reports them as delivered.
    mute: Option<Node>,
    /// The delivered alerts about clients: each one's id, and whether it was resolved.
    delivered: Vec<(String, bool)>,
    /// Whether the last delivered `orchestrator_down` alert was resolved, or `None` before the first.
    alone: Option<bool>,
}

impl Script {
    fn ran(&self, node: Node, action: &str) -> usize {
        self.hooks.iter().filter(|(who, name)| *who == node && name == action).count()
    }
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "fleet options", 0)), ..Options::default() }
}

fn plan(seed: u64) -> Vec<Planned> {
    let machines = ORDERED.0 + 1;
    let strikes = [nodes(0..ORCHESTRATORS), nodes(FIRST_CLIENT..machines)].concat();
    let during = FAULTS;
    let lasts = millis(300, 12_000);
    let swarm =
        Swarm { strikes: &strikes, machines, times: 1..8, during, lasts, allowed: OF_MACHINES, lapses: LAPSES_PASSING };
    let mut plan = Plan::default();
    swarm.add(&mut plan, &mut Stream::new(seed, "fleet plan", 0));
    plan.finish()
}

/// The most by which the plan leaves two orchestrators' clocks apart. They tolerate minutes, so the next leader may find
/// the client late only that much later.
fn largest_clock_skew(seed: u64) -> Duration {
    let mut errors_ms = [0_i64; ORCHESTRATORS as usize];
    for planned in plan(seed) {
        if let Fault::ClockStep { node, by_ms } = planned.fault
            && let Some(error_ms) = errors_ms.get_mut(node.0 as usize)
        {
            *error_ms += by_ms;
        }
    }
    errors_ms.sort_unstable();
    let [slowest_ms, .., fastest_ms] = errors_ms;
    Duration::from_millis(fastest_ms.abs_diff(slowest_ms))
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    for _ in 0..ORCHESTRATORS {
        stage.orchestrator(roles::orchestrate);
    }
    stage.person("first", roles::rule);
    stage.person("second", roles::help);
    for name in ["scheduled", "ordered"] {
        let client = stage.person(name, roles::reside);
        tree::plant_little(&stage.world.files(client).context("a client has files")?, name)?;
    }
    stage.prune_in_background()?;
    stage.world.boot_all();
    while stage.world.now() < FAULTS.end {
        stage.script().wanted += 1;
        stage.pass_until(stage.world.now() + BETWEEN)?;
    }
    stage.world.strike(Fault::Calm);
    stage.wait("last change under trouble", |script| script.made == [script.wanted; 2])?;

    // The last order is interrupted.
    let given = stage.script().orders;
    let begun = stage.script().ran(ORDERED, "before");
    stage.script().wanted += 1;
    stage.wait("order", |script| script.ran(ORDERED, "before") > begun && script.orders > given)?;
    stage.restart(ORDERED);
    stage.wait("last change", |script| script.made == [script.wanted; 2])?;
    let runs = stage.script().ran(SCHEDULED, "after");
    stage.wait("scheduled runs", |script| script.ran(SCHEDULED, "after") >= runs + 2)?;

    go_on(&mut stage, Step::Withheld)?;
    stage.pass_until(stage.world.now() + TEMPTED)?;
    // Count now, because a run that is due under these policies may start under the next ones and use their hooks.
    let begun = stage.script().ran(ORDERED, "before");
    go_on(&mut stage, Step::Lying)?;
    stage.wait("alert", |script| script.sending.is_some())?;
    let sender = stage.script().sending.take().context("somebody sends")?;
    let has_arrived = |script: &Script| script.delivered.iter().any(|(_, is_over)| !is_over);
    if stage.world.stream("fleet sender").chance(500_000) {
        stage.restart(sender);
        let timeout = BEFORE_REMINDERS + largest_clock_skew(stage.world.seed());
        let is_notified = stage.reach(stage.world.now() + timeout, has_arrived)?;
        ensure!(is_notified, "I3: an alert was lost with the leader that was about to send it");
    } else {
        stage.script().mute = Some(sender);
        stage.wait("alert that arrives", has_arrived)?;
    }
    stage.script().mute = None;
    go_on(&mut stage, Step::Honest)?;
    stage.wait("end of the alert", |script| {
        script.delivered.iter().all(|(id, _)| script.delivered.contains(&(id.clone(), true)))
    })?;
    if stage.world.stream("fleet survivor").chance(250_000) {
        survive(&mut stage, sender)?;
    }
    go_on(&mut stage, Step::Restoring)?;
    stage.wait("restore", |script| script.step == Step::Checked)?;
    tree::compare_restored(&stage.world.files(SCHEDULED).context("a client has files")?)?;

    let given = stage.script().orders;
    ensure!(begun <= given, "I1: {given} orders were given, and {begun} backups begun");
    let forbidden = stage.script().ran(SCHEDULED, "forbidden");
    ensure!(forbidden == 0, "I1: a client has followed policies of which one was kept back");

    if stage.world.stream("fleet jobs").chance(jobs::SHARE_PPM) {
        jobs::prepare(&stage)?;
        go_on(&mut stage, Step::Jobs)?;
    }
    Ok(())
}

/// Powers off all orchestrators but `survivor`, which must send an alert and its resolution, leader or not.
fn survive(stage: &mut Stage<'_, Script>, survivor: Node) -> anyhow::Result<()> {
    let lost: Vec<Node> = nodes(0..ORCHESTRATORS).into_iter().filter(|node| *node != survivor).collect();
    for node in &lost {
        stage.world.strike(Fault::PowerLoss(*node));
    }
    stage.wait("word of the last orchestrator", |script| script.alone.is_some_and(|is_over| !is_over))?;
    for node in &lost {
        stage.world.strike(Fault::Boot(*node));
    }
    stage.wait("word that it is not alone", |script| script.alone == Some(true))
}

fn go_on(stage: &mut Stage<'_, Script>, step: Step) -> anyhow::Result<()> {
    stage.script().step = step;
    stage.wait("word of the admin", |script| script.ruled == Some(step))
}
