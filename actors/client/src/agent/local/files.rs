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

use actors_net::{KeepAlivePace, tasks::TaskGroup};
use control::advice::Cure;
use env::Env;
use protocol::{
    failure::Failure,
    ids::{ChunkId, SnapshotId},
    limits,
    local::files::{Chunks, FileRequest, KnownSnapshots, OwnExcerpt, SnapshotList, SnapshotSource},
};
use repo::{LocalUser, RepoError, RepoErrorKind, SnapshotView};
use tokio::sync::Semaphore;

use super::success_frame;
use crate::{
    Client, self_test,
    snapshots::{ListedSnapshot, SnapshotCatalog, SnapshotListing},
};

/// The time after which a user learns that the orchestrators do not answer.
const ORCHESTRATOR_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two checks of whether the catalog is still in use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The delay after a request that may have asked an orchestrator, so that a user cannot flood it through the agent.
const ORCHESTRATOR_DELAY: Duration = Duration::from_millis(100);

/// Serves the files of all users.
pub(super) struct UserFileServer {
    env: Env,
    open_catalog: Arc<Mutex<Option<OpenCatalog>>>,
    /// Whether the catalog was refreshed after a clone of this machine had been detected.
    has_seen_clone: AtomicBool,
    read_permits: Semaphore,
    tasks: TaskGroup,
}

struct OpenCatalog {
    catalog: Arc<SnapshotCatalog>,
    /// Whether a request has come since the last check.
    was_used: bool,
}

impl UserFileServer {
    pub fn new(env: Env) -> Self {
        Self {
            env,
            open_catalog: Arc::default(),
            has_seen_clone: AtomicBool::new(false),
            read_permits: Semaphore::new(limits::LOCAL_READS_MAX),
            tasks: TaskGroup::new(),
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
        let _turn = self.read_permits.acquire().await;
        let is_listing = request == FileRequest::KnownSnapshots;
        let answer = Box::pin(self.read(user, request)).await;
        if is_listing || answer.is_err() {
            self.env.clock.sleep(ORCHESTRATOR_DELAY).await;
        }
        answer.map_err(|error| redact(&error))
    }

    async fn read(&self, user: &LocalUser, request: FileRequest) -> Result<Vec<u8>, RepoError> {
        let catalog = self.open_or_reuse_catalog()?;
        if matches!(request, FileRequest::KnownSnapshots | FileRequest::Excerpt(_)) {
            self.refresh_if_clone_detected(&catalog).await?;
        }
        Ok(match request {
            FileRequest::Unused0 | FileRequest::Unused2 => {
                return Err(RepoError::invalid("this program is older than the agent: run the installed nuthatch"));
            }
            FileRequest::KnownSnapshots => success_frame(&list_for_user(&catalog).await?),
            FileRequest::Excerpt(id) => success_frame(&excerpt_for_user(&catalog, user, id).await?),
            FileRequest::OwnNames { source, branch } => {
                success_frame(&user.read_own_names(&*view_of_source(&catalog, source).await?, branch).await?)
            }
            FileRequest::Chunks { source, ids } => {
                success_frame(&self.encrypted_chunks(&*view_of_source(&catalog, source).await?, &ids).await?)
            }
        })
    }

    /// Refreshes the catalog once a clone is detected, because an earlier listing takes its snapshots for our own.
    async fn refresh_if_clone_detected(&self, catalog: &SnapshotCatalog) -> Result<(), RepoError> {
        let is_shared = catalog.lock_reader().await?.has_clone();
        if is_shared != self.has_seen_clone.load(Ordering::Acquire) {
            catalog.refresh().await?;
            self.has_seen_clone.store(is_shared, Ordering::Release);
        }
        Ok(())
    }

    async fn encrypted_chunks(&self, view: &SnapshotView, ids: &[ChunkId]) -> Result<Chunks, RepoError> {
        let chunks = repo::encrypted_chunks(view, ids).await?;
        if chunks.iter().any(Result::is_err) {
            self.env.clock.sleep(ORCHESTRATOR_DELAY).await;
        }
        Ok(chunks.into_iter().map(|chunk| chunk.map_err(|error| redact(&error))).collect())
    }

    fn open_or_reuse_catalog(&self) -> Result<Arc<SnapshotCatalog>, Failure> {
        let mut open = self.open_catalog.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = open.as_mut() {
            open.was_used = true;
            return Ok(open.catalog.clone());
        }
        let client = Client::open(&self.env, KeepAlivePace::Busy)?;
        client.link().limit_retry_budget(ORCHESTRATOR_TIMEOUT);
        client.link().accept_isolated();
        let catalog = Arc::new(SnapshotCatalog::new(Box::new(client), Default::default(), self.env.clock.clone()));
        *open = Some(OpenCatalog { catalog: catalog.clone(), was_used: true });
        self.tasks.spawn(close_when_idle(self.env.clone(), self.open_catalog.clone()));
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
async fn list_for_user(catalog: &SnapshotCatalog) -> Result<KnownSnapshots, RepoError> {
    let (mut records, isolation) = {
        let reader = catalog.lock_reader().await?;
        let records = reader.snapshots().await?;
        let unreplicated = reader.unlisted().into_iter().filter_map(|unlisted| unlisted.record);
        (records, reader.is_isolated().then(|| unreplicated.collect()))
    };
    let needs_retry =
        |listed: &ListedSnapshot| listed.contents.as_ref().is_err_and(|error| error.kind == RepoErrorKind::Retry);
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
async fn cached_listing(catalog: &SnapshotCatalog) -> Result<SnapshotListing, RepoError> {
    let listing = catalog.snapshots();
    if listing.is_empty() { catalog.refresh().await } else { Ok(listing) }
}

/// The user's own part of a snapshot. A snapshot that a clone of this machine has made yields `None`.
async fn excerpt_for_user(
    catalog: &SnapshotCatalog,
    user: &LocalUser,
    id: SnapshotId,
) -> Result<Option<OwnExcerpt>, RepoError> {
    let listing = cached_listing(catalog).await?;
    let listed = listing.iter().find(|listed| listed.record.id == id).ok_or_else(snapshot_expired_error)?;
    // The clones of one image have the same account names, but other people may use them.
    if !listed.is_own {
        return Ok(None);
    }
    let view = catalog.view(&listed.record).await?;
    let snapshot = listed.contents.as_ref().map_err(RepoError::clone)?;
    Box::pin(user.own_excerpt(&view, snapshot)).await
}

async fn view_of_source(catalog: &SnapshotCatalog, source: SnapshotSource) -> Result<Arc<SnapshotView>, RepoError> {
    let listing = cached_listing(catalog).await?;
    let listed = listing
        .iter()
        .rfind(|listed| SnapshotSource::of(&listed.record) == source)
        .ok_or_else(snapshot_expired_error)?;
    catalog.view(&listed.record).await
}

fn snapshot_expired_error() -> RepoError {
    RepoError::new(RepoErrorKind::NotFound, "the snapshot has expired")
}

/// Keeps only the kind of an error.
fn redact(error: &RepoError) -> Failure {
    tracing::debug!(error = error.full_message(), "cannot read a local user's files");
    match error.kind {
        RepoErrorKind::Retry | RepoErrorKind::Busy | RepoErrorKind::Cancelled => {
            Failure::retry("this machine cannot reach its backups: check the network connection, and try again")
        }
        RepoErrorKind::NotFound => {
            Failure::not_found("the snapshot has expired or is missing from the storage: choose another")
        }
        RepoErrorKind::Corrupt => {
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
        for kind in [
            RepoErrorKind::Retry,
            RepoErrorKind::Corrupt,
            RepoErrorKind::NotFound,
            RepoErrorKind::Denied,
            RepoErrorKind::Invalid,
            RepoErrorKind::Internal,
        ] {
            let failure = redact(&RepoError::new(kind, "/root/secret at https://storage"));
            assert!(!failure.message.contains("secret"), "{failure}");
            assert_eq!(RepoError::from(failure).kind == RepoErrorKind::Retry, kind == RepoErrorKind::Retry);
        }
    }
}
