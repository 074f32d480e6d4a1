//! Runs commands on simulated machines from outside, each in a process of its own, and strikes faults between them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Mutex,
    time::Duration,
};

use anyhow::{Context, ensure};
use protocol::{
    ids::LeaseId,
    record::{Domain, Trust},
};

use super::{hostile, members::Member};
use crate::{
    env::store::Hold,
    kernel::{
        fault::{Fault, Node},
        lock,
        rng::Stream,
    },
    scenario::{
        Scenario,
        stage::{
            ORCHESTRATORS, Player, Shared, Stage,
            founding::{self, Home},
        },
        swarm::nodes,
    },
    world::World,
};

/// The admin's machine. Those of the clients follow it.
pub const ADMIN: Node = Node(ORCHESTRATORS);
pub const CLIENTS: u32 = 3;
/// The time that one command may take.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The share of runs with failing orchestrators, and the chance of each failure in those, in parts per million.
const TROUBLED_PPM: u32 = 600_000;
const TROUBLE_PPM: u32 = 300_000;

/// The state that the director shares with running processes.
#[derive(Debug, Default)]
pub struct Script {
    /// A lease that the running backup's machine is to close, as its expiry would.
    pub close: Option<LeaseId>,
    /// The orchestrators that have sent an alert about their integrity check.
    pub alerted: BTreeSet<Node>,
    /// The kinds of all alerts that were sent.
    pub alerts: BTreeSet<String>,
}

/// A command that was started.
pub struct Job<T> {
    what: &'static str,
    result: Shared<Option<T>>,
}

/// One part of a play. It leaves no backup running and no batch open.
pub type Episode = fn(&mut Director<'_>, Member) -> anyhow::Result<()>;

/// A cluster with one domain, and the means to steer it.
pub struct Director<'w> {
    pub stage: Stage<'w, Script>,
    pub stream: Stream,
    pub home: Home,
    pub domain: Domain,
    pub token: String,
    /// The numbers of the machines that form the cluster.
    pub orchestrators: Range<u32>,
    /// The clients that have joined, and the files that each has.
    pub members: Vec<Member>,
    pub files: BTreeMap<Node, BTreeSet<u64>>,
    /// The number of the last file content that was handed out.
    pub contents: u64,
    is_troubled: bool,
    /// The time at which the last fault of an orchestrator ends.
    calm_at: Duration,
}

impl<'w> Director<'w> {
    /// Founds the cluster. Without `trust`, the seed decides whether the members are strangers.
    pub fn found(world: &'w mut World, scenario: &Scenario, trust: Option<Trust>) -> anyhow::Result<Self> {
        Self::found_on(world, scenario, ORCHESTRATORS, trust)
    }

    /// Founds the cluster on the first `count` of the orchestrators' machines. The others stay off.
    pub fn found_on(
        world: &'w mut World,
        scenario: &Scenario,
        count: u32,
        trust: Option<Trust>,
    ) -> anyhow::Result<Self> {
        let mut stream = world.stream("director");
        let mut stage = Stage::<Script>::set(world, scenario, TIMEOUT);
        stage.world.store().allow(&founding::credential(), true);
        for _ in 0..ORCHESTRATORS {
            stage.orchestrator(hostile::orchestrate);
        }
        stage.person("operator", |_| async { Ok(()) });
        for number in 0..CLIENTS {
            stage.person(&format!("c{number}"), |_| async { Ok(()) });
        }
        for node in nodes(0..count) {
            stage.world.strike(Fault::Boot(node));
        }
        let job = start(&mut stage, ADMIN, "cluster init", move |me| found(me, count, trust));
        let (home, domain, token) = finish(&mut stage, job)?;
        let is_troubled = stream.chance(TROUBLED_PPM);
        let members = Vec::new();
        let files = BTreeMap::new();
        Ok(Self {
            stage,
            stream,
            home,
            domain,
            token,
            orchestrators: 0..count,
            members,
            files,
            contents: 0,
            is_troubled,
            calm_at: Duration::ZERO,
        })
    }

    /// Starts a command. It ends whatever else runs on that machine.
    pub fn start<T, P>(
        &mut self,
        node: Node,
        what: &'static str,
        work: impl FnOnce(Player<Script>) -> P + Send + 'static,
    ) -> Job<T>
    where
        T: Send + 'static,
        P: Future<Output = anyhow::Result<T>> + Send + 'static,
    {
        start(&mut self.stage, node, what, work)
    }

    /// Waits for the result of a command.
    pub fn finish<T>(&mut self, job: Job<T>) -> anyhow::Result<T> {
        finish(&mut self.stage, job)
    }

    /// Plays so many different episodes, in an order that the seed selects.
    ///
    /// Consecutive seeds begin with consecutive episodes. `sim/tests` relies on that and on the notes to play them all.
    pub fn play(&mut self, member: Member, episodes: &[(&str, Episode)], count: usize) -> anyhow::Result<()> {
        for (name, _) in episodes {
            self.stage.world.note(format_args!("episode on offer: {name}"));
        }
        let mut left = episodes.to_vec();
        for turn in 0..count.min(left.len()) {
            let choices = left.len() as u64;
            let chosen = if turn == 0 { self.stage.world.seed() % choices } else { self.stream.below(choices) };
            let (name, episode) = left.swap_remove(chosen as usize);
            self.stage.world.note(format_args!("episode: {name}"));
            episode(self, member).with_context(|| format!("in the episode {name:?}"))?;
        }
        Ok(())
    }

    /// Lets time pass until something is so.
    pub fn until(&mut self, what: &str, is_reached: impl Fn(&Script) -> bool) -> anyhow::Result<()> {
        ensure!(self.stage.reach(self.stage.world.now() + TIMEOUT, is_reached)?, "I14: stuck, no {what}");
        Ok(())
    }

    /// Lets so many seconds pass.
    pub fn pass(&mut self, secs: u64) -> anyhow::Result<()> {
        self.stage.pass_until(self.stage.world.now() + Duration::from_secs(secs))
    }

    /// Delays these requests from now on.
    pub fn hold(&self, hold: Hold) {
        self.stage.world.store().gate().hold(hold);
    }

    /// Waits until one of them is delayed, and returns its sender and address.
    pub fn await_held(&mut self, hold: Hold) -> anyhow::Result<(Node, String)> {
        let store = self.stage.world.store().clone();
        self.until(&format!("request for {hold:?}"), |_| store.gate().first(hold).is_some())?;
        store.gate().first(hold).context("a request is held")
    }

    /// Lets them arrive.
    pub fn release(&self, hold: Hold) {
        self.stage.world.store().gate().release(hold);
    }

    /// In some runs, lets an orchestrator hang or lose its power within the next seconds.
    pub fn risk_trouble(&mut self) {
        let world = &*self.stage.world;
        if !self.is_troubled || world.now() < self.calm_at || !self.stream.chance(TROUBLE_PPM) {
            return;
        }
        let node = Node(self.orchestrators.start + self.stream.below(self.orchestrators.len() as u64) as u32);
        let at = world.now() + Duration::from_millis(self.stream.below(4_000));
        let for_ms = self.stream.within(&(500..6_000));
        self.calm_at = at + Duration::from_millis(for_ms);
        if self.stream.chance(500_000) {
            world.schedule(at, Fault::Pause { node, for_ms });
        } else {
            world.schedule(at, Fault::PowerLoss(node));
            world.schedule(self.calm_at, Fault::Boot(node));
        }
    }

    /// Kills all orchestrators, once the last fault is over.
    pub fn switch_off(&mut self) -> anyhow::Result<()> {
        self.stage.pass_until(self.calm_at.max(self.stage.world.now()) + Duration::from_secs(1))?;
        for node in nodes(self.orchestrators.clone()) {
            self.stage.world.strike(Fault::Kill(node));
        }
        self.pass(1)
    }

    /// Starts all orchestrators.
    pub fn switch_on(&self) {
        for node in nodes(self.orchestrators.clone()) {
            self.stage.world.strike(Fault::Boot(node));
        }
    }

    /// Lets so many days pass. The orchestrators are off meanwhile, because idle days would take long to simulate.
    pub fn skip_days(&mut self, days: u64) -> anyhow::Result<()> {
        self.switch_off()?;
        // A power loss that struck just before may have started an orchestrator again.
        self.switch_off()?;
        self.pass(days * 86_400)?;
        self.switch_on();
        Ok(())
    }
}

async fn found(me: Player<Script>, count: u32, trust: Option<Trust>) -> anyhow::Result<(Home, Domain, String)> {
    let founded = founding::found_on(&me.env, count, trust).await?;
    let token = founded.token(&me, "all", CLIENTS).await?;
    founded.operator.close().await;
    Ok((founded.home(), founded.domain, token))
}

fn start<T, P>(
    stage: &mut Stage<'_, Script>,
    node: Node,
    what: &'static str,
    work: impl FnOnce(Player<Script>) -> P + Send + 'static,
) -> Job<T>
where
    T: Send + 'static,
    P: Future<Output = anyhow::Result<T>> + Send + 'static,
{
    stage.world.note(format_args!("{node} runs: {what}"));
    let job = Job { what, result: Shared::default() };
    let work = Mutex::new(Some(work));
    let result = job.result.clone();
    stage.recast(node, move |me| {
        let work = lock(&work).take().map(|work| Box::pin(work(me)));
        let result = result.clone();
        async move {
            if let Some(work) = work {
                let value = work.await.context(what)?;
                *lock(&result) = Some(value);
            }
            Ok(())
        }
    });
    job
}

fn finish<T>(stage: &mut Stage<'_, Script>, job: Job<T>) -> anyhow::Result<T> {
    stage.reach(stage.world.now() + TIMEOUT, |_| lock(&job.result).is_some())?;
    lock(&job.result).take().with_context(|| format!("I14: stuck in the command {:?}", job.what))
}
