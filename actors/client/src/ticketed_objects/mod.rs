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

use actors_net::link::Link;
use bytes::Bytes;
use env::{Env, TicketedStore, store::Throttle};
use protocol::{
    failure::Failure,
    ids::{LeaseId, RepositoryId},
    names::ObjectKey,
    record::{Location, Slot},
    wire::{CheckStorage, ReadTicket},
};
use repo::{ExpectedObject, Objects, Progress, RepoError, Transfer, not_found};
use tokio::sync::Semaphore;

pub(super) use self::retry::{ATTEMPTS_MAX, TIMEOUT, pause};
use super::{Configuration, damage::read_failures::ReadFailures, policy};

/// A backup's upload settings.
pub struct UploadSettings {
    pub lease: LeaseId,
    /// The time to wait for an unreachable storage or cluster.
    pub timeout: Duration,
    /// Receives the reason for a wait.
    pub progress: Arc<Progress>,
    pub throttle: Option<Arc<dyn Throttle>>,
}

/// Objects of one repository, reached with tickets from orchestrators.
pub struct TicketedObjects {
    env: Env,
    link: Link,
    ticketed: Arc<dyn TicketedStore>,
    repository: RepositoryId,
    /// The copy that is read instead of the primary.
    copy: Option<Slot>,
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
    downloads: Arc<Semaphore>,
    retries: AtomicU64,
    /// Serializes damage reports, because an orchestrator scrubs one at a time for each client.
    reporting: tokio::sync::Mutex<()>,
}

impl TicketedObjects {
    /// Objects of a repository. Without upload settings, nothing can be written.
    pub fn new(
        env: &Env,
        link: Link,
        ticketed: Arc<dyn TicketedStore>,
        repository: RepositoryId,
        upload_settings: Option<UploadSettings>,
    ) -> Self {
        Self {
            env: env.clone(),
            link,
            ticketed,
            repository,
            copy: None,
            copy_name: None,
            serving_advice: None,
            is_fallback: false,
            upload_settings,
            is_wait_logged: AtomicBool::new(false),
            read_tickets: Mutex::default(),
            read_failures: ReadFailures::default(),
            downloads: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            retries: AtomicU64::new(0),
            reporting: tokio::sync::Mutex::default(),
        }
    }

    /// Makes no more reads at the same time than the policy allows.
    pub fn bounded_by(self, configuration: &Configuration) -> Self {
        match policy::transfers(&configuration.followed.layers.resolve()) {
            Some(transfers) => Self { downloads: Arc::new(Semaphore::new(transfers)), ..self },
            None => self,
        }
    }

    /// The objects in a copy of a storage, which can only be read.
    pub fn of_copy(env: &Env, link: Link, copy: &Location) -> Result<Self, RepoError> {
        let ticketed = env.storages.ticketed(&copy.storage)?;
        let copy_name = Some(copy.storage.name.clone());
        let serving_advice = control::advice::serve_copy(copy);
        let objects = Self::new(env, link, ticketed, copy.storage.repository, None);
        Ok(Self { copy: Some(copy.slot), copy_name, serving_advice, ..objects })
    }

    /// The objects in a copy that is read because this primary fails. Both share one limit on concurrent downloads.
    pub fn fallback(&self, copy: &Location) -> Result<Self, RepoError> {
        let downloads = self.downloads.clone();
        Ok(Self { is_fallback: true, downloads, ..Self::of_copy(&self.env, self.link.clone(), copy)? })
    }
}

fn mismatched_ticket(key: &ObjectKey) -> Failure {
    Failure::retry(format!("an orchestrator sent a missing or mismatched ticket for {key}"))
}

fn no_ticket() -> Failure {
    Failure::internal("the orchestrator sent no ticket")
}

#[env::boxed]
impl Objects for TicketedObjects {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.upload(key, body, None).await
    }

    async fn put_metered(&self, key: ObjectKey, body: Bytes, transfer: &Transfer) -> Result<(), RepoError> {
        self.upload(key, body, Some(transfer)).await
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        self.download(key, range).await
    }

    fn retries(&self) -> u64 {
        self.retries.load(Relaxed)
    }

    async fn gone(&self, objects: &[ExpectedObject]) -> Result<Vec<ExpectedObject>, RepoError> {
        let missing = not_found(self, objects).await?;
        if missing.is_empty() {
            return Ok(missing);
        }
        // The disk may be briefly offline. The check succeeds once it is back.
        let check = || self.link.call_to_scrub(CheckStorage { repository: self.repository });
        self.retry(|| async { check().await.map_err(|failure| self.classify_call_failure(failure)) }).await?;
        not_found(self, &missing).await
    }
}
