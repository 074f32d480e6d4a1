//! Finds the chunks that snapshots need and the storage is missing, without a client's key.
//!
//! Invariant: a chunk counts as there only if a published segment names a pack that has it, and that pack
//! is not in doubt. Whatever a client has stored and committed, a look takes no more than so much memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use control::ledger::Published;
use futures_util::{StreamExt as _, stream};
use probe::Limit;
use protocol::{
    failure::Failure,
    format::{
        chunk,
        keys::KeeperKey,
        node::{self, Needs},
    },
    ids::{ChunkId, ClientId},
    names::ObjectName,
};

use crate::orchestrator::index::{
    lookup::{self, Heads},
    store::{DomainStore, Location},
};

/// Nodes whose homes are looked up together.
pub const NODES_AT_ONCE: usize = 1024;
/// Chunks that are looked up together: each time, much of the index may be read.
pub const CHUNKS_AT_ONCE: usize = 256 << 10;
/// Ids that a look may hold in mind: 200 MB.
const IDS_MAX: usize = 4 << 20;
/// Up to this many bytes between two nodes are read along, and so many at once.
const GAP_MAX: u32 = 64 << 10;
const RANGE_MAX: u32 = 8 << 20;
/// Ranges that are read at the same time.
const RANGES_IN_FLIGHT: usize = 4;

/// What is missing of a snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Missing {
    /// How many chunks and nodes.
    pub chunks: u64,
    /// Whether no segment knows some of them.
    pub never_stored: bool,
}

/// What was read where a node should be.
enum Read {
    /// What it needs.
    Needs(Needs),
    /// It is there, and none of the client's keys opens it: what it needs nobody can tell.
    Closed,
    /// It is not there.
    Other,
}

/// Where chunks are, in packs that are not in doubt.
type Homes = BTreeMap<ChunkId, Vec<Location>>;

/// Looks for what a client's snapshots need.
pub struct MissingChunkFinder<'a> {
    store: &'a DomainStore,
    keepers: Vec<KeeperKey>,
    published: Vec<(ObjectName, Published)>,
    heads: Heads,
    /// Whether all segments could be read that were asked.
    all_read: AtomicBool,
    /// Whether `published` includes segments that only the client vouches for. Then no pack is marked as suspect.
    has_own_segments: bool,
}

impl<'a> MissingChunkFinder<'a> {
    pub fn new(store: &'a DomainStore, client: ClientId, keepers: Vec<KeeperKey>) -> Self {
        // A backup that began before a prune's fence may have reused a chunk that only a replaced segment still names.
        let published = store.reuse(|reuse| {
            let all = reuse.published().iter().chain(reuse.pruning().replaced());
            all.filter(|(_, it)| it.scope.is_none_or(|scope| scope == client)).map(|(name, it)| (*name, *it)).collect()
        });
        let published = published.unwrap_or_default();
        Self {
            store,
            keepers,
            published,
            heads: Heads::default(),
            all_read: AtomicBool::new(true),
            has_own_segments: false,
        }
    }

    /// A finder that also searches the client's unpublished segments, so that it can read a snapshot at once.
    pub fn with_own_segments(store: &'a DomainStore, client: ClientId, keepers: Vec<KeeperKey>) -> Self {
        // These come first, so that a segment which is published meanwhile is not missed.
        let own = store.own_segments(&client);
        let mut finder = Self { has_own_segments: true, ..Self::new(store, client, keepers) };
        let any_id = |run| Published { scope: Some(client), run, rows: 0, first: 0, last: u32::MAX };
        finder.published.extend(own.into_iter().map(|name| (name, any_id(name.lease))));
        finder
    }

    /// The stored lengths of those of these sorted chunks that the index knows, in suspect packs too.
    pub async fn lengths(&self, ids: &[ChunkId]) -> Result<BTreeMap<ChunkId, u32>, Failure> {
        let (found, _) = lookup::seek(self.store, self.published.clone(), ids, &self.heads).await?;
        Ok(found.into_iter().map(|location| (location.id, location.len)).collect())
    }

    /// What is missing of all that is found through these nodes. Nothing is missing of what is found through
    /// `base`: so only what differs is read.
    pub async fn missing(&self, roots: &[ChunkId], base: &[ChunkId]) -> Result<Missing, Failure> {
        let (mut missing, mut seen, mut chunks) = (Missing::default(), BTreeSet::new(), BTreeSet::new());
        let mut fresh: BTreeSet<ChunkId> = roots.iter().copied().collect();
        let mut known: BTreeSet<ChunkId> = base.iter().copied().collect();
        loop {
            let both: BTreeSet<ChunkId> = fresh.intersection(&known).copied().collect();
            fresh.retain(|id| !both.contains(id) && seen.insert(*id));
            known.retain(|id| !both.contains(id));
            if fresh.is_empty() {
                break;
            }
            let (mut below_known, mut needed_known) = (BTreeSet::new(), BTreeSet::new());
            // What cannot be read of the base says nothing, and is no part of this.
            let mut unread = Missing::default();
            for some in known.into_iter().collect::<Vec<_>>().chunks(probe::limit(Limit::AttestBatchIds, NODES_AT_ONCE))
            {
                self.needs(some, &mut unread, &mut |_, needs| {
                    // What is known of a large base saves reading as far as there is room for it.
                    if below_known.len() + needed_known.len() + needs.nodes.len() + needs.chunks.len() <= IDS_MAX / 2 {
                        below_known.extend(needs.nodes);
                        needed_known.extend(needs.chunks);
                    }
                    Ok(())
                })
                .await?;
            }
            let mut below = BTreeSet::new();
            for some in fresh.into_iter().collect::<Vec<_>>().chunks(probe::limit(Limit::AttestBatchIds, NODES_AT_ONCE))
            {
                let held = seen.len() + needed_known.len();
                self.needs(some, &mut missing, &mut |_, needs| {
                    below.extend(needs.nodes);
                    chunks.extend(needs.chunks.into_iter().filter(|id| !needed_known.contains(id)));
                    check(held + below.len() + chunks.len())
                })
                .await?;
                if chunks.len() >= probe::limit(Limit::AttestBatchIds, CHUNKS_AT_ONCE) {
                    self.count(std::mem::take(&mut chunks), &mut missing).await?;
                }
            }
            (fresh, known) = (below, below_known);
        }
        self.count(chunks, &mut missing).await?;
        missing.never_stored &= self.all_read.load(Relaxed);
        Ok(missing)
    }

    /// Counts those of these chunks that have no home.
    async fn count(&self, chunks: BTreeSet<ChunkId>, missing: &mut Missing) -> Result<(), Failure> {
        for some in chunks.into_iter().collect::<Vec<_>>().chunks(CHUNKS_AT_ONCE) {
            self.homes(some, missing).await?;
        }
        Ok(())
    }

    /// Where these chunks are, in packs that are not in doubt. Counts those that are nowhere.
    async fn homes(&self, ids: &[ChunkId], missing: &mut Missing) -> Result<Vec<Location>, Failure> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let doubted = self.store.doubted();
        let (mut found, all_read) = lookup::seek(self.store, self.published.clone(), ids, &self.heads).await?;
        self.all_read.fetch_and(all_read, Relaxed);
        let heard_of: BTreeSet<ChunkId> = found.iter().map(|home| home.id).collect();
        found.retain(|home| !doubted.contains(&self.store.pack(home.pack.name)));
        let there: BTreeSet<ChunkId> = found.iter().map(|home| home.id).collect();
        for id in ids.iter().filter(|id| !there.contains(id)) {
            missing.chunks += 1;
            missing.never_stored |= !heard_of.contains(id);
        }
        Ok(found)
    }

    /// Tells what these nodes need, one after the other. Counts those that are nowhere as they should be.
    pub async fn needs(
        &self,
        nodes: &[ChunkId],
        missing: &mut Missing,
        tell: &mut (dyn FnMut(ChunkId, Needs) -> Result<(), Failure> + Send),
    ) -> Result<(), Failure> {
        let mut homes = Homes::new();
        for home in self.homes(nodes, missing).await? {
            homes.entry(home.id).or_default().push(home);
        }
        while !homes.is_empty() {
            // Each in one of its homes; in the next, if it is not there.
            let mut now: Vec<Location> = homes.values_mut().filter_map(Vec::pop).collect();
            now.sort_unstable_by_key(|home| (home.pack.name, home.offset));
            let near = |one: &Location, next: &Location| {
                one.pack == next.pack && next.offset.saturating_sub(one.offset.saturating_add(one.len)) <= GAP_MAX
            };
            let ranges: Vec<Vec<Location>> = now.chunk_by(near).flat_map(cut).collect();
            let mut read = stream::iter(ranges).map(|range| self.read(range)).buffered(RANGES_IN_FLIGHT);
            let mut false_packs = BTreeSet::new();
            while let Some(some) = read.next().await {
                for (home, needs) in some? {
                    match needs {
                        Read::Needs(needs) => {
                            homes.remove(&home.id);
                            tell(home.id, needs)?;
                        }
                        // Elsewhere it is the same.
                        Read::Closed => missing.chunks += u64::from(homes.remove(&home.id).is_some()),
                        Read::Other if self.has_own_segments => {}
                        Read::Other => _ = false_packs.insert(home.pack.name),
                    }
                }
            }
            drop(read);
            self.judge(false_packs).await?;
            let before = homes.len();
            homes.retain(|_, left| !left.is_empty());
            missing.chunks += (before - homes.len()) as u64;
        }
        Ok(())
    }

    /// Puts packs in doubt that are not what they should be: then the next backup does without them.
    async fn judge(&self, packs: BTreeSet<ObjectName>) -> Result<(), Failure> {
        for pack in packs {
            if let Some((doubt, reason)) = self.store.judge(self.store.pack(pack)).await? {
                tracing::warn!(key = %doubt.key, reason, "a tree pack is suspect");
                self.store.doubt(&[doubt]).await?;
            }
        }
        Ok(())
    }

    /// Reads nodes that lie close together.
    async fn read(&self, homes: Vec<Location>) -> Result<Vec<(Location, Read)>, Failure> {
        let Some((first, last)) = homes.first().zip(homes.last()) else { return Ok(Vec::new()) };
        let (start, end) = (first.offset, last.offset.saturating_add(last.len));
        let bytes = self.store.part(self.store.pack(first.pack.name), u64::from(start)..u64::from(end)).await?;
        let open = |home: &Location| {
            let at = (home.offset - start) as usize;
            let sealed = bytes.as_ref().and_then(|bytes| bytes.get(at..at + home.len as usize));
            let Some(sealed) = sealed.filter(|sealed| chunk::id_of(sealed) == home.id) else { return Ok(Read::Other) };
            let mut ours = None;
            for keeper in &self.keepers {
                match node::needs(keeper, sealed) {
                    Ok(needs) => return Ok(Read::Needs(needs)),
                    Err(error) => ours = ours.or(error.is_ours().then_some(error)),
                }
            }
            // A newer program wrote it: nothing is lost.
            ours.map_or(Ok(Read::Closed), |error| Err(Failure::invalid(error.to_string())))
        };
        homes.into_iter().map(|home| Ok((home, open(&home)?))).collect()
    }
}

pub fn check(ids: usize) -> Result<(), Failure> {
    match ids <= IDS_MAX {
        true => Ok(()),
        false => Err(Failure::invalid("a snapshot refers to too many chunks at once to be checked")),
    }
}

/// Pieces that are not too long to be read at once.
fn cut(homes: &[Location]) -> Vec<Vec<Location>> {
    let mut pieces = Vec::new();
    let mut rest = homes;
    while let Some(first) = rest.first() {
        let fits = |home: &Location| home.offset.saturating_add(home.len).saturating_sub(first.offset) <= RANGE_MAX;
        let (piece, more) = rest.split_at(rest.partition_point(fits).max(1));
        pieces.push(piece.to_vec());
        rest = more;
    }
    pieces
}
