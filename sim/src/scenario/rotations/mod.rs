//! A scenario of one year of rotations: a domain's secrets, by two admins at once; an admin; the root key; the storage
//! credential; and a stolen client's keys. One client is offline throughout. The simulation runs on four days of the
//! year, and on each of them machines crash, hang and are partitioned.
//!
//! Checks: the first day's recovery kit decrypts all snapshots (I8). The offline client resumes with the newest secret
//! and root key (I1, I14). The thief and the revoked member get nothing (I4), and escrow decrypts no personal backup
//! without consent. On the last day the laptop and the spare machine recover the client from each other. Every holder
//! of the keys writes a snapshot, and restores those of all earlier holders.
//!
//! Two replacements by recovery token are drawn. The spare machine may lose the first day's kit, whose successor must
//! then decrypt all snapshots. The offline client may lose its keys, and come back through escrow.

mod admins;
mod clients;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context, ensure};
use protocol::{ids::ClientId, kit_words::KitWords, record::Domain};

use super::{
    Scenario,
    stage::{ORCHESTRATORS, Player, Redacted, Stage, background, founding::Home, tree},
    swarm::{LAPSES_PASSING, Swarm, Trouble, millis, nodes},
};
use crate::{
    history::What,
    kernel::{
        fault::{Fault, Node, Plan, Planned, Weather},
        rng::Stream,
    },
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "rotations",
    about: "all keys are followed by others, in a year during which a client is away",
    options,
    plan,
    panics: &[],
    play,
};

const OPERATOR: Node = Node(ORCHESTRATORS);
const SECOND: Node = Node(ORCHESTRATORS + 1);
/// A personal machine, which is stolen on the third day and found on the last.
const LAPTOP: Node = Node(ORCHESTRATORS + 2);
/// The machine that replaces the laptop.
const SPARE: Node = Node(ORCHESTRATORS + 3);
/// A company machine, which is offline between the first and the last day.
const AWAY: Node = Node(ORCHESTRATORS + 4);
/// The member that is revoked on the second day.
const LEAVER: Node = Node(ORCHESTRATORS + 5);

/// The machines that run on each day, besides the orchestrators.
const DAYS: [&[Node]; 4] = [
    &[OPERATOR, LAPTOP, AWAY, LEAVER],
    &[OPERATOR, SECOND, LAPTOP, LEAVER],
    &[OPERATOR, LAPTOP, SPARE],
    &[OPERATOR, LAPTOP, SPARE, AWAY],
];
const LAST_DAY: usize = DAYS.len() - 1;
const BETWEEN: Duration = Duration::from_secs(122 * 86_400);
/// The period of each day in which faults start, and their duration.
const FAULTS: std::ops::Range<Duration> = millis(300, 12_000);
const LASTS: std::ops::Range<Duration> = millis(300, 5_000);
/// The time limit of one day's work.
const TIMEOUT: Duration = Duration::from_secs(900);

/// A milestone, which is recorded so that a rebooted machine does not repeat it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    EscrowSet,
    LeaverRevoked,
    /// This admin has rotated the domain's secrets on this day.
    Rotated(Node, usize),
    RootRotated,
    CredentialRenewed,
    AdminRemoved,
    /// The thief has finished its attack.
    Spoilt,
    /// The spare machine has recovered the laptop's client.
    Succeeded,
    /// The offline client has lost its keys.
    Wiped,
    /// The holder of this key certificate number has backed up, and restored all snapshots.
    Held(u64),
    Calm,
    /// This machine has finished this day's work.
    Done(Node, usize),
}

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    day: usize,
    done: BTreeSet<Step>,
    /// The operator's directory.
    home: Redacted<Option<Home>>,
    domain: Redacted<Option<Domain>>,
    token: Redacted<Option<String>>,
    /// Seeds of the second admin's key, the next root key and the escrow key.
    seeds: Redacted<[[u8; 32]; 3]>,
    /// The laptop's recovery kit and share.
    kit: Redacted<Option<KitWords>>,
    share: Redacted<Option<String>>,
    /// Whether the spare machine replaces that kit with a recovery token.
    loses_kit: bool,
    /// Whether the offline client is replaced through escrow.
    loses_keys: bool,
    clients: BTreeMap<Node, ClientId>,
    /// The secret generations whose creation was acknowledged.
    generations: BTreeSet<u32>,
}

impl Player<Script> {
    /// Runs `work` unless `step` was completed before a reboot.
    async fn once(&self, step: Step, work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
        if !self.has_happened(step) {
            Box::pin(work).await.with_context(|| format!("{step:?}"))?;
            self.script().done.insert(step);
        }
        Ok(())
    }

    fn has_happened(&self, step: Step) -> bool {
        self.script().done.contains(&step)
    }

    async fn after(&self, step: Step) {
        self.until(|script| script.done.contains(&step)).await;
    }

    /// Does this machine's work of the day, if it has any.
    async fn today(&self, work: impl AsyncFnOnce(usize) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let node = self.info.node;
        let day = self.script().day;
        if DAYS[day].contains(&node) { self.once(Step::Done(node, day), work(day)).await } else { Ok(()) }
    }
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "rotations options", 0)), ..Options::default() }
}

fn morning(day: usize) -> Duration {
    BETWEEN * day as u32
}

fn machines(day: usize) -> Vec<Node> {
    [&nodes(0..ORCHESTRATORS), DAYS[day]].concat()
}

fn plan(seed: u64) -> Vec<Planned> {
    use Trouble as T;
    let mut plan = Plan::default();
    let mut stream = Stream::new(seed, "rotations plan", 0);
    for day in 0..DAYS.len() {
        // Spare the operator on the first day, because other scenarios cover cluster creation.
        let strikes: Vec<Node> = machines(day).into_iter().filter(|node| day > 0 || *node != OPERATOR).collect();
        let swarm = Swarm {
            strikes: &strikes,
            machines: LEAVER.0 + 1,
            times: 0..if day == 0 { 2 } else { 7 },
            during: morning(day) + FAULTS.start..morning(day) + FAULTS.end,
            lasts: LASTS,
            allowed: &[T::Killed, T::Unpowered, T::UnpoweredAt, T::CutOff, T::CutOneWay, T::Paused, T::StorageLapses],
            lapses: LAPSES_PASSING,
        };
        swarm.add(&mut plan, &mut stream);
    }
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stage = Stage::<Script>::set(world, &SCENARIO, morning(DAYS.len()));

    stage.orchestrators();
    stage.person("operator", admins::operate);
    stage.person("second", admins::assist);
    stage.person("laptop", clients::be_stolen);
    stage.person("spare", clients::take_over);
    stage.person("away", clients::be_away);
    stage.person("leaver", clients::leave);
    for node in [LAPTOP, SPARE, AWAY, LEAVER] {
        tree::plant_little(&stage.world.files(node).context("a client has files")?, "kept for years")?;
    }
    stage.prune_in_background()?;
    stage.world.store().allow(&admins::next_credential(), background::machine(stage.world).is_some());
    let mut stream = stage.world.stream("rotations");
    for seed in stage.script().seeds.iter_mut() {
        stream.fill(seed);
    }
    stage.script().loses_kit = stream.chance(500_000);
    stage.script().loses_keys = stream.chance(500_000);
    for (day, people) in DAYS.iter().enumerate() {
        stage.pass_until(morning(day))?;
        stage.script().day = day;
        for node in machines(day) {
            stage.world.strike(Fault::Boot(node));
        }
        background::resume(stage.world);
        stage.pass_until(morning(day) + FAULTS.end + LASTS.end)?;
        let is_done = |script: &Script, node: &Node| script.done.contains(&Step::Done(*node, day));
        // On the last day, the operator runs its checks only after faults have stopped.
        let work = |stage: &mut Stage<'_, Script>, people: &[Node]| {
            let all = stage.reach(morning(day) + TIMEOUT, |script| people.iter().all(|node| is_done(script, node)))?;
            ensure!(all, "I14: stuck on day {day}: {:?}", stage.script());
            Ok(())
        };
        if day == LAST_DAY {
            work(&mut stage, &[LAPTOP, SPARE, AWAY])?;
            stage.world.strike(Fault::Calm);
            stage.script().done.insert(Step::Calm);
            return work(&mut stage, people);
        }
        work(&mut stage, people)?;
        switch_off(&mut stage)?;
    }
    Ok(())
}

/// Kills all machines until the next day. It repeats, because a machine that just lost power has a boot scheduled.
fn switch_off(stage: &mut Stage<'_, Script>) -> anyhow::Result<()> {
    stage.world.record(What::Trouble);
    loop {
        for node in stage.world.nodes() {
            stage.world.strike(Fault::Kill(node));
        }
        stage.pass_until(stage.world.now() + 2 * LASTS.end)?;
        if !stage.world.nodes().into_iter().any(|node| stage.world.is_up(node)) {
            return Ok(());
        }
    }
}
