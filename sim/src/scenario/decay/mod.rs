//! A scenario of storage decay. Some objects become unreadable: their reads fail at once, hang past every timeout, or
//! fail for one byte range. Other objects disappear.
//!
//! Checks (I14, I15): `verify` finds the damage, later backups do not reuse the damaged objects, and the orchestrators
//! mark them as suspect for all other clients.

mod roles;

use std::{collections::BTreeSet, time::Duration};

use anyhow::Context;
use protocol::names::{ObjectKey, ObjectName, ObjectPrefix};

use super::{
    Scenario,
    stage::{Stage, tree},
};
use crate::{
    kernel::{
        fault::{Fault, Planned, Weather},
        rng::Stream,
    },
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "decay",
    about: "the storage cannot read some of its objects any more",
    options,
    plan,
    panics: &[],
    play,
};

/// The number of clients, which start with the same files.
const CLIENTS: u32 = 2;
/// The number of objects that become unreadable.
const BROKEN: std::ops::Range<u64> = 3..10;
/// The number of objects that disappear, as after a file system repair.
const GONE: std::ops::Range<u64> = 0..4;
/// This is long because every read of a hanging object waits for its timeout.
const DEADLINE: Duration = Duration::from_secs(4 * 3600);

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    token: Option<String>,
    /// The number of clients that have finished their initial backups.
    stored: u32,
    is_broken: bool,
    /// Objects that a client found damaged.
    found: BTreeSet<ObjectKey>,
    /// The number of clients that have backed up and restored since the damage.
    repaired: u32,
    /// The reported packs that really are unreadable or missing.
    bad: Option<BTreeSet<ObjectName>>,
    /// Whether the orchestrators list all of those as suspect.
    is_marked_suspect: bool,
}

fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "decay options", 0)), ..Options::default() }
}

/// The plan is empty, because `play` injects the faults itself.
fn plan(_: u64) -> Vec<Planned> {
    Vec::new()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stream = world.stream("decay");
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.orchestrators();
    stage.person("operator", roles::operate);
    for number in 0..CLIENTS {
        let client = stage.person(&format!("c{number}"), roles::work);
        let files = stage.world.files(client).context("a machine has files")?;
        tree::plant(&files, &mut stage.world.stream("tree"))?;
    }
    stage.prune_in_background()?;
    stage.world.boot_all();
    stage.wait("backups", |script| script.stored == CLIENTS)?;
    for _ in 0..stream.within(&BROKEN) {
        stage.world.strike(Fault::StorageSectorBroken { which: stream.number() });
    }
    let objects: Vec<String> = stage.world.store().objects().into_keys().collect();
    let packs_and_segments: Vec<&String> = objects.iter().filter(|target| target.contains("/domain/")).collect();
    for _ in 0..stream.within(&GONE) {
        let now = stage.world.wall_ms();
        let gone = stream.choose(&packs_and_segments).context("packs")?;
        stage.world.store().disk(|disk| disk.tamper(now, gone, None));
    }
    stage.script().is_broken = true;
    stage.wait("backups that do without what cannot be read", |script| script.repaired == CLIENTS)?;
    let bad = bad_packs(&stage);
    stage.script().bad = Some(bad);
    stage.wait("the damaged objects to become suspect", |script| script.is_marked_suspect)
}

/// The packs that a client reported as damaged, and that really are unreadable or missing.
fn bad_packs(stage: &Stage<'_, Script>) -> BTreeSet<ObjectName> {
    let store = stage.world.store();
    let objects = store.objects();
    let is_bad = |key: &&ObjectKey| {
        let target = objects.keys().find(|target| target.ends_with(&key.to_string()));
        target.is_none_or(|target| store.disk(|disk| disk.unreadable(target, None).is_some()))
    };
    let found = stage.script().found.clone();
    found.iter().filter(|key| matches!(key.prefix, ObjectPrefix::Pack(_))).filter(is_bad).map(|key| key.name).collect()
}
