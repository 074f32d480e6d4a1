//! The agent's answers to a user who reads their own files. `repo::LocalUser` decides what those are.
//!
//! All users share one catalog, which is opened at the first request and closed when it is idle.
//!
//! Invariant: the text of an error never reaches a user, because it may name the storage or the files of others.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use actors_net::{Pace, tasks::Tasks};
use control::advice::Cure;
use env::Env;
use protocol::{
    failure::Failure,
    ids::{ChunkId, SnapshotId},
    limits,
    local::files::{Chunks, FileRequest, KnownSnapshots, OwnExcerpt, SnapshotList, Source},
};
use repo::{Kind, LocalUser, RepoError, View};
use tokio::sync::Semaphore;

use super::success;
use crate::{
    Client, self_test,
    snapshots::{Catalog, ListedSnapshot, Listing},
};

/// The time after which a user learns that the orchestrators do not answer.
const ORCHESTRATOR_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two checks of whether the catalog is still in use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The delay after a request that may have asked an orchestrator, so that a user cannot flood it through the agent.
const ORCHESTRATOR_PAUSE: Duration = Duration::from_millis(100);

/// Serves the files of all users.
pub(super) struct OwnFiles {
    env: Env,
    open: Arc<Mutex<Option<OpenCatalog>>>,
    /// Whether the catalog was refreshed after a clone of this machine had been detected.
    knows_clone: AtomicBool,
    turns: Semaphore,
    tasks: Tasks,
}

struct OpenCatalog {
    catalog: Arc<Catalog>,
    /// Whether a request has come since the last check.
    was_used: bool,
}

impl OwnFiles {
    pub fn new(env: Env) -> Self {
        Self {
            env,
            open: Arc::default(),
            knows_clone: AtomicBool::new(false),
            turns: Semaphore::new(limits::LOCAL_READS_MAX),
            tasks: Tasks::new(),
        }
    }

    /// Returns the frame that answers a request.
    pub async fn answer(&self, user: &LocalUser, request: FileRequest) -> Result<Vec<u8>, Failure> {
        if self_test::is_required(&*self.env.disk, &self.env.host.name(), self.env.files.system()) {
            return Err(Failure::denied(
                "restoring is off until the self-test has passed on this machine. The service runs it by itself, and \
                 an administrator sees the result with `nuthatch self-test`",
            ));
        }
        // The semaphore is never closed, and serves its waiters in order.
        let _turn = self.turns.acquire().await;
        let is_listing = matches!(request, FileRequest::Snapshots | FileRequest::KnownSnapshots);
        let answer = Box::pin(self.read(user, request)).await;
        if is_listing || answer.is_err() {
            self.env.clock.sleep(ORCHESTRATOR_PAUSE).await;
        }
        answer.map_err(|error| redact(&error))
    }

    async fn read(&self, user: &LocalUser, request: FileRequest) -> Result<Vec<u8>, RepoError> {
        let catalog = self.catalog()?;
        if matches!(request, FileRequest::Snapshots | FileRequest::KnownSnapshots | FileRequest::Excerpt(_)) {
            self.follow_clone_detection(&catalog).await?;
        }
        Ok(match request {
            FileRequest::Snapshots => match list(&catalog).await? {
                KnownSnapshots { list, isolation: None } => success(&list),
                // A caller of this request could not warn its user.
                _ => return Err(RepoError::new(Kind::Retry, "the orchestrator has no quorum")),
            },
            FileRequest::KnownSnapshots => success(&list(&catalog).await?),
            FileRequest::Excerpt(id) => success(&excerpt(&catalog, user, id).await?),
            FileRequest::Names { source, branch } => {
                success(&user.names(&*view(&catalog, source).await?, branch).await?.names)
            }
            FileRequest::OwnNames { source, branch } => {
                success(&user.names(&*view(&catalog, source).await?, branch).await?)
            }
            FileRequest::Chunks { source, ids } => success(&self.chunks(&*view(&catalog, source).await?, &ids).await?),
        })
    }

    /// Refreshes the catalog once a clone is detected, because an earlier listing takes its snapshots for our own.
    async fn follow_clone_detection(&self, catalog: &Catalog) -> Result<(), RepoError> {
        let is_shared = catalog.reader().await?.is_shared();
        if is_shared != self.knows_clone.load(Ordering::Acquire) {
            catalog.refresh().await?;
            self.knows_clone.store(is_shared, Ordering::Release);
        }
        Ok(())
    }

    async fn chunks(&self, view: &View, ids: &[ChunkId]) -> Result<Chunks, RepoError> {
        let chunks = repo::encrypted_chunks(view, ids).await?;
        if chunks.iter().any(Result::is_err) {
            self.env.clock.sleep(ORCHESTRATOR_PAUSE).await;
        }
        Ok(chunks.into_iter().map(|chunk| chunk.map_err(|error| redact(&error))).collect())
    }

    fn catalog(&self) -> Result<Arc<Catalog>, Failure> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = open.as_mut() {
            open.was_used = true;
            return Ok(open.catalog.clone());
        }
        let client = Client::open(&self.env, Pace::Busy)?;
        client.link().try_for(ORCHESTRATOR_TIMEOUT);
        client.link().accept_isolated();
        let catalog = Arc::new(Catalog::new(Box::new(client), Default::default(), self.env.clock.clone()));
        *open = Some(OpenCatalog { catalog: catalog.clone(), was_used: true });
        self.tasks.spawn(close_when_idle(self.env.clone(), self.open.clone()));
        Ok(catalog)
    }
}

/// Frees the catalog's memory and connection, and reports the damage that it has met.
async fn close_when_idle(env: Env, open: Arc<Mutex<Option<OpenCatalog>>>) {
    // Each test clears the mark, so the catalog closes after one whole interval without a request.
    let is_idle = |open: &mut OpenCatalog| !std::mem::take(&mut open.was_used) && Arc::strong_count(&open.catalog) == 1;
    loop {
        env.clock.sleep(IDLE_TIMEOUT).await;
        let idle = open.lock().unwrap_or_else(PoisonError::into_inner).take_if(is_idle);
        if let Some(idle) = idle {
            if let Err(failure) = idle.catalog.close().await {
                tracing::debug!(%failure, "cannot close the catalog of the local users");
            }
            return;
        }
    }
}

/// Lists the newest snapshots for a user. Refreshes the catalog if it has other snapshots than the orchestrator lists,
/// or if reading one of them must be retried.
async fn list(catalog: &Catalog) -> Result<KnownSnapshots, RepoError> {
    let (mut records, isolation) = {
        let reader = catalog.reader().await?;
        let records = reader.snapshots().await?;
        let unreplicated = reader.unlisted().into_iter().filter_map(|unlisted| unlisted.record);
        (records, reader.is_isolated().then(|| unreplicated.collect()))
    };
    let needs_retry = |listed: &ListedSnapshot| listed.contents.as_ref().is_err_and(|error| error.kind == Kind::Retry);
    let in_catalog: BTreeSet<SnapshotId> =
        catalog.snapshots().iter().filter(|listed| !needs_retry(listed)).map(|listed| listed.record.id).collect();
    let in_ledger: BTreeSet<SnapshotId> = records.iter().map(|record| record.id).collect();
    if in_catalog != in_ledger {
        let listing = catalog.refresh().await?;
        // A snapshot may have expired between the two listings.
        let listed: BTreeSet<SnapshotId> = listing.iter().map(|listed| listed.record.id).collect();
        records.retain(|record| listed.contains(&record.id));
    }

    records.drain(..records.len().saturating_sub(limits::LOCAL_SNAPSHOTS_MAX));
    for record in &mut records {
        record.commit.segments.clear();
        record.adopted.clear();
    }
    let of_clones = catalog.snapshots().iter().filter(|listed| !listed.is_own).map(|listed| listed.record.id).collect();
    Ok(KnownSnapshots { list: SnapshotList { records, of_clones }, isolation })
}

/// The snapshots as of the last listing. A user's mount or page outlives the catalog, so a new one is filled first.
async fn listing(catalog: &Catalog) -> Result<Listing, RepoError> {
    let listing = catalog.snapshots();
    if listing.is_empty() { catalog.refresh().await } else { Ok(listing) }
}

/// The user's own part of a snapshot. A snapshot that a clone of this machine has made yields `None`.
async fn excerpt(catalog: &Catalog, user: &LocalUser, id: SnapshotId) -> Result<Option<OwnExcerpt>, RepoError> {
    let listing = listing(catalog).await?;
    let listed = listing.iter().find(|listed| listed.record.id == id).ok_or_else(no_snapshot)?;
    // The clones of one image have the same account names, but other people may use them.
    if !listed.is_own {
        return Ok(None);
    }
    let view = catalog.view(&listed.record).await?;
    let snapshot = listed.contents.as_ref().map_err(RepoError::clone)?;
    Box::pin(user.excerpt(&view, snapshot)).await
}

async fn view(catalog: &Catalog, source: Source) -> Result<Arc<View>, RepoError> {
    let listing = listing(catalog).await?;
    let listed = listing.iter().rfind(|listed| Source::of(&listed.record) == source).ok_or_else(no_snapshot)?;
    catalog.view(&listed.record).await
}

fn no_snapshot() -> RepoError {
    RepoError::new(Kind::NotFound, "the snapshot has expired")
}

/// Keeps only the kind of an error.
fn redact(error: &RepoError) -> Failure {
    tracing::debug!(error = error.full_message(), "cannot read a local user's files");
    match error.kind {
        Kind::Retry | Kind::Busy | Kind::Cancelled => {
            Failure::retry("this machine cannot reach its backups: check the network connection, and try again")
        }
        Kind::NotFound => Failure::not_found("the snapshot has expired or is missing from the storage: choose another"),
        Kind::Corrupt => {
            Failure::corrupt(format!("stored data is missing or damaged: ask an admin to run {}", Cure::VerifyData))
        }
        _ => Failure::denied("the agent cannot read this for you; an admin sees the cause with the same command"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_reach_a_user_without_their_text() {
        for kind in [Kind::Retry, Kind::Corrupt, Kind::NotFound, Kind::Denied, Kind::Invalid, Kind::Internal] {
            let failure = redact(&RepoError::new(kind, "/root/secret at https://storage"));
            assert!(!failure.message.contains("secret"), "{failure}");
            assert_eq!(RepoError::from(failure).kind == Kind::Retry, kind == Kind::Retry);
        }
    }
}
