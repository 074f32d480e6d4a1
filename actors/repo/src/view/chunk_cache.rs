//! A bounded cache of decrypted chunks, which read-ahead fills in the background.
//!
//! Chunks are fetched in batches, so that neighbours in a pack share one request. Each batch is a task of its own,
//! which lets several of them download and decrypt while the reader is busy. The oldest batch is evicted first.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use protocol::{format::chunk::ChunkRef, ids::ChunkId};
use tokio::task::{AbortHandle, JoinSet};

use crate::{
    error::RepoError,
    view::{SnapshotView, fetch::FetchedChunks},
};

/// The default size. It holds the read-ahead of one file and of one walk, and the chunks that are being consumed.
const CACHE_BYTES_DEFAULT: u64 = 96 << 20;
/// The largest read-ahead window. It keeps a 1 Gbit/s link busy at a round trip of 200 ms.
const WINDOW_BYTES_MAX: u64 = 32 << 20;
/// Read-ahead starts a batch once it has this much plaintext, which is about what one request carries.
pub(super) const BATCH_BYTES: u64 = 4 << 20;
/// Bytes charged for the bookkeeping of each chunk, so that tiny chunks cannot grow the cache without bound.
const CHUNK_OVERHEAD_BYTES: u64 = 512;

type SharedFetch = Shared<BoxFuture<'static, Result<Arc<FetchedChunks>, RepoError>>>;

/// Decrypted chunks, shared by any number of readers and snapshots. Dropping the last clone ends its tasks.
#[derive(Clone)]
pub struct ChunkCache {
    state: Arc<Mutex<ChunkCacheState>>,
    bytes_max: u64,
    /// Each reader that reads ahead holds a clone, so the reference count says how many share the cache.
    reader_count: Arc<()>,
}

#[derive(Default)]
struct ChunkCacheState {
    chunks: BTreeMap<ChunkId, SharedFetch>,
    batches: VecDeque<CachedBatch>,
    bytes: u64,
    tasks: JoinSet<()>,
}

struct CachedBatch {
    fetch: SharedFetch,
    ids: Vec<ChunkId>,
    bytes: u64,
    task: AbortHandle,
}

/// One reader's claim to a part of the cache for read-ahead.
pub(super) struct ReadAheadShare {
    readers: Arc<()>,
    cache_bytes: u64,
}

impl ReadAheadShare {
    /// Returns how far this reader may read ahead without evicting the chunks of the others.
    pub fn window_max(&self) -> u64 {
        // One reference is the cache's own. It leaves room for the chunks that are being consumed.
        (self.cache_bytes / Arc::strong_count(&self.readers) as u64).min(WINDOW_BYTES_MAX)
    }
}

impl Default for ChunkCache {
    fn default() -> Self {
        Self::new(CACHE_BYTES_DEFAULT)
    }
}

impl ChunkCache {
    /// Creates a cache of at most `bytes_max` bytes of plaintext. A single batch that is larger is still fetched.
    pub fn new(bytes_max: u64) -> Self {
        Self { state: Arc::default(), bytes_max, reader_count: Arc::default() }
    }

    pub(super) fn claim_read_ahead_share(&self) -> ReadAheadShare {
        ReadAheadShare { readers: self.reader_count.clone(), cache_bytes: self.bytes_max }
    }

    /// Starts to fetch those of these chunks that are neither cached nor under way.
    pub(super) fn prefetch(&self, view: &SnapshotView, mut chunks: Vec<ChunkRef>) {
        let mut state = self.lock();
        chunks.retain(|chunk| !state.chunks.contains_key(&chunk.id));
        if !chunks.is_empty() {
            // The fetch runs as a task of its own, so it continues without this handle.
            drop(state.start_fetch(view, chunks, self.bytes_max));
        }
    }

    /// Returns the plaintext of a chunk. Errors are not cached, so the next call tries again.
    pub(super) async fn get(&self, view: &SnapshotView, chunk: &ChunkRef) -> Result<Bytes, RepoError> {
        let fetch = {
            let mut state = self.lock();
            // A prefetch may have failed during an outage that has since ended.
            let usable_fetch =
                state.chunks.get(&chunk.id).filter(|fetch| !matches!(fetch.peek(), Some(Err(_)))).cloned();
            usable_fetch.unwrap_or_else(|| state.start_fetch(view, vec![*chunk], self.bytes_max))
        };
        let plain = fetch.await.and_then(|fetched| match fetched.chunks.get(&chunk.id) {
            Some(Ok(plain)) if plain.len() == chunk.len as usize => Ok(plain.clone()),
            Some(Ok(_)) => Err(RepoError::corrupt(format!("chunk {} does not have the expected length", chunk.id))),
            Some(Err(error)) => Err(error.clone()),
            None => Err(RepoError::internal(format!("chunk {} was not fetched", chunk.id))),
        });
        if plain.is_err() {
            self.lock().chunks.remove(&chunk.id);
        }
        plain
    }

    fn lock(&self) -> MutexGuard<'_, ChunkCacheState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ChunkCacheState {
    /// Starts to fetch a batch in the background, after evicting the oldest batches to make space for it.
    fn start_fetch(&mut self, view: &SnapshotView, chunks: Vec<ChunkRef>, bytes_max: u64) -> SharedFetch {
        let bytes = chunks.iter().map(cached_size).sum();
        while self.bytes + bytes > bytes_max
            && let Some(oldest) = self.batches.pop_front()
        {
            self.evict(oldest);
        }
        let ids: Vec<ChunkId> = chunks.iter().map(|chunk| chunk.id).collect();
        let fetcher = view.cache_fetcher.clone();
        let fetch = async move { fetcher.fetch(&chunks).await.map(Arc::new) }.boxed().shared();
        // Finished tasks stay in the set until they are joined.
        while self.tasks.try_join_next().is_some() {}
        let task = self.tasks.spawn(fetch.clone().map(drop));
        self.chunks.extend(ids.iter().map(|id| (*id, fetch.clone())));
        self.bytes += bytes;
        self.batches.push_back(CachedBatch { fetch: fetch.clone(), ids, bytes, task });
        fetch
    }

    /// Drops a batch and aborts its task. A reader that already waits for the batch completes the download itself.
    fn evict(&mut self, batch: CachedBatch) {
        batch.task.abort();
        self.bytes -= batch.bytes;
        for id in &batch.ids {
            // A later batch may have fetched the chunk again after a failure, and that entry must stay.
            if self.chunks.get(id).is_some_and(|fetch| fetch.ptr_eq(&batch.fetch)) {
                self.chunks.remove(id);
            }
        }
    }
}

/// Returns the bytes that a chunk takes in the cache.
pub(super) fn cached_size(chunk: &ChunkRef) -> u64 {
    u64::from(chunk.len) + CHUNK_OVERHEAD_BYTES
}
