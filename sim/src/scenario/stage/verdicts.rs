//! Compares the orchestrators' verdicts on snapshots with the truth, at the end of every run.
//!
//! Each client restores its snapshots with an empty cache, which also reports any damage that it meets. In some runs
//! the storage loses one more pack or commit first, and gets it back afterwards.
//!
//! Invariant: once attestation has caught up, a snapshot that is called present restores, and one that does not
//! restore is called incomplete (I15). While the storage is intact, no snapshot is called incomplete.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use actors_client::{Client, SnapshotReader as _};
use actors_net::KeepAlivePace;
use anyhow::{bail, ensure};
use bytes::Bytes;
use env::Env;
use protocol::replicated::{ClientAttest, SnapshotRecord};

use super::{MayRetry as _, Player, Shared, accident, background, person};
use crate::{
    env::cache::MemoryCache,
    history::{Outcome, What},
    kernel::{
        fault::{Fault, Node},
        lock,
    },
    points::sometimes,
    world::World,
};

/// The probability that a run loses an object.
const LOSES_PPM: u32 = 333_000;
/// The time that all clients may take. A restore waits for minutes on each object that hangs.
const TIMEOUT: Duration = Duration::from_secs(8 * 3600);
/// The pause before verdicts are fetched again. It doubles each time.
const PAUSE: Duration = Duration::from_secs(2);
/// The number of times that they are fetched: the last time after 34 minutes.
const ROUNDS: u32 = 11;

#[derive(Debug, Default)]
struct Script {
    /// The snapshots whose backups reported success.
    acknowledged: BTreeSet<String>,
    /// Whether the storage has lost or damaged nothing.
    is_intact: bool,
    done: BTreeSet<Node>,
}

/// The state of a snapshot, as `snapshot list` shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Unchecked,
    Present,
    Incomplete,
}

impl Verdict {
    fn of(snapshot: &SnapshotRecord, attests: &[ClientAttest]) -> Self {
        let is_its = |one: &&ClientAttest| (one.client, one.repository) == (snapshot.client, snapshot.repository);
        match attests.iter().find(is_its).map(|one| &one.attest) {
            Some(attest) if attest.lacking.iter().any(|incomplete| incomplete.snapshot == snapshot.id) => {
                Self::Incomplete
            }
            Some(attest) if attest.through >= snapshot.commit.sequence => Self::Present,
            _ => Self::Unchecked,
        }
    }

    /// A damaged pack counts as lost as a whole, so a snapshot that is called incomplete may still restore.
    fn fits(self, restores: bool, is_intact: bool) -> bool {
        match self {
            Self::Unchecked => false,
            Self::Present => restores,
            Self::Incomplete => !restores || !is_intact,
        }
    }
}

/// Lets every client check the verdicts on its snapshots.
pub fn invariant_verdicts_are_true(world: &mut World) -> anyhow::Result<()> {
    let acknowledged = world.history().into_iter().filter_map(|event| match event.what {
        What::Backup { outcome: Outcome::Done, snapshot, .. } => snapshot,
        _ => None,
    });
    let acknowledged: BTreeSet<String> = acknowledged.collect();
    let mut clients = accident::clients(world);
    clients.extend(background::machine(world).filter(|_| !world.copies().is_invitation_open()));
    if acknowledged.is_empty() {
        return Ok(());
    }
    world.record(What::Trouble);
    let lost = lose_object(world);
    let is_intact = lost.is_none() && world.store().disk(|disk| disk.is_whole());
    let script = Shared::new(Script { acknowledged, is_intact, done: BTreeSet::new() }.into());
    let exits = world.exits().len();
    for node in &clients {
        let script = script.clone();
        world.recast(*node, move |env, info| check(Player::new(env, info, script.clone())));
        world.strike(Fault::Boot(*node));
    }
    let failure = |world: &World| {
        let mut exits = world.exits()[exits..].iter().filter(|exit| clients.contains(&exit.node));
        exits.find_map(|exit| Some(format!("{}: {}", exit.node, exit.error.as_ref()?)))
    };
    let are_done = || lock(&script).done.len() == clients.len();
    world.run_until(world.now() + TIMEOUT, |world| failure(world).is_some() || are_done());
    if let Some(failure) = failure(world) {
        bail!("at the end of the run, {failure}");
    }
    ensure!(are_done(), "I14: only {:?} of {clients:?} have restored their snapshots", lock(&script).done);
    if let Some((target, bytes)) = lost {
        // This is no upload, so it must not be judged as one: the object may have been rotten before it was lost.
        world.store().disk(|disk| disk.revive(world.wall_ms(), &target, bytes));
    }
    Ok(())
}

/// Removes a pack or a commit in some runs, and returns it.
fn lose_object(world: &World) -> Option<(String, Bytes)> {
    let mut stream = world.stream("verdicts");
    let mut targets: Vec<String> = world.store().objects().into_keys().collect();
    targets.retain(|target| target.contains("/pack/") || target.contains("/snapshot/"));
    let target = stream.choose(&targets).filter(|_| stream.chance(LOSES_PPM))?.clone();

    world.note(format_args!("the storage loses {target}"));
    let bytes = world.store().disk(|disk| disk.take_away(&target))?;
    Some((target, bytes))
}

/// One client: restores its snapshots, and waits until the verdicts agree with the results.
async fn check(me: Player<Script>) -> anyhow::Result<()> {
    let env = Env { cache: Arc::<MemoryCache>::default(), ..me.env.clone() };
    let mut client = Client::open(&env, KeepAlivePace::Busy)?;
    let own = client.enrollment().client;
    let is_intact = me.script().is_intact;
    let mut results = Vec::new();
    let snapshots = me.retry(|| client.snapshots()).await?;
    let newest = snapshots.last().map(|snapshot| snapshot.id);
    for snapshot in snapshots {
        // Unacknowledged complete snapshots may come from `Hand`, and hold no files.
        let is_real = !snapshot.commit.complete || me.script().acknowledged.contains(&snapshot.id.to_string());
        if snapshot.client == own && is_real {
            // From an intact storage `comeback` restores every complete snapshot, so the newest is enough here.
            let is_skipped = is_intact && snapshot.commit.complete && Some(snapshot.id) != newest;
            results.push((if is_skipped { Ok(()) } else { restore(&me, &mut client, &snapshot).await }, snapshot));
        }
    }
    for round in 1.. {
        let attests = client.attests().await;
        // Retention may have hidden a snapshot since, and a forgotten one gets no verdict.
        let listed = me.retry(|| client.snapshots()).await?;
        results.retain(|(_, snapshot): &(_, SnapshotRecord)| listed.iter().any(|it| it.id == snapshot.id));
        let mut all_fit = true;
        for (result, snapshot) in &mut results {
            let verdict = Verdict::of(snapshot, &attests);
            if verdict.fits(result.is_ok(), is_intact) {
                continue;
            }
            all_fit = false;
            ensure!(round < ROUNDS, "I15: snapshot {} is {verdict:?}, and its restore gives {result:?}", snapshot.id);
            // Orchestrators confirm some damage only when it is reported again.
            if result.is_err() && round > 1 {
                *result = restore(&me, &mut client, snapshot).await;
            }
        }
        if all_fit {
            break;
        }
        me.env.clock.sleep(PAUSE * 2_u32.pow(round - 1)).await;
    }
    if results.iter().any(|(result, _)| result.is_err()) {
        sometimes("a snapshot that does not restore is called lacking");
    }
    client.close().await?;
    me.script().done.insert(me.info.node);
    Ok(())
}

/// Restores a snapshot. The checker of the history compares the result with what was backed up.
async fn restore(me: &Player<Script>, client: &mut Client, snapshot: &SnapshotRecord) -> Result<(), String> {
    loop {
        let target = format!("/verdicts/{}", u64::from_le_bytes(me.env.rng.array()));
        match person::restore(me, client, snapshot, &target).await {
            Err(error) if error.may_retry() => me.pause().await,
            done => return done.map_err(|error| format!("{error:#}")),
        }
    }
}
