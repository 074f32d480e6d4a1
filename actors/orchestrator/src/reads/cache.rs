//! A cache of recent reads, in which concurrent readers share one request.
//!
//! Invariant: it holds only successful reads, for at most `READ_CACHE_SECS_MAX`, and only of objects that are not
//! suspect. A key contains the domain's suspect epoch, so nothing that was read before a loss became known is used
//! after it.
//!
//! Decoded values are kept in memory, and the bytes of tree packs and segments in a spool. The turns that begin within
//! that time share one spool, and keep it until they end.

use std::{
    any::Any,
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use control::Ledger;
use env::{Cache, Env};
use protocol::{
    ids::{DomainId, RepositoryId},
    limits,
    names::ObjectKey,
};
use repo::spool::{Spool, SpoolDiskLimits};
use tokio::sync::{OnceCell, Semaphore};

const LIFETIME: Duration = Duration::from_secs(limits::READ_CACHE_SECS_MAX);
/// After this time a reader stops waiting and asks the storage itself, which also judges an object that hangs.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// The rate at which a longer range is given more time.
const BYTES_PER_SEC_MIN: u64 = 64 << 10;
/// Reads of one storage at the same time. The built-in storage refuses a burst of more than 64 new connections, and
/// backups need some of those.
const LOADS_MAX: usize = 32;
/// The memory that an entry takes apart from its value.
const ENTRY_BYTES: usize = 512;

/// The part of an object that an entry holds. Each kind has one type of value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CachedPart {
    /// The verified body of a commit.
    Commit,
    /// The verified head of an index segment.
    Head,
    /// The stored bytes, which are kept in the spool.
    Bytes,
}

/// The name of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadCacheKey {
    repository: RepositoryId,
    epoch: u64,
    object: ObjectKey,
    part: CachedPart,
}

impl ReadCacheKey {
    /// None if the object is suspect, because only the storage can show that it is back.
    pub fn of(
        ledger: &Ledger,
        (repository, domain): (RepositoryId, DomainId),
        object: ObjectKey,
        part: CachedPart,
    ) -> Option<Self> {
        let reuse = ledger.dedup_state(&repository, &domain)?;
        (!reuse.is_suspect(&object)).then_some(Self { repository, epoch: reuse.suspect_epoch(), object, part })
    }
}

/// The result of a read, and the memory that it takes.
pub struct LoadedValue<T> {
    pub value: T,
    pub bytes: usize,
}

type ValueCell = Arc<OnceCell<Option<Arc<dyn Any + Send + Sync>>>>;

struct ReadCacheEntry {
    key: ReadCacheKey,
    cell: ValueCell,
    /// The time before its read began, by the monotonic clock.
    created: Duration,
    bytes: usize,
}

#[derive(Default)]
struct ReadCacheEntries {
    /// The entries by their serial numbers, and so the oldest first.
    by_age: BTreeMap<u64, ReadCacheEntry>,
    serials: BTreeMap<ReadCacheKey, u64>,
    last_serial: u64,
    /// The spool that new turns use, and the time of its creation.
    spool: Option<(Arc<Spool<ReadCacheKey>>, Duration)>,
    bytes: usize,
}

impl ReadCacheEntries {
    /// The serial number and the cell of a key's entry. A new entry has an empty cell, which its first reader fills.
    fn find_or_insert(&mut self, key: ReadCacheKey, now: Duration) -> (u64, ValueCell) {
        let serial = *self.serials.entry(key).or_insert_with(|| {
            self.last_serial += 1;
            self.last_serial
        });
        let entry = self.by_age.entry(serial).or_insert_with(|| {
            self.bytes += ENTRY_BYTES;
            ReadCacheEntry { key, cell: ValueCell::default(), created: now, bytes: ENTRY_BYTES }
        });
        (serial, entry.cell.clone())
    }

    fn add_bytes(&mut self, serial: u64, bytes: usize) {
        if let Some(entry) = self.by_age.get_mut(&serial) {
            entry.bytes += bytes;
            self.bytes += bytes;
        }
    }

    fn remove(&mut self, serial: u64) {
        if let Some(entry) = self.by_age.remove(&serial) {
            self.serials.remove(&entry.key);
            self.bytes -= entry.bytes;
        }
    }

    fn evict(&mut self, now: Duration) {
        self.spool.take_if(|(_, created)| now >= *created + LIFETIME);
        while let Some((&serial, oldest)) = self.by_age.first_key_value()
            && (self.bytes > limits::READ_CACHE_BYTES_MAX || now >= oldest.created + LIFETIME)
        {
            self.remove(serial);
        }
    }
}

/// The cache. Clones share it.
#[derive(Clone)]
pub struct ReadCache {
    env: Env,
    entries: Arc<Mutex<ReadCacheEntries>>,
    /// The limit on each storage's reads.
    load_permits: Arc<Mutex<BTreeMap<RepositoryId, Arc<Semaphore>>>>,
}

impl ReadCache {
    pub fn new(env: &Env) -> Self {
        Self { env: env.clone(), entries: Arc::default(), load_permits: Arc::default() }
    }

    /// Drops the entries that have expired, and the oldest ones while there are too many.
    pub fn evict(&self) {
        self.entries().evict(self.env.clock.monotonic());
    }

    /// Returns the value of an entry, and runs `load` if no other reader has. None if that fails or is slow.
    pub(super) async fn get_or_load<T>(
        &self,
        key: ReadCacheKey,
        load: impl Future<Output = Option<LoadedValue<T>>>,
    ) -> Option<Arc<T>>
    where
        T: Any + Send + Sync,
    {
        self.evict();
        let (serial, cell) = self.entries().find_or_insert(key, self.env.clock.monotonic());
        let load_and_count = move || async move {
            let loads = self.load_permits(key.repository);
            let _permit = loads.acquire().await;
            let Some(LoadedValue { value, bytes }) = load.await else {
                self.entries().remove(serial);
                return None;
            };
            self.entries().add_bytes(serial, bytes);
            self.evict();
            let value: Arc<dyn Any + Send + Sync> = Arc::new(value);
            Some(value)
        };
        let value = tokio::time::timeout(LOAD_TIMEOUT, cell.get_or_init(load_and_count)).await.ok()?;
        value.clone()?.downcast().ok()
    }

    /// The tree nodes, which outlast a restart.
    pub(super) fn node_cache(&self) -> &dyn Cache {
        &*self.env.cache
    }

    /// The spool for a turn that begins now.
    pub(super) fn spool(&self) -> Arc<Spool<ReadCacheKey>> {
        self.evict();
        let Env { cache, blocking, clock, .. } = &self.env;
        let create =
            || (Arc::new(Spool::new(cache.clone(), blocking.clone(), SpoolDiskLimits::METADATA)), clock.monotonic());
        self.entries().spool.get_or_insert_with(create).0.clone()
    }

    /// Reads a range through a spool. None if `fetch` fails or is slow.
    pub(super) async fn read_through_spool<F: Future<Output = Option<Bytes>>>(
        &self,
        spool: &Spool<ReadCacheKey>,
        key: ReadCacheKey,
        range: Range<u64>,
        fetch: impl Fn(Range<u64>) -> F,
    ) -> Option<Bytes> {
        let timeout = LOAD_TIMEOUT + Duration::from_secs((range.end - range.start) / BYTES_PER_SEC_MIN);
        let loads = &*self.load_permits(key.repository);
        let fetch_in_turn = |range| {
            let response = fetch(range);
            async move {
                let _permit = loads.acquire().await;
                response.await.ok_or(())
            }
        };
        tokio::time::timeout(timeout, spool.read(key, range, fetch_in_turn)).await.ok()?.ok()
    }

    fn load_permits(&self, repository: RepositoryId) -> Arc<Semaphore> {
        let mut loads = self.load_permits.lock().unwrap_or_else(PoisonError::into_inner);
        loads.entry(repository).or_insert_with(|| Arc::new(Semaphore::new(LOADS_MAX))).clone()
    }

    fn entries(&self) -> MutexGuard<'_, ReadCacheEntries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{
        FutureExt as _,
        future::{join, pending, ready},
    };
    use protocol::{
        ids::{LeaseId, Sha256},
        names::{ObjectName, ObjectPrefix},
    };
    use testkit::FakeClock;

    use super::*;

    fn key(index: u64) -> ReadCacheKey {
        let name = ObjectName { lease: LeaseId { incarnation: 1, index }, hash: Sha256([0; 32]) };
        let object = ObjectPrefix::Index(DomainId([1; 16])).object(name);
        ReadCacheKey { repository: RepositoryId([1; 16]), epoch: 0, object, part: CachedPart::Head }
    }

    /// Reads an entry while the storage would answer with `stored`, which takes a third of the cache.
    async fn read(cache: &ReadCache, key: ReadCacheKey, stored: Option<u8>) -> Option<u8> {
        let load = async {
            tokio::task::yield_now().await;
            stored.map(|value| LoadedValue { value, bytes: limits::READ_CACHE_BYTES_MAX / 3 })
        };
        cache.get_or_load(key, load).await.map(|value| *value)
    }

    #[tokio::test]
    async fn readers_share_a_read_until_it_expires_or_a_loss_is_known() {
        let clock = Arc::new(FakeClock::default());
        let cache = ReadCache::new(&Env { clock: clock.clone(), ..testkit::env(Arc::default()) });
        assert_eq!(join(read(&cache, key(1), Some(1)), read(&cache, key(1), Some(2))).await, (Some(1), Some(1)));
        assert_eq!(read(&cache, ReadCacheKey { epoch: 1, ..key(1) }, None).await, None);

        clock.advance_ms(limits::READ_CACHE_SECS_MAX * 1000 - 1);
        assert_eq!(read(&cache, key(1), None).await, Some(1));
        clock.advance_ms(1);
        assert_eq!(read(&cache, key(1), None).await, None);
        assert_eq!(cache.entries().bytes, 0);
    }

    #[tokio::test]
    async fn a_failed_read_is_not_kept() {
        let cache = ReadCache::new(&testkit::env(Arc::default()));
        assert_eq!(read(&cache, key(1), None).await, None);
        assert_eq!(read(&cache, key(1), Some(1)).await, Some(1));
    }

    #[tokio::test]
    async fn a_read_waits_only_while_its_own_storage_has_too_many() {
        let cache = ReadCache::new(&testkit::env(Arc::default()));
        let mut hanging = Vec::new();
        for index in 1..=LOADS_MAX as u64 {
            let mut read = Box::pin(cache.get_or_load::<u8>(key(index), pending()));
            assert_eq!(read.as_mut().now_or_never(), None);
            hanging.push(read);
        }
        let stored = || ready(Some(LoadedValue { value: 7_u8, bytes: 1 }));
        let mut waiting = Box::pin(cache.get_or_load(key(0), stored()));
        assert_eq!(waiting.as_mut().now_or_never(), None);

        let elsewhere = ReadCacheKey { repository: RepositoryId([2; 16]), ..key(0) };
        assert_eq!(cache.get_or_load(elsewhere, stored()).await, Some(Arc::new(7)));
        hanging.clear();
        assert_eq!(waiting.await, Some(Arc::new(7)));
    }

    #[tokio::test]
    async fn a_full_cache_drops_its_oldest_entry() {
        let cache = ReadCache::new(&testkit::env(Arc::default()));
        for index in 1..=3 {
            read(&cache, key(index), Some(7)).await;
        }
        assert_eq!(read(&cache, key(1), None).await, None);
        assert_eq!(read(&cache, key(2), None).await, Some(7));
        assert_eq!(read(&cache, key(3), None).await, Some(7));
    }
}
