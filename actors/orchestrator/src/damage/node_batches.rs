//! The order in which attestation and measuring read the tree nodes of one level, and the packs that they read whole.
//!
//! One lookup locates many batches, because each lookup may decrypt the whole index. The batches follow the order of the
//! packs, so that a pack's nodes are read together.

use std::collections::{BTreeMap, BTreeSet};

use probe::Limit;
use protocol::{
    format::index::PackRow,
    ids::{ChunkId, LeaseId},
};
use repo::packs::RangeCosts;

use crate::{index::store::IndexLocation, mark::NODE_COST};

/// The nodes of one index lookup. Their locations take about 20 MB.
const NODES_PER_LOOKUP: usize = 64 << 10;
/// The nodes that are read together. Their references wait in memory until the batch has ended.
const NODES_PER_BATCH: usize = 1024;
/// A pack up to this length is read whole, because a small backup has the nodes of all its levels in one such pack.
const SMALL_PACK_BYTES: u32 = 128 << 10;
/// `NODE_COST` in a wide level of a whole tree, whose other levels will need the same packs.
const NODE_COST_IN_WIDE_TREE: u64 = 256 << 10;

/// The part of a tree that a walk reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalkReach {
    Whole,
    /// The nodes in which it differs from another tree.
    Difference,
}

impl WalkReach {
    /// The reach of a walk that skips what the tree with these roots has too.
    pub fn for_base(base: &[ChunkId]) -> Self {
        if base.is_empty() { Self::Whole } else { Self::Difference }
    }
}

/// Nodes that are read together.
pub struct NodeBatch {
    /// The locations of each node. The last one is tried first.
    pub homes: BTreeMap<ChunkId, Vec<IndexLocation>>,
    /// The cost of reading one of them by its range.
    pub node_cost: u64,
}

impl NodeBatch {
    /// The nodes whose stored length is at most this.
    pub fn nodes_up_to(&self, len_max: u32) -> BTreeSet<ChunkId> {
        let short_homes = self.homes.values().flatten().filter(|home| home.len <= len_max);
        short_homes.map(|home| home.id).collect()
    }
}

/// Divides the sorted nodes of a level into lookups.
pub fn split_into_lookups(nodes: &[ChunkId]) -> std::slice::Chunks<'_, ChunkId> {
    nodes.chunks(probe::limit(Limit::AttestBatchIds, NODES_PER_LOOKUP))
}

/// Divides the locations that one lookup has found into batches.
pub fn split_into_batches(locations: Vec<IndexLocation>, reach: WalkReach) -> Vec<NodeBatch> {
    let mut homes: BTreeMap<ChunkId, Vec<IndexLocation>> = BTreeMap::new();
    for location in locations {
        // Nearly every node has one location, and a vector would otherwise reserve four.
        homes.entry(location.id).or_insert_with(|| Vec::with_capacity(1)).push(location);
    }
    let is_wide_tree = reach == WalkReach::Whole && homes.len() >= NODES_PER_BATCH;
    let node_cost = if is_wide_tree { NODE_COST_IN_WIDE_TREE } else { NODE_COST };

    let mut nodes: Vec<_> = homes.into_iter().collect();
    nodes.sort_by_key(|(_, homes)| homes.last().map(|home| (home.pack.name, home.offset)));
    let at_once = probe::limit(Limit::AttestBatchIds, NODES_PER_BATCH);
    let count = nodes.len().div_ceil(at_once);
    let mut nodes = nodes.into_iter();
    (0..count).map(|_| NodeBatch { homes: nodes.by_ref().take(at_once).collect(), node_cost }).collect()
}

/// Chooses the packs that are better read whole than by ranges.
#[derive(Default)]
pub struct WholePackChooser {
    costs: RangeCosts,
    /// The lease of the snapshot that is being walked. Its tree packs hold only new nodes, so the walk needs them all.
    pub snapshot_lease: Option<LeaseId>,
}

impl WholePackChooser {
    /// Counts the cost of reading these nodes, sorted by pack, and returns the packs to read whole.
    pub fn choose(&mut self, nodes: &[IndexLocation], node_cost: u64) -> Vec<PackRow> {
        let justified = nodes.chunk_by(|one, next| one.pack == next.pack).filter(|nodes| {
            let pack = nodes[0].pack;
            let is_needed_whole = pack.len <= SMALL_PACK_BYTES || self.snapshot_lease == Some(pack.name.lease);
            let cost = if is_needed_whole { u64::MAX } else { nodes.len() as u64 * node_cost };
            self.costs.add_and_prefer_whole_pack(&pack, cost)
        });
        justified.map(|nodes| nodes[0].pack).collect()
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        format::{chunk, pack::PackTail},
        ids::{Hash, Sha256},
        names::ObjectName,
    };

    use super::*;

    const PACKS: u32 = 40;
    const NODES_PER_PACK: u32 = 4000;
    const NODE_BYTES: u32 = 1000;

    fn location(number: u32) -> IndexLocation {
        let lease = LeaseId { incarnation: 1, index: (number / NODES_PER_PACK).into() };
        let name = ObjectName { lease, hash: Sha256([0; 32]) };
        let pack = PackRow { name, len: NODES_PER_PACK * NODE_BYTES, tail: PackTail { len: 0, hash: Hash::default() } };
        let offset = number % NODES_PER_PACK * NODE_BYTES;
        IndexLocation { id: chunk::id_of(&number.to_le_bytes()), pack, offset, len: NODE_BYTES }
    }

    /// Plans a level that has one node in 50 of every pack. Returns the visits to packs, and the packs read whole.
    fn plan_scattered_level(reach: WalkReach) -> (usize, usize) {
        let level = (0..PACKS * NODES_PER_PACK).step_by(50).map(location).collect();
        let mut chooser = WholePackChooser::default();
        let mut visits = 0;
        let mut whole = 0;
        for NodeBatch { homes, node_cost } in split_into_batches(level, reach) {
            let mut nodes: Vec<IndexLocation> = homes.into_values().flatten().collect();
            nodes.sort_by_key(|node| node.pack);
            visits += nodes.chunk_by(|one, next| one.pack == next.pack).count();
            whole += chooser.choose(&nodes, node_cost).len();
        }
        (visits, whole)
    }

    #[test]
    fn a_scattered_change_does_not_download_the_whole_tree() {
        // Three packs span two batches.
        assert_eq!(plan_scattered_level(WalkReach::Difference), (43, 0));
        assert_eq!(plan_scattered_level(WalkReach::Whole), (43, 40));
    }

    #[test]
    fn a_pack_of_the_walked_snapshot_is_read_whole_once_for_its_first_node() {
        let [old, new] = [location(0), location(NODES_PER_PACK)];
        let mut chooser = WholePackChooser { snapshot_lease: Some(new.pack.name.lease), ..Default::default() };
        assert_eq!(chooser.choose(&[old, new], NODE_COST), [new.pack]);
        assert_eq!(chooser.choose(&[old, new], NODE_COST), []);
    }
}
