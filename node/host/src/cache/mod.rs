//! The cache, in memory and in a directory: foyer for index pages and commits, and [`NodeCache`] for tree nodes.
//!
//! Invariant: directory errors never reach a caller. If the directory is unusable (one warning) or locked by another
//! process, the cache uses only memory.

mod nodes;
mod temporary;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use ::env::{Cache, cache::TemporaryFile, run_blocking};
use bytes::Bytes;
use foyer::{
    BlockEngineConfig, Code, DeviceBuilder as _, FsDeviceBuilder, HybridCache, HybridCacheBuilder, HybridCachePolicy,
};

use self::{nodes::NodeCache, temporary::UnnamedFile};
use super::{
    ThreadPool,
    os::{FileLock, lock_file, private_dir, space},
};

/// The size and location of the cache.
#[derive(Debug, Clone)]
pub struct CacheSettings {
    /// The cache directory, or `None` for memory only.
    pub directory: Option<PathBuf>,
    /// Bytes of pages in memory.
    pub memory_bytes: usize,
    /// Bytes of pages on disk, at least `BLOCK_BYTES` times four to be of any use. With 0, only tree nodes are there.
    pub disk_bytes: usize,
}

/// The bytes of index pages that a client keeps in memory, and on disk.
const CLIENT_MEMORY_BYTES: usize = 16 << 20;
// Windows allocates the cache's files in full when they are created.
const CLIENT_DISK_BYTES: usize = if cfg!(windows) { 256 << 20 } else { 1 << 30 };

/// The settings of a client's cache in this directory.
pub fn client_cache(directory: &Path) -> CacheSettings {
    CacheSettings {
        directory: Some(directory.into()),
        memory_bytes: CLIENT_MEMORY_BYTES,
        disk_bytes: CLIENT_DISK_BYTES,
    }
}

/// The bytes of tree nodes on disk. Half of that, the directories of about four million files, stays cached for certain.
const NODES_DISK_BYTES: u64 = 1 << 30;

/// A cache of only tree nodes takes at most the free space divided by this, because the Raft log shares its disk.
const FREE_SPACE_DIVISOR: u64 = 8;

/// foyer's unit of eviction. A page must fit into it.
const BLOCK_BYTES: usize = 16 << 20;
/// Independently locked parts of the memory, at most: more than the cores of most
/// machines.
const SHARDS_MAX: usize = 16;
/// Least memory of one part: a part that holds few pages evicts badly.
const SHARD_BYTES_MIN: usize = 1 << 20;

/// A page's key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct PageKey([u8; 32]);

impl Code for PageKey {
    fn encode(&self, writer: &mut impl io::Write) -> foyer::Result<()> {
        writer.write_all(&self.0).map_err(foyer::Error::io_error)
    }
    fn decode(reader: &mut impl io::Read) -> foyer::Result<Self> {
        let mut key = [0; 32];
        reader.read_exact(&mut key).map_err(foyer::Error::io_error)?;
        Ok(Self(key))
    }
    fn estimated_size(&self) -> usize {
        self.0.len()
    }
}

/// Pages that were read before.
#[derive(Debug)]
pub struct PageCache {
    pages: HybridCache<PageKey, Bytes>,
    /// Without it, tree nodes are kept in memory as pages.
    nodes: Option<Arc<LazyNodeCache>>,
    /// The directory for temporary files, which need no lock.
    directory: Option<PathBuf>,
    // Two processes would write over each other's blocks.
    _lock: Option<FileLock>,
}

/// The cache of tree nodes. It is opened at its first use, because many commands read no tree.
#[derive(Debug)]
struct LazyNodeCache {
    directory: PathBuf,
    bytes_max: u64,
    cache: OnceLock<Option<Mutex<NodeCache>>>,
    thread: ThreadPool,
}

impl LazyNodeCache {
    fn new(directory: &Path, bytes_max: u64) -> io::Result<Arc<Self>> {
        let thread = ThreadPool::with_threads_max(1)?;
        Ok(Arc::new(Self { directory: directory.into(), bytes_max, cache: OnceLock::new(), thread }))
    }

    /// Locks the cache, and opens it at the first call. `None` if it cannot be opened. Blocks.
    fn open(&self) -> Option<MutexGuard<'_, NodeCache>> {
        let cache = self.cache.get_or_init(|| {
            let opened = NodeCache::open(&self.directory, self.bytes_max);
            opened.inspect_err(|error| tracing::debug!(%error, "tree nodes cannot be cached")).ok().map(Mutex::new)
        });
        Some(cache.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Whether a node is known to be absent without waiting for the disk.
    fn is_known_absent(&self, id: &[u8; 32]) -> bool {
        let cache = self.cache.get().and_then(|cache| cache.as_ref()?.try_lock().ok());
        cache.is_some_and(|cache| !cache.contains(id))
    }
}

impl PageCache {
    /// Opens the cache, with what it kept from before.
    #[env::boxed]
    pub async fn open(settings: &CacheSettings) -> io::Result<Self> {
        if let Some(directory) = &settings.directory {
            match Self::open_on_disk(settings, directory).await {
                Ok(cache) => return Ok(cache),
                // Another command of this client holds the lock, which is normal.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => tracing::debug!(
                    directory = %directory.display(),
                    "the cache directory is in use by another process; index pages are kept in memory only"
                ),
                Err(error) => tracing::warn!(
                    directory = %directory.display(),
                    %error,
                    "the cache directory cannot be used; index pages are kept in memory only, and later runs start slower"
                ),
            }
        }
        let pages = memory_cache_builder(settings).storage().build().await.map_err(io::Error::other)?;
        Ok(Self { pages, nodes: None, directory: settings.directory.clone(), _lock: None })
    }

    /// Locks the directory and opens the cache in it. With `disk_bytes` of 0, only tree nodes are kept on disk.
    async fn open_on_disk(settings: &CacheSettings, directory: &PathBuf) -> io::Result<Self> {
        private_dir(directory)?;
        let lock = lock_file(&directory.join("lock"))?;
        if settings.disk_bytes == 0 {
            let bytes_max = NODES_DISK_BYTES.min(space(directory)?.free / FREE_SPACE_DIVISOR);
            let pages = memory_cache_builder(settings).storage().build().await.map_err(io::Error::other)?;
            let nodes = LazyNodeCache::new(directory, bytes_max)?;
            return Ok(Self { pages, nodes: Some(nodes), directory: None, _lock: Some(lock) });
        }
        let device = FsDeviceBuilder::new(directory)
            .with_capacity(settings.disk_bytes.max(BLOCK_BYTES))
            .build()
            .map_err(io::Error::other)?;
        let pages = memory_cache_builder(settings)
            .storage()
            .with_engine_config(BlockEngineConfig::new(device).with_block_size(BLOCK_BYTES))
            .build()
            .await
            .map_err(io::Error::other)?;
        let nodes = LazyNodeCache::new(directory, NODES_DISK_BYTES)?;
        Ok(Self { pages, nodes: Some(nodes), directory: Some(directory.clone()), _lock: Some(lock) })
    }

    /// Whether pages outlive the process.
    pub fn is_on_disk(&self) -> bool {
        self.pages.is_hybrid()
    }

    /// Waits until what was inserted is on disk, and takes no more.
    #[env::boxed]
    pub async fn close(&self) {
        // `open` would create a cache of tree nodes that nothing has used.
        if let Some(lazy_nodes) = &self.nodes
            && lazy_nodes.cache.get().is_some()
            && let Some(mut nodes) = lazy_nodes.open()
            && let Err(error) = nodes.flush()
        {
            tracing::debug!(%error, "some tree nodes were not cached");
        }
        if let Err(error) = self.pages.close().await {
            tracing::warn!(%error, "the page cache was not closed; pages may have to be fetched again");
        }
    }
}

fn memory_cache_builder(
    settings: &CacheSettings,
) -> foyer::HybridCacheBuilderPhaseMemory<PageKey, Bytes, foyer::DefaultHasher> {
    HybridCacheBuilder::new()
        .with_name("nuthatch-pages")
        // If pages were written on eviction, those that stay in use until the end would never reach the disk.
        .with_policy(HybridCachePolicy::WriteOnInsertion)
        .memory(settings.memory_bytes)
        .with_shards((settings.memory_bytes / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX))
        .with_weighter(|key: &PageKey, page: &Bytes| key.0.len() + page.len())
}

#[env::boxed]
impl Cache for PageCache {
    async fn get(&self, key: &[u8; 32]) -> Option<Bytes> {
        match self.pages.get(&PageKey(*key)).await {
            Ok(entry) => entry.map(|entry| entry.value().clone()),
            Err(error) => {
                tracing::debug!(%error, "a cached page could not be read");
                None
            }
        }
    }

    fn insert(&self, key: [u8; 32], page: Bytes) {
        self.pages.insert(PageKey(key), page);
    }

    async fn node(&self, id: &[u8; 32]) -> Option<Bytes> {
        let Some(nodes) = &self.nodes else { return self.get(id).await };
        if nodes.is_known_absent(id) {
            return None;
        }
        let shared_nodes = nodes.clone();
        let id = *id;
        run_blocking(&nodes.thread, move || shared_nodes.open()?.get(&id)).await.map(Bytes::from)
    }

    fn insert_node(&self, id: [u8; 32], node: &[u8]) {
        match &self.nodes {
            // A node that a full disk refuses is downloaded again.
            Some(nodes) => _ = nodes.open().map(|mut nodes| nodes.insert(&id, node)),
            None => self.insert(id, Bytes::copy_from_slice(node)),
        }
    }

    fn temporary_file(&self) -> io::Result<Arc<dyn TemporaryFile>> {
        Ok(Arc::new(UnnamedFile::create(self.directory.as_deref())?))
    }
}
