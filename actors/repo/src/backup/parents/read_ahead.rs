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
use protocol::format::tree::{self, Branch, Names, What};

use crate::{context::Context, decrypt::ChunkDecryptor, error::RepoError};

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
pub struct Window {
    nodes: VecDeque<(Branch, Names)>,
}

impl Window {
    /// Removes this node and the ones before it, which the walk has skipped.
    pub fn take(&mut self, branch: &Branch) -> Option<Names> {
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
enum Cached {
    Unasked,
    Encrypted(Bytes),
    Absent,
}

/// The nodes that the walk will need after its current window.
pub struct ReadAhead {
    context: Context,
    decryptor: ChunkDecryptor,
    next: Window,
    /// The nodes that follow the next window, as far as they are known.
    planned: VecDeque<(Branch, Cached)>,
}

impl ReadAhead {
    /// Starts without a plan; the first node that the walk needs gives one.
    pub fn new(context: Context) -> Result<Self, RepoError> {
        Ok(Self { context, decryptor: ChunkDecryptor::new()?, next: Window::default(), planned: VecDeque::new() })
    }

    /// Returns this node and the window that follows it, if it has been decoded.
    pub fn take(&mut self, branch: &Branch) -> Option<(Names, Window)> {
        let names = self.next.take(branch)?;
        Some((names, std::mem::take(&mut self.next)))
    }

    /// Continues after a node that the walk had to request. A node of another parent leaves the plan as it is.
    pub fn resume_after(&mut self, branch: &Branch, names: &Names) {
        match self.planned.iter().position(|(candidate, _)| candidate == branch) {
            Some(position) => {
                self.next = Window::default();
                self.planned.drain(..=position);
            }
            None if self.planned.is_empty() && self.next.nodes.is_empty() => {}
            None => return,
        }
        self.plan_children(names);
    }

    /// Decodes planned nodes until the next window is full or the cache lacks one.
    pub async fn fill(&mut self) {
        let mut window_bytes: usize = self.next.branches().map(|branch| branch.node.len as usize).sum();
        while window_bytes < WINDOW_BYTES && self.next.nodes.len() < WINDOW_NODES {
            self.ask_cache().await;
            let Some((branch, cached)) = self.planned.pop_front() else { return };
            let Some(names) = self.decode(&branch, &cached) else {
                self.planned.push_front((branch, Cached::Absent));
                return;
            };
            window_bytes += branch.node.len as usize;
            self.plan_children(&names);
            self.next.nodes.push_back((branch, names));
        }
    }

    /// Requests the first planned nodes from the cache, unless that has been done.
    async fn ask_cache(&mut self) {
        let cache = &*self.context.cache;
        let mut requests = Vec::new();
        let mut group_bytes = 0;
        for (branch, cached) in self.planned.iter_mut().take(GROUP_NODES) {
            if group_bytes >= GROUP_BYTES || !matches!(cached, Cached::Unasked) {
                break;
            }
            group_bytes += branch.node.len as usize;
            let id = branch.node.id;
            requests.push(async move { *cached = cache.node(&id.0).await.map_or(Cached::Absent, Cached::Encrypted) });
        }
        join_all(requests).await;
    }

    fn decode(&mut self, branch: &Branch, cached: &Cached) -> Option<Names> {
        let Cached::Encrypted(bytes) = cached else { return None };
        let node = self.decryptor.open_node(&self.context.keys, bytes, &branch.node).ok()?;
        tree::decode(&node, branch).ok()
    }

    /// Puts the nodes directly below a node at the front of the plan.
    fn plan_children(&mut self, names: &Names) {
        let mut plan_first = |branches: &[Branch]| {
            for branch in branches.iter().rev() {
                self.planned.push_front((branch.clone(), Cached::Unasked));
            }
        };
        match names {
            Names::Branches(branches) => plan_first(branches),
            Names::Entries(entries) => {
                for entry in entries.iter().rev() {
                    if let What::Directory { content } = &entry.what {
                        plan_first(content);
                    }
                }
            }
        }
        self.planned.truncate(PLANNED_MAX);
    }
}
