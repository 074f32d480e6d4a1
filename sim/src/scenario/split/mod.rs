//! A scenario of a network partition. The orchestrators are split in two, and the same admin makes conflicting changes
//! on each side: the same subjects and versions with different contents, and different keysets of the same number. A
//! client backs up. Then the network heals.
//!
//! Checks (I2): both sides accept records during the partition. Afterwards all orchestrators' disks hold identical
//! records, with no acknowledged record missing and no superseded one left.

mod roles;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context, ensure};
use control::records::{InsertOutcome, RecordSet};
use protocol::{
    codec,
    crypto::sign::Signer,
    ids::{ClusterId, Hash},
    record::{Record, SignedRecord},
};
use redb::{ReadableDatabase, ReadableTable, TableDefinition};

use super::{
    Scenario,
    stage::{ORCHESTRATORS, Redacted, Stage, tree},
    swarm::{LAPSES_PASSING, Swarm, Trouble, millis, nodes},
};
use crate::{
    kernel::{
        fault::{Fault, Node, Plan, Planned, Weather},
        rng::Stream,
    },
    world::{Options, World, open_durable},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "split",
    about: "records are submitted on both sides of a partition, which heals",
    options,
    plan,
    panics: &[],
    play,
};

/// The machines that submit records, one on each side.
const ADMINS: [Node; 2] = [Node(ORCHESTRATORS + 1), Node(ORCHESTRATORS + 2)];
/// The period in which faults start. The cluster exists by its start, and the partition lasts at least to its end.
const FAULTS: std::ops::Range<Duration> = millis(6_000, 20_000);
const DEADLINE: Duration = Duration::from_secs(240);

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    /// The seeds of the root and the admin key, once the cluster is founded.
    seeds: Option<([u8; 32], [u8; 32])>,
    /// The client's token.
    token: Option<String>,
    /// Whether the client has backed up, and restored.
    is_restored: bool,
    /// The orchestrators that each admin reaches, once they are split.
    sides: Option<[Vec<u32>; 2]>,
    /// The acknowledged records.
    taken: Redacted<Vec<SignedRecord>>,
    /// The sides whose admin has finished.
    done: BTreeSet<usize>,
    /// Whether the partition has healed.
    healed: bool,
    /// Whether the founder has seen them agree.
    agreed: bool,
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "split options", 0)), ..Options::default() }
}

/// Orchestrators fail temporarily. No links are cut, because healing them would also heal the partition.
fn plan(seed: u64) -> Vec<Planned> {
    use Trouble as T;
    let mut plan = Plan::default();
    let orchestrators = nodes(0..ORCHESTRATORS);
    let swarm = Swarm {
        strikes: &orchestrators,
        machines: ORCHESTRATORS + 4,
        times: 0..4,
        during: FAULTS,
        lasts: millis(300, 4_000),
        allowed: &[T::Killed, T::Unpowered, T::UnpoweredAt, T::Paused, T::ClockStepped, T::ClockDrifts],
        lapses: LAPSES_PASSING,
    };
    swarm.add(&mut plan, &mut Stream::new(seed, "split plan", 0));
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.fatal_errors(|_| true);
    stage.orchestrators();
    stage.person("founder", roles::found_and_compare);
    for side in 0..ADMINS.len() {
        stage.person(&format!("admin{side}"), move |me| roles::decide(me, side));
    }
    let client = stage.person("client", roles::back_up);
    tree::plant_little(&stage.world.files(client).context("a client has files")?, "kept on either side")?;
    stage.prune_in_background()?;
    stage.world.boot_all();

    stage.wait("cluster", |script| script.seeds.is_some())?;
    let alone = stage.world.stream("sides").below(u64::from(ORCHESTRATORS)) as u32;
    let sides = [vec![alone], (0..ORCHESTRATORS).filter(|number| *number != alone).collect()];
    let members = |side: usize| sides[side].iter().copied().map(Node).chain([ADMINS[side]]);
    for (one, other) in members(0).flat_map(|one| members(1).map(move |other| (one, other))) {
        stage.world.strike(Fault::Cut { from: one, to: other });
        stage.world.strike(Fault::Cut { from: other, to: one });
    }
    stage.script().sides = Some(sides.clone());
    stage.wait("acknowledgements", |script| script.done.len() == ADMINS.len())?;
    stage.pass_until(FAULTS.end)?;
    stage.world.strike(Fault::Calm);
    stage.script().healed = true;
    stage.wait("agreement", |script| script.agreed)?;
    stage.wait("backup", |script| script.is_restored)?;
    check(stage.world, &stage.script())
}

/// The records on an orchestrator's disk, as they are stored.
fn stored(world: &World, node: Node) -> anyhow::Result<BTreeMap<Hash, Vec<u8>>> {
    const RECORDS: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("records");
    let disk = world.disk(node).context("an orchestrator has a disk")?;
    let database = open_durable(disk, "records")?.with_context(|| format!("{node} has no records"))?;
    let table = database.begin_read()?.open_table(RECORDS)?;
    let rows = table.iter()?.map(|row| row.map(|(hash, bytes)| (Hash(*hash.value()), bytes.value().to_vec())));
    Ok(rows.collect::<Result<_, _>>()?)
}

fn check(world: &World, script: &Script) -> anyhow::Result<()> {
    let first = stored(world, Node(0))?;
    for node in nodes(1..ORCHESTRATORS) {
        let other = stored(world, node)?;
        ensure!(first == other, "I2: n0 and {node} hold {} and {} records, and others", first.len(), other.len());
    }
    let (root_seed, _) = script.seeds.context("the cluster was founded")?;
    let root = Signer::from_seed(&root_seed).public();
    let mut set = RecordSet::new(ClusterId::of_root(&root), root);
    let stored = first.values().map(|bytes| Ok(set.open(codec::decode("record", bytes)?)?));
    set.insert_all(stored.collect::<anyhow::Result<Vec<_>>>()?);
    ensure!(set.count() == first.len(), "a record that was replaced is still on disk");
    for signed in &*script.taken {
        let record: Record = set.open(signed.clone())?;
        let is_there = matches!(set.insert_outcome(&record), InsertOutcome::Known | InsertOutcome::Superseded);
        ensure!(is_there, "{:?} was acknowledged and is gone", record.subject());
    }
    // The extra record is the majority's keyset.
    let taken = script.taken.len();
    let all = ADMINS.len() * roles::RECORDS_PER_SIDE + 1;
    ensure!(taken == all, "{taken} of {all} records were acknowledged");
    ensure!(set.keyset().is_some_and(|(number, _)| number == 2), "neither side's keyset counts");
    Ok(())
}
