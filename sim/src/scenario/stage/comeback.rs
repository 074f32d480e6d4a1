//! Checks that backups can be restored from what remains after a run: the storage and the clients' keys.
//!
//! Invariant: a fresh machine that has nothing else restores every snapshot that a client was
//! told of, just as it was (I8, I15). Excused is only what needs an object that was destroyed
//! later: with such objects put back, it comes back as well.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use actors::{
    client::{JobLimits, Reader, RestoreRequest, StorageReader},
    net::Trust,
    operator::{Remains, Without},
};
use anyhow::{Context, bail, ensure};
use env::Env;
use protocol::{
    crypto::sign::Signer, format::ledger::HEADS, ids::RepositoryId, record::StorageCredential,
    replicated::SnapshotRecord,
};
use repo::{CancellationToken, Progress, RestoreOptions};

use super::{founding, tree::SOURCE};
use crate::{
    history::{Outcome, What},
    kernel::{fault::Fault, lock},
    points::sometimes,
    world::{BootInfo, Machine, World},
};

/// How long fresh machines may take for all, by the world's time.
const TIMEOUT: Duration = Duration::from_secs(4 * 3600);
/// How long one of them may take for a snapshot of a few files. Bad sectors keep it for minutes; whoever waits for
/// longer believes that it hangs.
const RESTORE_MAX: Duration = Duration::from_secs(30 * 60);

/// How old the news of a success may be, in milliseconds: what was destroyed since then was there. A second for a
/// machine that works without a pause and is ahead of the world, one for an answer that needs no second look, and one
/// in which a backup tells of damage before it ends.
const NEWS_MS: u64 = 3000;

/// A snapshot that its client was told of.
#[derive(Debug, Clone)]
struct Made {
    client: String,
    snapshot: String,
    /// Of what.
    digest: String,
    /// When its client was told, in milliseconds since the start of the run.
    at_ms: u64,
}

/// What a fresh machine is to do, and has come to.
#[derive(Debug, Default)]
struct Errand {
    made: Vec<Made>,
    /// The cluster's root keys, the first one first.
    roots: Vec<[u8; 32]>,
    /// What does not come back, and why.
    failed: Vec<(Made, String)>,
    is_done: bool,
}

/// Ends the run for all its machines, and restores everything elsewhere.
pub fn invariant_everything_comes_back(world: &mut World) -> anyhow::Result<()> {
    let made = world.history().into_iter().filter_map(|event| match event.what {
        What::Backup { client, outcome: Outcome::Done, snapshot: Some(snapshot), digest } => {
            Some(Made { client, snapshot, digest, at_ms: event.to_ms })
        }
        _ => None,
    });
    let forgotten = world.history().into_iter().filter_map(|event| match event.what {
        What::Forget { snapshot } => Some(snapshot),
        _ => None,
    });
    let forgotten: Vec<String> = forgotten.collect();
    let made: Vec<Made> = made.filter(|made| !forgotten.contains(&made.snapshot)).collect();
    if made.is_empty() {
        return Ok(());
    }
    world.end();
    world.store().allow_reading(&credential());
    let roots = if world.store().disk(|disk| disk.is_whole()) { world.copies().roots() } else { Vec::new() };
    let first = restore(world, made, roots)?;
    // What comes back the second time was there the first time.
    let mut failed = if first.is_empty() { Vec::new() } else { restore(world, made_of(&first), Vec::new())? };
    if let Some((made, why)) =
        first.iter().find(|(made, _)| failed.iter().all(|(other, _)| other.snapshot != made.snapshot))
    {
        bail!("I8: {} comes back only the second time: {why}", made.snapshot);
    }
    // The newest first, so that nothing is put back that was gone when one was made.
    failed.sort_by_key(|(made, _)| std::cmp::Reverse(made.at_ms));
    let mut is_put_back = false;
    for (made, why) in failed {
        let since = world.wall_ms() - world.now().as_millis() as u64 + made.at_ms.saturating_sub(NEWS_MS);
        is_put_back |= world.store().disk(|disk| disk.put_back(since));
        let still = restore(world, vec![made.clone()], Vec::new())?.pop().map(|(_, still)| still);
        if let Some(still) = still.or((!is_put_back).then(|| "it came back the second time".to_owned())) {
            bail!(
                "I8: with the storage and its keys alone, {} cannot restore {}: {why}\n  and then: {still}",
                made.client,
                made.snapshot
            );
        }
        sometimes("a snapshot does not come back, as the storage has lost what it needs");
    }
    Ok(())
}

fn made_of(failed: &[(Made, String)]) -> Vec<Made> {
    failed.iter().map(|(made, _)| made.clone()).collect()
}

/// What may read, and nothing else.
fn credential() -> StorageCredential {
    StorageCredential::new("reader", "the reader's secret")
}

/// Lets a fresh machine restore these snapshots; those that it cannot, and why. With the root keys it reads the
/// ledger's backup as well.
fn restore(world: &mut World, made: Vec<Made>, roots: Vec<[u8; 32]>) -> anyhow::Result<Vec<(Made, String)>> {
    let errand = Arc::new(Mutex::new(Errand { made, roots, ..Errand::default() }));
    let number = world.nodes().len();
    let machine =
        Machine { restart_after: None, ..Machine::new(format!("fresh{number}"), [10, 0, 9, number as u8].into()) };
    let given = Arc::clone(&errand);
    let node = world.add_node(machine, move |env, info| work(env, info, Arc::clone(&given)));
    world.strike(Fault::Boot(node));
    let began = world.exits().len();
    world.run_until(world.now() + TIMEOUT, |world| world.exits().len() > began);
    let exit = world.exits().get(began).context("a fresh machine does not come to an end with restoring")?;
    ensure!(exit.error.is_none(), "I8: a fresh machine cannot restore: {}", exit.error.as_deref().unwrap_or_default());
    let errand = lock(&errand);
    ensure!(errand.is_done, "a fresh machine ended early");
    Ok(errand.failed.clone())
}

async fn work(env: Env, info: BootInfo, errand: Arc<Mutex<Errand>>) -> anyhow::Result<()> {
    let mut by_client: BTreeMap<String, Vec<Made>> = BTreeMap::new();
    for made in lock(&errand).made.clone() {
        by_client.entry(made.client.clone()).or_default().push(made);
    }
    let (copies, mut failed) = (info.copies.all(), Vec::new());
    for (client, made) in by_client {
        env.disk.replace("client", &copies.get(&client).context("nobody has its keys")?.keys)?;
        let storage = founding::storage(RepositoryId([0; 16]));
        let mut reader = match StorageReader::open(&env, &storage, &credential()).await {
            Ok(reader) => reader,
            // Its only commit may be what was destroyed: then that is put back, as any other object is.
            Err(error) => {
                failed.extend(made.into_iter().map(|made| (made, format!("opening the storage: {}", error.told()))));
                continue;
            }
        };
        let snapshots = reader.snapshots().await?;
        for made in made {
            let shown = snapshots.iter().find(|snapshot| snapshot.id.to_string() == made.snapshot);
            let began = env.clock.monotonic();
            let restored = match shown {
                Some(snapshot) => restore_one(&env, &info, &mut reader, snapshot).await,
                None => Err(anyhow::anyhow!("it is not shown")),
            };
            let took = env.clock.monotonic().saturating_sub(began);
            ensure!(took <= RESTORE_MAX, "{} took {} minutes", made.snapshot, took.as_secs() / 60);
            match restored {
                Ok(digest) if digest == made.digest => {}
                Ok(_) => failed.push((made, "it is not what was backed up".to_owned())),
                Err(error) => failed.push((made, format!("{error:#}"))),
            }
        }
    }
    let roots: Vec<Signer> = lock(&errand).roots.iter().map(Signer::from_seed).collect();
    if let (Some(first), Some(last)) = (roots.first(), roots.last()) {
        read_ledger(&env, &Trust::new(first.public(), 0, Vec::new()), last).await?;
    }
    let mut errand = lock(&errand);
    (errand.failed, errand.is_done) = (failed, true);
    Ok(())
}

/// A storage that has lost nothing has a backup of the ledger that can be read, if it has any, and none that cannot.
async fn read_ledger(env: &Env, known: &Trust, root: &Signer) -> anyhow::Result<()> {
    let storage = founding::storage(RepositoryId([0; 16]));
    if env.storages.store(&storage, &credential())?.list(HEADS).await?.is_empty() {
        return Ok(());
    }
    let remains = Remains::read(env, &storage, &credential(), root, &Without::default(), known)
        .await
        .context("the ledger's backup")?;
    ensure!(remains.skipped.is_empty(), "backups of the ledger cannot be read: {:?}", remains.skipped);
    Ok(())
}

/// Restores a snapshot; the digest of what came of it.
pub async fn restore_one(
    env: &Env,
    info: &BootInfo,
    reader: &mut impl Reader,
    snapshot: &SnapshotRecord,
) -> anyhow::Result<String> {
    let target = PathBuf::from(format!("/restored/{}", snapshot.id));
    let root = PathBuf::from(format!("{}{SOURCE}", target.display()));
    let request = RestoreRequest {
        snapshot: snapshot.clone(),
        path: None,
        target,
        options: RestoreOptions::default(),
        means: JobLimits::default(),
    };
    let done = reader.restore(request, Arc::new(Progress::default()), CancellationToken::new()).await?;
    ensure!(done.problems.count == 0, "{:?}", done.problems);
    info.recorder.digest(&*env.files, &root).context("reading what was restored")
}
