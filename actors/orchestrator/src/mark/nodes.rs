//! Reads the tree nodes of one client's walk.
//!
//! A walk comes back to a tree pack for each level and each snapshot. If its nodes there are scattered, the pack is
//! downloaded into a spool, so that requests and downloads stay in proportion to the packs.
//!
//! Invariant: the spool lasts for one client of one mark. A node that it does not yield intact is read from the source.
//! Only a mark that repeats another takes nodes from the leader's cache.

use std::{collections::BTreeMap, sync::Arc};

use env::{Cache, Env};
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::{chunk, index::PackRow},
    ids::ChunkId,
    names::ObjectName,
};
use repo::{
    packs::RangeCosts,
    spool::{Spool, SpoolDiskLimits},
};

use super::{ChunkHome, ChunkVisitor, PackSource, read_chunks_across};

/// The cost of reading one node by its range, as the bytes that could have been downloaded instead.
pub const NODE_COST: u64 = 16 << 10;
/// Whole packs that are downloaded at the same time, which take at most 32 MiB.
const PACKS_IN_FLIGHT: usize = 4;
/// A pack is read whole once its ranges have wasted a quarter of its length.
const WASTE_WEIGHT: u64 = 4;

pub struct MarkNodeReader<'a> {
    source: &'a dyn PackSource,
    spool: Spool<ObjectName>,
    costs: RangeCosts,
    cache: Arc<dyn Cache>,
    node_source: NodeSource,
}

/// The place from which a walk takes its tree nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeSource {
    /// The storage, so that the walk notices a node that is lost there.
    Storage,
    /// The same, for a mark that will be repeated. The nodes are offered to the leader's cache.
    StorageIntoCache,
    /// The leader's cache, as far as it has them. An id fixes a node's references, so the same data is marked.
    Cache,
}

impl<'a> MarkNodeReader<'a> {
    pub fn new(env: &Env, source: &'a dyn PackSource, node_source: NodeSource) -> Self {
        let spool = Spool::new(env.cache.clone(), env.blocking.clone(), SpoolDiskLimits::METADATA);
        Self { source, spool, costs: RangeCosts::default(), cache: env.cache.clone(), node_source }
    }

    /// Calls `visit` for each wanted node that can be read intact from the cache or from one of its locations. The
    /// others are skipped without an error.
    pub async fn read(
        &mut self,
        wanted: BTreeMap<ChunkId, Vec<ChunkHome>>,
        visit: &mut ChunkVisitor<'_>,
    ) -> Result<(), Failure> {
        let wanted = self.read_cached(wanted, visit).await?;
        let cache = (self.node_source == NodeSource::StorageIntoCache).then(|| self.cache.clone());
        let visit = &mut |id: &ChunkId, encrypted: &[u8]| {
            if let Some(cache) = &cache {
                cache.insert_node(id.0, encrypted);
            }
            visit(id, encrypted)
        };
        let downloads: Vec<_> =
            self.packs_to_read_whole(&wanted).into_iter().map(|pack| self.spool_pack(pack)).collect();
        stream::iter(downloads).buffer_unordered(PACKS_IN_FLIGHT).count().await;

        let mut unread = BTreeMap::new();
        for (id, homes) in wanted {
            let spooled = homes.first().and_then(|home| {
                let start = u64::from(home.offset);
                self.spool.get(home.pack.name, start..start + u64::from(home.len))
            });
            match spooled.filter(|encrypted| chunk::id_of(encrypted) == id) {
                Some(encrypted) => visit(&id, &encrypted)?,
                None => _ = unread.insert(id, homes),
            }
        }
        tokio::task::yield_now().await;
        read_chunks_across(NODE_COST as u32, self.source, unread, visit).await.map(drop)
    }

    /// Visits the nodes that the cache has, and returns the others. A node without a home stays unread.
    async fn read_cached(
        &self,
        wanted: BTreeMap<ChunkId, Vec<ChunkHome>>,
        visit: &mut ChunkVisitor<'_>,
    ) -> Result<BTreeMap<ChunkId, Vec<ChunkHome>>, Failure> {
        if self.node_source != NodeSource::Cache {
            return Ok(wanted);
        }
        let mut unread = BTreeMap::new();
        for (id, homes) in wanted {
            let cached = if homes.is_empty() { None } else { self.cache.node(&id.0).await };
            match cached.filter(|encrypted| chunk::id_of(encrypted) == id) {
                Some(encrypted) => visit(&id, &encrypted)?,
                None => _ = unread.insert(id, homes),
            }
        }
        Ok(unread)
    }

    /// Counts the waste of reading these nodes by ranges, and returns the packs that are better read whole.
    fn packs_to_read_whole(&mut self, wanted: &BTreeMap<ChunkId, Vec<ChunkHome>>) -> Vec<PackRow> {
        let mut homes: Vec<ChunkHome> = wanted.values().filter_map(|homes| homes.first().copied()).collect();
        homes.sort_unstable();
        let by_pack = homes.chunk_by(|one, next| one.pack == next.pack);
        let justified = by_pack
            .filter(|homes| self.costs.add_and_prefer_whole_pack(&homes[0].pack, WASTE_WEIGHT * wasted_bytes(homes)));
        justified.map(|homes| homes[0].pack).collect()
    }

    /// Downloads a whole pack into the spool. A failure is ignored, because the damage may lie outside the needed
    /// nodes.
    async fn spool_pack(&self, pack: PackRow) {
        if let Ok(Some(bytes)) = self.source.read_range(pack.name, 0..pack.len.into()).await {
            self.spool.insert(pack.name, vec![(0, bytes)]).await;
        }
    }
}

/// The cost of the requests for these sorted nodes of one pack, and of the gaps that the requests span.
fn wasted_bytes(homes: &[ChunkHome]) -> u64 {
    let gaps = homes.windows(2).map(|pair| pair[1].offset.saturating_sub(pair[0].offset.saturating_add(pair[0].len)));
    NODE_COST + gaps.map(|gap| u64::from(gap).min(NODE_COST)).sum::<u64>()
}
