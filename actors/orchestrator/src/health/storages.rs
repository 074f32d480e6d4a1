//! Asks each storage for its free space, which also shows whether it is reachable, and keeps the last answers.

use std::{collections::BTreeMap, time::Duration};

use control::{
    cluster_health::{describe_storages, space::Reading},
    health::StorageState,
};
use futures_util::{StreamExt as _, stream};
use protocol::{
    ids::RepositoryId,
    replicated::IssueKind,
    wire::{StorageHealth, Unreachable},
};

use crate::context::Context;

/// The time between two requests to a bucket that answers, because providers charge for them.
const BUCKET_INTERVAL: Duration = Duration::from_secs(300);
/// A busy disk must not look like an outage.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Machines count as unprotected once their storage has been unreachable for longer than a restart takes.
const OUTAGE: Duration = Duration::from_secs(30);
/// The number of storages that are asked concurrently.
pub(super) const AT_ONCE: usize = 16;

/// The state of one storage. Times are by the monotonic clock.
#[derive(Clone, Default)]
pub(super) struct Probe {
    /// The last answer, which stands during an outage.
    reading: Reading,
    /// The start of the current outage, and the latest error.
    outage: Option<(Duration, String)>,
    due: Duration,
}

/// The repository, the name and the state of each storage.
fn probes(context: &Context) -> Vec<(RepositoryId, String, Probe)> {
    let mut known = context.health.probes.read().clone();
    let records = context.records.set().read();
    records
        .storages()
        .map(|it| (it.repository, it.name.clone(), known.remove(&it.repository).unwrap_or_default()))
        .collect()
}

/// Asks the storages that are due, or with `is_forced` all of them.
pub async fn refresh(context: &Context, is_forced: bool) {
    let now = context.env.clock.monotonic();
    let mut due = Vec::new();
    for (repository, _, known) in probes(context) {
        if is_forced || known.due <= now {
            due.push(repository);
        }
    }
    stream::iter(due).for_each_concurrent(AT_ONCE, |repository| update(context, repository)).await;
}

async fn update(context: &Context, repository: RepositoryId) {
    let answer = ask(context, &repository).await;
    let now = context.env.clock.monotonic();
    context.health.probes.write(|probes| {
        let known = probes.entry(repository).or_default();
        match answer {
            Ok(reading) => {
                let is_built_in = reading.disk.is_some() || reading.is_full;
                *known = Probe { reading, outage: None, due: if is_built_in { now } else { now + BUCKET_INTERVAL } };
            }
            Err(why) => {
                let since = known.outage.as_ref().map_or(now, |(since, _)| *since);
                known.outage = Some((since, why));
                known.due = now;
            }
        }
    });
}

async fn ask(context: &Context, repository: &RepositoryId) -> Result<Reading, String> {
    let store = context.secrets.store(repository).map_err(|failure| failure.message)?;
    let answer = tokio::time::timeout(TIMEOUT, store.space()).await.map_err(|_| "the request timed out")?;
    let space = answer.map_err(|error| error.to_string())?;
    Ok(Reading { disk: space.disk.map(|disk| (disk.total, disk.free)), is_full: space.is_full })
}

/// The names of the storages that say they are full.
pub(super) fn full(context: &Context) -> Vec<String> {
    probes(context).into_iter().filter(|(.., known)| known.reading.is_full).map(|(_, name, _)| name).collect()
}

/// The storages that did not answer the last request.
pub(super) fn unreachable(context: &Context) -> Vec<Unreachable> {
    let all = probes(context).into_iter();
    all.filter_map(|(_, storage, known)| Some(Unreachable { storage, why: known.outage?.1 })).collect()
}

/// Whether each storage accepts backups, as far as that is known.
pub(super) fn states(context: &Context) -> BTreeMap<RepositoryId, StorageState> {
    let all = probes(context);
    let now = context.env.clock.monotonic();
    let issues = context.health.issues.read();
    let state = |(repository, name, known): (RepositoryId, String, Probe)| {
        let is_down = known.outage.is_some_and(|(since, _)| since + OUTAGE <= now);
        let state = if is_down && issues.has(&IssueKind::StorageUnreachable, &name) {
            StorageState::Unreachable
        } else if known.reading.is_full {
            StorageState::Full
        } else if known.reading.disk.is_some() {
            StorageState::HasSpace
        } else {
            issues.has(&IssueKind::StorageFull, &name).then_some(StorageState::Full)?
        };
        Some((repository, state))
    };
    all.into_iter().filter_map(state).collect()
}

/// The space, the copies and the issues of each storage. The caller must hold no lock.
pub fn describe(context: &Context) -> Vec<StorageHealth> {
    let readings = probes(context).into_iter().map(|(repository, _, known)| (repository, known.reading)).collect();
    let now = context.now();
    let mut storages =
        describe_storages((&*context.records.set().read(), &*context.log.ledger().read()), &readings, now);
    for storage in &mut storages {
        let store = context.secrets.verified_store(&storage.repository);
        storage.issues.extend(store.ok().and_then(|store| store.expiry_issue()));
    }
    storages
}
