//! A scenario of a rolling upgrade. Orchestrators are upgraded one at a time while clients back up, so two versions
//! work side by side. Then a node with the old version tries to join, and one orchestrator is downgraded. The
//! operator's program is newer than all of them, and makes calls that they do not know.
//!
//! The cluster begins with a fourth member that is too old for any backup, and is then lost.
//!
//! Checks: changes are refused until that member is removed, which the refusal allows. The cluster version rises
//! only once the last orchestrator is upgraded. The old program refuses the newer log with an error that names the
//! versions, and damages nothing. No acknowledged snapshot (I3) or record is lost, and all orchestrators agree (I2).

mod roles;

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, ensure};
use protocol::{
    ids::{ClientId, SnapshotId},
    replicated::cluster_version::{self, ClusterVersions},
};

use super::{
    Scenario,
    stage::{ORCHESTRATORS, Stage, tree},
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
    name: "upgrades",
    about: "orchestrators are brought up to date one after the other, and one goes back",
    options,
    plan,
    panics: &[],
    play,
};

/// The cluster version after the upgrade, and the ranges that the old and new programs support.
const NEXT: u8 = ClusterVersions::OWN.last;
const OLD: ClusterVersions = ClusterVersions { first: cluster_version::FIRST, last: NEXT - 1 };
const NEW: ClusterVersions = ClusterVersions { first: cluster_version::FIRST, last: NEXT };
/// The range of a program that keeps the cluster from taking backups.
const UNSERVED: ClusterVersions =
    ClusterVersions { first: cluster_version::FIRST, last: cluster_version::OLDEST_SERVED - 1 };
/// The fourth member, which later tries to join again with the old program.
const NEWCOMER: Node = Node(ORCHESTRATORS);
const OPERATOR: Node = Node(ORCHESTRATORS + 1);
const CLIENTS: u32 = 2;
/// The period in which faults start, during the upgrades.
const FAULTS: std::ops::Range<Duration> = millis(20_000, 52_000);
const DEADLINE: Duration = Duration::from_secs(600);

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    /// Whether each orchestrator has the new program.
    newer: [bool; ORCHESTRATORS as usize],
    /// Whether the operator has seen the refusal that the fourth member causes.
    was_blocked: bool,
    /// The number of upgraded orchestrators at the operator's last successful check.
    seen: Option<usize>,
    /// The error with which the old program refused the newer log.
    refused: Option<String>,
    /// Whether the newcomer was turned away.
    turned_away: bool,
    token: Option<String>,
    /// The acknowledged snapshots of each enrolled client.
    acknowledged: BTreeMap<ClientId, Vec<SnapshotId>>,
    /// Whether the clients should finish.
    done: bool,
    /// The number of clients that have finished.
    ended: u32,
    checked: bool,
}

impl Script {
    fn updated(&self) -> usize {
        self.newer.iter().filter(|newer| **newer).count()
    }

    fn snapshots(&self) -> usize {
        self.acknowledged.values().map(Vec::len).sum()
    }

    fn speaks(&self, node: Node) -> ClusterVersions {
        if node == NEWCOMER && !self.was_blocked {
            UNSERVED
        } else if self.newer.get(node.0 as usize) == Some(&true) {
            NEW
        } else {
            OLD
        }
    }
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "upgrades options", 0)), ..Options::default() }
}

fn plan(seed: u64) -> Vec<Planned> {
    let mut plan = Plan::default();
    let strikes = nodes(0..ORCHESTRATORS);
    let swarm = Swarm {
        strikes: &strikes,
        machines: OPERATOR.0 + 1 + CLIENTS,
        times: 0..5,
        during: FAULTS,
        lasts: millis(300, 4_000),
        allowed: OF_MACHINES,
        lapses: LAPSES_PASSING,
    };
    swarm.add(&mut plan, &mut Stream::new(seed, "upgrades plan", 0));
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stream = world.stream("upgrades");
    let first = stream.below(ORCHESTRATORS.into()) as u32;
    let order: Vec<Node> = (0..ORCHESTRATORS).map(|turn| Node((first + turn) % ORCHESTRATORS)).collect();
    let back = order[stream.below(ORCHESTRATORS.into()) as usize];
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    for _ in 0..=ORCHESTRATORS {
        stage.orchestrator(roles::orchestrate);
    }
    stage.person("operator", roles::operate);
    for number in 0..CLIENTS {
        let client = stage.person(&format!("c{number}"), roles::work);
        let files = stage.world.files(client).context("a machine has files")?;
        tree::plant(&files, &mut stream)?;
    }
    stage.world.boot_all();

    stage.wait("refusal of a change", |script| script.was_blocked)?;
    stage.world.strike(Fault::Kill(NEWCOMER));
    stage.wait("first backups", |script| script.seen == Some(0) && script.snapshots() >= CLIENTS as usize)?;
    stage.world.strike(Fault::Boot(NEWCOMER));
    for (index, node) in order.iter().enumerate() {
        stage.script().newer[node.0 as usize] = true;
        stage.restart(*node);
        stage.wait("new program at work", |script| script.seen == Some(index + 1))?;
        let before = stage.script().snapshots();
        stage.wait("backups beside it", |script| script.snapshots() > before)?;
    }
    stage.world.strike(Fault::Calm);
    stage.wait("newcomer", |script| script.turned_away)?;
    stage.script().newer[back.0 as usize] = false;
    stage.restart(back);
    stage.wait("refusal of a newer log", |script| script.refused.is_some())?;
    let said = stage.script().refused.clone().unwrap_or_default();
    let expected = format!("at cluster version {NEXT}, but this program supports {OLD}");
    ensure!(said.contains(&expected), "the old program said: {said}");
    let before = stage.script().snapshots();
    stage.wait("backups without it", |script| script.snapshots() > before + 1)?;
    stage.script().newer[back.0 as usize] = true;
    stage.restart(back);
    stage.script().done = true;
    stage.wait("agreement", |script| script.checked)
}
