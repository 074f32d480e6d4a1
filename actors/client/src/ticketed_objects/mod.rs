//! Reads and writes the data plane's objects with tickets.
//!
//! Invariant: an object counts as stored only if the storage acknowledged exactly these bytes, or already has an object
//! of that name with the same tail. The destination of every ticket is verified.

mod download;
mod retry;
mod upload;

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use actors_net::link::ClusterLink;
use bytes::Bytes;
use env::{Env, TicketedStore, store::Throttle};
use protocol::{
    failure::Failure,
    ids::{LeaseId, RepositoryId},
    names::ObjectKey,
    record::{Location, Slot},
    wire::{CheckStorage, ReadTicket},
};
use repo::{ExpectedObject, MeteredUpload, RepoError, RepoObjects, RunProgress, probe_lost_objects};
use tokio::sync::Semaphore;

pub(super) use self::retry::{ATTEMPTS_MAX, RETRY_TIMEOUT, sleep_with_backoff};
use super::{ClientConfiguration, damage::read_failures::ReadFailures, policy};

/// A backup's upload settings.
pub struct UploadSettings {
    pub lease: LeaseId,
    /// The time to wait for an unreachable storage or cluster.
    pub timeout: Duration,
    /// Receives the reason for a wait.
    pub progress: Arc<RunProgress>,
    pub throttle: Option<Arc<dyn Throttle>>,
}

/// Objects of one repository, reached with tickets from orchestrators.
pub struct TicketedObjects {
    env: Env,
    link: ClusterLink,
    store: Arc<dyn TicketedStore>,
    repository: RepositoryId,
    /// The copy that is read instead of the primary.
    copy_slot: Option<Slot>,
    /// That copy's name, for messages.
    copy_name: Option<String>,
    /// The advice to start that copy's node, if it is a disk or a remote.
    serving_advice: Option<String>,
    /// Whether that copy only stands in for the primary, so that the user has not named it.
    is_fallback: bool,
    upload_settings: Option<UploadSettings>,
    /// Whether a read-only operation has logged its wait.
    is_wait_logged: AtomicBool,
    read_tickets: Mutex<BTreeMap<ObjectKey, ReadTicket>>,
    read_failures: ReadFailures,
    /// A permit for each read that the policy allows at the same time.
    download_permits: Arc<Semaphore>,
    retries: AtomicU64,
    /// Serializes damage reports, because an orchestrator scrubs one at a time for each client.
    report_lock: tokio::sync::Mutex<()>,
}

impl TicketedObjects {
    /// Objects of a repository. Without upload settings, nothing can be written.
    pub fn new(
        env: &Env,
        link: ClusterLink,
        ticketed: Arc<dyn TicketedStore>,
        repository: RepositoryId,
        upload_settings: Option<UploadSettings>,
    ) -> Self {
        Self {
            env: env.clone(),
            link,
            store: ticketed,
            repository,
            copy_slot: None,
            copy_name: None,
            serving_advice: None,
            is_fallback: false,
            upload_settings,
            is_wait_logged: AtomicBool::new(false),
            read_tickets: Mutex::default(),
            read_failures: ReadFailures::default(),
            download_permits: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            retries: AtomicU64::new(0),
            report_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Makes no more reads at the same time than the policy allows.
    pub fn with_transfer_limit(self, configuration: &ClientConfiguration) -> Self {
        match policy::transfer_limit(&configuration.policy.layers.resolve()) {
            Some(transfers) => Self { download_permits: Arc::new(Semaphore::new(transfers)), ..self },
            None => self,
        }
    }

    /// The objects in a copy of a storage, which can only be read.
    pub fn of_copy(env: &Env, link: ClusterLink, copy: &Location) -> Result<Self, RepoError> {
        let ticketed = env.storages.ticketed(&copy.storage)?;
        let copy_name = Some(copy.storage.name.clone());
        let serving_advice = control::advice::serve_copy_advice(copy);
        let objects = Self::new(env, link, ticketed, copy.storage.repository, None);
        Ok(Self { copy_slot: Some(copy.slot), copy_name, serving_advice, ..objects })
    }

    /// The objects in a copy that is read because this primary fails. Both share one limit on concurrent downloads.
    pub fn open_fallback_copy(&self, copy: &Location) -> Result<Self, RepoError> {
        let downloads = self.download_permits.clone();
        Ok(Self {
            is_fallback: true,
            download_permits: downloads,
            ..Self::of_copy(&self.env, self.link.clone(), copy)?
        })
    }
}

fn mismatched_ticket_error(key: &ObjectKey) -> Failure {
    Failure::retry(format!("an orchestrator sent a missing or mismatched ticket for {key}"))
}

fn no_ticket_error() -> Failure {
    Failure::internal("the orchestrator sent no ticket")
}

#[env::boxed]
impl RepoObjects for TicketedObjects {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.upload(key, body, None).await
    }

    async fn put_metered(&self, key: ObjectKey, body: Bytes, transfer: &MeteredUpload) -> Result<(), RepoError> {
        self.upload(key, body, Some(transfer)).await
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        self.download(key, range).await
    }

    fn retry_count(&self) -> u64 {
        self.retries.load(Relaxed)
    }

    async fn find_lost(&self, objects: &[ExpectedObject]) -> Result<Vec<ExpectedObject>, RepoError> {
        let missing = probe_lost_objects(self, objects).await?;
        if missing.is_empty() {
            return Ok(missing);
        }
        // The disk may be briefly offline. The check succeeds once it is back.
        let check = || self.link.call_with_scrub_timeout(CheckStorage { repository: self.repository });
        self.retry(|| async { check().await.map_err(|failure| self.classify_call_failure(failure)) }).await?;
        probe_lost_objects(self, &missing).await
    }
}
