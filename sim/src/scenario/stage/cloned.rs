//! Cloning of a client after a scenario, as when a virtual machine or a data directory is copied. Both machines act as
//! one client until the copy is separated.
//!
//! Invariant: both learn that they are clones. After separation, each backs up and restores its own files, and never
//! mistakes the other's snapshot for its newest.

use std::{collections::BTreeSet, path::Path, time::Duration};

use actors_client::{Client, RetryPolicy, SnapshotReader as _};
use actors_net::KeepAlivePace;
use anyhow::{Context, bail, ensure};
use env::files::Kind;
use protocol::ids::SnapshotId;

use super::{MayRetry, Player, Shared, accident, person, tree};
use crate::{
    env::files::SimFiles,
    kernel::{fault::Fault, lock},
    points::sometimes,
    world::{Machine, World},
};

/// The probability that a run clones a client.
const HAPPENS_PPM: u32 = 200_000;
/// The maximum age of the copied disk when the clone boots.
const OLDER_MS_MAX: u64 = 20_000;
/// The time in which the clones must separate and finish.
const TIMEOUT: Duration = Duration::from_secs(1200);
/// The number of backups after which a machine only announces itself until both have parted. A few are enough to
/// detect a clone, and backing up for the whole timeout would take many minutes of real time.
const SHARED_BACKUPS_MAX: usize = 8;
/// The pause between those later announcements.
const ANNOUNCE_PAUSE: Duration = Duration::from_secs(5);
/// The first round number for new files, chosen to avoid the names of earlier rounds.
const ROUND: u64 = 2_000_000;

const ORIGINAL: &str = "original";
const COPY: &str = "copy";

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    /// Whether the original has announced its presence.
    is_known: bool,
    /// Whether the copy has started.
    is_cloned: bool,
    /// The machines that have learned of their clone.
    reached: BTreeSet<&'static str>,
    have_parted: bool,
    /// The machines that have backed up and restored since the separation.
    done: BTreeSet<&'static str>,
}

/// Clones a client in some runs, and checks that the clones are detected and can separate.
pub fn invariant_clones_separate(world: &mut World) -> anyhow::Result<()> {
    let mut stream = world.stream("copied");
    // Skip runs with silently destroyed objects, in which a good backup first needs several verify passes.
    let is_spoiled = world.store().disk(|disk| disk.is_spoiled);
    let clients = accident::clients(world);
    let Some(original) = stream.choose(&clients).copied().filter(|_| stream.chance(HAPPENS_PPM) && !is_spoiled) else {
        return Ok(());
    };
    tree::plant_if_none(&world.files(original).context("a client has files")?, &mut stream)?;
    let script = Shared::<Script>::default();
    let failed = world.exits().len();
    let role = |name| {
        let script = script.clone();
        move |env, info| live(Player::new(env, info, script.clone()), name)
    };
    world.recast(original, role(ORIGINAL));
    world.strike(Fault::Boot(original));
    ensure!(world.run_until(world.now() + TIMEOUT, |_| lock(&script).is_known), "the original is not heard of");
    let image = world.disk(original).context("a client has a disk")?.image();
    world.run_for(Duration::from_millis(stream.below(OLDER_MS_MAX)));
    let copy = world.add_node(Machine::new(COPY, [10, 0, 8, 1].into()), role(COPY));
    world.disk(copy).context("a copy has a disk")?.roll_back(&image);
    diverge(&world.files(original).context("a client has files")?, &world.files(copy).context("a copy has files")?)?;
    world.strike(Fault::Boot(copy));
    lock(&script).is_cloned = true;

    let failure = |world: &World| {
        let mut exits = world.exits()[failed..].iter().filter(|exit| [original, copy].contains(&exit.node));
        exits.find_map(|exit| Some(format!("{}: {}", exit.node, exit.error.as_ref()?)))
    };
    let are_done = || lock(&script).done.len() == 2;
    world.run_until(world.now() + TIMEOUT, |world| failure(world).is_some() || are_done());
    if let Some(failure) = failure(world) {
        bail!("after a machine was copied, {failure}");
    }
    let reached = lock(&script).reached.clone();
    ensure!(reached.len() == 2, "I20: of a machine and its copy, only {reached:?} learned of the other");
    ensure!(are_done(), "I14: a machine that was copied, and its copy, have come to {:?}", lock(&script));
    sometimes("a machine and its copy part");
    Ok(())
}

/// Gives the copy files with the original's names and lengths, but different contents.
fn diverge(original: &SimFiles, copy: &SimFiles) -> anyhow::Result<()> {
    copy.create_dir_all(tree::SOURCE)?;
    for (path, entry) in original.entries(tree::SOURCE)? {
        if entry.metadata.kind == Kind::File {
            let content: Vec<u8> = entry.content.iter().map(|byte| byte ^ 1).collect();
            copy.write(Path::new(tree::SOURCE).join(path), &content)?;
        }
    }
    Ok(())
}

/// The workload of either clone.
async fn live(me: Player<Script>, name: &'static str) -> anyhow::Result<()> {
    let mut client = Client::open(&me.env, KeepAlivePace::Busy)?;
    let mut rounds = ROUND + 1000 * me.info.life..;
    let mut shared_backups = 0;
    while !me.script().have_parted {
        let company = client.record_presence(name).await;
        me.script().is_known = true;
        if !company.others.is_empty() {
            me.script().reached.insert(name);
        }
        if name == COPY && me.script().reached.len() == 2 {
            part(&me, &mut client).await?;
            break;
        }
        if shared_backups == SHARED_BACKUPS_MAX {
            me.env.clock.sleep(ANNOUNCE_PAUSE).await;
            continue;
        }
        shared_backups += usize::from(me.script().is_cloned);
        tree::add(&*me.env.files, rounds.next().context("a round")?)?;
        // The other clone's backup may supersede this one.
        let _ = person::back_up(&me, &mut client, RetryPolicy::default()).await;
        me.pause().await;
    }
    client.close().await?;
    let mut client = person::open(&me).await?;
    // Back up twice, because the first backup has no parent snapshot, or the other machine's.
    let mut made = None;
    person::back_up_until(&me, &mut client, &mut rounds, |_, snapshot| made.replace(snapshot).is_some()).await?;
    restore(&me, &mut client, made.context("a snapshot")?).await?;
    client.close().await?;
    me.script().done.insert(name);
    Ok(())
}

/// Runs `separate`, retrying transient errors.
async fn part(me: &Player<Script>, client: &mut Client) -> anyhow::Result<()> {
    loop {
        match client.separate(COPY, "somebody").await {
            Err(failure) if failure.may_retry() => me.pause().await,
            parted => break drop(parted.context("separate")?),
        }
    }
    me.script().have_parted = true;
    Ok(())
}

/// Restores the newest snapshot of this machine, which must be the one that it has just made.
async fn restore(me: &Player<Script>, client: &mut Client, made: SnapshotId) -> anyhow::Result<()> {
    let snapshots = me.retry(|| client.snapshots()).await?;
    let newest = snapshots.iter().rfind(|snapshot| client.is_own_snapshot(snapshot)).context("it has no snapshot")?;
    ensure!(newest.id == made, "its newest snapshot is {}, and it has made {made} after that", newest.id);
    loop {
        match person::restore(me, client, newest, "/parted").await {
            Err(error) if error.may_retry() => me.pause().await,
            done => return done.context("restore"),
        }
    }
}
