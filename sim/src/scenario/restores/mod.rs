//! A scenario of restores under faults. A client restores over an earlier restore, while packs suffer bit rot and the
//! client loses power.
//!
//! Checks (I8): no file is left partly written. Each has the snapshot's content, or is reported as failed and is
//! unchanged or absent.

mod roles;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, ensure};
use bytes::Bytes;

use super::{
    Scenario,
    stage::{
        ORCHESTRATORS, Redacted, Stage,
        tree::{self, SOURCE, TARGET, Tree},
    },
    swarm::millis,
};
use crate::{
    env::files::{Entry, SimFiles},
    kernel::{
        fault::{Fault, Moment, Node, Plan, Planned, Weather},
        rng::Stream,
    },
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "restores",
    about: "restored over what was restored before, with packs that rot",
    options,
    plan,
    panics: &[],
    play,
};

const CLIENT: Node = Node(ORCHESTRATORS + 1);
const FAULTS: std::ops::Range<Duration> = millis(16_000, 40_000);
const DEADLINE: Duration = Duration::from_secs(300);

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    /// The enrollment token, once the operator has created it.
    token: Option<String>,
    /// The checker's view of the client's files.
    files: Redacted<Option<SimFiles>>,
    /// The snapshots, each with its source tree.
    made: Vec<(String, Redacted<Tree>)>,
    /// Whether the first was restored.
    restored: bool,
    /// Whether the step that corrupts packs is over.
    rotten: bool,
    /// The paths that the last restore reported as failed.
    reported: Option<Vec<PathBuf>>,
}

fn options(seed: u64) -> Options {
    let weather = Weather::drawn(&mut Stream::new(seed, "restores options", 0));
    Options { weather, storage_ms: 20..200, ..Options::default() }
}

/// The client loses power at a storage request up to twice, at about the time of its restores.
fn plan(seed: u64) -> Vec<Planned> {
    let mut stream = Stream::new(seed, "restores plan", 0);
    let mut plan = Plan::default();
    for _ in 0..stream.below(3) {
        let at = Plan::moment(&mut stream, FAULTS.start, FAULTS.end);
        let count = 1 + stream.below(8) as u32;
        let down_ms = 500 + stream.below(3_000);
        plan.at(at, Fault::PowerLossAt { node: CLIENT, moment: Moment::AfterStorageRequest, count, down_ms });
    }
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stream = world.stream("rot");
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.orchestrators();
    stage.person("operator", roles::operate);
    stage.person("client", roles::work);
    let files = stage.world.files(CLIENT).context("the client has files")?;
    tree::plant(&files, &mut stage.world.stream("tree"))?;
    *stage.script().files = Some(stage.world.files(CLIENT).context("the client has files")?);
    stage.prune_in_background()?;
    stage.world.boot_all();

    stage.wait("second snapshot", |script| script.restored && script.made.len() == 2)?;
    if stream.chance(800_000) {
        rot(stage.world, &mut stream);
    }
    stage.script().rotten = true;
    stage.wait("restore", |script| script.reported.is_some())?;
    let found = files.entries(format!("{TARGET}{SOURCE}"))?;
    let script = stage.script();
    invariant_named_is_whole(&script, &found)
}

/// Flips a bit in one or two packs.
fn rot(world: &World, stream: &mut Stream) {
    let packs: Vec<String> = world.store().objects().into_keys().filter(|target| target.contains("/pack/")).collect();
    for _ in 0..1 + stream.below(2) {
        let Some(target) = stream.choose(&packs) else { return };
        let mut bytes = world.store().object(target).unwrap_or_default().to_vec();
        let at = stream.below(bytes.len() as u64) as usize;
        if let Some(byte) = bytes.get_mut(at) {
            *byte ^= 0x10;
        }
        let now = world.wall_ms();
        world.store().disk(|disk| disk.tamper(now, target, Some(Bytes::from(bytes))));
    }
}

/// I8: each file has the snapshot's content, or was reported as failed and is unchanged or absent.
fn invariant_named_is_whole(script: &Script, found: &Tree) -> anyhow::Result<()> {
    let [(_, before), (_, wanted)] = script.made.as_slice() else { anyhow::bail!("two snapshots") };
    let reported = script.reported.as_deref().unwrap_or_default();
    let content = |tree: &Tree, path: &Path| tree.get(path).map(|entry: &Entry| entry.content.clone());
    for path in wanted.keys() {
        let is = content(found, path);
        let is_right = is == content(wanted, path);
        // A reported directory covers everything below it.
        let was_reported = reported.iter().any(|reported| path.starts_with(reported));
        ensure!(is_right || was_reported, "I8: {} is not what was backed up, and nobody was told", path.display());
        let is_whole = is_right || is.is_none() || is == content(before, path);
        ensure!(is_whole, "I8: {} is neither what was backed up nor what was there before", path.display());
    }
    Ok(())
}
