//! Predicts the tree nodes that a reader will need, so that their packs can be downloaded together.
//!
//! The prediction is a depth-first walk of everything below the nodes that were read. Its reach grows with the number
//! of those, so a reader that lists one directory downloads little more, and one that walks a snapshot rarely waits.

use std::collections::{BTreeSet, VecDeque};

use probe::Limit;
use protocol::ids::ChunkId;

use super::tree_packs::short_id;

/// The nodes that are read ahead for each one that the reader has used, and at most at one time.
const READ_AHEAD_PER_NODE: usize = 32;
const READ_AHEAD_MAX: usize = 8 << 10;
/// The nodes that wait, in 2 MiB. The most distant ones are dropped, and are downloaded when they are needed.
const PENDING_MAX: usize = 64 << 10;
/// The nodes that are remembered as visited, in about 8 MB. Beyond that, some are visited again.
const VISITED_MAX: usize = 512 << 10;

/// The nodes that are referenced and have not been visited.
#[derive(Default)]
pub(super) struct ReadAheadFrontier {
    /// The next one is last.
    pending: VecDeque<ChunkId>,
    visited: BTreeSet<u64>,
    nodes_used: usize,
}

impl ReadAheadFrontier {
    /// Records a node that the reader has used.
    pub fn record_use(&mut self, id: &ChunkId, children: &[ChunkId]) {
        self.nodes_used += 1;
        self.visit(id, children);
    }

    /// Marks a node as visited, and queues its children to be read ahead next, unless it has been visited before.
    pub fn visit(&mut self, id: &ChunkId, children: &[ChunkId]) {
        if self.visited.len() >= probe::limit(Limit::RememberedNodes, VISITED_MAX) {
            self.visited.clear();
        }
        if self.pending.back() == Some(id) {
            self.pending.pop_back();
        }
        if self.visited.insert(short_id(id)) {
            self.pending.extend(children.iter().rev());
            let excess = self.pending.len().saturating_sub(probe::limit(Limit::RememberedNodes, PENDING_MAX));
            // The front holds the nodes that the walk reaches last. They are downloaded when they are needed.
            self.pending.drain(..excess);
        }
    }

    /// The number of nodes to read ahead when the reader has to wait for one.
    pub fn read_ahead_count(&self) -> usize {
        self.nodes_used.saturating_mul(READ_AHEAD_PER_NODE).min(READ_AHEAD_MAX)
    }

    /// Removes up to `count` nodes, in the order of the walk.
    pub fn take_next(&mut self, count: usize) -> Vec<ChunkId> {
        let next = std::iter::from_fn(|| self.pending.pop_back());
        next.filter(|id| !self.visited.contains(&short_id(id))).take(count).collect()
    }
}
