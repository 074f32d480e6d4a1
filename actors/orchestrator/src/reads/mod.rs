//! How attestation and measuring read: through a shared cache, and within a share of memory.
//!
//! Invariant: only the attestation and retention tasks are given the cache. It is not in `Context`, so storage checks,
//! marks, audits, scrubs and requests cannot reach it. A read through the cache decides nothing unless it succeeds and
//! verifies. Otherwise the caller repeats it at the storage, and only that answer can make an object suspect or a
//! snapshot incomplete.
//!
//! The tree nodes that they read also stay on the leader's disk, for the day on which their snapshot is the base of a
//! comparison. A node that only a new snapshot has is never taken from there.

mod cache;

use std::{
    any::Any,
    ops::Range,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use probe::Limit;
use protocol::{
    failure::Failure,
    format::commit::{CommitBody, CommitObject},
    ids::{ChunkId, Sha256},
    limits,
    names::ObjectPrefix,
    replicated::SnapshotRecord,
};
use repo::spool::Spool;

pub use self::cache::{CachedPart, LoadedValue, ReadCache, ReadCacheKey};
use crate::context::Context;

/// The way in which the work for one client reads. Clones have the same share.
#[derive(Clone)]
pub struct ClientReads {
    cache: Option<ReadCache>,
    /// It is chosen at the first read, because most turns read nothing.
    spool: Arc<OnceLock<Arc<Spool<ReadCacheKey>>>>,
    /// The bytes that were read of the current snapshot. None if the work has no share to keep within.
    spent_bytes: Option<Arc<AtomicUsize>>,
}

impl ClientReads {
    /// Sends every read to the storage.
    pub fn direct() -> Self {
        Self { cache: None, spool: Arc::default(), spent_bytes: None }
    }

    /// For a request, which reuses only what it has read itself.
    pub fn unshared(env: &env::Env) -> Self {
        Self::without_share(ReadCache::new(env))
    }

    /// For work that runs beside that of other clients.
    pub fn with_share(cache: ReadCache) -> Self {
        Self { cache: Some(cache), spool: Arc::default(), spent_bytes: Some(Arc::default()) }
    }

    /// For work that may use all of its task's memory.
    pub fn without_share(cache: ReadCache) -> Self {
        Self { cache: Some(cache), spool: Arc::default(), spent_bytes: None }
    }

    pub fn has_memory_share(&self) -> bool {
        self.spent_bytes.is_some()
    }

    /// Counts memory against the share, and fails if that is exceeded.
    pub fn charge_memory(&self, bytes: usize) -> Result<(), Failure> {
        if let Some(spent) = &self.spent_bytes {
            spent.fetch_add(bytes, Relaxed);
        }
        if self.is_share_exceeded() { Err(Failure::retry("a large snapshot waits for its turn")) } else { Ok(()) }
    }

    /// Whether the work has to be repeated alone.
    pub fn is_share_exceeded(&self) -> bool {
        let share = || probe::limit(Limit::JobShareBytes, limits::TASK_SHARE_BYTES_MAX);
        self.spent_bytes.as_ref().is_some_and(|spent| spent.load(Relaxed) > share())
    }

    /// Renews the share, because the memory of the previous snapshot is free again.
    pub fn renew_share(&self) {
        if let Some(spent) = &self.spent_bytes {
            spent.store(0, Relaxed);
        }
    }

    /// Reads through the cache, if there is one. `load` must have no side effects. None says nothing about the object.
    pub async fn cached<T>(
        &self,
        key: Option<ReadCacheKey>,
        load: impl Future<Output = Option<LoadedValue<T>>>,
    ) -> Option<Arc<T>>
    where
        T: Any + Send + Sync,
    {
        self.cache.as_ref()?.get_or_load(key?, load).await
    }

    /// Reads a range through the spool, if there is one. The bytes are not verified, and None says nothing about the
    /// object.
    pub async fn spooled<F: Future<Output = Option<Bytes>>>(
        &self,
        key: Option<ReadCacheKey>,
        range: Range<u64>,
        fetch: impl Fn(Range<u64>) -> F,
    ) -> Option<Bytes> {
        let cache = self.cache.as_ref()?;
        let spool = self.spool.get_or_init(|| cache.spool());
        let key = key?;
        match spool.get(key, range.clone()) {
            Some(bytes) => Some(bytes),
            None => Box::pin(cache.read_through_spool(spool, key, range, fetch)).await,
        }
    }

    /// Whether `spooled` needs no request for this range.
    pub fn is_spooled(&self, key: Option<ReadCacheKey>, range: Range<u64>) -> bool {
        self.spool.get().zip(key).is_some_and(|(spool, key)| spool.contains(key, range))
    }

    /// A tree node that an earlier turn has read. The bytes are not verified, and say nothing about the storage.
    pub async fn cached_node(&self, id: &ChunkId) -> Option<Bytes> {
        self.cache.as_ref()?.node_cache().node(&id.0).await
    }

    /// Keeps a verified tree node for later turns.
    pub fn cache_node(&self, id: &ChunkId, encrypted: &[u8]) {
        if let Some(cache) = &self.cache {
            cache.node_cache().insert_node(id.0, encrypted);
        }
    }

    /// Reads and verifies a snapshot's commit through the cache. None says nothing about the commit.
    pub async fn cached_commit(&self, context: &Context, snapshot: &SnapshotRecord) -> Option<Arc<CommitBody>> {
        let object = ObjectPrefix::Snapshot(snapshot.client).object(snapshot.commit.object);
        let key = {
            let ledger = context.log.ledger().read();
            let domain = ledger.enrollment(&snapshot.client)?.domain;
            ReadCacheKey::of(&ledger, (snapshot.repository, domain), object, CachedPart::Commit)
        };
        let load = async {
            let store = context.secrets.primary_store(&snapshot.repository).ok()?;
            let bytes = store.get(&object.to_string(), limits::COMMIT_BYTES_MAX).await.ok()?;
            if Sha256::of(&bytes) != object.name.hash {
                return None;
            }
            let keys = context.log.ledger().read().commit_keys(&snapshot.client);
            Some(LoadedValue { value: CommitObject::verify(&bytes, &keys).ok()?, bytes: bytes.len() })
        };
        self.cached(key, load).await
    }
}
