//! A scenario of deduplication. Two clients of a domain back up the same files, while orchestrators lose power in the
//! middle of publishing index segments. On some seeds the domain is untrusting, and a dishonest member has first
//! uploaded data that differs from what its packs and segments claim.
//!
//! Checks: each new leader continues publishing until nothing is pending, and the second client then uploads almost
//! nothing. Both restore byte for byte, and all their snapshots verify (I11, I12). In an untrusting domain, the false
//! data is never published for others, its snapshot is attested as missing chunks, and no request of the dishonest
//! member obstructs the first client's backups.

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
        ORCHESTRATORS, Redacted, Stage, founding,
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
/// The period in which faults start, while the first client backs up and its segments are published.
const FAULTS: std::ops::Range<Duration> = millis(3_000, 25_000);
/// The probability and duration of an outage of all orchestrators.
const LEFT_ALONE_PPM: u32 = 300_000;
const LEFT_ALONE: Duration = Duration::from_secs(80);
/// The number of the first client's backups, enough to make index runs merge.
const BACKUPS: usize = 10;

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    /// Whether the domain is untrusting and has a dishonest member.
    has_liar: bool,
    /// The contents of the files that are large enough to be shared in an untrusting domain.
    shared: Redacted<Vec<Vec<u8>>>,
    /// The enrollment token, once the operator has created it.
    token: Option<String>,
    /// Whether the dishonest member has committed its false data.
    lied: bool,
    /// Whether the orchestrators have detected its missing chunks.
    found_out: bool,
    /// The total bytes that the first client uploaded.
    stored: u64,
    /// Set once all of the first client's backups are published.
    published: bool,
    /// The honest client that enrolled first.
    first: Option<ClientId>,
    /// The number of clients that have restored and verified.
    done: usize,
    /// The segments in the second client's final view, with their keys.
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

/// Each orchestrator loses power at a storage request, which it makes to check a commit or to publish. One or two
/// random faults are added.
fn plan(seed: u64) -> Vec<Planned> {
    let mut stream = Stream::new(seed, "sharing plan", 0);
    let mut plan = Plan::default();
    let orchestrators = nodes(0..ORCHESTRATORS);
    for node in orchestrators.iter().copied() {
        let at = Plan::moment(&mut stream, FAULTS.start, FAULTS.end);
        let count = 1 + stream.below(20) as u32;
        let down_ms = 500 + stream.below(6_000);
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
        // Identical streams give both clients the same files.
        let files = stage.world.files(client).context("a client has files")?;
        tree::plant(&files, &mut stage.world.stream("tree"))?;
    }
    let liar = stage.person("liar", roles::lie);
    tree::plant_little(&stage.world.files(liar).context("a client has files")?, "the liar's own")?;
    let files = stage.world.files(clients[0]).context("a client has files")?;
    let large = |entry: &Entry| entry.content.len() as u64 >= limits::PRIVATE_FILE_BYTES_MAX;
    let shared = files.entries(tree::SOURCE)?.into_values().filter(large).map(|entry| entry.content);
    stage.script().shared = Redacted(shared.collect());
    stage.prune_in_background()?;
    stage.world.boot_all();
    if stage.world.stream("sharing").chance(LEFT_ALONE_PPM) {
        stage.wait("publication", |script| script.published)?;
        // The outage hits one client's restore and the other's backup, and outlasts a command's timeout.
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
