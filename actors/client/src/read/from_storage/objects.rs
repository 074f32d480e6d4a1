//! Reads the data plane's objects with a storage credential.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use env::{Env, ObjectStore, store::StoreError};
use protocol::{
    ids::Sha256,
    limits,
    names::{MARKER, ObjectKey, ObjectPrefix},
};
use repo::{RepoError, RepoErrorKind, RepoObjects};

use crate::{
    damage::read_failures::{ReadFailures, outage_error},
    ticketed_objects::{ATTEMPTS_MAX, RETRY_TIMEOUT, sleep_with_backoff},
};

/// Commits that are read at the same time: they are small, and a client has thousands.
pub const COMMITS_IN_FLIGHT: usize = 16;
/// Bytes of commits that are kept: those of seven years of hourly backups. Further ones are fetched for each use.
const COMMIT_BYTES_MAX: usize = 64 << 20;

/// The intact commits that have been fetched. A reader needs each for its key ring, its manifest and its tree.
#[derive(Default)]
struct FetchedCommits {
    by_key: BTreeMap<ObjectKey, Bytes>,
    bytes: usize,
}

/// Reads objects of one repository.
pub struct StoredObjects {
    env: Env,
    store: Arc<dyn ObjectStore>,
    read_failures: ReadFailures,
    commits: Mutex<FetchedCommits>,
    /// Whether the current outage has been logged.
    is_outage_logged: AtomicBool,
    retries: AtomicU64,
}

impl StoredObjects {
    pub fn new(env: &Env, store: Arc<dyn ObjectStore>) -> Self {
        Self {
            env: env.clone(),
            store,
            read_failures: ReadFailures::default(),
            commits: Mutex::default(),
            is_outage_logged: AtomicBool::new(false),
            retries: AtomicU64::new(0),
        }
    }

    fn commits(&self) -> MutexGuard<'_, FetchedCommits> {
        self.commits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The bytes of a commit that has been fetched and matches its name.
    pub fn cached_commit(&self, key: &ObjectKey) -> Option<Bytes> {
        self.commits().by_key.get(key).cloned()
    }

    /// Caches a commit, if it matches the hash in its name and the cache has space for it.
    fn cache_commit(&self, key: &ObjectKey, bytes: &[u8]) {
        let is_intact = Sha256::of(bytes) == key.name.hash;
        let mut commits = self.commits();
        if is_intact && commits.bytes + bytes.len() <= COMMIT_BYTES_MAX {
            commits.bytes += bytes.len();
            // A copy does not keep the response's larger buffer alive.
            commits.by_key.insert(*key, Bytes::copy_from_slice(bytes));
        }
    }

    /// Paths and lengths of all objects below a path.
    #[env::boxed]
    pub async fn list(&self, path: &str) -> Result<Vec<(String, u64)>, RepoError> {
        self.with_retries(|| self.store.list(path)).await
    }

    /// Paths and lengths of all objects whose paths begin with `start`.
    pub async fn list_prefix(&self, start: &str) -> Result<Vec<(String, u64)>, RepoError> {
        self.with_retries(|| self.store.list_prefix(start)).await
    }

    /// A whole object of at most `len_max` bytes.
    pub async fn read_whole(&self, path: &str, len_max: usize) -> Result<Bytes, RepoError> {
        self.with_retries(|| self.store.get(path, len_max)).await
    }

    async fn read_once(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        match range {
            Some(range) => self.store.get_range(path, range).await,
            None => self.store.get(path, limits::OBJECT_BYTES_MAX).await,
        }
    }

    /// Retries a request that gets no clear answer, up to `ATTEMPTS_MAX` attempts or until `RETRY_TIMEOUT`.
    async fn with_retries<T, A>(&self, attempt: impl Fn() -> A) -> Result<T, RepoError>
    where
        A: Future<Output = Result<T, StoreError>>,
    {
        self.with_attempts(ATTEMPTS_MAX, attempt).await
    }

    async fn with_attempts<T, A>(&self, attempts_max: u32, attempt: impl Fn() -> A) -> Result<T, RepoError>
    where
        A: Future<Output = Result<T, StoreError>>,
    {
        let deadline = self.env.clock.monotonic() + RETRY_TIMEOUT;
        let mut attempts = 0;
        loop {
            attempts += 1;
            match attempt().await {
                Err(error @ StoreError::Unclear { .. })
                    if attempts < attempts_max && self.env.clock.monotonic() < deadline =>
                {
                    if !self.is_outage_logged.swap(true, Relaxed) {
                        tracing::warn!(%error, "a storage request failed; retrying");
                    }
                    self.retries.fetch_add(1, Relaxed);
                    sleep_with_backoff(&self.env, attempts).await;
                }
                done => {
                    // After a success, the next outage is logged again.
                    if done.is_ok() {
                        self.is_outage_logged.store(false, Relaxed);
                    }
                    return Ok(done?);
                }
            }
        }
    }
}

#[env::boxed]
impl RepoObjects for StoredObjects {
    async fn put(&self, key: ObjectKey, _: Bytes) -> Result<(), RepoError> {
        Err(RepoError::internal(format!("cannot write {key} with read-only access")))
    }

    fn retry_count(&self) -> u64 {
        self.retries.load(Relaxed)
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        if range.is_some() || !matches!(key.prefix, ObjectPrefix::Snapshot(_)) {
            return self.fetch(key, range).await;
        }
        if let Some(bytes) = self.cached_commit(key) {
            return Ok(bytes);
        }
        self.fetch(key, None).await.inspect(|bytes| self.cache_commit(key, bytes))
    }
}

impl StoredObjects {
    /// Reads an object, and tells a failure of this one from an outage.
    async fn fetch(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        if let Some(error) = self.read_failures.error_if_given_up(key, self.env.clock.monotonic()) {
            return Err(error);
        }
        let path = key.to_string();
        let is_readable =
            |other: ObjectKey| async move { self.store.get_range(&other.to_string(), 0..1).await.is_ok() };
        let read = self.with_attempts(self.read_failures.attempts_max(key), || async {
            match self.read_once(&path, range.clone()).await {
                Err(StoreError::NotFound { what }) => {
                    // A storage whose disk is not mounted reports every object as missing.
                    let has_marker = async { self.store.head(MARKER).await.is_ok() };
                    if self.read_failures.is_really_missing(key, is_readable, has_marker).await {
                        Err(StoreError::NotFound { what })
                    } else {
                        Err(StoreError::unclear(what, outage_error(key).message))
                    }
                }
                read => read,
            }
        });
        let error = match read.await {
            Ok(bytes) => {
                self.read_failures.record_success(key);
                return Ok(bytes);
            }
            Err(error) => error,
        };
        // Access to the marker does not imply access to other objects.
        let is_refused = error.kind == RepoErrorKind::Denied;
        let is_marker_readable =
            async { !is_refused && self.store.get(MARKER, limits::MARKER_BYTES_MAX).await.is_ok() };
        let may_be_isolated = is_refused || error.kind == RepoErrorKind::Retry;
        if !may_be_isolated || !self.read_failures.is_isolated_failure(key, is_readable, is_marker_readable).await {
            return Err(error);
        }
        // The storage may have just recovered, so read once more.
        let read = self.read_once(&path, range).await;
        self.read_failures.record_retry(key, read, self.env.clock.monotonic())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use protocol::{
        ids::Sha256,
        time::UnixMillis,
        wire::{PutTicket, ReadTicket},
    };

    use super::*;

    /// A store that counts requests and fails them all.
    #[derive(Default)]
    struct Silent(AtomicU32);

    impl Silent {
        fn asked<T>(&self) -> Result<T, StoreError> {
            self.0.fetch_add(1, Relaxed);
            Err(StoreError::unclear("it", "time-out"))
        }
    }

    #[env::boxed]
    impl ObjectStore for Silent {
        fn mint_put(&self, _: &str, _: u64, _: &Sha256, _: UnixMillis) -> Result<PutTicket, StoreError> {
            self.asked()
        }
        fn mint_get(&self, _: &str, _: UnixMillis) -> Result<ReadTicket, StoreError> {
            self.asked()
        }
        async fn head(&self, _: &str) -> Result<u64, StoreError> {
            self.asked()
        }
        async fn get(&self, _: &str, _: usize) -> Result<Bytes, StoreError> {
            self.asked()
        }
        async fn get_range(&self, _: &str, _: Range<u64>) -> Result<Bytes, StoreError> {
            self.asked()
        }
        async fn put_new(&self, _: &str, _: Bytes) -> Result<(), StoreError> {
            self.asked()
        }
        async fn list(&self, _: &str) -> Result<Vec<(String, u64)>, StoreError> {
            self.asked()
        }
        async fn delete(&self, _: &str) -> Result<(), StoreError> {
            self.asked()
        }
    }

    #[tokio::test]
    async fn a_storage_that_does_not_answer_is_given_up_in_the_end() {
        let store = Arc::new(Silent::default());
        let objects = StoredObjects::new(&testkit::env(Arc::default()), store.clone());
        assert_eq!(objects.list("client").await.unwrap_err().kind, RepoErrorKind::Retry);
        assert_eq!(store.0.load(Relaxed), ATTEMPTS_MAX);
    }
}
