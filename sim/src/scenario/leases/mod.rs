//! A scenario of the lease protocol. Clients send raw calls to random orchestrators: they request leases, replay old
//! calls, use ended leases, send true and false commits, and report missing packs. Meanwhile orchestrators fail, all
//! lose power right after a response, and on some seeds one loses its log.
//!
//! Checks: each client's history matches the sequential `model`, whichever orchestrator answered (I3). Unauthorized
//! requests are refused (I5, I10), an ended lease is unusable (I9), later views list all suspect objects (I12), and
//! every published chunk location is correct (I11).

mod asking;
mod checks;
mod model;
mod roles;
mod writing;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::Context;
use protocol::{
    format::keys::IndexKeys,
    ids::{ClientId, DomainId, TokenId},
    names::ObjectName,
    record::Storage,
};

use super::{
    Scenario,
    stage::{ORCHESTRATORS, Stage, published::invariant_published_rows_are_true},
    swarm::{LAPSES_PASSING, OF_MACHINES, Swarm, Trouble, millis, nodes},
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
    name: "leases",
    about: "clients lease, commit, repeat themselves and lie, at whichever orchestrator",
    options,
    plan,
    panics: &[],
    play,
};

/// The domain of each client.
const CLIENTS: [&str; 3] = ["home", "home", "other"];
/// The number of steps that each client takes.
const STEPS: usize = 24;
const FAULTS: std::ops::Range<Duration> = millis(4_000, 25_000);
/// The approximate period in which clients enroll.
const JOINING: std::ops::Range<Duration> = millis(2_500, 4_500);
/// The period in which a clock may jump, when clients are already working.
const JUMPS: std::ops::Range<Duration> = millis(5_000, 13_000);
const DEADLINE: Duration = Duration::from_secs(400);
/// Longer than a lease's lifetime of two hours.
const CLOCK_JUMP_MS: i64 = 3 * 3600 * 1000;

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    /// Tokens for each domain, as text.
    tokens: BTreeMap<&'static str, String>,
    /// A token that was revoked, and whose terms were signed again after that.
    void: Option<String>,
    /// A token that nobody here has redeemed.
    spare: Option<TokenId>,
    storage: Option<Storage>,
    index_keys: BTreeMap<DomainId, IndexKeys>,
    /// The enrolled clients, with their domains.
    clients: Vec<(ClientId, DomainId)>,
    /// The number of steps completed by all clients.
    steps: usize,
    /// The number of successful commits.
    commits: usize,
    /// The number of times that all orchestrators lost power.
    blackouts: usize,
    /// Segments that were published in the end.
    published: Vec<(DomainId, ObjectName)>,
    /// The clients that have finished, including the thief.
    done: BTreeSet<Node>,
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "leases options", 0)), ..Options::default() }
}

fn plan(seed: u64) -> Vec<Planned> {
    let mut stream = Stream::new(seed, "leases plan", 0);
    let mut plan = Plan::default();
    let orchestrators = nodes(0..ORCHESTRATORS);
    let swarm = Swarm {
        strikes: &orchestrators,
        machines: ORCHESTRATORS + 2 + CLIENTS.len() as u32,
        times: 1..6,
        during: FAULTS,
        lasts: millis(300, 5_000),
        allowed: &[OF_MACHINES, &[Trouble::StorageLapses]].concat(),
        lapses: LAPSES_PASSING,
    };
    // One clock is hours ahead for a while, so only that orchestrator considers leases expired.
    if stream.chance(500_000) {
        let node = Node(stream.below(u64::from(ORCHESTRATORS)) as u32);
        let at = Plan::moment(&mut stream, JUMPS.start, JUMPS.end);
        plan.at(at, Fault::ClockStep { node, by_ms: CLOCK_JUMP_MS });
        plan.at(at + Duration::from_secs(8), Fault::ClockStep { node, by_ms: -CLOCK_JUMP_MS });
    }
    swarm.add(&mut plan, &mut stream);
    // One orchestrator misses the enrollments, but clients can still call it.
    if stream.chance(500_000) {
        let node = Node(stream.below(u64::from(ORCHESTRATORS)) as u32);
        let at = Plan::moment(&mut stream, JOINING.start, JOINING.end);
        plan.isolate(at, node, &orchestrators, Duration::from_secs(4));
    }
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stream = world.stream("aim");
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.orchestrators();
    stage.person("operator", roles::operate);
    stage.person("thief", roles::steal);
    for (number, domain) in CLIENTS.into_iter().enumerate() {
        stage.person(&format!("c{number}"), move |me| roles::work(me, domain));
    }
    stage.prune_in_background()?;
    stage.world.boot_all();

    let all = CLIENTS.len() * STEPS;
    wait_for_a_commit(&mut stage, all / 4)?;
    if stream.chance(500_000) {
        lose_a_log(&mut stage, &mut stream)?;
    } else {
        black_out(&mut stage, &mut stream, &nodes(0..ORCHESTRATORS));
    }
    wait_for_a_commit(&mut stage, all / 2)?;
    black_out(&mut stage, &mut stream, &nodes(0..ORCHESTRATORS));
    stage.pass_until(FAULTS.end)?;
    stage.world.strike(Fault::Calm);
    stage.wait("end of everyone's work", |script| script.done.len() == CLIENTS.len() + 1)?;
    let script = stage.script();
    let storage = script.storage.as_ref().context("a storage")?;
    for (domain, name) in &script.published {
        let index = script.index_keys.get(domain).context("an index key")?;
        invariant_published_rows_are_true(stage.world, storage, (*domain, index), *name)?;
    }
    checks::invariant_votes_cover_the_log(stage.world)
}

/// Runs until `steps` steps are complete, and then until the next commit.
fn wait_for_a_commit(stage: &mut Stage<'_, Script>, steps: usize) -> anyhow::Result<()> {
    stage.wait("steps", |script| script.steps >= steps)?;
    let commits = stage.script().commits;
    // Near the end of the run there may be no further commit.
    stage.wait("commit", |script| script.commits > commits || script.done.len() > CLIENTS.len() / 2)
}

/// Cuts the power of all orchestrators, and boots those in `come_back` before an election is due.
fn black_out(stage: &mut Stage<'_, Script>, stream: &mut Stream, come_back: &[Node]) {
    stage.script().blackouts += 1;
    for node in nodes(0..ORCHESTRATORS) {
        stage.world.strike(Fault::PowerLoss(node));
    }
    let lasts = 100 + stream.below(500);
    for node in come_back {
        // Stagger the boots, so that the old leader may briefly be alone with stale state.
        let lasts = Duration::from_millis(lasts + stream.below(250));
        stage.world.schedule(stage.world.now() + lasts, Fault::Boot(*node));
    }
    stage.world.run_for(Duration::from_millis(1));
}

/// Partitions one orchestrator while the other two commit, then keeps one of those down and deletes the other's log.
/// The two that are running then form a majority that lacks acknowledged entries.
fn lose_a_log(stage: &mut Stage<'_, Script>, stream: &mut Stream) -> anyhow::Result<()> {
    let first = stream.below(u64::from(ORCHESTRATORS)) as u32;
    let [away, lags, forgets] = [0, 1, 2].map(|turn| Node((first + turn) % ORCHESTRATORS));
    let cut = |heal: bool| {
        [away, forgets]
            .into_iter()
            .flat_map(|other| [(lags, other), (other, lags)])
            .map(move |(from, to)| if heal { Fault::Heal { from, to } } else { Fault::Cut { from, to } })
    };
    for fault in cut(false) {
        stage.world.strike(fault);
    }
    let steps = stage.script().steps;
    stage.wait("steps of two orchestrators", |script| script.steps >= steps + CLIENTS.len())?;
    black_out(stage, stream, &[lags, forgets]);
    if let Some(drive) = stage.world.disk(forgets) {
        drive.lose("log");
    }
    for fault in cut(true) {
        stage.world.strike(fault);
    }
    stage.world.schedule(stage.world.now() + Duration::from_secs(6), Fault::Boot(away));
    Ok(())
}
