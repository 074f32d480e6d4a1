//! A scenario of concurrent pruning. An admin forgets snapshots and prunes again and again, while two clients back up
//! and restore.
//!
//! The clients draw their files from one small pool, so they keep reusing chunks that have just become garbage.
//! Orchestrators lose their power in the middle of their storage requests, and clients are paused.
//!
//! Invariant: after every deletion, the storage has all data of every snapshot that is not forgotten (I13).
//! Restores succeed meanwhile. In the end nothing unneeded is left, and no deleted object counts as damage. On some seeds
//! the backups belong to a job, which the admin renames or removes before the last prune. That expires nothing.

pub mod directed;
mod roles;

use std::{collections::BTreeSet, time::Duration};

use anyhow::Context;
use protocol::{
    ids::{ClientId, SnapshotId},
    job::JobName,
};

use super::{
    Scenario,
    stage::{ORCHESTRATORS, Redacted, Stage, founding, tree},
    swarm::{LAPSES_PASSING, OF_MACHINES, OF_STORAGE, Swarm, Trouble, millis, nodes},
};
use crate::{
    kernel::{
        fault::{Fault, Moment, Plan, Planned, Weather},
        rng::Stream,
    },
    rare,
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "pruning",
    about: "snapshots are forgotten and pruned while clients back up and restore, and leaders lose their power",
    options,
    plan,
    panics: &[],
    play,
};

/// A backup that was interrupted keeps its lease for two hours, and a prune waits for it.
const DEADLINE: Duration = Duration::from_secs(4 * 3600);
const FAULTS: std::ops::Range<Duration> = millis(5_000, 70_000);
/// The share of runs that have a job, in parts per million.
const JOB_PPM: u32 = 400_000;

const CLIENTS: [&str; 2] = ["first", "second"];

/// The state that the people share with each other and with the checker.
#[derive(Debug, Default)]
struct Script {
    token: Option<String>,
    /// The job of all backups.
    job: JobName,
    /// Clients that have made a snapshot.
    clients: BTreeSet<ClientId>,
    /// Snapshots that the admin has begun to forget.
    forgotten: Redacted<BTreeSet<SnapshotId>>,
    /// Snapshots that are being restored. The admin leaves them alone.
    restoring: BTreeSet<SnapshotId>,
    /// Clients that have made all their backups.
    rested: usize,
    /// Whether the last prune has ended.
    is_pruned: bool,
    /// Clients that have verified their snapshots after it.
    done: usize,
}

fn options(seed: u64) -> Options {
    let weather = Weather::drawn(&mut Stream::new(seed, "pruning options", 0));
    Options { weather, storage_ms: 20..200, ..Options::default() }
}

fn plan(seed: u64) -> Vec<Planned> {
    let mut stream = Stream::new(seed, "pruning plan", 0);
    let mut plan = Plan::default();
    let orchestrators = nodes(0..ORCHESTRATORS);
    for node in orchestrators.iter().copied() {
        let at = Plan::moment(&mut stream, FAULTS.start, FAULTS.end);
        let count = 1 + stream.below(60) as u32;
        let down_ms = 500 + stream.below(6_000);
        plan.at(at, Fault::PowerLossAt { node, moment: Moment::AfterStorageRequest, count, down_ms });
    }
    let swarm = Swarm {
        strikes: &orchestrators,
        machines: ORCHESTRATORS + 1 + CLIENTS.len() as u32,
        times: 1..3,
        during: FAULTS,
        lasts: millis(1_000, 8_000),
        allowed: &[OF_MACHINES, OF_STORAGE].concat(),
        lapses: LAPSES_PASSING,
    };
    swarm.add(&mut plan, &mut stream);
    let clients = nodes(ORCHESTRATORS + 1..swarm.machines);
    Swarm {
        strikes: &clients,
        lasts: millis(2_000, 30_000),
        allowed: &[Trouble::Paused, Trouble::StorageCut],
        ..swarm
    }
    .add(&mut plan, &mut stream);
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    rare::allow_early_drops(world.seed());
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.world.store().allow(&founding::credential(), true);
    if stage.world.stream("pruning job").chance(JOB_PPM) {
        stage.script().job = "db".parse().map_err(anyhow::Error::msg)?;
    }
    stage.orchestrators();
    stage.person("operator", roles::operate);
    for name in CLIENTS {
        let client = stage.person(name, move |me| roles::work(me, name));
        stage.world.files(client).context("a client has files")?.create_dir_all(tree::SOURCE)?;
    }
    stage.world.boot_all();
    stage.wait("end of the last prune", |script| script.done == CLIENTS.len())
}
