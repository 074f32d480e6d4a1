//! A scenario of a cluster rebuild. All orchestrators lose their disks while clients back up. The operator rebuilds the
//! cluster from the ledger's backup and the later commits, and reruns the command whenever its own machine or a new
//! orchestrator is killed.
//!
//! Checks: every acknowledged snapshot is listed, restores and verifies (I3). Leases and epochs belong to a new
//! incarnation, clients continue unaided, the new ledger is backed up, and a revoked client stays revoked.
//! One client replaces its kit with a recovery token at a drawn time, and again after the rebuild.

mod roles;

use std::{collections::BTreeMap, time::Duration};

use anyhow::Context;
use protocol::{
    ids::{ClientId, SnapshotId},
    record::{Domain, Storage},
};

pub use self::roles::{backed_up, rebuild_until_done};
use super::{
    Scenario,
    stage::{ORCHESTRATORS, Redacted, Stage, founding::Home, tree},
};
use crate::{
    kernel::{
        fault::{Fault, Lapse, Method, Moment, Node, Planned, Weather},
        rng::Stream,
    },
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "rebuilds",
    about: "all orchestrators are lost, and the ledger begins again, interrupted on the way",
    options,
    plan,
    panics: &[],
    play,
};

const OPERATOR: Node = Node(ORCHESTRATORS);
const CLIENTS: u32 = 2;
/// The maximum number of processes killed during the rebuild.
const INTERRUPTIONS_MAX: u64 = 8;
/// The longest interval between two such kills.
const GOES_ON_MS_MAX: u64 = 600;
/// An upper bound on the syncs that a new orchestrator makes while it initializes.
const SYNCS_TO_BEGIN: u64 = 30;
const DEADLINE: Duration = Duration::from_secs(600);

/// The phase of the scenario.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// The cluster is created, and clients back up.
    #[default]
    Working,
    /// The ledger was backed up with all clients in it.
    Kept,
    /// All orchestrators are lost.
    Lost,
    /// The rebuild is complete.
    Rebuilt,
    /// The clients should finish.
    Ending,
    /// The final checks have passed.
    Checked,
}

/// The time of the first replacement by token.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum KitLost {
    /// The ledger's backup has the new keys.
    #[default]
    BeforeBackup,
    /// The loss of the cluster may interrupt the replacement, or take it back.
    BeforeLoss,
}

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    step: Step,
    /// The operator's home directory, which survives its reboots.
    home: Option<Home>,
    /// The storage with the clients' data and the ledger's backups.
    storage: Option<Storage>,
    token: Option<String>,
    /// The operator's first directory and the domain, with which recovery tokens are created.
    founded: Redacted<Option<(Home, Domain)>>,
    kit_lost: KitLost,
    /// Whether the client that loses its kit is ready for the ledger's backup.
    is_forgetful_ready: bool,
    /// The acknowledged snapshots of each enrolled client.
    acknowledged: BTreeMap<ClientId, Vec<SnapshotId>>,
    /// A client that was stolen, once it has joined.
    stolen: Option<ClientId>,
    /// Whether the rebuilt cluster has refused it.
    stays_out: bool,
    /// The number of clients that have restored and verified all their snapshots.
    ended: u32,
}

impl Script {
    fn snapshots(&self) -> usize {
        self.acknowledged.values().map(Vec::len).sum()
    }
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "rebuilds options", 0)), ..Options::default() }
}

/// The plan is empty, because `play` injects the faults itself.
fn plan(_: u64) -> Vec<Planned> {
    Vec::new()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stream = world.stream("rebuilds");
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.orchestrators();
    stage.person("operator", roles::operate);
    for number in 0..CLIENTS {
        let client = stage.person(&format!("c{number}"), roles::work);
        let files = stage.world.files(client).context("a machine has files")?;
        tree::plant(&files, &mut stream)?;
    }
    stage.person("thief", roles::steal);
    let forgetful = stage.person("forgetful", roles::lose_kit);
    tree::plant_little(&stage.world.files(forgetful).context("a machine has files")?, "kept without a kit")?;
    stage.script().kit_lost = if stream.chance(300_000) { KitLost::BeforeBackup } else { KitLost::BeforeLoss };
    stage.prune_in_background()?;
    stage.world.boot_all();

    stage.wait("backup of the ledger", |script| script.step == Step::Kept)?;
    // Wait for snapshots that are newer than the ledger's backup.
    let kept = stage.script().snapshots();
    stage.wait("later backups", |script| script.snapshots() > kept + 2)?;
    for node in (0..ORCHESTRATORS).map(Node) {
        stage.world.strike(Fault::Kill(node));
        stage.world.strike(Fault::DiskWipe(node));
    }
    for node in 0..ORCHESTRATORS {
        stage.world.strike(Fault::Boot(Node(node)));
    }
    if stream.chance(500_000) {
        // One new orchestrator loses power while it creates its databases.
        let node = Node(stream.below(ORCHESTRATORS.into()) as u32);
        let count = 1 + stream.below(SYNCS_TO_BEGIN) as u32;
        stage.world.strike(Fault::PowerLossAt { node, moment: Moment::AfterSync, count, down_ms: 500 });
    }
    if stream.below(2) == 0 {
        let lapse = if stream.below(2) == 0 { Lapse::Truncated } else { Lapse::Corrupt };
        let node = Some(OPERATOR);
        let method = Some(Method::Get);
        stage.world.strike(Fault::StorageLapse { node, method, lapse, times: 1 });
    }
    stage.script().step = Step::Lost;
    for _ in 0..stream.below(INTERRUPTIONS_MAX + 1) {
        let moment = stage.world.now() + Duration::from_millis(1 + stream.below(GOES_ON_MS_MAX));
        stage.pass_until(moment)?;
        if stage.script().step > Step::Lost {
            break;
        }
        // Kill the operator in half of the cases, and otherwise an orchestrator.
        let struck = Node(stream.below(2 * u64::from(OPERATOR.0)).min(OPERATOR.0.into()) as u32);
        stage.restart(struck);
    }
    stage.wait("another life", |script| script.step == Step::Rebuilt)?;
    let before = stage.script().snapshots();
    stage.wait("backups in it", |script| script.snapshots() > before + CLIENTS as usize)?;
    stage.script().step = Step::Ending;
    stage.wait("agreement", |script| script.step == Step::Checked)
}
