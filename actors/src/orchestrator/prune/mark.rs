//! The mark phase: loads the tables of all packs, and walks snapshots to find the chunks that they need.
//!
//! Invariant: it uses no index and no key that opens data. A tree node counts only if its bytes hash to its id. A node
//! that cannot be read makes its snapshots broken, because everything below it would otherwise look unneeded.

use std::{collections::BTreeMap, ops::Range};

use async_trait::async_trait;
use bytes::Bytes;
use control::prune::{Chunks, Home, Need};
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::{
        chunk,
        keys::{IndexKeys, KeeperKey},
        node,
        pack::TRAILER_LEN,
    },
    ids::ChunkId,
    limits,
    names::ObjectName,
};
use repo::packs::{RangeLimits, Table, join_ranges, read_table};

pub use super::Activity;

/// Tables that are read at the same time, and ranges of chunks.
const TABLES_IN_FLIGHT: usize = 16;
const RANGES_IN_FLIGHT: usize = 4;
/// Nodes that are read together.
const NODES_AT_ONCE: usize = 1024;
/// References between nodes that are kept for one client: 64 MB. They serve only for sizes and for naming snapshots.
const EDGES_MAX: usize = 8 << 20;

/// The packs that a mark reads.
#[async_trait]
pub trait PackSource: Sync {
    /// A range of a pack. None if the pack is missing or cannot be read; an error if that is not known yet.
    async fn read_range(&self, pack: ObjectName, range: Range<u64>) -> Result<Option<Bytes>, Failure>;
}

/// Reads a pack's table with two requests. None if it cannot be read.
pub async fn table(
    source: &dyn PackSource,
    index: &IndexKeys,
    (name, len): (ObjectName, u64),
) -> Result<Option<Table>, Failure> {
    if !(TRAILER_LEN as u64..=limits::OBJECT_BYTES_MAX as u64).contains(&len) {
        return Ok(None);
    }
    let read = |range| async move { source.read_range(name, range).await.map(Option::unwrap_or_default) };
    Ok(read_table(index, (name, len), TRAILER_LEN as u64, read).await?.ok())
}

/// Loads the tables of these packs. Returns the unsorted chunks, and the bytes of the packs that cannot be read.
pub async fn load(
    source: &dyn PackSource,
    index: &IndexKeys,
    packs: Vec<(ObjectName, u64)>,
    activity: &Activity,
) -> Result<(Chunks, u64), Failure> {
    activity.begin("reading the tables of packs", packs.len());
    let (mut chunks, mut unreadable) = (Chunks::default(), 0);
    let tables = stream::iter(packs).map(|pack| async move { (pack.1, table(source, index, pack).await) });
    let mut tables = tables.buffered(TABLES_IN_FLIGHT);
    while let Some((len, table)) = tables.next().await {
        match table? {
            Some(Table { pack, key, rows }) => chunks.add(pack, key, &rows)?,
            None => unreadable += len,
        }
        activity.advance(1);
    }
    Ok((chunks, unreadable))
}

/// Receives a chunk whose bytes hash to its id.
pub type Visitor<'a> = dyn FnMut(&ChunkId, &[u8]) -> Result<(), Failure> + Send + 'a;

/// Reads each chunk from the first of its homes that has it. Returns the chunks that none has.
pub async fn read_chunks(
    source: &dyn PackSource,
    mut wanted: BTreeMap<ChunkId, Vec<Home>>,
    visit: &mut Visitor<'_>,
) -> Result<Vec<ChunkId>, Failure> {
    for attempt in 0.. {
        let homes = wanted.iter().filter_map(|(id, homes)| Some((*homes.get(attempt)?, *id)));
        let mut homes: Vec<_> = homes.filter(|(home, _)| home.len > 0).collect();
        homes.sort_unstable();
        let ranges =
            join_ranges(homes, RangeLimits::ORCHESTRATOR, |(home, _)| (home.pack.name, home.offset, home.len, 0));
        if ranges.is_empty() {
            break;
        }
        let reads = stream::iter(ranges).map(|chunks| async move {
            let Home { pack, offset: start, .. } = chunks[0].0;
            let end = chunks.iter().fold(start, |end, (home, _)| end.max(home.offset.saturating_add(home.len)));
            (source.read_range(pack.name, start.into()..end.into()).await, start, chunks)
        });
        let mut reads = reads.buffered(RANGES_IN_FLIGHT);
        while let Some((bytes, start, chunks)) = reads.next().await {
            let bytes = bytes?.unwrap_or_default();
            for (home, id) in chunks {
                let at = (home.offset - start) as usize;
                if let Some(sealed) = bytes.get(at..at + home.len as usize).filter(|it| chunk::id_of(it) == id) {
                    wanted.remove(&id);
                    visit(&id, sealed)?;
                }
            }
            tokio::task::yield_now().await;
        }
    }
    Ok(wanted.into_keys().collect())
}

/// A snapshot to walk.
#[derive(Debug, Clone)]
pub struct Tree {
    /// The root and held nodes of its commit.
    pub nodes: Vec<ChunkId>,
    /// Whether it is not forgotten.
    pub is_kept: bool,
}

/// The result for a snapshot, or for one node with everything below it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Found {
    /// The bytes that it would take without deduplication.
    pub bytes: u64,
    /// Whether a node cannot be read, so that its needs are unknown.
    pub is_broken: bool,
    /// Whether a node or chunk is in no pack.
    pub is_missing_data: bool,
}

impl Found {
    /// The result for something that cannot be read.
    pub const BROKEN: Self = Self { bytes: 0, is_broken: true, is_missing_data: true };

    fn add(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.is_broken |= other.is_broken;
        self.is_missing_data |= other.is_missing_data;
    }
}

/// The nodes of one client that a walk has met. Each client has its own, so that no member can hide another's subtree
/// by naming it first.
#[derive(Default)]
struct Graph {
    numbers: BTreeMap<ChunkId, u32>,
    found: Vec<Found>,
    /// Parent and child.
    edges: Vec<(u32, u32)>,
    is_truncated: bool,
    unread: Vec<ChunkId>,
}

impl Graph {
    /// The number of a node. One that is new will be read.
    fn meet(&mut self, id: ChunkId) -> Result<u32, Failure> {
        if let Some(number) = self.numbers.get(&id) {
            return Ok(*number);
        }
        if self.found.len() >= limits::MARK_NODES_MAX {
            return Err(Failure::invalid(format!(
                "its snapshots have more than {} different directory nodes, which is more than a prune run can hold",
                limits::MARK_NODES_MAX
            )));
        }
        let number = self.found.len() as u32;
        self.numbers.insert(id, number);
        self.found.push(Found::BROKEN);
        self.unread.push(id);
        Ok(number)
    }

    /// Marks what a node needs. One that no keeper key opens stays broken.
    fn open(
        &mut self,
        id: &ChunkId,
        sealed: &[u8],
        keepers: &[KeeperKey],
        chunks: &mut Chunks,
        need: Need,
    ) -> Result<(), Failure> {
        let needs = keepers.iter().find_map(|keeper| node::needs(keeper, sealed).ok());
        let Some((needs, parent)) = needs.zip(self.numbers.get(id).copied()) else { return Ok(()) };
        chunks.mark(id, Need { is_node: true, ..need });
        let mut found = Found { bytes: sealed.len() as u64, ..Found::default() };
        for len in needs.chunks.iter().map(|chunk| chunks.mark(chunk, need)) {
            found.add(Found { bytes: len.unwrap_or(0), is_broken: false, is_missing_data: len.is_none() });
        }
        self.found[parent as usize] = found;
        for child in needs.nodes {
            let child = self.meet(child)?;
            self.is_truncated |= self.edges.len() >= EDGES_MAX;
            self.edges.extend((!self.is_truncated).then_some((parent, child)));
        }
        Ok(())
    }

    /// Adds each node's descendants to its own result. Ids are hashes, so the graph has no cycle.
    fn sum_up(&mut self) {
        if self.is_truncated {
            let mut worst = Found::default();
            self.found.iter().for_each(|found| worst.add(Found { bytes: 0, ..*found }));
            self.found.iter_mut().for_each(|found| found.add(worst));
        }
        self.edges.sort_unstable();
        let (edges, mut is_entered) = (&self.edges, vec![false; self.found.len()]);
        let children = |node: u32| {
            let later = &edges[edges.partition_point(|(parent, _)| *parent < node)..];
            later.iter().take_while(move |(parent, _)| *parent == node).map(|(_, child)| *child)
        };
        let mut stack: Vec<(u32, bool)> = (0..self.found.len() as u32).map(|node| (node, false)).collect();
        while let Some((node, are_children_done)) = stack.pop() {
            if are_children_done {
                for child in children(node) {
                    let below = self.found[child as usize];
                    self.found[node as usize].add(below);
                }
            } else if !std::mem::replace(&mut is_entered[node as usize], true) {
                stack.push((node, true));
                stack.extend(children(node).map(|child| (child, false)));
            }
        }
    }
}

/// Marks all that these snapshots of one client need. `client` numbers the clients of a mark, from 0.
pub async fn walk(
    source: &dyn PackSource,
    chunks: &mut Chunks,
    (client, keepers): (u32, &[KeeperKey]),
    trees: &[Tree],
) -> Result<Vec<Found>, Failure> {
    let mut graph = Graph::default();
    // Kept snapshots come first, because a node is read only once.
    for is_kept in [true, false] {
        for id in trees.iter().filter(|tree| tree.is_kept == is_kept).flat_map(|tree| &tree.nodes) {
            graph.meet(*id)?;
        }
        let need = Need { client, is_kept, is_node: false };
        while !graph.unread.is_empty() {
            let some = graph.unread.split_off(graph.unread.len().saturating_sub(NODES_AT_ONCE));
            let wanted = some.into_iter().map(|id| (id, chunks.homes(&id))).collect();
            read_chunks(source, wanted, &mut |id, sealed| graph.open(id, sealed, keepers, chunks, need)).await?;
        }
    }
    graph.sum_up();
    let found = trees.iter().map(|tree| {
        let mut sum = Found::default();
        tree.nodes.iter().filter_map(|id| graph.numbers.get(id)).for_each(|node| sum.add(graph.found[*node as usize]));
        sum
    });
    Ok(found.collect())
}
