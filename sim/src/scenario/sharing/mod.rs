//! A scenario of deduplication. Two clients of a domain back up the same files, while the orchestrators that publish
//! index segments lose power in the middle of that work. On some seeds the domain's members do not trust each other,
//! and a third member has first stored data that differs from what its packs and segments claim.
//!
//! What must hold: whoever leads goes on with the work until nothing waits; then the
//! second client stores next to nothing of what the first has; both restore byte for
//! byte, and everything that was committed verifies (I11, I12). Among strangers nothing that
//! a liar stored is published for others, and orchestrators say that its snapshot is hollow; and
//! nothing that it says while the first backs up, in any message, keeps that from its work.

mod roles;

use std::time::Duration;

use anyhow::Context;
use protocol::{
    format::keys::IndexKeys,
    ids::{ClientId, DomainId, RepositoryId},
    limits,
    names::ObjectName,
};

use super::{
    Scenario,
    stage::{
        ORCHESTRATORS, Stage, Untold, founding,
        liar::FOREIGN_PACK,
        published::{self, invariant_published_rows_are_true},
        tree,
    },
    swarm::{LAPSES_PASSING, OF_MACHINES, OF_STORAGE, Swarm, millis, nodes},
};
use crate::{
    env::files::Entry,
    kernel::{
        fault::{Fault, Moment, Plan, Planned, Weather},
        rng::Stream,
    },
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "sharing",
    about: "two clients share what is published, whoever publishes it loses its power",
    options,
    plan,
    panics: &[],
    play,
};

const DEADLINE: Duration = Duration::from_secs(600);
/// The first client backs up and its segments are published in this time.
const FAULTS: std::ops::Range<Duration> = millis(3_000, 25_000);
/// On so many of a million seeds clients find no orchestrator, for so long.
const LEFT_ALONE_PPM: u32 = 300_000;
const LEFT_ALONE: Duration = Duration::from_secs(80);
/// How many backups the first client makes: enough that runs are merged.
const BACKUPS: usize = 10;

/// What is handed from one person to another, or told to the checker.
#[derive(Debug, Default)]
struct Script {
    /// Whether members are strangers to each other, and one of them lies.
    has_liar: bool,
    /// The larger files that the clients have: what strangers share.
    shared: Untold<Vec<Vec<u8>>>,
    /// The token, from the operator to whoever sits at the clients.
    token: Option<String>,
    /// Whether the liar has stored what it wanted to.
    lied: bool,
    /// Whether orchestrators have noticed.
    found_out: bool,
    /// What the first client stored in all.
    stored: u64,
    /// Set when the first client has backed up and nothing waits to be published.
    published: bool,
    /// Who has joined first since.
    first: Option<ClientId>,
    /// Clients that have restored and verified.
    done: usize,
    /// What was published for the second client in the end, and what opens it.
    seen: Option<Seen>,
}

/// Index segments that a client may rely upon.
#[derive(Debug)]
struct Seen {
    repository: RepositoryId,
    domain: DomainId,
    index: IndexKeys,
    segments: Vec<ObjectName>,
}

fn options(seed: u64) -> Options {
    let weather = Weather::drawn(&mut Stream::new(seed, "sharing options", 0));
    Options { weather, storage_ms: 40..300, ..Options::default() }
}

/// Orchestrators ask the storage for commits and for what they publish: at some of these
/// requests each loses its power. One or two are lost besides, whatever they do.
fn plan(seed: u64) -> Vec<Planned> {
    let mut stream = Stream::new(seed, "sharing plan", 0);
    let (mut plan, orchestrators) = (Plan::default(), nodes(0..ORCHESTRATORS));
    for node in orchestrators.iter().copied() {
        let at = Plan::moment(&mut stream, FAULTS.start, FAULTS.end);
        let (count, down_ms) = (1 + stream.below(20) as u32, 500 + stream.below(6_000));
        plan.at(at, Fault::PowerLossAt { node, moment: Moment::AfterStorageRequest, count, down_ms });
    }
    let swarm = Swarm {
        strikes: &orchestrators,
        machines: ORCHESTRATORS + 4,
        times: 1..3,
        during: FAULTS,
        lasts: millis(1_000, 8_000),
        allowed: &[OF_MACHINES, OF_STORAGE].concat(),
        lapses: LAPSES_PASSING,
    };
    swarm.add(&mut plan, &mut stream);
    plan.finish()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.orchestrators();
    stage.person("operator", roles::operate);
    let clients = [stage.person("first", roles::come_first), stage.person("second", roles::come_second)];
    for client in clients {
        // The same stream: the same files.
        let files = stage.world.files(client).context("a client has files")?;
        tree::plant(&files, &mut stage.world.stream("tree"))?;
    }
    let liar = stage.person("liar", roles::lie);
    tree::plant_little(&stage.world.files(liar).context("a client has files")?, "the liar's own")?;
    let files = stage.world.files(clients[0]).context("a client has files")?;
    let large = |entry: &Entry| entry.content.len() as u64 >= limits::PRIVATE_FILE_BYTES_MAX;
    let shared = files.entries(tree::SOURCE)?.into_values().filter(large).map(|entry| entry.content);
    stage.script().shared = Untold(shared.collect());
    stage.prune_in_background()?;
    stage.world.boot_all();
    if stage.world.stream("sharing").chance(LEFT_ALONE_PPM) {
        stage.wait("publication", |script| script.published)?;
        // While one restores and the other backs up, for longer than a command waits.
        for node in nodes(0..ORCHESTRATORS) {
            stage.world.strike(Fault::PowerLoss(node));
            stage.world.schedule(stage.world.now() + LEFT_ALONE, Fault::Boot(node));
        }
    }
    stage.wait("restored snapshots", |script| script.done == clients.len())?;
    stage.wait("word of what was never stored", |script| script.found_out || !script.has_liar)?;
    if let Some(Seen { repository, domain, index, segments }) = stage.script().seen.take() {
        let storage = founding::storage(repository);
        published::invariant_pack_is_never_published(stage.world, &index, FOREIGN_PACK)?;
        for name in segments {
            invariant_published_rows_are_true(stage.world, &storage, (domain, &index), name)?;
        }
    }
    for client in clients {
        let files = stage.world.files(client).context("a client has files")?;
        tree::compare_restored(&files).with_context(|| format!("at {client}"))?;
    }
    Ok(())
}
