//! Injects further faults after a scenario has passed, while its clients verify, back up and restore. This tests such
//! accidents in the final state of every scenario, without the scenario's involvement.
//!
//! Invariant: a temporary storage fault has only temporary effects (I16). Once it ends, every client's next backup
//! completes (I14) and restores correctly.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use actors_client::{Client, RetryPolicy, SnapshotReader as _};
use actors_net::KeepAlivePace;
use actors_operator::ExpectedMarker;
use anyhow::{Context, bail, ensure};
use env::{Env, files::FileTime};
use protocol::{
    format::pack::TRAILER_LEN,
    ids::{ClusterId, SnapshotId},
    limits,
    names::{ObjectKey, ObjectName},
    record::Storage,
    wire,
};

use super::{MayRetry, Player, Shared, background, founding, liar, person, tree};
use crate::{
    env::cache::MemoryCache,
    history::{Outcome, What},
    kernel::{
        fault::{Fault, Node, Plan},
        lock,
        rng::Stream,
    },
    points::sometimes,
    scenario::swarm::{AFTERWARDS, LAPSES_FALSE, OF_ORCHESTRATORS, Swarm, millis},
    world::{Machine, World},
};

/// The probability of a random accident.
const HAPPENS_PPM: u32 = 400_000;
/// The probability, in the other runs, that the storage temporarily hides its newest objects.
const HIDES_PPM: u32 = 250_000;
/// The duration of each fault.
const LASTS: std::ops::Range<Duration> = millis(2_000, 15_000);
/// The period in which the faults start.
const SOON: Duration = Duration::from_secs(3);
/// The time for clients to finish after the accident. Each read of a hanging object waits for its timeout.
const TIMEOUT: Duration = Duration::from_secs(2 * 3600);
/// The time in which objects that have returned must leave the suspect set.
const RELIED_WITHIN: Duration = Duration::from_secs(30 * 60);
/// The time in which the leader must replace a lost index segment. A restore waits less, which is not enough while the
/// leader is busy with a dishonest member's segments.
const REINDEXED_WITHIN: Duration = Duration::from_secs(10 * 60);
/// The first round number for new files, chosen to avoid the names of earlier rounds.
const ROUND: u64 = 1_000_000;

/// The probability that a dishonest member joins an untrusting domain.
const LIES_PPM: u32 = 500_000;
/// The size of the file that it claims to have stored. An untrusting domain does not share small files.
const LIE_BYTES: usize = 2 * limits::PRIVATE_FILE_BYTES_MAX as usize;

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    /// The file content that the dishonest member falsely claims to have stored.
    lie: Option<Vec<u8>>,
    /// The client that gets this file before the accident. The others get it later, once that copy is published.
    first: Option<Node>,
    is_over: bool,
    /// Whether individual objects were silently destroyed.
    is_spoiled: bool,
    /// Whether the storage ends up with all objects that it had before the accident.
    is_back: bool,
    /// Whether a dishonest member may have uploaded objects, which stay suspect forever.
    has_liar: bool,
    /// The objects that the storage has truncated. They are listed, but rightly stay suspect.
    truncated: BTreeSet<ObjectName>,
    /// The snapshots that were acknowledged before the accident.
    made: BTreeSet<String>,
    /// Machines whose newest backup was made, and restored.
    done: BTreeSet<Node>,
}

/// Injects an accident in some runs, and checks that every client recovers from it.
pub fn invariant_accidents_pass(world: &mut World) -> anyhow::Result<()> {
    let mut stream = world.stream("accident");
    let clients = clients(world);
    let is_random = stream.chance(HAPPENS_PPM);
    if clients.is_empty() || !(is_random || stream.chance(HIDES_PPM)) {
        return Ok(());
    }

    world.record(What::Trouble);
    let script = Shared::<Script>::default();
    lock(&script).is_spoiled = world.store().disk(|disk| disk.is_spoiled);
    if is_random {
        lock(&script).lie = lie(world, &mut stream)?;
    }
    lock(&script).has_liar = world.names().iter().any(|name| name == "liar");
    lock(&script).first = clients.first().copied();
    let acknowledged = world.history().into_iter().filter_map(|event| match event.what {
        What::Backup { outcome: Outcome::Done, snapshot, .. } => snapshot,
        _ => None,
    });
    lock(&script).made = acknowledged.collect();

    for node in &clients {
        tree::plant_if_none(&world.files(*node).context("a client has files")?, &mut stream)?;
        let script = script.clone();
        world.recast(*node, move |env, info| live_on(Player::new(env, info, script.clone())));
        world.strike(Fault::Boot(*node));
    }
    background::resume(world);

    let began = world.now();
    let before = world.wall_ms();
    let earlier_exits = world.exits().len();
    schedule_faults(world, &mut stream, &clients, is_random);
    world.run_until(began + SOON + LASTS.end, |_| false);
    {
        let mut script = lock(&script);
        script.is_spoiled |= world.store().disk(|disk| disk.is_spoiled);
        script.is_back = world.store().disk(|disk| disk.has_all_of(before));
        script.truncated = world.store().disk(|disk| object_names(disk.truncated()));
        script.is_over = true;
    }

    let failure = |world: &World| {
        let exits = world.exits()[earlier_exits..].iter().filter(|exit| clients.contains(&exit.node));
        exits.filter_map(|exit| Some(format!("{}: {}", exit.node, exit.error.as_ref()?))).next()
    };
    let is_done = || lock(&script).done.len() == clients.len();
    world.run_until(world.now() + TIMEOUT, |world| failure(world).is_some() || is_done());
    if let Some(failure) = failure(world) {
        bail!("after an accident, {failure}");
    }
    let done = lock(&script).done.len();
    let all = clients.len();
    ensure!(done == all, "I14: after an accident, only {done} of {all} clients can back up and restore");
    invariant_no_snapshot_strays(world)
}

/// Schedules the accident, which is either random faults or a hidden pack, and some faults of the orchestrators.
fn schedule_faults(world: &mut World, stream: &mut Stream, clients: &[Node], is_random: bool) {
    let mut plan = Plan::default();
    let began = world.now();
    let swarm = Swarm {
        strikes: clients,
        machines: world.nodes().len() as u32,
        times: 1..3,
        during: began..began + SOON,
        lasts: LASTS,
        allowed: AFTERWARDS,
        lapses: LAPSES_FALSE,
    };
    if is_random {
        swarm.add(&mut plan, stream);
    } else {
        hide_newest_pack(world, &mut plan);
    }

    let orchestrators = orchestrators(world);
    Swarm { strikes: &orchestrators, times: 0..2, allowed: OF_ORCHESTRATORS, ..swarm }.add(&mut plan, stream);
    for planned in plan.finish() {
        world.schedule(planned.at, planned.fault);
    }
}

/// Plans a disk that lacks the newest pack and all later objects, and the return of the right disk.
///
/// A random old disk seldom hides anything, because most plays store their last pack long before they end.
fn hide_newest_pack(world: &World, plan: &mut Plan) {
    let Some(stored_ms) = world.store().disk(|disk| disk.newest_pack_ms()) else { return };
    let now = world.now();
    let by_ms = world.wall_ms().saturating_sub(stored_ms) + 1;
    plan.at(now, Fault::StorageDiskExchanged { by_ms }).at(now + LASTS.end, Fault::StorageDiskBack);
}

/// I15: no backup reports success whose commit was stored in another cluster's repository.
fn invariant_no_snapshot_strays(world: &World) -> anyhow::Result<()> {
    let strays = world.store().disk(|disk| object_names(disk.strays()));
    let strays: BTreeSet<String> = strays.iter().map(|name| SnapshotId(name.hash.0).to_string()).collect();
    for event in world.history() {
        if let What::Backup { outcome: Outcome::Done, snapshot: Some(snapshot), .. } = event.what {
            ensure!(!strays.contains(&snapshot), "I15: {snapshot} was stored in another cluster's repository");
        }
    }
    Ok(())
}

/// Returns the names of the packs, segments and commits among these addresses in the storage.
fn object_names(targets: &BTreeSet<String>) -> BTreeSet<ObjectName> {
    targets.iter().filter_map(|target| target.rsplit('/').next()?.parse().ok()).collect()
}

/// The machines on which orchestrators run, or ran.
fn orchestrators(world: &World) -> Vec<Node> {
    let is_one = |name: &str| name.strip_prefix('o').is_some_and(|number| number.parse::<u8>().is_ok());
    let named = (0..).map(Node).zip(world.names());
    named.filter(|(_, name)| is_one(name)).map(|(node, _)| node).collect()
}

/// The machines of the scenario's clients that have joined, and were not revoked.
pub fn clients(world: &World) -> Vec<Node> {
    let revoked = world.history().into_iter().filter_map(|event| match event.what {
        What::Revoke { client, .. } => Some(client),
        _ => None,
    });
    let revoked = revoked.collect::<BTreeSet<String>>();
    let copies = world.copies().all();
    let machines = copies.into_iter().filter(|(client, _)| !revoked.contains(client)).map(|(_, copy)| copy.node);
    let machines = machines.filter(|node| Some(*node) != background::machine(world));
    machines.collect::<BTreeSet<Node>>().into_iter().collect()
}

/// Sometimes adds a dishonest member to an untrusting domain. Returns the content that it claims to have stored.
fn lie(world: &mut World, stream: &mut Stream) -> anyhow::Result<Option<Vec<u8>>> {
    let Some(token) = world.copies().token().filter(|_| stream.chance(LIES_PPM)) else { return Ok(None) };
    let mut content = vec![0; LIE_BYTES];
    stream.fill(&mut content);
    let said = content.clone();
    let ended = world.exits().len();
    let machine = Machine { restart_after: None, ..Machine::new("liar", [10, 0, 7, 1].into()) };
    let node = world.add_node(machine, move |env, info| {
        let token = token.clone();
        let said = said.clone();
        async move {
            let player = Player::new(env, info, Shared::<()>::default());
            Box::pin(liar::lie(&player, &token, &[said])).await.map(drop)
        }
    });
    world.strike(Fault::Boot(node));
    let exit = |world: &World| world.exits()[ended..].iter().find(|exit| exit.node == node).cloned();
    world.run_until(world.now() + TIMEOUT, |world| exit(world).is_some());
    let exit = exit(world).context("I14: a member with a token does not come to an end with storing")?;
    ensure!(exit.error.is_none(), "a member who would lie: {}", exit.error.unwrap_or_default());
    Ok(Some(content))
}

/// A client's workload during and after the accident.
async fn live_on(me: Player<Script>) -> anyhow::Result<()> {
    let node = me.info.node;
    let mut client = Client::open(&me.env, KeepAlivePace::Busy)?;
    let storage = founding::storage(person::repository(&me, &client).await?);
    let cluster = ClusterId::of_root(&client.link().trust().root);
    let mut rounds = ROUND + 1000 * me.info.life..;
    let (lie, is_first) = {
        let script = me.script();
        (script.lie.clone(), script.first == Some(node))
    };
    if is_first {
        take_up(&me, lie.as_deref())?;
    }
    let trouble = async {
        while !me.script().is_over {
            tree::add(&*me.env.files, rounds.next().context("a round")?)?;
            // Verify and back up, as a worried user would. Both may fail during the accident.
            let _ = person::find_damage(&mut client).await;
            let _ = person::back_up(&me, &mut client, RetryPolicy::default()).await;
            me.pause().await;
        }
        anyhow::Ok(())
    };
    let (started_over, troubled) = tokio::join!(start_over(&me, &cluster, &storage), trouble);
    started_over.context("storage add --start-over")?;
    troubled?;
    let (is_back, has_liar) = {
        let script = me.script();
        (script.is_back, script.has_liar)
    };
    if is_back {
        restore_earliest(&me).await.context("what was backed up before the accident")?;
        if !has_liar {
            rely_again(&me, &client, &storage).await?;
        }
    }
    tree::add(&*me.env.files, rounds.next().context("a round")?)?;
    if !is_first {
        take_up(&me, lie.as_deref())?;
    }
    while let Err(error) = person::back_up_and_restore(&me, &mut client).await {
        let is_spoiled = me.script().is_spoiled;
        ensure!(is_spoiled, "{error:#}");
        // Verifying reports the destroyed objects, so that the next backup uploads their data again.
        let _ = person::find_damage(&mut client).await;
        me.pause().await;
    }
    client.close().await?;
    restore_elsewhere(&me).await?;
    if lie.is_some() {
        sometimes("a member lies to the others, whose backups come back all the same");
    }
    me.script().done.insert(node);
    Ok(())
}

/// Gives the client the file that the dishonest member claims to have stored.
fn take_up(me: &Player<Script>, lie: Option<&[u8]>) -> anyhow::Result<()> {
    let Some(content) = lie else { return Ok(()) };
    let directory = me.env.files.directory(tree::SOURCE.as_ref())?;
    Ok(tree::make(&*directory, &format!("shared{}", me.info.life), content, FileTime::default())?)
}

/// I16: once the storage has recovered, the oldest snapshot restores without a new backup or a repair command.
async fn restore_earliest(me: &Player<Script>) -> anyhow::Result<()> {
    let env = Env { cache: Arc::<MemoryCache>::default(), ..me.env.clone() };
    let mut client = Client::open(&env, KeepAlivePace::Busy)?;
    let snapshots = me.retry(|| client.snapshots()).await?;
    let own = client.enrollment().client;
    let made = me.script().made.clone();
    let mut made = snapshots.iter().filter(|snapshot| made.contains(&snapshot.id.to_string()));
    if let Some(earliest) = made.find(|snapshot| snapshot.client == own) {
        let give_up = me.env.clock.monotonic() + REINDEXED_WITHIN;
        while let Err(error) = person::restore(me, &mut client, earliest, "/earliest").await {
            let is_unindexed = format!("{error:#}").contains("is in no index segment");
            ensure!(error.may_retry() || is_unindexed && me.env.clock.monotonic() < give_up, "I16: {error:#}");
            me.pause().await;
        }
    }
    Ok(client.close().await?)
}

/// Waits until the objects that have returned leave the suspect set, which must happen without a command.
async fn rely_again(me: &Player<Script>, client: &Client, storage: &Storage) -> anyhow::Result<()> {
    let store = me.env.storages.store(storage, &founding::credential())?;
    let give_up = me.env.clock.monotonic() + RELIED_WITHIN;
    loop {
        let view = me.retry(|| client.link().call(wire::GetView { repository: storage.repository })).await?;
        let Ok(there) = store.list("domain").await else {
            me.pause().await;
            continue;
        };
        // Shorter objects were never valid, and stay suspect.
        let there = there.iter().filter(|(_, len)| *len >= TRAILER_LEN as u64);
        let there: BTreeSet<ObjectName> =
            there.filter_map(|(path, _)| Some(path.parse::<ObjectKey>().ok()?.name)).collect();
        let there = &there - &me.script().truncated;
        let suspects = view.suspects.iter().filter(|object| there.contains(&object.name)).count();
        if suspects == 0 {
            return Ok(());
        }
        ensure!(
            me.env.clock.monotonic() < give_up,
            "I16: {suspects} objects are there again, and nothing relies on them"
        );
        me.env.clock.sleep(SOON).await;
    }
}

/// Restores the newest snapshot with an empty cache.
async fn restore_elsewhere(me: &Player<Script>) -> anyhow::Result<()> {
    let env = Env { cache: Arc::<MemoryCache>::default(), ..me.env.clone() };
    let mut client = Client::open(&env, KeepAlivePace::Busy)?;
    let snapshots = me.retry(|| client.snapshots()).await?;
    let own = client.enrollment().client;
    let newest = snapshots.iter().rfind(|snapshot| snapshot.client == own).context("there is no snapshot")?;
    while let Err(error) = person::restore(me, &mut client, newest, "/elsewhere").await {
        if !error.may_retry() {
            ensure!(me.script().is_spoiled, "with an empty cache: {error:#}");
            break;
        }
        me.pause().await;
    }
    Ok(client.close().await?)
}

/// Runs `storage add --start-over` after the accident. Backups wait for it if the storage has lost even its marker.
async fn start_over(me: &Player<Script>, cluster: &ClusterId, storage: &Storage) -> anyhow::Result<()> {
    me.until(|script| script.is_over).await;
    let credential = founding::credential();
    let write_marker =
        || actors_operator::write_marker(&me.env, cluster, storage, &credential, ExpectedMarker::KnownOrNothing);
    me.retry(write_marker).await?;
    Ok(())
}
