//! Checks that backups can be restored from what remains after a run: the storage and the clients' keys.
//!
//! Invariant: a fresh machine with nothing else restores every acknowledged snapshot exactly (I8, I15). A snapshot is
//! excused only if it needs objects that were destroyed after the backup, and restores once they are put back.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use actors_client::{ResourceLimits, RestoreRequest, SnapshotReader, StorageReader};
use actors_net::TrustAnchors;
use actors_operator::{RebuildExclusions, RecoveredCluster};
use anyhow::{Context, bail, ensure};
use env::Env;
use protocol::{
    crypto::sign::Signer,
    format::ledger::HEADS_PREFIX,
    ids::RepositoryId,
    record::{Storage, StorageCredential},
    replicated::SnapshotRecord,
};
use repo::{CancellationToken, RestoreOptions, RunProgress};

use super::{founding, tree::SOURCE};
use crate::{
    history::{Outcome, What},
    kernel::{fault::Fault, lock},
    points::sometimes,
    world::{BootInfo, Machine, World},
};

/// The virtual time in which a fresh machine must finish all its restores.
const TIMEOUT: Duration = Duration::from_secs(4 * 3600);
/// The time limit for one small snapshot. Bad sectors cost minutes, but a user would take a longer wait for a hang.
const RESTORE_MAX: Duration = Duration::from_secs(30 * 60);

/// Objects destroyed this shortly before a backup returned count as destroyed after it. This allows one second each for
/// a busy machine that is ahead of the world's time, a response that is recent enough not to be checked again, and the
/// backup's final damage report.
const NEWS_MS: u64 = 3000;

/// An acknowledged snapshot.
#[derive(Debug, Clone)]
struct Made {
    client: String,
    snapshot: String,
    /// The digest of its source tree.
    digest: String,
    /// The time of the acknowledgement, since the start of the run.
    at_ms: u64,
}

/// The input and results of a fresh machine's restores.
#[derive(Debug, Default)]
struct Errand {
    made: Vec<Made>,
    /// The seeds of the cluster's root keys, oldest first.
    roots: Vec<[u8; 32]>,
    /// The snapshots that did not restore, with the errors.
    failed: Vec<(Made, String)>,
    is_done: bool,
}

/// Returns the acknowledged snapshots that no admin has forgotten.
fn kept_snapshots(world: &World) -> Vec<Made> {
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
    made.filter(|made| !forgotten.contains(&made.snapshot)).collect()
}

/// Ends the run for all its machines, and restores everything from each location alone. No loss is excused.
pub fn invariant_each_location_restores(world: &mut World, locations: &[Storage]) -> anyhow::Result<()> {
    world.end();
    world.store().allow_reading(&credential());
    for storage in locations {
        let made = kept_snapshots(world);
        ensure!(!made.is_empty(), "the play has left no snapshot to restore");
        if let Some((made, why)) = restore_from(world, storage, made, Vec::new())?.first() {
            bail!("I21: snapshot {} does not restore from {:?} alone: {why}", made.snapshot, storage.name);
        }
    }
    Ok(())
}

/// Ends the run for all its machines, and restores everything elsewhere.
pub fn invariant_everything_comes_back(world: &mut World) -> anyhow::Result<()> {
    let made = kept_snapshots(world);
    if made.is_empty() {
        return Ok(());
    }
    world.end();
    world.store().allow_reading(&credential());
    let roots = if world.store().disk(|disk| disk.is_whole()) { world.copies().roots() } else { Vec::new() };
    let first = restore(world, made, roots)?;
    // A snapshot that restores on the second try was intact, so the first failure was a bug.
    let mut failed = if first.is_empty() { Vec::new() } else { restore(world, made_of(&first), Vec::new())? };
    if let Some((made, why)) =
        first.iter().find(|(made, _)| failed.iter().all(|(other, _)| other.snapshot != made.snapshot))
    {
        bail!("I8: {} comes back only the second time: {why}", made.snapshot);
    }
    // Newest first, so that no snapshot benefits from an object that was already gone when it was made.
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

/// A read-only storage credential.
fn credential() -> StorageCredential {
    StorageCredential::new("reader", "the reader's secret")
}

/// Restores `made` on a fresh machine, and returns the failures. Given `roots`, it also reads the ledger's backup.
fn restore(world: &mut World, made: Vec<Made>, roots: Vec<[u8; 32]>) -> anyhow::Result<Vec<(Made, String)>> {
    restore_from(world, &founding::storage(RepositoryId([0; 16])), made, roots)
}

fn restore_from(
    world: &mut World,
    storage: &Storage,
    made: Vec<Made>,
    roots: Vec<[u8; 32]>,
) -> anyhow::Result<Vec<(Made, String)>> {
    let errand = Arc::new(Mutex::new(Errand { made, roots, ..Errand::default() }));
    let number = world.nodes().len();
    let machine =
        Machine { restart_after: None, ..Machine::new(format!("fresh{number}"), [10, 0, 9, number as u8].into()) };
    let given = Arc::clone(&errand);
    let storage = storage.clone();
    let node = world.add_node(machine, move |env, info| work(env, info, storage.clone(), Arc::clone(&given)));
    world.strike(Fault::Boot(node));
    let began = world.exits().len();
    world.run_until(world.now() + TIMEOUT, |world| world.exits().len() > began);
    let exit = world.exits().get(began).context("a fresh machine does not come to an end with restoring")?;
    ensure!(exit.error.is_none(), "I8: a fresh machine cannot restore: {}", exit.error.as_deref().unwrap_or_default());
    let errand = lock(&errand);
    ensure!(errand.is_done, "a fresh machine ended early");
    Ok(errand.failed.clone())
}

async fn work(env: Env, info: BootInfo, storage: Storage, errand: Arc<Mutex<Errand>>) -> anyhow::Result<()> {
    let mut by_client: BTreeMap<String, Vec<Made>> = BTreeMap::new();
    for made in lock(&errand).made.clone() {
        by_client.entry(made.client.clone()).or_default().push(made);
    }
    let copies = info.copies.all();
    let mut failed = Vec::new();
    for (client, made) in by_client {
        env.disk.replace("client", &copies.get(&client).context("nobody has its keys")?.keys)?;
        let mut reader = match StorageReader::open(&env, &storage, &credential()).await {
            Ok(reader) => reader,
            // The client's only commit may have been destroyed. It is then put back like any other object.
            Err(error) => {
                failed.extend(
                    made.into_iter().map(|made| (made, format!("opening the storage: {}", error.full_message()))),
                );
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
        read_ledger(&env, &TrustAnchors::new(first.public(), 0, Vec::new()), last).await?;
    }
    let mut errand = lock(&errand);
    errand.failed = failed;
    errand.is_done = true;
    Ok(())
}

/// Checks that the ledger's backups in an intact storage, if there are any, are readable.
async fn read_ledger(env: &Env, known: &TrustAnchors, root: &Signer) -> anyhow::Result<()> {
    let storage = founding::storage(RepositoryId([0; 16]));
    if env.storages.store(&storage, &credential())?.list(HEADS_PREFIX).await?.is_empty() {
        return Ok(());
    }
    let remains = RecoveredCluster::read(env, &storage, &credential(), root, &RebuildExclusions::default(), known)
        .await
        .context("the ledger's backup")?;
    ensure!(remains.skipped_backups.is_empty(), "backups of the ledger cannot be read: {:?}", remains.skipped_backups);
    Ok(())
}

/// Restores a snapshot, and returns the digest of the restored tree.
pub async fn restore_one(
    env: &Env,
    info: &BootInfo,
    reader: &mut impl SnapshotReader,
    snapshot: &SnapshotRecord,
) -> anyhow::Result<String> {
    restore_to(env, info, reader, snapshot, format!("/restored/{}", snapshot.id).into()).await
}

/// The same, below this directory.
pub async fn restore_to(
    env: &Env,
    info: &BootInfo,
    reader: &mut impl SnapshotReader,
    snapshot: &SnapshotRecord,
    target: PathBuf,
) -> anyhow::Result<String> {
    let root = PathBuf::from(format!("{}{SOURCE}", target.display()));
    let request = RestoreRequest {
        snapshot: snapshot.clone(),
        path: None,
        target,
        options: RestoreOptions::default(),
        limits: ResourceLimits::default(),
    };
    let done = reader.restore(request, Arc::new(RunProgress::default()), CancellationToken::new()).await?;
    ensure!(done.problems.count == 0, "{:?}", done.problems);
    info.recorder.digest(&*env.files, &root).context("reading what was restored")
}
