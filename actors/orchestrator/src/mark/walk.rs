//! The second half of a mark: walks the snapshots of one client after the other.
//!
//! A keeper key is a client's key that decrypts the references in its tree nodes, but no names or contents.
//!
//! Invariant: a tree node counts only if its bytes hash to its id. A node that cannot be read makes its snapshots broken,
//! because everything below it would otherwise look unneeded.

use std::collections::BTreeMap;

use control::prune::{ChunkNeed, id_prefix};
use protocol::{
    failure::Failure,
    format::{keys::KeeperKey, node},
    ids::ChunkId,
    limits,
};

use super::{
    ChunkMark, PackSource,
    nodes::{MarkNodeReader, NodeSource},
    partitions::ChunkReference,
};

/// Nodes that are read together, and their bytes. The latter bounds the references that wait in memory.
const NODES_AT_ONCE: usize = 1024;
const NODE_BYTES_AT_ONCE: u64 = 32 << 20;
/// References between nodes that are kept for one client: 64 MB. They serve only for sizes and for naming snapshots.
const EDGES_MAX: usize = 8 << 20;
/// The graphs of finished clients wait for a shared pass until they take this multiple of the mark's memory budget.
const WAITING_BUDGETS_MAX: usize = 2;

/// A snapshot to walk.
#[derive(Debug, Clone)]
pub struct SnapshotRoots {
    /// The root and held nodes of its commit.
    pub nodes: Vec<ChunkId>,
    /// Whether it is not forgotten.
    pub is_kept: bool,
}

/// The result for a snapshot, or for one node with everything below it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WalkResult {
    /// The bytes that it would take without deduplication.
    pub bytes: u64,
    /// Whether a node cannot be read, so that its needs are unknown.
    pub is_broken: bool,
    /// Whether a node or chunk is in no pack.
    pub is_missing_data: bool,
}

impl WalkResult {
    /// The result for something that cannot be read.
    pub const BROKEN: Self = Self { bytes: 0, is_broken: true, is_missing_data: true };

    pub(super) fn add(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.is_broken |= other.is_broken;
        self.is_missing_data |= other.is_missing_data;
    }
}

/// The shape of one client's snapshots. Its nodes are numbered from 0.
#[derive(Default)]
struct NodeGraph {
    node_count: usize,
    /// Parent and child.
    edges: Vec<(u32, u32)>,
    is_truncated: bool,
    /// The top nodes of each snapshot whose commit was read.
    roots: Vec<Option<Vec<u32>>>,
}

impl NodeGraph {
    /// Adds each node's descendants to its own result, and returns the results of the snapshots. Ids are hashes, so the
    /// graph has no cycle.
    fn sum_up(mut self, node_results: &mut [WalkResult]) -> Vec<WalkResult> {
        if self.is_truncated {
            // Some edges were dropped, so damage in any node must count for all of them.
            let mut worst = WalkResult::default();
            for node in node_results.iter() {
                worst.add(WalkResult { bytes: 0, ..*node });
            }
            for node in node_results.iter_mut() {
                node.add(worst);
            }
        }

        self.edges.sort_unstable();
        let edges = &self.edges;
        let mut is_entered = vec![false; node_results.len()];
        let children = |node: u32| {
            let later = &edges[edges.partition_point(|(parent, _)| *parent < node)..];
            later.iter().take_while(move |(parent, _)| *parent == node).map(|(_, child)| *child)
        };

        // A depth-first walk, which sums up each node after its children.
        let mut stack: Vec<(u32, bool)> = (0..node_results.len() as u32).map(|node| (node, false)).collect();
        while let Some((node, are_children_done)) = stack.pop() {
            if are_children_done {
                for child in children(node) {
                    let below = node_results[child as usize];
                    node_results[node as usize].add(below);
                }
            } else if !std::mem::replace(&mut is_entered[node as usize], true) {
                stack.push((node, true));
                stack.extend(children(node).map(|child| (child, false)));
            }
        }

        let sum = |nodes: &[u32]| {
            let mut sum = WalkResult::default();
            for node in nodes {
                sum.add(node_results[*node as usize]);
            }
            sum
        };
        self.roots.iter().map(|nodes| nodes.as_deref().map_or(WalkResult::BROKEN, sum)).collect()
    }
}

/// The nodes of one client that a walk has met. Each client has its own, so that no member can hide another's subtree
/// by naming it first.
#[derive(Default)]
struct ClientNodes {
    numbers: BTreeMap<ChunkId, u32>,
    unread: Vec<ChunkId>,
    graph: NodeGraph,
}

impl ClientNodes {
    /// The number of a node. One that is new will be read.
    fn number_or_queue(&mut self, id: ChunkId) -> Result<u32, Failure> {
        if let Some(number) = self.numbers.get(&id) {
            return Ok(*number);
        }
        if self.graph.node_count >= limits::MARK_NODES_MAX {
            return Err(Failure::invalid(format!(
                "its snapshots have more than {} different directory nodes, which is more than a prune run can hold",
                limits::MARK_NODES_MAX
            )));
        }
        let number = self.graph.node_count as u32;
        self.numbers.insert(id, number);
        self.graph.node_count += 1;
        self.unread.push(id);
        Ok(number)
    }

    /// Queues a child for reading, and records the edge to it unless the graph has reached `EDGES_MAX`.
    fn link(&mut self, parent: u32, child: ChunkId) -> Result<(), Failure> {
        let child = self.number_or_queue(child)?;
        self.graph.is_truncated |= self.graph.edges.len() >= EDGES_MAX;
        if !self.graph.is_truncated {
            self.graph.edges.push((parent, child));
        }
        Ok(())
    }
}

/// A walk in progress. The mark is incomplete until `finish` has returned.
pub struct MarkWalk<'a> {
    mark: &'a ChunkMark,
    /// The results of the first clients.
    client_results: Vec<Vec<WalkResult>>,
    /// The further clients, whose references may still be queued, and the memory that they take.
    waiting_graphs: Vec<NodeGraph>,
    waiting_bytes: usize,
    /// The nodes of the waiting clients and of the current one, each without its descendants.
    node_results: Vec<WalkResult>,
    node_source: NodeSource,
}

impl<'a> MarkWalk<'a> {
    /// Begins the walk of a mark whose tables are loaded.
    pub fn new(mark: &'a ChunkMark) -> Self {
        Self::with_node_source(mark, NodeSource::Storage)
    }

    /// Begins a walk that takes its tree nodes from `node_source`.
    pub fn with_node_source(mark: &'a ChunkMark, node_source: NodeSource) -> Self {
        Self {
            mark,
            client_results: Vec::new(),
            waiting_graphs: Vec::new(),
            waiting_bytes: 0,
            node_results: Vec::new(),
            node_source,
        }
    }

    /// Walks the snapshots of the next client; None stands for an unreadable commit. Returns whether all nodes were read.
    pub async fn walk_client(
        &mut self,
        source: &dyn PackSource,
        keepers: &[KeeperKey],
        trees: &[Option<SnapshotRoots>],
    ) -> Result<bool, Failure> {
        if self.waiting_bytes > WAITING_BUDGETS_MAX * self.mark.memory_bytes {
            self.finish_waiting_clients().await?;
        }

        let client = (self.client_results.len() + self.waiting_graphs.len()) as u32;
        let first = self.node_results.len();
        let mut reader = MarkNodeReader::new(&self.mark.env, source, self.node_source);
        let mut nodes = ClientNodes::default();
        nodes.graph.roots = vec![None; trees.len()];

        // Kept snapshots come first, because a node is read only once.
        for is_kept in [true, false] {
            for (number, tree) in trees.iter().enumerate() {
                if let Some(tree) = tree.as_ref().filter(|tree| tree.is_kept == is_kept) {
                    let roots = tree.nodes.iter().map(|id| nodes.number_or_queue(*id)).collect::<Result<_, _>>()?;
                    nodes.graph.roots[number] = Some(roots);
                }
            }
            while !nodes.unread.is_empty() {
                let need = ChunkNeed { client, is_kept, is_node: false };
                self.read_node_batch(&mut reader, keepers, &mut nodes, first, need).await?;
            }
        }

        self.waiting_bytes += size_of_val(&self.node_results[first..]) + size_of_val(&nodes.graph.edges[..]);
        self.waiting_graphs.push(nodes.graph);
        Ok(self.node_results[first..].iter().all(|node| !node.is_broken))
    }

    /// Reads some unread nodes, and queues their references. The client's results begin at `first` in
    /// `self.node_results`.
    async fn read_node_batch(
        &mut self,
        reader: &mut MarkNodeReader<'_>,
        keepers: &[KeeperKey],
        nodes: &mut ClientNodes,
        first: usize,
        need: ChunkNeed,
    ) -> Result<(), Failure> {
        // A node counts as broken until it has been read.
        self.node_results.resize(first + nodes.graph.node_count, WalkResult::BROKEN);
        let batch = nodes.unread.split_off(nodes.unread.len().saturating_sub(NODES_AT_ONCE));
        let mut wanted = self.mark.homes(batch).await?;
        let mut bytes = 0;
        wanted.retain(|id, homes| {
            let fits = bytes < NODE_BYTES_AT_ONCE;
            bytes += homes.iter().map(|home| u64::from(home.len)).max().unwrap_or(0);
            if !fits {
                nodes.unread.push(*id);
            }
            fits
        });

        let node_results = &mut self.node_results;
        let mut references = Vec::new();
        let mut add_node = |id: &ChunkId, encrypted: &[u8]| {
            // A node that no keeper key opens stays broken.
            let needs = keepers.iter().find_map(|keeper| node::decrypt_needs(keeper, encrypted).ok());
            let Some((needs, number)) = needs.zip(nodes.numbers.get(id).copied()) else { return Ok(()) };
            let node = first as u32 + number;
            node_results[node as usize] = WalkResult::default();
            references.push(ChunkReference { prefix: id_prefix(id), node, need: ChunkNeed { is_node: true, ..need } });
            references.extend(needs.chunks.iter().map(|chunk| ChunkReference { prefix: id_prefix(chunk), node, need }));
            needs.nodes.into_iter().try_for_each(|child| nodes.link(number, child))
        };
        reader.read(wanted, &mut add_node).await?;

        let is_join_due = self.mark.run_blocking(move |partitions| partitions.queue_references(&references)).await?;
        if is_join_due {
            self.join_references().await?;
        }
        Ok(())
    }

    /// Records all queued references in the mark.
    async fn join_references(&mut self) -> Result<(), Failure> {
        let node_results = std::mem::take(&mut self.node_results);
        self.node_results = self
            .mark
            .for_each_partition(node_results, |partitions, number, node_results| {
                partitions.join_references(number, node_results)
            })
            .await?;
        Ok(())
    }

    /// Completes the results of the waiting clients.
    async fn finish_waiting_clients(&mut self) -> Result<(), Failure> {
        self.join_references().await?;
        let waiting = std::mem::take(&mut self.waiting_graphs);
        let mut node_results = std::mem::take(&mut self.node_results);
        let results = self.mark.run_blocking(move |_| {
            let mut results = Vec::new();
            let mut first = 0;
            for graph in waiting {
                let end = first + graph.node_count;
                results.push(graph.sum_up(&mut node_results[first..end]));
                first = end;
            }
            results
        });
        self.client_results.extend(results.await);
        self.waiting_bytes = 0;
        Ok(())
    }

    /// Completes the mark, and returns the result for each snapshot of each client.
    pub async fn finish(mut self) -> Result<Vec<Vec<WalkResult>>, Failure> {
        self.finish_waiting_clients().await?;
        Ok(self.client_results)
    }
}
