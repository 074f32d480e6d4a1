//! Finds the chunks that snapshots need and the storage is missing, without a client's key.
//!
//! A keeper key decrypts a tree node's references, but no names or contents. The base is an earlier, complete snapshot
//! whose subtrees need no second check. A home is one location of a chunk in a pack.
//!
//! Invariant: a chunk is present only if a published segment locates it in a pack that is not suspect. Memory use is
//! bounded, whatever a client has committed.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use control::ledger::PublishedSegment;
use futures_util::{StreamExt as _, future::try_join, stream};
use probe::Limit;
use protocol::{
    failure::Failure,
    format::{
        chunk,
        index::PackRow,
        keys::KeeperKey,
        node::{self, NodeNeeds},
    },
    ids::{ChunkId, ClientId},
    names::ObjectName,
    replicated::SnapshotRecord,
};
use repo::packs::{RangeLimits, join_ranges};

use super::node_batches::{self, NodeBatch, WalkReach, WholePackChooser};
use crate::{
    index::{
        heads::SegmentHeads,
        lookup,
        store::{DomainStore, IndexLocation},
    },
    mark::NODE_COST,
    reads::{CachedPart, ClientReads},
};

/// The number of chunks per index lookup. It is large because each lookup may read much of the index.
pub const CHUNKS_PER_LOOKUP: usize = 256 << 10;
/// The limit on ids in memory: 200 MB.
const IDS_MAX: usize = 4 << 20;
/// Ranges that are read at the same time.
const RANGES_IN_FLIGHT: usize = 4;
/// The same if all are short, as after scattered changes.
const SHORT_RANGES_IN_FLIGHT: usize = 16;
const SHORT_RANGE_BYTES_MAX: usize = 1 << 20;
/// The nodes of a level that are read together with the base's. Their references are held until those arrive.
const NODES_WITH_BASE: usize = 16;
/// The memory that an id takes in the sets of a walk, with its location.
const ID_BYTES: usize = 128;

/// The missing data of a snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MissingChunks {
    /// The number of missing chunks and nodes.
    pub chunks: u64,
    /// Whether some of them are in no index segment.
    pub never_stored: bool,
}

/// The result of reading a tree node at one location.
enum NodeRead {
    /// The nodes and chunks that it references.
    References(NodeNeeds),
    /// It exists, but none of the client's keeper keys decrypts its references.
    Undecryptable,
    /// It is not there.
    Absent,
}

/// The references of one level of the base.
#[derive(Default)]
struct BaseLevel {
    nodes: BTreeSet<ChunkId>,
    chunks: BTreeSet<ChunkId>,
}

/// Receives a tree node's references.
pub type NodeVisitor<'a> = &'a mut (dyn FnMut(ChunkId, NodeNeeds) -> Result<(), Failure> + Send);

/// Finds the missing chunks of one client's snapshots.
pub struct MissingChunkFinder<'a> {
    store: &'a DomainStore,
    keeper_keys: Vec<KeeperKey>,
    segments: Vec<(ObjectName, PublishedSegment)>,
    heads: SegmentHeads,
    reads: ClientReads,
    whole_packs: Mutex<WholePackChooser>,
    /// Whether every consulted segment was readable.
    were_all_segments_read: AtomicBool,
    /// Whether `segments` includes segments that only the client vouches for. Then no pack is marked as suspect.
    has_own_segments: bool,
}

impl<'a> MissingChunkFinder<'a> {
    pub fn new(store: &'a DomainStore, client: ClientId, keepers: Vec<KeeperKey>, reads: &ClientReads) -> Self {
        // A backup that began before a prune's fence may have reused a chunk that only a replaced segment still names.
        let published = store.with_reuse(|reuse| {
            let all = reuse.published().iter().chain(reuse.pruning().replaced_segments());
            all.filter(|(_, segment)| segment.scope.is_none_or(|scope| scope == client))
                .map(|(name, segment)| (*name, *segment))
                .collect()
        });
        let published = published.unwrap_or_default();
        Self {
            store,
            keeper_keys: keepers,
            segments: published,
            heads: SegmentHeads::new(reads.clone()),
            reads: reads.clone(),
            whole_packs: Mutex::default(),
            were_all_segments_read: AtomicBool::new(true),
            has_own_segments: false,
        }
    }

    /// A finder that also searches the client's unpublished segments, so that it can read a snapshot at once.
    pub fn with_own_segments(
        store: &'a DomainStore,
        client: ClientId,
        keepers: Vec<KeeperKey>,
        reads: &ClientReads,
    ) -> Self {
        // These come first, so that a segment which is published meanwhile is not missed.
        let own = store.own_segments(&client);
        let mut finder = Self { has_own_segments: true, ..Self::new(store, client, keepers, reads) };
        let any_id =
            |run| PublishedSegment { scope: Some(client), run, rows: 0, first_prefix: 0, last_prefix: u32::MAX };
        finder.segments.extend(own.into_iter().map(|name| (name, any_id(name.lease))));
        finder
    }

    /// Names the snapshot whose new nodes are read next, so that its tree packs and the index take few requests.
    pub fn begin_snapshot(&self, snapshot: &SnapshotRecord) {
        self.whole_packs().snapshot_lease = Some(snapshot.commit.lease);
        self.heads.backup_bytes.store(snapshot.commit.bytes_stored, Relaxed);
    }

    /// The stored lengths of those of these sorted chunks that the index knows, in suspect packs too.
    pub async fn stored_lengths(&self, ids: &[ChunkId]) -> Result<BTreeMap<ChunkId, u32>, Failure> {
        let (locations, _) = lookup::find_chunks(self.store, self.segments.clone(), ids, &self.heads).await?;
        Ok(locations.into_iter().map(|location| (location.id, location.len)).collect())
    }

    /// Counts the missing chunks below `roots`. The trees below `base` are known to be complete, so only the
    /// differences are read.
    pub async fn find_missing(&self, roots: &[ChunkId], base: &[ChunkId]) -> Result<MissingChunks, Failure> {
        let reach = WalkReach::for_base(base);
        let mut missing = MissingChunks::default();
        let mut seen = BTreeSet::new();
        let mut chunks = BTreeSet::new();
        let mut level_nodes: BTreeSet<ChunkId> = roots.iter().copied().collect();
        let mut base_nodes: BTreeSet<ChunkId> = base.iter().copied().collect();
        loop {
            let shared: BTreeSet<ChunkId> = level_nodes.intersection(&base_nodes).copied().collect();
            level_nodes.retain(|id| !shared.contains(id) && seen.insert(*id));
            base_nodes.retain(|id| !shared.contains(id));
            if level_nodes.is_empty() {
                break;
            }
            let level: Vec<ChunkId> = level_nodes.into_iter().collect();
            let (first, rest) = level.split_at(level.len().min(probe::limit(Limit::AttestBatchIds, NODES_WITH_BASE)));
            let (base_level, first_references) =
                try_join(self.read_base_level(base_nodes), self.collect_references(first, &mut missing)).await?;

            let mut next_level = BTreeSet::new();
            next_level.extend(first_references.nodes);
            chunks.extend(first_references.chunks.into_iter().filter(|id| !base_level.chunks.contains(id)));
            let ids_held = seen.len() + base_level.chunks.len();
            check_id_count(ids_held + next_level.len() + chunks.len())?;
            self.count_missing_if_many(&mut chunks, &mut missing).await?;
            for lookup_ids in node_batches::split_into_lookups(rest) {
                for batch in self.locate_nodes(lookup_ids, reach, &mut missing).await? {
                    self.visit_references(batch, &mut missing, &mut |_, needs| {
                        next_level.extend(needs.nodes);
                        chunks.extend(needs.chunks.into_iter().filter(|id| !base_level.chunks.contains(id)));
                        check_id_count(ids_held + next_level.len() + chunks.len())
                    })
                    .await?;
                    self.count_missing_if_many(&mut chunks, &mut missing).await?;
                }
            }
            level_nodes = next_level;
            base_nodes = base_level.nodes;
        }
        self.count_missing(chunks, &mut missing).await?;
        // An unreadable segment may name the chunks that were not found.
        missing.never_stored &= self.were_all_segments_read.load(Relaxed);
        Ok(missing)
    }

    /// Reads nodes of the base. Unreadable ones are ignored, because the base only serves to save work.
    async fn read_base_level(&self, nodes: BTreeSet<ChunkId>) -> Result<BaseLevel, Failure> {
        let mut level = BaseLevel::default();
        let mut add = |_: ChunkId, needs: NodeNeeds| {
            // Use only as much of a large base as fits in half the memory budget.
            if level.nodes.len() + level.chunks.len() + needs.nodes.len() + needs.chunks.len() <= IDS_MAX / 2 {
                level.nodes.extend(needs.nodes);
                level.chunks.extend(needs.chunks);
            }
            Ok::<_, Failure>(())
        };
        let mut unread = Vec::new();
        for id in nodes {
            match self.cached_references(&id).await? {
                Some(needs) => add(id, needs)?,
                None => unread.push(id),
            }
        }
        self.read_nodes(&unread, &mut MissingChunks::default(), &mut add).await?;
        Ok(level)
    }

    /// The references of a node of the base, if the leader has kept it. The storage may have lost it since.
    pub async fn cached_references(&self, id: &ChunkId) -> Result<Option<NodeNeeds>, Failure> {
        let cached = self.reads.cached_node(id).await.filter(|encrypted| chunk::id_of(encrypted) == *id);
        let Some(encrypted) = cached else { return Ok(None) };
        let Some(needs) = self.keeper_keys.iter().find_map(|keeper| node::decrypt_needs(keeper, &encrypted).ok())
        else {
            return Ok(None);
        };
        self.reads.charge_memory((needs.nodes.len() + needs.chunks.len()) * ID_BYTES)?;
        Ok(Some(needs))
    }

    /// Returns the references of a few nodes, and adds nodes without an intact copy to `missing`.
    async fn collect_references(&self, nodes: &[ChunkId], missing: &mut MissingChunks) -> Result<NodeNeeds, Failure> {
        let mut all = NodeNeeds::default();
        self.read_nodes(nodes, missing, &mut |_, needs| {
            all.nodes.extend(needs.nodes);
            all.chunks.extend(needs.chunks);
            check_id_count(all.nodes.len() + all.chunks.len())
        })
        .await?;
        Ok(all)
    }

    /// Locates and reads sorted nodes that are only a part of their tree.
    async fn read_nodes(
        &self,
        nodes: &[ChunkId],
        missing: &mut MissingChunks,
        on_node: NodeVisitor<'_>,
    ) -> Result<(), Failure> {
        for lookup_ids in node_batches::split_into_lookups(nodes) {
            for batch in self.locate_nodes(lookup_ids, WalkReach::Difference, missing).await? {
                self.visit_references(batch, missing, on_node).await?;
            }
        }
        Ok(())
    }

    /// Counts and empties `chunks` once they are enough for a lookup.
    async fn count_missing_if_many(
        &self,
        chunks: &mut BTreeSet<ChunkId>,
        missing: &mut MissingChunks,
    ) -> Result<(), Failure> {
        if chunks.len() < probe::limit(Limit::AttestBatchIds, CHUNKS_PER_LOOKUP) {
            return Ok(());
        }
        self.count_missing(std::mem::take(chunks), missing).await
    }

    /// Adds the chunks without a usable location to `missing`.
    async fn count_missing(&self, chunks: BTreeSet<ChunkId>, missing: &mut MissingChunks) -> Result<(), Failure> {
        for lookup_ids in chunks.into_iter().collect::<Vec<_>>().chunks(CHUNKS_PER_LOOKUP) {
            self.usable_locations(lookup_ids, missing).await?;
        }
        Ok(())
    }

    /// Locates chunks in packs that are not suspect, and adds the others to `missing`.
    async fn usable_locations(
        &self,
        ids: &[ChunkId],
        missing: &mut MissingChunks,
    ) -> Result<Vec<IndexLocation>, Failure> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let suspect_keys = self.store.suspect_keys();
        let (mut locations, all_read) =
            lookup::find_chunks(self.store, self.segments.clone(), ids, &self.heads).await?;
        self.were_all_segments_read.fetch_and(all_read, Relaxed);
        let indexed: BTreeSet<ChunkId> = locations.iter().map(|home| home.id).collect();
        locations.retain(|home| !suspect_keys.contains(&self.store.pack_key(home.pack.name)));
        let usable: BTreeSet<ChunkId> = locations.iter().map(|home| home.id).collect();
        for id in ids.iter().filter(|id| !usable.contains(id)) {
            missing.chunks += 1;
            missing.never_stored |= !indexed.contains(id);
        }
        Ok(locations)
    }

    /// Looks up sorted nodes, and adds those without a usable location to `missing`.
    #[env::boxed]
    pub async fn locate_nodes(
        &self,
        nodes: &[ChunkId],
        reach: WalkReach,
        missing: &mut MissingChunks,
    ) -> Result<Vec<NodeBatch>, Failure> {
        Ok(node_batches::split_into_batches(self.usable_locations(nodes, missing).await?, reach))
    }

    /// Passes each node's references to the callback, and adds nodes without an intact copy to `missing`.
    #[env::boxed]
    pub async fn visit_references(
        &self,
        batch: NodeBatch,
        missing: &mut MissingChunks,
        on_node: NodeVisitor<'_>,
    ) -> Result<(), Failure> {
        let NodeBatch { homes: mut locations, node_cost } = batch;
        while !locations.is_empty() {
            // Try one location per node in each pass.
            let mut this_pass: Vec<IndexLocation> = locations.values_mut().filter_map(Vec::pop).collect();
            this_pass.sort_unstable_by_key(|location| (location.pack.name, location.offset));
            let ranges = self.plan_ranges(&this_pass, node_cost).await?;
            let are_short = ranges.iter().all(|range| covering_range(range).len() <= SHORT_RANGE_BYTES_MAX);
            let in_flight = if are_short { SHORT_RANGES_IN_FLIGHT } else { RANGES_IN_FLIGHT };
            let mut read = stream::iter(ranges).map(|range| self.read_adjacent_nodes(range)).buffered(in_flight);

            let mut mismatched_packs = BTreeSet::new();
            while let Some(nodes_read) = read.next().await {
                for (location, needs) in nodes_read? {
                    match needs {
                        NodeRead::References(needs) => {
                            locations.remove(&location.id);
                            self.reads.charge_memory((needs.nodes.len() + needs.chunks.len()) * ID_BYTES)?;
                            on_node(location.id, needs)?;
                        }
                        // Any other copy has the same bytes, so do not try it.
                        NodeRead::Undecryptable => {
                            missing.chunks += u64::from(locations.remove(&location.id).is_some())
                        }
                        // The location may rest on the client's word alone, which must not make a pack suspect.
                        NodeRead::Absent if self.has_own_segments => {}
                        NodeRead::Absent => {
                            // Its scrub holds the whole pack in memory.
                            if mismatched_packs.insert(location.pack.name) {
                                self.reads.charge_memory(location.pack.len as usize)?;
                            }
                        }
                    }
                }
            }
            drop(read);

            self.scrub_packs(mismatched_packs).await?;
            let unread_count = locations.len();
            locations.retain(|_, untried| !untried.is_empty());
            missing.chunks += (unread_count - locations.len()) as u64;
        }
        Ok(())
    }

    /// Groups nodes, sorted by pack and offset, into reads. A pack from which many are read is first spooled whole.
    async fn plan_ranges(&self, nodes: &[IndexLocation], node_cost: u64) -> Result<Vec<Vec<IndexLocation>>, Failure> {
        let whole = self.whole_packs().choose(nodes, node_cost);
        // They leave memory as they arrive.
        self.reads.charge_memory(whole.iter().take(RANGES_IN_FLIGHT).map(|pack| pack.len as usize).sum())?;
        let spool =
            |pack: PackRow| self.store.read_spooled(&self.reads, self.store.pack_key(pack.name), 0..pack.len.into());
        stream::iter(whole).map(spool).buffer_unordered(RANGES_IN_FLIGHT).count().await;

        let mut ranges = Vec::new();
        for nodes in nodes.chunk_by(|one, next| one.pack == next.pack) {
            let pack = nodes[0].pack;
            let cache_key = self.store.cache_key(self.store.pack_key(pack.name), CachedPart::Bytes);
            let is_spooled = self.reads.is_spooled(cache_key, 0..pack.len.into());
            let limits =
                RangeLimits { gap: if is_spooled { 0 } else { NODE_COST as u32 }, ..RangeLimits::ORCHESTRATOR };
            ranges.extend(join_ranges(nodes.to_vec(), limits, |home| ((), home.offset, home.len, 0)));
        }
        Ok(ranges)
    }

    fn whole_packs(&self) -> MutexGuard<'_, WholePackChooser> {
        self.whole_packs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Scrubs these packs and marks the damaged ones as suspect, so that the next backup avoids them.
    async fn scrub_packs(&self, packs: BTreeSet<ObjectName>) -> Result<(), Failure> {
        for pack in packs {
            if let Some((suspect, reason)) = self.store.confirm_damage(self.store.pack_key(pack)).await? {
                tracing::warn!(key = %suspect.key, reason, "a tree pack is suspect");
                self.store.mark_suspect(&[suspect]).await?;
            }
        }
        Ok(())
    }

    /// Reads nodes that lie close together.
    async fn read_adjacent_nodes(&self, homes: Vec<IndexLocation>) -> Result<Vec<(IndexLocation, NodeRead)>, Failure> {
        let Some(first) = homes.first() else { return Ok(Vec::new()) };
        let Range { start, end } = covering_range(&homes);
        let range = u64::from(start)..u64::from(end);
        self.reads.charge_memory((end - start) as usize)?;
        if let Some(bytes) =
            self.store.read_spooled(&self.reads, self.store.pack_key(first.pack.name), range.clone()).await
            && let Ok(nodes) = self.decrypt_nodes(&homes, start, Some(&bytes))
            && nodes.iter().all(|(_, read)| !matches!(read, NodeRead::Absent))
        {
            return Ok(nodes);
        }
        let bytes = self.store.read_range_or_scrub(self.store.pack_key(first.pack.name), range).await?;
        self.decrypt_nodes(&homes, start, bytes.as_ref())
    }

    /// Verifies and decrypts nodes, given the bytes of their pack from `start` on.
    fn decrypt_nodes(
        &self,
        homes: &[IndexLocation],
        start: u32,
        bytes: Option<&Bytes>,
    ) -> Result<Vec<(IndexLocation, NodeRead)>, Failure> {
        let open = |home: &IndexLocation| {
            let at = (home.offset - start) as usize;
            let encrypted = bytes.and_then(|bytes| bytes.get(at..at + home.len as usize));
            let Some(encrypted) = encrypted.filter(|encrypted| chunk::id_of(encrypted) == home.id) else {
                return Ok(NodeRead::Absent);
            };
            let mut unsupported = None;
            for keeper in &self.keeper_keys {
                match node::decrypt_needs(keeper, encrypted) {
                    Ok(needs) => {
                        self.reads.cache_node(&home.id, encrypted);
                        return Ok(NodeRead::References(needs));
                    }
                    Err(error) => unsupported = unsupported.or(error.is_reader_limitation().then_some(error)),
                }
            }
            // A node that a newer program wrote causes an error, so that it does not count as missing.
            unsupported.map_or(Ok(NodeRead::Undecryptable), |error| Err(Failure::invalid(error.to_string())))
        };
        homes.iter().map(|home| Ok((*home, open(home)?))).collect()
    }
}

/// The range that covers a group from `join_ranges`.
fn covering_range(homes: &[IndexLocation]) -> Range<u32> {
    homes.first().zip(homes.last()).map_or(0..0, |(first, last)| first.offset..last.offset.saturating_add(last.len))
}

/// Fails if a walk holds more ids in memory than `IDS_MAX`.
pub fn check_id_count(ids: usize) -> Result<(), Failure> {
    if ids <= IDS_MAX {
        Ok(())
    } else {
        Err(Failure::invalid("a snapshot refers to too many chunks at once to be checked"))
    }
}
