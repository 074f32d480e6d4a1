//! Cloning of an orchestrator's disk to another machine after a scenario. Both then run.
//!
//! The copy starts beside a running cluster, or all start together. In the second case the copy has a
//! head start, so it often wins the election, and the original may be so late that the copy has taken its place.
//!
//! Invariant: backups go on while both run (I14), and what was acknowledged stays listed (I3).

use std::time::Duration;

use actors_client::{Client, SnapshotReader as _};
use actors_net::{KeepAlivePace, QuicEndpoint, identity::NodeIdentity};
use anyhow::{Context, bail, ensure};
use control::network::addresses;
use protocol::wire;

use super::{Player, Shared, accident, background, founding, person, tree};
use crate::{
    kernel::{
        fault::{Fault, Node},
        lock,
        rng::Stream,
    },
    points::sometimes,
    world::{Machine, World},
};

/// The probability that a run clones an orchestrator.
const HAPPENS_PPM: u32 = 150_000;
/// The share of those in which all orchestrators start again with the copy.
const RESTART_PPM: u32 = 700_000;
/// The longest head start of the copy, and the longest further delay of the original, in milliseconds.
const DELAY_MS_MAX: u64 = 4_000;
/// The time for which the client keeps backing up after the last orchestrator has started.
const LASTS: Duration = Duration::from_secs(8);
/// The time that each step may take.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The timeout for asking an orchestrator whether it is active.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of the first file that is added to the client's tree.
const ROUND: u64 = 3_000_000;

/// The state that the client and the checker share.
#[derive(Debug, Default)]
struct Script {
    /// The roster's host names, or an empty list unless all orchestrators are active.
    hosts: Option<Vec<String>>,
    is_over: bool,
    is_done: bool,
}

/// Copies an orchestrator in some runs, and checks that a client goes on backing up.
pub fn invariant_twins_stop_nothing(world: &mut World) -> anyhow::Result<()> {
    let mut stream = world.stream("twin");
    let is_spoiled = world.store().disk(|disk| disk.is_spoiled);
    let clients = accident::clients(world);
    let Some(client) = stream.choose(&clients).copied().filter(|_| stream.chance(HAPPENS_PPM) && !is_spoiled) else {
        return Ok(());
    };
    tree::plant_if_none(&world.files(client).context("a client has files")?, &mut stream)?;
    let script = Shared::<Script>::default();
    let failed = world.exits().len();
    let shared = script.clone();
    world.recast(client, move |env, info| back_up(Player::new(env, info, shared.clone())));
    world.strike(Fault::Boot(client));
    let wait = |world: &mut World, what: &str, reached: fn(&Script) -> bool| {
        let failure = |world: &World| {
            world.exits()[failed..].iter().filter(|exit| exit.node == client).find_map(|exit| exit.error.clone())
        };
        world.run_until(world.now() + TIMEOUT, |world| failure(world).is_some() || reached(&lock(&script)));
        if let Some(failure) = failure(world) {
            bail!("beside a copy of an orchestrator, {client}: {failure}");
        }
        ensure!(reached(&lock(&script)), "I14: {what}");
        Ok(())
    };
    wait(world, "a client does not learn the roster", |script| script.hosts.is_some())?;

    let hosts = lock(&script).hosts.clone().unwrap_or_default();
    let named = (0..).map(Node).zip(world.names());
    let roster: Vec<Node> = named.filter(|(_, name)| hosts.contains(name)).map(|(node, _)| node).collect();
    // The copied voter may be lost to the cluster, so the others must be a majority.
    let original = stream.choose(&roster).copied().filter(|_| roster.len() >= 3);
    if let Some(original) = original {
        run_with_twin(world, &mut stream, original, &roster)?;
    }
    lock(&script).is_over = true;
    wait(world, "no backup completes beside a copy of an orchestrator", |script| script.is_done)?;
    if original.is_some() {
        sometimes("backups go on beside a copy of an orchestrator");
    }
    Ok(())
}

/// Boots a copy of the disk of `original`, and lets both run. Sometimes the whole cluster restarts after the copy.
fn run_with_twin(world: &mut World, stream: &mut Stream, original: Node, roster: &[Node]) -> anyhow::Result<()> {
    background::resume(world);
    let restarted = if stream.chance(RESTART_PPM) { roster } else { &[] };
    for node in restarted {
        world.strike(Fault::Kill(*node));
    }
    world.run_for(Duration::from_millis(1));

    let image = world.disk(original).context("an orchestrator has a disk")?.image();
    let machine = Machine::new("twin", [10, 0, 6, 1].into());
    let twin =
        world.add_node(machine, |env, info| founding::orchestrate(Player::new(env, info, Shared::<()>::default())));
    world.disk(twin).context("a copy has a disk")?.roll_back(&image);
    world.strike(Fault::Boot(twin));

    let head_start = Duration::from_millis(stream.below(DELAY_MS_MAX));
    let late = Duration::from_millis(if stream.chance(300_000) { stream.below(DELAY_MS_MAX) } else { 0 });
    for node in restarted {
        let delay = if *node == original { head_start + late } else { head_start };
        world.schedule(world.now() + delay, Fault::Boot(*node));
    }
    world.run_for(head_start + late + LASTS);
    Ok(())
}

/// Backs up repeatedly, until one backup has started and completed after `is_over` was set.
async fn back_up(me: Player<Script>) -> anyhow::Result<()> {
    let mut client = Client::open(&me.env, KeepAlivePace::Busy)?;
    let mut rounds = ROUND + 1000 * me.info.life..;
    // A backup brings the client's view of the roster up to date.
    person::back_up_until(&me, &mut client, &mut rounds, |_, _| true).await?;
    let hosts = healthy_hosts(&me, &client.link().trust().addresses).await?;
    me.script().hosts = Some(hosts);
    let mut made = Vec::new();
    let mut is_last = false;
    person::back_up_until(&me, &mut client, &mut rounds, |script, snapshot| {
        made.push(snapshot);
        std::mem::replace(&mut is_last, script.is_over)
    })
    .await?;
    let listed = me.retry(|| client.snapshots()).await?;
    let lost = made.iter().find(|made| listed.iter().all(|snapshot| snapshot.id != **made));
    ensure!(lost.is_none(), "I3: {lost:?} was acknowledged, and is not listed");
    client.close().await?;
    me.script().is_done = true;
    Ok(())
}

/// Returns the host names of these orchestrators, or an empty list unless all are active.
async fn healthy_hosts(me: &Player<Script>, roster: &[String]) -> anyhow::Result<Vec<String>> {
    let identity = NodeIdentity::of_client(me.env.rng.array(), me.env.rng.array());
    let endpoint = QuicEndpoint::bind(&me.env, &identity, (me.info.address, 0).into(), false)?;
    let mut hosts = Vec::new();
    for address in roster {
        let ask = async {
            endpoint
                .dial(address, None, KeepAlivePace::Busy, ASK_TIMEOUT)
                .await?
                .call(wire::GetVersions {}, ASK_TIMEOUT)
                .await
        };
        if !ask.await.is_ok_and(|supported| supported.active.is_some()) {
            hosts.clear();
            break;
        }
        hosts.extend(addresses::split_list(address).filter_map(|single| Some(single.rsplit_once(':')?.0.to_owned())));
    }
    endpoint.close().await;
    Ok(hosts)
}
