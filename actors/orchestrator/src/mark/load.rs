//! The first half of a mark: takes the listing, and loads the table of each pack from the cache or the storage.
//!
//! Invariant: a cached table counts only if this mark's listing has its pack, with the same length.

use actors_net::shared::SingleWriter;
use bytes::Bytes;
use env::{Env, run_blocking};
use futures_util::{StreamExt as _, stream};
use probe::Limit;
use protocol::{failure::Failure, format::keys::IndexKeys, names::ObjectName};
use repo::packs::PackTable;

use super::{
    ChunkMark, PackSource, PruneActivity, TABLES_IN_FLIGHT,
    cache::TableCache,
    packs::NumberedPacks,
    partitions::MarkPartitions,
    read::{download_table, open_table},
    scratch::{ScratchSpace, has_spare_space},
};

/// The memory of a mark's working space. It is enough for a million chunks; more go to the disk.
const MEMORY_BYTES: usize = 64 << 20;
/// The bytes of downloaded tables that one blocking call adds.
const TABLE_BYTES_AT_ONCE: usize = 1 << 20;

/// The packs of a domain, while the storage lists them.
pub struct MarkListing {
    env: Env,
    memory_bytes: usize,
    scratch: ScratchSpace,
    packs: NumberedPacks,
    failure: Option<Failure>,
}

impl MarkListing {
    /// An empty listing.
    pub fn new(env: &Env) -> Self {
        Self::with_memory(env, probe::limit(Limit::MarkMemoryBytes, MEMORY_BYTES))
    }

    pub(super) fn with_memory(env: &Env, memory_bytes: usize) -> Self {
        let scratch = ScratchSpace::new(env, memory_bytes);
        Self { env: env.clone(), memory_bytes, scratch, packs: NumberedPacks::default(), failure: None }
    }

    /// Adds a pack. Names may come in any order, and more than once.
    pub fn push(&mut self, name: ObjectName, len: u64) {
        if self.failure.is_none() {
            self.failure = self.packs.listing.push(&mut self.scratch, &(name, len)).err();
        }
    }

    /// Begins a mark of these packs. `ChunkMark::load_tables` must follow.
    pub async fn into_mark(self) -> Result<ChunkMark, Failure> {
        let Self { env, memory_bytes, scratch, packs, failure } = self;
        failure.map_or(Ok(()), Err)?;
        let partitions = run_blocking(&*env.blocking, move || MarkPartitions::new(scratch, packs)).await?;
        Ok(ChunkMark { env, memory_bytes, partitions: SingleWriter::new(partitions) })
    }
}

impl ChunkMark {
    /// Adds a table that is known from elsewhere, before `load_tables`.
    pub async fn add_table(&self, table: PackTable) -> Result<(), Failure> {
        self.run_blocking(move |partitions| partitions.add_table(&table).map(drop)).await
    }

    /// Loads all tables, through the cache of this name if there is one. Returns the bytes of the unreadable packs.
    #[env::boxed]
    pub async fn load_tables(
        &self,
        source: &dyn PackSource,
        index: &IndexKeys,
        cache_name: Option<String>,
        activity: &PruneActivity,
    ) -> Result<u64, Failure> {
        activity.begin("reading the cached tables of packs", 0);
        let disk = self.env.disk.clone();
        let cache = self.run_blocking(move |_| TableCache::open(&*disk, &cache_name?).map(SingleWriter::new)).await;
        if let Some(cache) = &cache {
            while self.add_cached(cache.clone(), index.clone()).await? {}
        }

        let count = |packs: &NumberedPacks| (packs.listing.block_count(), packs.states.len() - packs.rows.count());
        let (blocks, absent) = count(&self.partitions.read().packs);
        activity.begin("reading the tables of packs", absent);
        for block in 0..blocks {
            let packs =
                self.run_blocking(move |partitions| partitions.packs.without_table(&partitions.scratch, block)).await?;
            let downloads = stream::iter(packs).map(|pack| download_table(source, index, pack));
            let mut downloads = downloads.buffered(TABLES_IN_FLIGHT);
            let mut tables = Vec::new();
            let mut bytes = 0;
            while let Some(table) = downloads.next().await.transpose()? {
                bytes += table.as_ref().map_or(0, |(_, tail)| tail.len());
                tables.extend(table);
                if bytes >= TABLE_BYTES_AT_ONCE {
                    self.add_downloaded(std::mem::take(&mut tables), cache.clone()).await?;
                    bytes = 0;
                }
                activity.advance(1);
            }
            self.add_downloaded(tables, cache.clone()).await?;
        }
        drop(cache);

        self.for_each_partition((), |partitions, number, _| partitions.sort_partition(number)).await?;
        self.run_blocking(|partitions| {
            partitions.packs.rows.flush(&mut partitions.scratch)?;
            Ok(partitions.packs.states.iter().filter(|pack| pack.is_absent).map(|pack| u64::from(pack.len)).sum())
        })
        .await
    }

    /// Adds some of the cached tables. Returns whether there may be more.
    async fn add_cached(&self, cache: SingleWriter<TableCache>, index: IndexKeys) -> Result<bool, Failure> {
        self.run_blocking(move |partitions| {
            let keep = |pack, tail: &[u8]| {
                open_table(&index, pack, tail).map_or(Ok(false), |table| partitions.add_table(&table))
            };
            cache.write(|cache| cache.retain_some(keep))
        })
        .await
    }

    async fn add_downloaded(
        &self,
        tables: Vec<(PackTable, Bytes)>,
        cache: Option<SingleWriter<TableCache>>,
    ) -> Result<(), Failure> {
        let disk = self.env.disk.clone();
        self.run_blocking(move |partitions| {
            let cache = if cache.is_some() && has_spare_space(&*disk) { cache } else { None };
            for (table, tail) in tables {
                if partitions.add_table(&table)?
                    && let Some(cache) = &cache
                {
                    cache.write(|cache| cache.append((table.pack.name, table.pack.len.into()), &tail));
                }
            }
            Ok(())
        })
        .await
    }
}
