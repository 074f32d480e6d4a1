//! Compares two trees by their references, without a key that opens data.
//!
//! A snapshot's size is that of its base, plus the references in the tree nodes that only it has, minus those in the
//! nodes that only the base has. So only the nodes that differ are read. The file chunks that lose references are the
//! data that the snapshot lacks. Tree nodes do not count as lost, because they change with every timestamp.
//!
//! Small chunks count as the whole chunks that they replace, so that a database does not outnumber the documents beside
//! it. They are lost only as far as no others have taken their place. That tells a database that was
//! encrypted from one that changes everywhere each day. A client splits a chunk only after an edit, so whole chunks
//! that have given way to small ones are not lost either.

use std::collections::BTreeMap;

use probe::Limit;
use protocol::{
    failure::Failure,
    format::{
        node::NodeNeeds,
        split::{self, SplitDepth},
    },
    ids::ChunkId,
    replicated::{Excluded, FileCounts, TreeSize},
};

use crate::damage::{
    missing_chunks::{CHUNKS_PER_LOOKUP, NodeVisitor, check_id_count},
    node_batches::{self, NodeBatch, WalkReach},
};

/// The chunks that a balance tracks before it turns to a sample of them: about 30 MB.
const BALANCE_MAX: usize = 512 << 10;

/// The replaced nodes that are examined for a loss of all their data: about 8 MB.
const REPLACED_NODES_MAX: usize = 128 << 10;
/// The chunks of each that stand for all of them.
const SAMPLE_CHUNKS: usize = 4;

/// The facts of a commit from which a comparison starts.
#[derive(Debug, Clone)]
pub struct MeasuredTree {
    pub roots: Vec<ChunkId>,
    pub files: Option<FileCounts>,
    /// Whether those counts hold after a rotation too.
    pub counts_across_rotations: bool,
    /// The part of its predecessor that the policy has excluded, by the client's word.
    pub excluded: Option<Excluded>,
    /// The effect of a rewrite, if the roots are those of a replacement and the original was measured.
    pub erasure: Option<ErasureSizes>,
}

/// The difference between a measured snapshot and its replacement.
#[derive(Debug, Clone, Copy)]
pub struct ErasureSizes {
    /// The size of the replacement.
    pub remaining: TreeSize,
    /// The part of the original that it lacks.
    pub erased: TreeSize,
}

/// The trees of one client's snapshots in one repository.
#[env::boxed]
pub trait TreeSource: Sync {
    /// The tree of the snapshot with this sequence number. None if it is purged or forgotten, or its commit is lost.
    async fn tree(&self, sequence: u64) -> Result<Option<MeasuredTree>, Failure>;
    /// Looks up these sorted nodes. None if one is missing.
    async fn locate_nodes(&self, nodes: &[ChunkId], reach: WalkReach) -> Result<Option<Vec<NodeBatch>>, Failure>;
    /// Passes the references of these nodes to the callback. Returns false if a node is missing.
    async fn visit_references(&self, batch: NodeBatch, on_node: NodeVisitor<'_>) -> Result<bool, Failure>;
    /// The references of a node, if they are known without a request.
    async fn cached_references(&self, _node: &ChunkId) -> Result<Option<NodeNeeds>, Failure> {
        Ok(None)
    }
    /// The stored lengths of those of these sorted chunks that are known.
    async fn stored_lengths(&self, ids: &[ChunkId]) -> Result<BTreeMap<ChunkId, u32>, Failure>;
}

/// The property by which a chunk of the base is recognized in the other tree.
#[derive(Debug, Clone, Copy)]
pub enum ChunkIdentity {
    /// Its id.
    Id,
    /// Its stored length. A rotation gives the same data another id, but it keeps chunk boundaries and lengths.
    Length,
}

/// The result of a comparison.
#[derive(Debug, Clone, Copy)]
pub struct TreeComparison {
    /// The size of the tree.
    pub size: TreeSize,
    /// The file data of the base that it lacks.
    pub lost: TreeSize,
    /// The further data that it lacks if small chunks cannot take the place of others. A hold must not end because
    /// another database has appeared.
    pub edited: TreeSize,
    /// The tree nodes of the base that it lacks.
    pub lost_nodes: TreeSize,
    /// The file chunks of the base whose ids it lacks. Moved data can count too.
    pub lost_ids: u64,
    /// The lost chunks of those directories and large files that have lost all their data.
    pub wiped: u64,
    /// The file chunks that the base lacks.
    pub gained: u64,
}

/// A node of the base that the other tree lacks.
struct ReplacedNode {
    chunks: u64,
    /// The lowest hashes of its chunks, because a full balance keeps those longest.
    sample: Vec<u64>,
}

impl ReplacedNode {
    fn of(chunks: &[ChunkId]) -> Self {
        let mut hashes: Vec<u64> = chunks.iter().map(hash_of).collect();
        hashes.sort_unstable();
        Self { chunks: chunks.len() as u64, sample: hashes.iter().take(SAMPLE_CHUNKS).copied().collect() }
    }
}

fn hash_of(id: &ChunkId) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| id.0[index]))
}

/// For each chunk, the number of references to it in one tree minus that in another, unless they are equal.
#[derive(Default)]
struct ReferenceDeltas(BTreeMap<ChunkId, i32>);

impl ReferenceDeltas {
    fn add(&mut self, ids: &[ChunkId], references: i32) {
        for id in ids {
            let sum = self.0.remove(id).unwrap_or(0).saturating_add(references);
            if sum != 0 {
                self.0.insert(*id, sum);
            }
        }
    }

    fn ids(&self) -> Vec<ChunkId> {
        self.0.keys().copied().collect()
    }
}

/// The references that file chunks gain or lose over a whole comparison. Data that has moved is lost in one batch and
/// gained in another, so this outlasts the batches. If it grows too large, it keeps a uniform sample of the chunks.
struct ChunkBalance {
    identity: ChunkIdentity,
    capacity: usize,
    /// The references and the length of each chunk, by a hash of its identity.
    chunks: BTreeMap<u64, (i32, u32)>,
    /// The sample has the hashes that begin with this many zero bits.
    sample_bits: u32,
}

impl ChunkBalance {
    fn new(identity: ChunkIdentity, capacity: usize) -> Self {
        Self { identity, capacity, chunks: BTreeMap::new(), sample_bits: 0 }
    }

    /// Adds gained (positive) or lost (negative) references to a chunk. It halves the sample while that is too large.
    fn add(&mut self, id: &ChunkId, length: u32, references: i32) {
        let hash = match self.identity {
            ChunkIdentity::Id => hash_of(id),
            // Multiplying by an odd number spreads the lengths, and keeps different ones apart.
            ChunkIdentity::Length => u64::from(length).wrapping_mul(0x9e37_79b9_7f4a_7c15),
        };
        if hash.leading_zeros() < self.sample_bits {
            return;
        }
        let sum = self.chunks.remove(&hash).map_or(0, |(sum, _)| sum).saturating_add(references);
        if sum != 0 {
            self.chunks.insert(hash, (sum, length));
        }
        while self.chunks.len() > self.capacity {
            self.sample_bits += 1;
            self.chunks.retain(|hash, _| hash.leading_zeros() >= self.sample_bits);
        }
    }

    /// The chunks and bytes that lost references, scaled up from the sample.
    fn lost(&self) -> TreeSize {
        let scale = 2_u64.saturating_pow(self.sample_bits);
        let mut lost = TreeSize::default();
        for (references, length) in self.chunks.values().filter(|(references, _)| *references < 0) {
            let count = u64::from(references.unsigned_abs()).saturating_mul(scale);
            lost.chunks = lost.chunks.saturating_add(count);
            lost.bytes = lost.bytes.saturating_add(count.saturating_mul(u64::from(*length)));
        }
        lost
    }

    /// The number of references that chunks gained, scaled up from the sample.
    fn gained(&self) -> u64 {
        let references = self.chunks.values().filter_map(|(references, _)| u64::try_from(*references).ok());
        references.sum::<u64>().saturating_mul(2_u64.saturating_pow(self.sample_bits))
    }

    /// Whether all chunks of a node's sample are lost. It is false where chunks are matched by their lengths.
    fn is_wiped(&self, node: &ReplacedNode) -> bool {
        let mut sampled = node.sample.iter().filter(|hash| hash.leading_zeros() >= self.sample_bits).peekable();
        let is_lost = |hash: &u64| self.chunks.get(hash).is_some_and(|(references, _)| *references < 0);
        sampled.peek().is_some() && sampled.all(is_lost)
    }
}

/// The sums of a comparison, and the references that wait for a lookup of their lengths.
struct ComparisonTotals {
    nodes: ReferenceDeltas,
    chunks: ReferenceDeltas,
    /// The lists of small chunks and their wrappers, of which only the bytes count.
    split_nodes: ReferenceDeltas,
    small_chunks: ReferenceDeltas,
    size: TreeSize,
    balance: ChunkBalance,
    small_balance: ChunkBalance,
    /// The whole chunks for which the tree's small ones count, minus those of the base.
    split_growth: i64,
    /// The bytes of the tree's small chunks, minus those of the base.
    split_bytes_growth: i64,
    /// The small chunks in the lists that only the base has, and the whole chunks for which they count.
    replaced_small_chunks: (u64, u64),
    lost_nodes: TreeSize,
    lost_ids: u64,
}

impl ComparisonTotals {
    fn pending_count(&self) -> usize {
        self.nodes.0.len() + self.chunks.0.len() + self.split_nodes.0.len() + self.small_chunks.0.len()
    }

    fn add_small_chunks(&mut self, small_chunks: &[ChunkId], depth: SplitDepth, references: i32) {
        let whole_chunks = depth.whole_chunks(small_chunks.len());
        self.split_growth += whole_chunks.cast_signed() * i64::from(references);
        self.small_chunks.add(small_chunks, references);
        if references < 0 {
            self.replaced_small_chunks.0 += small_chunks.len() as u64;
            self.replaced_small_chunks.1 += whole_chunks;
        }
    }

    /// Moves the waiting references into the sums. Returns false if the length of a chunk is unknown.
    async fn resolve_pending(&mut self, trees: &dyn TreeSource) -> Result<bool, Failure> {
        let mut ids = [self.nodes.ids(), self.chunks.ids(), self.split_nodes.ids(), self.small_chunks.ids()].concat();
        ids.sort_unstable();
        ids.dedup();
        let lengths = trees.stored_lengths(&ids).await?;
        if !ids.iter().all(|id| lengths.contains_key(id)) {
            return Ok(false);
        }

        for (nodes, chunks_each) in [(&mut self.nodes, 1), (&mut self.split_nodes, 0)] {
            for (id, references) in std::mem::take(&mut nodes.0) {
                add_references(&mut self.size, references, chunks_each, lengths[&id]);
                add_references(&mut self.lost_nodes, references.min(0).saturating_neg(), chunks_each, lengths[&id]);
            }
        }
        for (id, references) in std::mem::take(&mut self.chunks.0) {
            add_references(&mut self.size, references, 1, lengths[&id]);
            self.lost_ids = self.lost_ids.saturating_add(references.min(0).unsigned_abs().into());
            self.balance.add(&id, lengths[&id], references);
        }
        for (id, references) in std::mem::take(&mut self.small_chunks.0) {
            add_references(&mut self.size, references, 0, lengths[&id]);
            self.split_bytes_growth += i64::from(references) * i64::from(lengths[&id]);
            self.small_balance.add(&id, lengths[&id], references);
        }
        Ok(true)
    }
}

/// Adds gained (positive) or lost (negative) references to something of this length, which counts as `chunks_each`.
fn add_references(size: &mut TreeSize, references: i32, chunks_each: i64, length: u32) {
    size.chunks = size.chunks.saturating_add_signed(i64::from(references) * chunks_each);
    size.bytes = size.bytes.saturating_add_signed(i64::from(references) * i64::from(length));
}

/// Compares the tree below `roots` with the one below `base`, which has `base_size`. None if data of either is missing.
#[env::boxed]
pub async fn compare_trees(
    trees: &dyn TreeSource,
    roots: &[ChunkId],
    base: &[ChunkId],
    base_size: TreeSize,
    identity: ChunkIdentity,
) -> Result<Option<TreeComparison>, Failure> {
    let mut totals = ComparisonTotals {
        nodes: ReferenceDeltas::default(),
        chunks: ReferenceDeltas::default(),
        split_nodes: ReferenceDeltas::default(),
        small_chunks: ReferenceDeltas::default(),
        size: base_size,
        balance: ChunkBalance::new(identity, BALANCE_MAX),
        small_balance: ChunkBalance::new(identity, BALANCE_MAX / 4),
        split_growth: 0,
        split_bytes_growth: 0,
        replaced_small_chunks: (0, 0),
        lost_nodes: TreeSize::default(),
        lost_ids: 0,
    };
    let mut replaced = Vec::new();
    let mut level = ReferenceDeltas::default();
    // The new tree's references count as positive and the base's as negative, so shared subtrees cancel out.
    level.add(roots, 1);
    level.add(base, -1);
    let mut next_depths = BTreeMap::new();
    while !level.0.is_empty() {
        let mut next_level = ReferenceDeltas::default();
        let split_depths: BTreeMap<ChunkId, SplitDepth> = std::mem::take(&mut next_depths);
        for nodes in node_batches::split_into_lookups(&level.ids()) {
            let Some(batches) = trees.locate_nodes(nodes, WalkReach::for_base(base)).await? else { return Ok(None) };
            for mut batch in batches {
                let short_nodes = batch.nodes_up_to(split::WRAPPER_BYTES_MAX);
                let mut add_node = |node: ChunkId, needs: NodeNeeds| {
                    let references = level.0.get(&node).copied().unwrap_or(0);
                    next_level.add(&needs.nodes, references);
                    let split_depth = split_depths.get(&node).copied();
                    if short_nodes.contains(&node) && split::has_wrapper_needs(&needs) {
                        totals.split_nodes.add(&[node], references);
                        next_depths.insert(needs.nodes[0], SplitDepth::below_wrapper(split_depth));
                    } else if let Some(depth) = split_depth {
                        totals.split_nodes.add(&[node], references);
                        totals.add_small_chunks(&needs.chunks, depth, references);
                    } else {
                        totals.chunks.add(&needs.chunks, references);
                        totals.nodes.add(&[node], references);
                        if references < 0 && !needs.chunks.is_empty() && replaced.len() < REPLACED_NODES_MAX {
                            replaced.push(ReplacedNode::of(&needs.chunks));
                        }
                    }
                    check_id_count(level.0.len() + next_level.0.len() + totals.pending_count())
                };
                let is_of_base = |node: &ChunkId| level.0.get(node).is_some_and(|references| *references < 0);
                let base_nodes: Vec<ChunkId> = batch.homes.keys().copied().filter(is_of_base).collect();
                for node in base_nodes {
                    if let Some(needs) = trees.cached_references(&node).await? {
                        batch.homes.remove(&node);
                        add_node(node, needs)?;
                    }
                }
                let is_complete = trees.visit_references(batch, &mut add_node).await?;
                let is_full = totals.pending_count() >= probe::limit(Limit::AttestBatchIds, CHUNKS_PER_LOOKUP);
                if !is_complete || (is_full && !totals.resolve_pending(trees).await?) {
                    return Ok(None);
                }
            }
        }
        level = next_level;
    }
    if !totals.resolve_pending(trees).await? {
        return Ok(None);
    }

    let ComparisonTotals { size, balance, small_balance, split_growth, lost_nodes, lost_ids, .. } = totals;
    let split_lost =
        TreeSize { chunks: split_growth.min(0).unsigned_abs(), bytes: totals.split_bytes_growth.min(0).unsigned_abs() };
    let (small_count, whole_count) = totals.replaced_small_chunks;
    let changed = small_balance.lost();
    let changed = TreeSize { chunks: changed.chunks.saturating_mul(whole_count) / small_count.max(1), ..changed };
    let growth =
        TreeSize { chunks: split_growth.max(0).unsigned_abs(), bytes: totals.split_bytes_growth.max(0).unsigned_abs() };
    let newly_split = balance.lost().at_most(growth);
    let lost = balance.lost().minus(newly_split).plus(split_lost);
    let wiped: u64 = replaced.iter().filter(|node| balance.is_wiped(node)).map(|node| node.chunks).sum();
    Ok(Some(TreeComparison {
        size: TreeSize { chunks: size.chunks.saturating_add_signed(split_growth), ..size },
        lost,
        edited: newly_split.plus(changed.minus(split_lost)),
        lost_nodes,
        lost_ids: lost_ids.saturating_add(split_lost.chunks),
        wiped: wiped.saturating_add(split_lost.chunks).min(lost.chunks),
        gained: balance.gained().saturating_add(growth.chunks),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_balance_estimates_the_loss_and_still_cancels_moved_data() {
        let id = |number: u32| ChunkId(*blake3::hash(&number.to_le_bytes()).as_bytes());
        let mut balance = ChunkBalance::new(ChunkIdentity::Id, 2000);
        for number in 0..20_000 {
            balance.add(&id(number), 10, -1);
        }
        for number in 0..10_000 {
            balance.add(&id(number), 10, 1);
        }
        let lost = balance.lost();
        assert!(balance.sample_bits > 0 && balance.chunks.len() <= 2000);
        assert!((9000..11_000).contains(&lost.chunks) && lost.bytes == 10 * lost.chunks, "{lost:?}");

        for number in 10_000..20_000 {
            balance.add(&id(number), 10, 1);
        }
        assert_eq!(balance.lost(), TreeSize::default());
    }
}
