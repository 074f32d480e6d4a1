//! A scenario of a returning orchestrator. One of three fails while clients enroll and back up. It returns with an
//! empty disk, an older copy of its files, a rolled-back disk, or late with its disk intact.
//!
//! Checks: no client sees an error, and nothing acknowledged is lost (I3). A node with a stale disk detects that and
//! does not vote. The returned or replacement node catches up within a minute, and can then form a quorum.

mod roles;

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, ensure};
use protocol::ids::{ClientId, SnapshotId};

use super::{
    Scenario,
    stage::{ORCHESTRATORS, Stage, founding::Home, tree},
};
use crate::{
    kernel::{
        fault::{Fault, Node, Planned, Weather},
        rng::Stream,
    },
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "returns",
    about: "an orchestrator is lost at work, and returns with an empty, an old or its own disk",
    options,
    plan,
    panics: &[],
    play,
};

/// Machines that join, one after the other, and then back up again and again.
const CLIENTS: u32 = 5;
/// The number of enrolled clients at which the orchestrator's disk is copied, and at which it fails.
const CLONED_AT: usize = 2;
const LOST_AT: usize = 3;
/// Clients from this index on enroll only after the orchestrator has returned.
const LAST_AT: usize = 4;
/// The client that restores at the end.
const RESTORER: u32 = 0;
/// The extra downtime of an orchestrator that returns with its disk intact.
const AWAY: Duration = Duration::from_secs(90);
const DEADLINE: Duration = Duration::from_secs(600);
/// The marker file that a node writes when it detects a stale disk.
const OLD_FILE: &str = "disk-old";

/// The disk with which the orchestrator returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disk {
    Empty,
    /// An older copy of its files.
    Cloned,
    /// A rolled-back disk image, which file metadata cannot reveal.
    PutBack,
    /// Its current disk, intact.
    Own,
}

/// The phase of the scenario.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// The cluster is created, and the first clients enroll.
    #[default]
    Working,
    /// The orchestrator is back with a stale disk, which must be detected.
    Returned,
    /// It has an empty disk, and the operator should add it as its own replacement.
    Replacing,
    /// It is back with its disk intact.
    Whole,
    /// Another orchestrator is down, so the quorum depends on the returned one.
    Needed,
    /// The clients are done.
    Done,
    /// The final checks have passed.
    Checked,
}

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    step: Step,
    /// The operator's home directory, which survives its reboots.
    home: Option<Home>,
    token: Option<String>,
    /// The acknowledged snapshots of each enrolled client.
    acknowledged: BTreeMap<ClientId, Vec<SnapshotId>>,
    /// The number of snapshots restored at the end.
    restored: usize,
}

impl Script {
    fn joined(&self) -> usize {
        self.acknowledged.len()
    }

    fn snapshots(&self) -> usize {
        self.acknowledged.values().map(Vec::len).sum()
    }
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "returns options", 0)), ..Options::default() }
}

/// The plan is empty, because `play` injects the faults itself.
fn plan(_: u64) -> Vec<Planned> {
    Vec::new()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stream = world.stream("returns");
    let lost = Node(stream.below(3) as u32);
    let other = 1 + stream.below(2) as u32;
    let other = Node((lost.0 + other) % ORCHESTRATORS);
    let disk = [Disk::Empty, Disk::Cloned, Disk::PutBack, Disk::Own][stream.below(4) as usize];
    world.note(format_args!("o{} is lost, and returns with this disk: {disk:?}", lost.0));
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.orchestrators();
    stage.person("operator", move |me| roles::operate(me, lost));
    for number in 0..CLIENTS {
        let client = stage.person(&format!("c{number}"), move |me| roles::work(me, number as usize));
        let files = stage.world.files(client).context("a machine has files")?;
        // One large tree is enough, because this scenario tests availability.
        match number {
            RESTORER => tree::plant(&files, &mut stream)?,
            _ => tree::plant_little(&files, "a note")?,
        }
    }
    stage.prune_in_background()?;
    stage.world.boot_all();

    stage.wait("first clients", |script| script.joined() >= CLONED_AT)?;
    let image = stage.world.disk(lost).context("a machine has a disk")?.image();
    let early = stage.script().snapshots();
    stage.wait("more clients", |script| script.joined() >= LOST_AT && script.snapshots() > early)?;
    stage.world.strike(Fault::PowerLoss(lost));
    let later = stage.script().snapshots();
    stage.wait("backups without it", |script| script.snapshots() > later + 2)?;
    match disk {
        Disk::Empty => stage.world.strike(Fault::DiskWipe(lost)),
        Disk::Cloned => stage.world.disk(lost).context("a machine has a disk")?.restore_files(&image),
        Disk::PutBack => stage.world.disk(lost).context("a machine has a disk")?.roll_back(&image),
        Disk::Own => stage.pass_until(stage.world.now() + AWAY)?,
    }
    stage.world.strike(Fault::Boot(lost));
    match disk {
        Disk::Empty => stage.script().step = Step::Replacing,
        Disk::Own => stage.script().step = Step::Whole,
        Disk::Cloned | Disk::PutBack => {
            stage.script().step = Step::Returned;
            stage.wait("recognition of an old disk", |script| script.step == Step::Replacing)?;
            stage.world.strike(Fault::Kill(lost));
            stage.world.strike(Fault::DiskWipe(lost));
            stage.world.strike(Fault::Boot(lost));
        }
    }
    stage.wait("replacement", |script| script.step == Step::Needed)?;
    // From here on, every commit needs the returned orchestrator.
    stage.world.strike(Fault::Kill(other));
    let before = stage.script().snapshots();
    stage.wait("backups with it", |script| {
        script.joined() == CLIENTS as usize && script.snapshots() > before + CLIENTS as usize
    })?;
    stage.script().step = Step::Done;
    stage.world.strike(Fault::Boot(other));
    stage.wait("agreement", |script| script.step == Step::Checked && script.restored == 2)?;
    // Any stale disk has been wiped by now, so a remaining marker is a false positive.
    for node in (0..ORCHESTRATORS).map(Node) {
        let old = stage.world.disk(node).and_then(|disk| disk.small_file(OLD_FILE));
        ensure!(old.is_none(), "the newest disk of {node} was taken for an old one");
    }
    Ok(())
}
