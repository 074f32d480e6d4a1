//! Decodes the parent snapshot's directories ahead of the walk, so that the walk need not stop at each one.
//!
//! The walk needs the nodes in depth-first order, and skips those of deleted directories. While it consumes one window
//! of decoded nodes, the reader fills the next.
//!
//! Invariant: only the cache is read. A node that is absent or damaged there is left to the walk's own request, so
//! reading ahead costs no storage request and reports no damage.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::future::join_all;
use protocol::format::tree::{self, Branch, EntryContent, Names};

use crate::{context::RepoContext, decrypt::ChunkDecryptor, error::RepoError};

/// The encoded bytes at which a window is full. Decoded entries take several times as much memory.
const WINDOW_BYTES: usize = 512 << 10;
/// The nodes at which a window is full, which bounds the search in it.
const WINDOW_NODES: usize = 256;
/// The most nodes that are requested from the cache at one time. Each request takes a thread.
const GROUP_NODES: usize = 8;
/// The encoded bytes at which such a group ends. One group may wait at each level of the tree.
const GROUP_BYTES: usize = 128 << 10;
/// The most nodes that are planned, about 2 MiB. The walk requests the others itself.
const PLANNED_MAX: usize = 16 << 10;

/// Decoded nodes, in the order of the walk.
#[derive(Default)]
pub struct DecodedNodes {
    nodes: VecDeque<(Branch, Names)>,
}

impl DecodedNodes {
    /// Removes this node and the ones before it, which the walk has skipped.
    pub fn skip_to_and_take(&mut self, branch: &Branch) -> Option<Names> {
        let skipped_count = self.nodes.iter().position(|(candidate, _)| candidate == branch)?;
        self.nodes.drain(..skipped_count);
        self.nodes.pop_front().map(|(_, names)| names)
    }

    /// The branches of its nodes.
    pub fn branches(&self) -> impl Iterator<Item = &Branch> {
        self.nodes.iter().map(|(branch, _)| branch)
    }
}

/// The cache's answer for a planned node.
enum CacheAnswer {
    NotRequested,
    Encrypted(Bytes),
    Absent,
}

/// The nodes that the walk will need after its current window.
pub struct ParentReadAhead {
    context: RepoContext,
    decryptor: ChunkDecryptor,
    next_window: DecodedNodes,
    /// The nodes that follow the next window, as far as they are known.
    planned_nodes: VecDeque<(Branch, CacheAnswer)>,
}

impl ParentReadAhead {
    /// Starts without a plan; the first node that the walk needs gives one.
    pub fn new(context: RepoContext) -> Result<Self, RepoError> {
        Ok(Self {
            context,
            decryptor: ChunkDecryptor::new()?,
            next_window: DecodedNodes::default(),
            planned_nodes: VecDeque::new(),
        })
    }

    /// Returns this node and the window that follows it, if it has been decoded.
    pub fn take_node_and_window(&mut self, branch: &Branch) -> Option<(Names, DecodedNodes)> {
        let names = self.next_window.skip_to_and_take(branch)?;
        Some((names, std::mem::take(&mut self.next_window)))
    }

    /// Moves the read-ahead to just after a tree node that the walk had to request itself, and plans that node's
    /// children.
    pub fn resume_after(&mut self, branch: &Branch, names: &Names) {
        match self.planned_nodes.iter().position(|(candidate, _)| candidate == branch) {
            Some(position) => {
                self.next_window = DecodedNodes::default();
                self.planned_nodes.drain(..=position);
            }
            // There is no plan, so this node starts one.
            None if self.planned_nodes.is_empty() && self.next_window.nodes.is_empty() => {}
            // The node belongs to another parent snapshot, so the plan stays as it is.
            None => return,
        }
        self.plan_children(names);
    }

    /// Decodes planned nodes until the next window is full or the cache lacks one.
    pub async fn fill_next_window(&mut self) {
        let mut window_bytes: usize = self.next_window.branches().map(|branch| branch.node.len as usize).sum();
        while window_bytes < WINDOW_BYTES && self.next_window.nodes.len() < WINDOW_NODES {
            self.request_from_cache().await;
            let Some((branch, cached)) = self.planned_nodes.pop_front() else { return };
            let Some(names) = self.decode(&branch, &cached) else {
                // The walk will request this node itself, and `resume_after` then continues from it.
                self.planned_nodes.push_front((branch, CacheAnswer::Absent));
                return;
            };
            window_bytes += branch.node.len as usize;
            self.plan_children(&names);
            self.next_window.nodes.push_back((branch, names));
        }
    }

    /// Requests the first planned nodes from the cache, unless that has been done.
    async fn request_from_cache(&mut self) {
        let cache = &*self.context.cache;
        let mut requests = Vec::new();
        let mut group_bytes = 0;
        for (branch, cached) in self.planned_nodes.iter_mut().take(GROUP_NODES) {
            if group_bytes >= GROUP_BYTES || !matches!(cached, CacheAnswer::NotRequested) {
                break;
            }
            group_bytes += branch.node.len as usize;
            let id = branch.node.id;
            requests.push(async move {
                *cached = cache.node(&id.0).await.map_or(CacheAnswer::Absent, CacheAnswer::Encrypted)
            });
        }
        join_all(requests).await;
    }

    /// Decodes one node that is outside the plan, if the cache has it intact.
    pub async fn read_from_cache(&mut self, branch: &Branch) -> Option<Names> {
        let encrypted = self.context.cache.node(&branch.node.id.0).await?;
        self.decode(branch, &CacheAnswer::Encrypted(encrypted))
    }

    fn decode(&mut self, branch: &Branch, cached: &CacheAnswer) -> Option<Names> {
        let CacheAnswer::Encrypted(bytes) = cached else { return None };
        let node = self.decryptor.decrypt_node(&self.context.keys, bytes, &branch.node).ok()?;
        tree::decode(&node, branch).ok()
    }

    /// Puts the nodes directly below a node at the front of the plan.
    fn plan_children(&mut self, names: &Names) {
        let mut plan_first = |branches: &[Branch]| {
            for branch in branches.iter().rev() {
                self.planned_nodes.push_front((branch.clone(), CacheAnswer::NotRequested));
            }
        };
        match names {
            Names::Branches(branches) => plan_first(branches),
            Names::Entries(entries) => {
                for entry in entries.iter().rev() {
                    if let EntryContent::Directory { content } = &entry.what {
                        plan_first(content);
                    }
                }
            }
        }
        self.planned_nodes.truncate(PLANNED_MAX);
    }
}
