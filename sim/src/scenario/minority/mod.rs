//! A scenario of a minority partition. One of three orchestrators and one client are isolated for ten minutes.
//!
//! Checks: the majority works normally. The isolated orchestrator serves policies and restores to known clients, also
//! after a power loss, and accepts records, but commits nothing. A client that reaches both sides reads from the
//! majority. A client that moves from the majority to the minority does not revert to older records (I1). Admin actions
//! on both sides reach the audit trail. After healing, all disks hold identical records (I2) and log entries, and Raft
//! snapshots of the same log position are identical.

mod reads;
mod roles;

use std::{collections::BTreeMap, time::Duration};

use actors_net::TrustAnchors;
use anyhow::{Context, ensure};
use protocol::ids::{ClientId, SnapshotId};
use redb::{ReadableDatabase, ReadableTable, TableDefinition};

use super::{
    Scenario,
    stage::{ORCHESTRATORS, Stage, background, tree},
};
use crate::{
    kernel::{
        fault::{Fault, Node, Planned, Weather},
        rng::Stream,
    },
    points::sometimes,
    world::{Options, World, open_durable},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "minority",
    about: "an orchestrator is cut off from the others for ten minutes, and decides nothing alone",
    options,
    plan,
    panics: &[],
    play,
};

const OPERATOR: Node = Node(ORCHESTRATORS);
/// The client on the majority's side.
const INSIDER: Node = Node(ORCHESTRATORS + 1);
/// The client on the minority's side.
const ISLANDER: Node = Node(ORCHESTRATORS + 2);
/// The client that enrolls during the partition.
const NEWCOMER: Node = Node(ORCHESTRATORS + 3);
/// The client that moves from the majority's side to the minority's.
const COMMUTER: Node = Node(ORCHESTRATORS + 4);
/// The client that reaches both sides.
const BRIDGE: Node = Node(ORCHESTRATORS + 5);
/// The time between the first backups and the partition.
const HEARING: Duration = Duration::from_secs(5);
/// The duration of the partition, and the time into it at which the commuter changes sides.
const APART: Duration = Duration::from_secs(600);
const COMMUTES: Duration = Duration::from_secs(300);
/// The time for which the isolated orchestrator has no power, in the runs in which it loses that.
const POWER_LOSS: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(900);

/// The phase of the scenario.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// The first clients join and back up.
    #[default]
    Together,
    /// The network is split.
    Apart,
    /// It has healed.
    Healed,
    /// The final checks have passed.
    Checked,
}

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    step: Step,
    token: Option<String>,
    /// The isolated orchestrator.
    alone: Option<u32>,
    /// The acknowledged snapshots of each enrolled client.
    acknowledged: BTreeMap<ClientId, Vec<SnapshotId>>,
    /// The number of rounds in which it served reads, and in which it refused calls that need a quorum.
    served: u32,
    refused: u32,
    /// Whether the operator has made its change on the majority's side.
    ruled: bool,
    /// Whether that change is a new keyset rather than a new version of the domain.
    rekeyed: bool,
    /// The admin's key seed and trust anchors, for use on the minority's side.
    admin: Option<([u8; 32], TrustAnchors)>,
    /// Whether the minority has accepted an admin's record.
    ruled_alone: bool,
    /// Whether somebody restored on the side of the majority.
    restored: bool,
    /// The number of restores through the isolated orchestrator.
    restored_alone: u32,
    /// Whether the majority prunes, and so may move data where the isolated orchestrator does not find it.
    is_pruned: bool,
    /// The number of listings of the bridge that the majority has answered.
    found_quorum: u32,
    /// The number of the commuter's successful refreshes on the majority's side.
    heard: u32,
    commuted: bool,
    /// The number of its attempts on the minority's side.
    asked_alone: u32,
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "minority options", 0)), ..Options::default() }
}

/// The plan is empty, because `play` injects the faults itself.
fn plan(_: u64) -> Vec<Planned> {
    Vec::new()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stream = world.stream("minority");
    let alone = stream.below(u64::from(ORCHESTRATORS)) as u32;
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.orchestrators();
    stage.person("operator", roles::operate);
    stage.script().rekeyed = stream.chance(500_000);
    for (name, after) in [("insider", Step::Together), ("islander", Step::Together), ("newcomer", Step::Apart)] {
        let node = stage.person(name, move |me| roles::work(me, after));
        let files = stage.world.files(node).context("a machine has files")?;
        // One large tree is enough, because this scenario tests consensus.
        match after {
            Step::Apart => tree::plant(&files, &mut stream)?,
            _ => tree::plant_little(&files, name)?,
        }
    }
    stage.person("commuter", roles::commute);
    let bridge = stage.person("bridge", |me| roles::work(me, Step::Together));
    tree::plant_little(&stage.world.files(bridge).context("a machine has files")?, "bridge")?;
    stage.prune_in_background()?;
    let is_pruned = background::machine(stage.world).is_some();
    stage.script().is_pruned = is_pruned;
    stage.world.boot_all();

    let has = |script: &Script, clients: usize| {
        script.acknowledged.len() == clients && script.acknowledged.values().all(|snapshots| !snapshots.is_empty())
    };
    stage.wait("first backups", |script| has(script, 3))?;
    // Let these backups replicate to the orchestrator that will be isolated.
    stage.pass_until(stage.world.now() + HEARING)?;
    let island = [Node(alone), ISLANDER];
    let mainland = (0..=COMMUTER.0).map(Node).filter(|node| !island.contains(node));
    for (one, other) in mainland.flat_map(|one| island.map(|other| (one, other))) {
        stage.world.strike(Fault::Cut { from: one, to: other });
        stage.world.strike(Fault::Cut { from: other, to: one });
    }
    if stream.chance(500_000) {
        stage.world.strike(Fault::PowerLoss(Node(alone)));
        stage.pass_until(stage.world.now() + POWER_LOSS)?;
        stage.world.strike(Fault::Boot(Node(alone)));
    }
    {
        let mut script = stage.script();
        script.step = Step::Apart;
        script.alone = Some(alone);
    }
    let before = stage.script().acknowledged.values().map(Vec::len).sum::<usize>();
    let apart = stage.world.now();
    stage.pass_until(apart + COMMUTES)?;
    let others = (0..=COMMUTER.0).map(Node).filter(|node| *node != COMMUTER);
    for other in others {
        for (from, to) in [(COMMUTER, other), (other, COMMUTER)] {
            let fault = if island.contains(&other) { Fault::Heal { from, to } } else { Fault::Cut { from, to } };
            stage.world.strike(fault);
        }
    }
    stage.script().commuted = true;
    stage.pass_until(apart + APART)?;
    {
        let script = stage.script();
        ensure!(script.restored, "nobody restored on the side of the majority: {script:?}");
        ensure!(script.ruled_alone, "the minority took no record: {script:?}");
        ensure!(script.heard > 0 && script.asked_alone > 2, "the commuter did not commute: {script:?}");
        let since = script.acknowledged.values().map(Vec::len).sum::<usize>() - before;
        ensure!(script.ruled && has(&script, 4) && since > 20, "the majority did not do everything: {script:?}");
        ensure!(script.served > 5, "the minority served nobody: {script:?}");
        ensure!(script.restored_alone > 5 || is_pruned, "nobody restored through the minority: {script:?}");
        ensure!(script.found_quorum > 5, "a client that reaches both sides stayed with the minority: {script:?}");
        ensure!(script.refused > 5, "the minority was not asked to decide: {script:?}");
    }
    stage.world.strike(Fault::Calm);
    stage.script().step = Step::Healed;
    stage.wait("agreement", |script| script.step == Step::Checked)?;
    check_disks(stage.world)
}

const RECORDS: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("records");
const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
const PARTS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("parts");

/// The parts of a Raft snapshot, by key.
type Parts = BTreeMap<Vec<u8>, Vec<u8>>;

/// The replicated state on an orchestrator's disk.
struct Held {
    records: BTreeMap<[u8; 32], Vec<u8>>,
    entries: BTreeMap<u64, Vec<u8>>,
    /// The Raft snapshot's log position and parts.
    image: Option<(Vec<u8>, Parts)>,
}

impl Held {
    /// Compares two disks. Each node truncates its log independently, so only entries on both are compared.
    fn agrees_with(&self, other: &Self) -> Result<(), String> {
        let differs =
            |(index, entry): &(&u64, &Vec<u8>)| other.entries.get(index).is_some_and(|theirs| theirs != *entry);
        if self.records != other.records {
            return Err(format!("{} records, and not {}", self.records.len(), other.records.len()));
        }
        if let Some((index, _)) = self.entries.iter().find(differs) {
            return Err(format!("another entry {index}"));
        }
        match (&self.image, &other.image) {
            (Some(mine), Some(theirs)) if mine.0 == theirs.0 => {
                sometimes("minority: two orchestrators have an image of the same place");
                if mine.1 == theirs.1 {
                    Ok(())
                } else {
                    Err(format!("another image of {} parts, and not {}", mine.1.len(), theirs.1.len()))
                }
            }
            _ => Ok(()),
        }
    }
}

fn held(world: &World, node: Node) -> anyhow::Result<Held> {
    let drive = world.disk(node).context("a machine has a disk")?;
    let open = |name| open_durable(drive, name)?.with_context(|| format!("{node} has no {name}"));
    let mut records = BTreeMap::new();
    let mut entries = BTreeMap::new();
    for row in open("records")?.begin_read()?.open_table(RECORDS)?.iter()? {
        let (hash, record) = row?;
        records.insert(*hash.value(), record.value().to_vec());
    }
    let database = open("log")?;
    let log = database.begin_read()?;
    for row in log.open_table(ENTRIES)?.iter()? {
        let (index, entry) = row?;
        entries.insert(index.value(), entry.value().to_vec());
    }
    let ledger = open("ledger")?;
    let image = ledger.begin_read()?;
    let log_position = image.open_table(META)?.get("place")?.map(|log_position| log_position.value().to_vec());
    let mut parts = Parts::new();
    for row in image.open_table(PARTS)?.iter()? {
        let (key, part) = row?;
        parts.insert(key.value().to_vec(), part.value().to_vec());
    }
    Ok(Held { records, entries, image: log_position.map(|log_position| (log_position, parts)) })
}

fn check_disks(world: &World) -> anyhow::Result<()> {
    let disks: Vec<Held> = (0..ORCHESTRATORS).map(|number| held(world, Node(number))).collect::<anyhow::Result<_>>()?;
    // A node that caught up from a Raft snapshot may have no log entries.
    let last = disks.iter().filter_map(|disk| disk.entries.keys().next_back()).max();
    ensure!(last.is_some_and(|last| *last > 50), "the logs end at {last:?}");
    for (number, disk) in disks.iter().enumerate() {
        ensure!(!disk.records.is_empty(), "o{number} has no records");
        ensure!(!disk.entries.is_empty() || disk.image.is_some(), "o{number} has neither log nor image");
        for (other, first) in disks.iter().enumerate().take(number) {
            let agrees = disk.agrees_with(first);
            agrees.map_err(|differs| anyhow::anyhow!("I2: o{number} holds {differs}, than o{other}"))?;
        }
    }
    Ok(())
}
