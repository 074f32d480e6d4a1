//! Checks by its marker that a storage holds the expected repository.
//!
//! A disk that was not mounted, or a bucket of the same name at another provider, answers every request
//! and has none of our objects. It may even hold another cluster's repository. Such a storage is out of
//! order, not empty.
//!
//! Invariant: `NotFound`, a listing, a write and a deletion happen only on a storage whose marker names
//! this repository. Nothing counts as written if the marker is gone afterwards, if the object has another
//! length, or if the storage says that the object exists already and does not show it.

mod expiry;
#[cfg(test)]
pub(crate) mod tests;

use std::{
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use actors_net::shared::SingleWriter;
use bytes::Bytes;
use control::locks::LockFindings;
use env::{
    Clock, ObjectStore,
    locks::{LockError, LockReport, LockTask},
    store::StoreError,
};
use protocol::{
    failure::{Code, Failure},
    format::marker,
    ids::{RepositoryId, Sha256},
    limits,
    names::MARKER,
    record::Storage,
    time::UnixMillis,
    wire::{PutTicket, ReadTicket},
};

/// Upload tickets are minted on a reading of the marker that is at most this old. It bounds the requests
/// for the marker, however many clients upload.
const TICKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// An upload waits this long for the marker. Its client may reach a storage that this orchestrator does not.
const TICKET_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The explanation for a storage that lacks the marker.
const MISSING_MARKER_ADVICE: &str = "it contains nothing of this repository, not even its marker. Check that its disk is \
                            mounted and that the bucket is right. Backups resume when the repository is back. If \
                            its objects were deleted, they can be brought back only for a limited time, and the \
                            cluster's status says how";

/// The result of reading a storage's marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkerReading {
    /// It names this repository, or it is there and too damaged to name any.
    Ours,
    /// There is none.
    Missing,
    /// It names another repository.
    Foreign(RepositoryId),
}

impl MarkerReading {
    /// Explains why the storage cannot be used, if it cannot.
    pub fn objection(self) -> Option<String> {
        match self {
            Self::Ours => None,
            Self::Missing => Some(MISSING_MARKER_ADVICE.into()),
            Self::Foreign(repository) => Some(format!(
                "its marker names another repository, {repository}, so it is not used. Check that the right disk is \
                 mounted, and that the endpoint leads to the right bucket. Backups resume when this cluster's \
                 repository is back"
            )),
        }
    }
}

/// A store that is used only while it holds the expected repository.
pub struct VerifiedStore {
    store: Arc<dyn ObjectStore>,
    clock: Arc<dyn Clock>,
    repository: RepositoryId,
    name: String,
    /// The result of the last reading that had one.
    last_reading: Mutex<MarkerReading>,
    /// The time of that reading, by the monotonic clock.
    read_at: Mutex<Option<Duration>>,
    /// The time of the last check for upload tickets. It is locked during the check, so callers share it.
    ticket_check: tokio::sync::Mutex<Option<Duration>>,
    expiry: Mutex<expiry::ExpiryChecks>,
    /// The state of its Object Lock, if that is renewed.
    pub lock_findings: SingleWriter<LockFindings>,
    /// Held while a damaged object is replaced, so that one repair does not delete the result of another.
    pub replace_lock: tokio::sync::Mutex<()>,
    /// Whether its credential has a session token, and so will expire.
    pub is_credential_temporary: bool,
}

impl VerifiedStore {
    /// Guards the store that was opened for `storage`.
    pub fn new(store: Arc<dyn ObjectStore>, storage: &Storage, clock: Arc<dyn Clock>) -> Self {
        let repository = storage.repository;
        let name = storage.name.clone();
        let last = Mutex::new(MarkerReading::Ours);
        let read_at = Mutex::default();
        Self {
            store,
            clock,
            repository,
            name,
            last_reading: last,
            read_at,
            ticket_check: Default::default(),
            expiry: Mutex::default(),
            lock_findings: SingleWriter::new(LockFindings::default()),
            replace_lock: Default::default(),
            is_credential_temporary: false,
        }
    }

    /// The name of the storage or the copy.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Reads the marker.
    pub async fn refresh_marker(&self) -> Result<MarkerReading, StoreError> {
        let reading = match self.read_marker_once().await? {
            // The marker has no checksum, so one damaged transfer could name another repository.
            MarkerReading::Foreign(_) => self.read_marker_once().await?,
            reading => reading,
        };
        *self.last_reading() = reading;
        *self.read_at() = Some(self.clock.monotonic());
        Ok(reading)
    }

    /// The result of the last reading of the marker that had one.
    pub fn last_marker(&self) -> MarkerReading {
        *self.last_reading()
    }

    /// Fails with `Unavailable`, which makes clients wait, unless the marker is ours.
    pub fn require_ours(&self, marker: MarkerReading) -> Result<(), Failure> {
        let Some(why) = marker.objection() else { return Ok(()) };
        Err(Failure::new(Code::Unavailable, format!("the storage {:?} is unavailable: {why}", self.name)))
    }

    /// Fails if the storage holds another repository, so that a running backup stops uploading to it.
    pub async fn check_uploads(&self) -> Result<(), Failure> {
        let mut checked_at = self.ticket_check.lock().await;
        // Any reading counts, such as the one with which the backup began.
        let newest = (*checked_at).max(*self.read_at());
        if newest.is_none_or(|at| self.clock.monotonic() >= at + TICKET_CHECK_INTERVAL) {
            // Without an answer, the last one stands.
            let _ = tokio::time::timeout(TICKET_CHECK_TIMEOUT, self.refresh_marker()).await;
            *checked_at = Some(self.clock.monotonic());
        }
        let last = *self.last_reading();
        if matches!(last, MarkerReading::Foreign(_)) { self.require_ours(last) } else { Ok(()) }
    }

    /// Fails unless a reading of the marker that is younger than `age_max` names this repository.
    pub async fn check_marker(&self, age_max: Duration) -> Result<(), StoreError> {
        let is_recent = self.read_at().is_some_and(|at| self.clock.monotonic() < at + age_max);
        let is_ours = *self.last_reading() == MarkerReading::Ours;
        if is_recent && is_ours { Ok(()) } else { self.check_marker_now().await }
    }

    /// The store without any check, for bulk work that calls `check_marker` before and after many requests.
    pub fn unchecked(&self) -> &dyn ObjectStore {
        &*self.store
    }

    fn last_reading(&self) -> MutexGuard<'_, MarkerReading> {
        self.last_reading.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read_at(&self) -> MutexGuard<'_, Option<Duration>> {
        self.read_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the marker once. One that exists but cannot be read or decoded counts as ours, unless the last reading
    /// named another repository.
    async fn read_marker_once(&self) -> Result<MarkerReading, StoreError> {
        let read = match self.store.get(MARKER, limits::MARKER_BYTES_MAX).await {
            Ok(bytes) => Ok(marker::decode(&bytes).ok()),
            // The marker is the oldest object, and so the first that a lifecycle rule moves to an archive.
            Err(StoreError::Refused { .. } | StoreError::Archived { .. } | StoreError::TooLong { .. }) => {
                self.store.head(MARKER).await.map(|_| None)
            }
            Err(error) => Err(error),
        };
        match read {
            Ok(Some(repository)) if repository == self.repository => Ok(MarkerReading::Ours),
            Ok(Some(repository)) => Ok(MarkerReading::Foreign(repository)),
            // An unreadable marker stops no backup, but neither does it end the refusal of another repository.
            Ok(None) => Ok(match *self.last_reading() {
                MarkerReading::Missing => MarkerReading::Ours,
                last => last,
            }),
            Err(StoreError::NotFound { .. }) => Ok(MarkerReading::Missing),
            Err(error) => Err(error),
        }
    }

    /// Fails if the storage does not hold the repository.
    async fn check_marker_now(&self) -> Result<(), StoreError> {
        let objection = self.refresh_marker().await?.objection();
        objection.map_or(Ok(()), |reason| Err(StoreError::unclear(MARKER, reason)))
    }

    /// Runs a request. After `NotFound`, it checks the marker and asks once more, because the disk may have been
    /// unmounted during the first attempt.
    async fn confirming_not_found<T, A>(&self, request: impl Fn() -> A) -> Result<T, StoreError>
    where
        A: Future<Output = Result<T, StoreError>>,
    {
        match request().await {
            Err(StoreError::NotFound { .. }) => {
                self.check_marker_now().await?;
                request().await
            }
            answer => answer,
        }
    }

    /// Runs `put` between two checks of the marker, and confirms that the object has `len` bytes.
    async fn checked_put<A>(&self, path: &str, len: u64, put: impl FnOnce() -> A) -> Result<(), StoreError>
    where
        A: Future<Output = Result<(), StoreError>>,
    {
        self.check_marker_now().await?;
        match put().await {
            // Verify the storage's claim that the object exists.
            Err(StoreError::Exists { what }) => match self.store.head(path).await {
                Ok(stored_len) if stored_len == len => return Err(StoreError::Exists { what }),
                Ok(_) | Err(StoreError::NotFound { .. }) => {
                    let reason = "it says that it has it, and does not show it, or not whole";
                    return Err(StoreError::unclear(what, reason));
                }
                Err(error) => return Err(error),
            },
            written => written?,
        }
        match self.store.head(path).await {
            Ok(stored_len) if stored_len != len => {
                let reason =
                    format!("it stored only {stored_len} of {len} bytes: check its disk and any limit on object size");
                return Err(StoreError::unclear(path, reason));
            }
            // Some storages take a moment to show a new object.
            Ok(_) | Err(StoreError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
        // The disk may have gone while it was written.
        self.check_marker_now().await
    }
}

#[env::boxed]
impl ObjectStore for VerifiedStore {
    fn mint_put(&self, path: &str, len: u64, hash: &Sha256, now: UnixMillis) -> Result<PutTicket, StoreError> {
        self.store.mint_put(path, len, hash, now)
    }

    fn mint_get(&self, path: &str, now: UnixMillis) -> Result<ReadTicket, StoreError> {
        self.store.mint_get(path, now)
    }

    async fn head(&self, path: &str) -> Result<u64, StoreError> {
        // Callers ask for the marker to learn whether the storage is in order.
        if path == MARKER {
            self.check_marker_now().await?;
        }
        self.confirming_not_found(|| self.store.head(path)).await
    }

    async fn get(&self, path: &str, len_max: usize) -> Result<Bytes, StoreError> {
        self.confirming_not_found(|| self.store.get(path, len_max)).await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        self.confirming_not_found(|| self.store.get_range(path, range.clone())).await
    }

    async fn put_new(&self, path: &str, body: Bytes) -> Result<(), StoreError> {
        self.checked_put(path, body.len() as u64, || self.store.put_new(path, body)).await
    }

    async fn put_hashed(&self, path: &str, body: Bytes, hash: &Sha256) -> Result<(), StoreError> {
        self.checked_put(path, body.len() as u64, || self.store.put_hashed(path, body, hash)).await
    }

    async fn list(&self, path: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.check_marker_now().await?;
        let listed = self.store.list(path).await?;
        self.check_marker_now().await?;
        Ok(listed)
    }

    async fn list_each(&self, path: &str, visit: &mut env::store::ListVisitor<'_>) -> Result<(), StoreError> {
        self.check_marker_now().await?;
        self.store.list_each(path, visit).await?;
        self.check_marker_now().await
    }

    async fn list_readable(&self, path: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.check_marker_now().await?;
        let listed = self.store.list_readable(path).await?;
        self.check_marker_now().await?;
        Ok(listed)
    }

    async fn delete(&self, path: &str) -> Result<(), StoreError> {
        self.check_marker_now().await?;
        self.store.delete(path).await
    }

    async fn deletion(&self) -> Result<env::store::DeleteEffect, StoreError> {
        // The probe writes an object.
        self.check_marker_now().await?;
        self.store.deletion().await
    }

    async fn expiry(&self) -> Result<Option<String>, StoreError> {
        self.store.expiry().await
    }

    async fn locks(&self, task: LockTask) -> Result<LockReport, LockError> {
        // A lock on the objects of another repository could not be undone.
        if matches!(task, LockTask::Test | LockTask::Renew) {
            self.check_marker_now().await?;
        }
        self.store.locks(task).await
    }

    async fn certificate_validity(&self) -> Result<Option<Range<UnixMillis>>, StoreError> {
        self.store.certificate_validity().await
    }

    async fn space(&self) -> Result<env::store::StoreSpace, StoreError> {
        let space = self.store.space().await;
        let last = *self.last_reading();
        // The space of a disk with another repository, or with none, says nothing about this storage.
        let is_in_question = last != MarkerReading::Ours || matches!(space, Err(StoreError::NotFound { .. }));
        // A file system whose disk has failed still answers `stat` from memory. Only a read shows the failure.
        let is_disk = space.as_ref().is_ok_and(|space| space.disk.is_some());
        if is_in_question || is_disk {
            self.check_marker_now().await?;
        }
        space
    }

    async fn is_full(&self) -> Result<bool, StoreError> {
        self.store.is_full().await
    }
}
