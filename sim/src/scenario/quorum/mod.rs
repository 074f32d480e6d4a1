//! A scenario of what `status` says while links between three or five orchestrators are cut, also in one direction.
//!
//! Checks (I26): `status` answers within ten seconds. If it says that the cluster works, a backup commits. If it says
//! that an orchestrator can be stopped, a backup commits after any one was stopped. A restore always works. A leader
//! hands over before an orderly stop and when only others reach the storage, but not when nobody does.

mod roles;

use std::time::Duration;

use anyhow::{Context, ensure};

use super::{
    Scenario,
    stage::{Stage, tree},
    swarm::nodes,
};
use crate::{
    kernel::{
        fault::{Fault, Node, Planned},
        rng::Stream,
    },
    points::sometimes,
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "quorum",
    about: "status is true in partitions, restores need one orchestrator, and leaders hand over",
    options: |_| Options::default(),
    plan,
    panics: &[],
    play,
};

const PARTITIONS: usize = 2;
/// The time in which the orchestrators notice a cut link and elect a leader, or find each other again.
const SETTLE: Duration = Duration::from_secs(8);
/// The time in which a leader compares its storages with those of the others, and hands over.
const HAND_OVER: Duration = Duration::from_secs(35);
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for a small backup or restore, with an election and the client's search for the new leader.
const JOB_TIMEOUT: Duration = Duration::from_secs(30);
/// A client waits at each orchestrator that cannot reach the storage, and again after each simulated failover.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(120);
const DEADLINE: Duration = Duration::from_secs(400);

/// A job that the checker gives to the admin or the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Job {
    Status,
    /// Asks only for the leader, without waiting for an election.
    FindLeader,
    BackUp,
    Restore,
}

/// The findings of the last `Job::Status`.
#[derive(Debug, Clone, Copy, Default)]
struct Said {
    works: bool,
    may_lose_one: bool,
}

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    orchestrators: u32,
    token: Option<String>,
    /// The machine that does it clears it.
    job: Option<Job>,
    said: Said,
    /// The leader and its term, after `Job::Status` or `Job::FindLeader`.
    leader: Option<(Node, u64)>,
    /// The orchestrator that must stop in an orderly way. It clears this when it has.
    stopping: Option<Node>,
}

/// The plan is empty, because each fault depends on what `status` has said.
fn plan(_: u64) -> Vec<Planned> {
    Vec::new()
}

struct Run<'w> {
    stage: Stage<'w, Script>,
    stream: Stream,
    orchestrators: Vec<Node>,
    admin: Node,
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stream = world.stream("quorum");
    let count = if stream.chance(250_000) { 5 } else { 3 };
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.script().orchestrators = count;
    for _ in 0..count {
        stage.orchestrator(roles::orchestrate);
    }
    let admin = stage.person("admin", roles::administer);
    let client = stage.person("client", roles::work);
    tree::plant_little(&stage.world.files(client).context("a client has files")?, "kept through a partition")?;
    stage.script().job = Some(Job::BackUp);
    stage.world.boot_all();
    stage.wait("first backup", |script| script.job.is_none())?;

    let mut run = Run { stage, stream, orchestrators: nodes(0..count), admin };
    for _ in 0..PARTITIONS {
        run.partition()?;
    }
    if run.stream.chance(700_000) { run.stop_leader() } else { run.cut_storage() }?;
    // The accidents that follow other scenarios would cost more than this one, and need all orchestrators.
    run.stage.world.end();
    Ok(())
}

impl Run<'_> {
    fn pass(&mut self, duration: Duration) -> anyhow::Result<()> {
        self.stage.pass_until(self.stage.world.now() + duration)
    }

    fn finish(&mut self, job: Job, timeout: Duration) -> anyhow::Result<()> {
        self.stage.script().job = Some(job);
        let is_done = self.stage.reach(self.stage.world.now() + timeout, |script| script.job.is_none())?;
        ensure!(
            is_done,
            "I26: {job:?} does not end within {timeout:?}, and status said {:?}",
            self.stage.script().said
        );
        Ok(())
    }

    fn status(&mut self) -> anyhow::Result<Said> {
        self.finish(Job::Status, STATUS_TIMEOUT)?;
        Ok(self.stage.script().said)
    }

    fn leader(&self) -> anyhow::Result<(Node, u64)> {
        self.stage.script().leader.context("I26: there is no leader")
    }

    fn any_orchestrator(&mut self) -> Node {
        Node(self.stream.below(self.orchestrators.len() as u64) as u32)
    }

    /// Waits until a cluster without faults says that it has an orchestrator to spare.
    fn wait_until_whole(&mut self) -> anyhow::Result<()> {
        for _ in 0..3 {
            if self.status()?.may_lose_one {
                return Ok(());
            }
            self.pass(SETTLE)?;
        }
        anyhow::bail!("I26: a cluster without faults has no orchestrator to spare")
    }

    /// Draws the directed links to cut: those around one orchestrator, or a few anywhere, or many.
    fn draw_cuts(&mut self) -> anyhow::Result<Vec<(Node, Node)>> {
        let all = &self.orchestrators;
        let mut links: Vec<_> = all.iter().flat_map(|from| all.iter().map(move |to| (*from, *to))).collect();
        links.retain(|(from, to)| from != to);

        let victim = if self.stream.chance(500_000) { self.leader()?.0 } else { self.any_orchestrator() };
        let mut cuts = match self.stream.below(6) {
            0 => links.into_iter().filter(|(from, to)| *from == victim || *to == victim).collect(),
            1 => links.into_iter().filter(|(from, _)| *from == victim).collect(),
            2 => links.into_iter().filter(|(_, to)| *to == victim).collect(),
            3 => Vec::from_iter(self.stream.choose(&links).copied()),
            4 => links.into_iter().filter(|_| self.stream.chance(500_000)).collect(),
            _ => Vec::new(),
        };
        if self.stream.chance(250_000) {
            cuts.push((self.any_orchestrator(), self.admin));
        }
        Ok(cuts)
    }

    fn partition(&mut self) -> anyhow::Result<()> {
        self.wait_until_whole()?;
        let cuts = self.draw_cuts()?;
        for &(from, to) in cuts.iter() {
            self.stage.world.strike(Fault::Cut { from, to });
        }
        self.pass(SETTLE)?;

        let mut said = self.status()?;
        let stopped = self.any_orchestrator();
        if said.works {
            self.finish(Job::BackUp, JOB_TIMEOUT).context("the cluster was said to work")?;
        }
        if said.may_lose_one {
            self.stage.world.strike(Fault::PowerLoss(stopped));
            self.finish(Job::BackUp, JOB_TIMEOUT).with_context(|| format!("{stopped} was said to be spare"))?;
            if !cuts.is_empty() {
                sometimes("quorum: an orchestrator can be stopped although a link is cut");
            }
        } else if self.stream.chance(500_000) {
            self.stage.world.strike(Fault::PowerLoss(stopped));
            self.pass(SETTLE)?;
            said = self.status()?;
            if said.works {
                self.finish(Job::BackUp, JOB_TIMEOUT).context("the rest was said to work")?;
            }
        }

        self.finish(Job::Restore, JOB_TIMEOUT)?;
        if !said.works {
            sometimes("quorum: a restore works without a quorum");
        }
        for &(from, to) in cuts.iter() {
            self.stage.world.strike(Fault::Heal { from, to });
        }
        self.stage.world.strike(Fault::Boot(stopped));
        self.pass(SETTLE / 2)
    }

    /// An election after a timeout would take longer than the search for the leader.
    fn stop_leader(&mut self) -> anyhow::Result<()> {
        self.wait_until_whole()?;
        let (old, _) = self.leader()?;
        self.stage.script().stopping = Some(old);
        self.stage.wait("orderly stop", |script| script.stopping.is_none())?;

        self.finish(Job::FindLeader, STATUS_TIMEOUT)?;
        ensure!(self.leader().context("after an orderly stop")?.0 != old, "I26: the stopped orchestrator leads");
        sometimes("quorum: a leader hands over before it stops");
        self.finish(Job::BackUp, JOB_TIMEOUT)
    }

    fn cut_storage(&mut self) -> anyhow::Result<()> {
        self.wait_until_whole()?;
        let (old, term) = self.leader()?;
        let mut cut_off = self.orchestrators.clone();
        cut_off.retain(|node| *node == old || self.stream.chance(600_000));
        for node in cut_off.iter() {
            self.stage.world.strike(Fault::StorageCut(*node));
        }
        // This makes the orchestrators ask the storage, as the ledger backup after the next change would.
        self.status()?;
        self.pass(HAND_OVER)?;

        self.finish(Job::FindLeader, STATUS_TIMEOUT)?;
        let (new, new_term) = self.leader()?;
        if cut_off == self.orchestrators {
            ensure!((new, new_term) == (old, term), "I26: {new} has replaced {old}, but nobody reaches the storage");
            return Ok(());
        }
        ensure!(!cut_off.contains(&new), "I26: {new} leads, but only others reach the storage");
        sometimes("quorum: a leader hands over because of the storage");
        self.finish(Job::BackUp, JOB_TIMEOUT + STORAGE_TIMEOUT * cut_off.len() as u32)
    }
}
