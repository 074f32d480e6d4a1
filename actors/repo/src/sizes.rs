//! Measures directories. Snapshots store no totals, so this reads the tree nodes below them.
//!
//! The total below each node is remembered. A subdirectory, or one that several snapshots share, is then read once, and
//! a measurement that was dropped resumes where it was.

use std::{cmp::Reverse, collections::BTreeMap};

use protocol::{
    format::tree::{self, Branch, Entry, EntryContent, Names},
    ids::ChunkId,
    limits,
};

use crate::{
    decrypt::ChunkDecryptor,
    error::{RepoError, RepoErrorKind},
    view::SnapshotView,
};

/// The number of tree nodes whose total is remembered, in about 80 MB.
const NODES_REMEMBERED_MAX: usize = 1_000_000;
/// The nodes in one batch, and their plaintext.
const BATCH_NODES_MAX: usize = 1024;
const BATCH_BYTES_MAX: u64 = 8 << 20;
/// The parent of the measured directory's own nodes. The frames are numbered from 1.
const TOP_FRAME: u64 = 0;

/// The regular files at and below an entry. A file counts with its full length at each of its names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DirectorySize {
    /// Their number.
    pub files: u64,
    /// Their total length.
    pub bytes: u64,
}

impl DirectorySize {
    fn add(&mut self, other: Self) {
        self.files = self.files.saturating_add(other.files);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// Measures the directories of one client's snapshots.
pub struct DirectorySizer {
    size_by_node: BTreeMap<ChunkId, DirectorySize>,
    /// The plaintext of tree nodes that may still be read.
    budget_bytes: u64,
}

/// A node that has yet to be read.
struct UnmeasuredNode {
    parent_frame: u64,
    depth: usize,
    branch: Branch,
}

/// A node whose descendants are being read.
struct SizeFrame {
    id: ChunkId,
    parent_frame: u64,
    unfinished_children: usize,
    size: DirectorySize,
}

/// One measurement in progress.
#[derive(Default)]
struct SizeMeasurement {
    /// The next node is the last.
    pending: Vec<UnmeasuredNode>,
    frames: BTreeMap<u64, SizeFrame>,
    frames_made: u64,
    total: DirectorySize,
}

impl Default for DirectorySizer {
    fn default() -> Self {
        Self::with_budget(u64::MAX)
    }
}

impl DirectorySizer {
    /// Gives up on further directories once it has read this many bytes of tree nodes.
    pub fn with_budget(budget_bytes: u64) -> Self {
        Self { size_by_node: BTreeMap::new(), budget_bytes }
    }

    /// Whether it has given up.
    pub fn is_exhausted(&self) -> bool {
        self.budget_bytes == 0
    }

    /// The size of a directory. It is `None` for other entries, for a damaged directory, and beyond the budget.
    pub async fn size_of_directory(
        &mut self,
        view: &SnapshotView,
        entry: &Entry,
    ) -> Result<Option<DirectorySize>, RepoError> {
        let EntryContent::Directory { content } = &entry.what else { return Ok(None) };
        match self.measure(view, content).await {
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => Ok(None),
            measured => measured,
        }
    }

    /// Adds up the files below a directory, reading its nodes in batches. `None` if the budget runs out first.
    #[env::boxed]
    async fn measure(&mut self, view: &SnapshotView, directory: &[Branch]) -> Result<Option<DirectorySize>, RepoError> {
        let mut measurement = SizeMeasurement::default();
        let top_nodes = directory.iter().rev().map(|branch| UnmeasuredNode {
            parent_frame: TOP_FRAME,
            depth: 0,
            branch: branch.clone(),
        });
        measurement.pending.extend(top_nodes);
        loop {
            let batch = self.next_batch(&mut measurement);
            if batch.is_empty() {
                return Ok(Some(measurement.total));
            }
            if self.is_exhausted() {
                return Ok(None);
            }

            let ids: Vec<ChunkId> = batch.iter().map(|node| node.branch.node.id).collect();
            let stored = view.trees.fetch_all(&ids).await?;
            let mut decryptor = ChunkDecryptor::new()?;
            let pending_before = measurement.pending.len();
            for (node, stored) in batch.into_iter().zip(stored) {
                if node.depth > limits::TREE_DEPTH_MAX {
                    return Err(RepoError::corrupt("directories are nested deeper than the format allows"));
                }
                let branch = &node.branch;
                let decrypted = stored
                    .and_then(|encrypted| decryptor.decrypt_node(&view.context.keys, &encrypted, &branch.node).ok());
                let names = match decrypted.and_then(|decrypted| tree::decode(&decrypted, branch).ok()) {
                    Some(names) => names,
                    // The batch did not bring this node intact. A single read tries its other copies.
                    None => view.trees.node_names(branch).await?,
                };
                self.budget_bytes = self.budget_bytes.saturating_sub(branch.node.len.into());
                self.add_node(&mut measurement, &node, names);
            }
            // `pending` is a stack. Reversing reads the new nodes in the order in which a backup wrote them.
            measurement.pending[pending_before..].reverse();
            // Cached nodes are read without waiting, so the caller's timeout could not fire unless the task yields.
            tokio::task::yield_now().await;
        }
    }

    /// Takes the next nodes that have to be read, and adds those whose total is known.
    fn next_batch(&mut self, measurement: &mut SizeMeasurement) -> Vec<UnmeasuredNode> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_NODES_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some(node) = measurement.pending.pop()
        {
            if let Some(size) = self.size_by_node.get(&node.branch.node.id).copied() {
                self.finish_child(measurement, node.parent_frame, size);
            } else {
                bytes += u64::from(node.branch.node.len);
                batch.push(node);
            }
        }
        batch
    }

    /// Adds up the files of one node, and queues the nodes below it.
    fn add_node(&mut self, measurement: &mut SizeMeasurement, node: &UnmeasuredNode, names: Names) {
        let mut size = DirectorySize::default();
        let mut children = Vec::new();
        // Branches belong to the same directory, so only entries lead one level down.
        let depth = node.depth + usize::from(matches!(names, Names::Entries(_)));
        match names {
            Names::Branches(branches) => children = branches,
            Names::Entries(entries) => {
                for entry in entries {
                    match entry.what {
                        EntryContent::File { len, .. } => size.add(DirectorySize { files: 1, bytes: len }),
                        EntryContent::Directory { content } => children.extend(content),
                        _ => {}
                    }
                }
            }
        }

        let id = node.branch.node.id;
        if children.is_empty() {
            self.remember(id, size);
            return self.finish_child(measurement, node.parent_frame, size);
        }
        // A frame collects the children's sizes until `finish_child` has seen the last of them.
        measurement.frames_made += 1;
        let frame_number = measurement.frames_made;
        measurement.frames.insert(
            frame_number,
            SizeFrame { id, parent_frame: node.parent_frame, unfinished_children: children.len(), size },
        );
        measurement.pending.extend(children.into_iter().map(|branch| UnmeasuredNode {
            parent_frame: frame_number,
            depth,
            branch,
        }));
    }

    /// Adds a node's total to its parent, and finishes each ancestor that waited only for this node.
    fn finish_child(&mut self, measurement: &mut SizeMeasurement, mut parent: u64, mut size: DirectorySize) {
        while let Some(mut frame) = measurement.frames.remove(&parent) {
            frame.size.add(size);
            frame.unfinished_children -= 1;
            if frame.unfinished_children > 0 {
                measurement.frames.insert(parent, frame);
                return;
            }
            self.remember(frame.id, frame.size);
            parent = frame.parent_frame;
            size = frame.size;
        }
        measurement.total.add(size);
    }

    fn remember(&mut self, id: ChunkId, size: DirectorySize) {
        if self.size_by_node.len() >= NODES_REMEMBERED_MAX {
            self.size_by_node.clear();
        }
        self.size_by_node.insert(id, size);
    }
}

/// Keeps the largest of any number of items. Equal ones stay in the order in which they came.
pub struct LargestItems<T> {
    kept: BTreeMap<(Reverse<u64>, u64), T>,
    limit: usize,
    offered_count: u64,
}

impl<T> LargestItems<T> {
    /// Keeps up to `limit` items.
    pub fn new(limit: usize) -> Self {
        Self { kept: BTreeMap::new(), limit, offered_count: 0 }
    }

    /// Adds an item, and drops the smallest if there are too many.
    pub fn offer(&mut self, bytes: u64, item: T) {
        self.offered_count += 1;
        self.kept.insert((Reverse(bytes), self.offered_count), item);
        if self.kept.len() > self.limit {
            self.kept.pop_last();
        }
    }

    /// The number of items that were dropped.
    pub fn dropped_count(&self) -> u64 {
        self.offered_count - self.kept.len() as u64
    }

    /// The items, largest first.
    pub fn into_sorted(self) -> Vec<T> {
        self.kept.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_items_are_kept_and_ties_keep_their_order() {
        let mut largest = LargestItems::new(3);
        for (bytes, name) in [(1, "a"), (5, "b"), (9, "c"), (5, "d"), (5, "e")] {
            largest.offer(bytes, name);
        }
        assert_eq!(largest.dropped_count(), 2);
        assert_eq!(largest.into_sorted(), ["c", "b", "d"]);
    }
}
