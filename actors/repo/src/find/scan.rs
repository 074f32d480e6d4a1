//! Decrypts tree nodes and matches their names, on all cores.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use protocol::{
    codec::blob::Blob,
    format::tree::{self, Branch, Entry, EntryContent, Names},
};

use crate::{context::RepoContext, decrypt::ChunkDecryptor, error::RepoError, keys::RepoKeys, paths, spelling};

/// The number of nodes in one task, which is enough to be worth a switch of threads.
const NODES_PER_TASK: usize = 32;

/// Whether an entry with this absolute path is a match.
pub(crate) type EntryPredicate = Box<dyn Fn(&[u8], &Entry) -> bool + Send + Sync>;

/// The names that a search looks for.
pub(super) struct NameQuery {
    /// `None` if the only match is the path that `start_path` names.
    pub predicate: Option<EntryPredicate>,
    /// The names that lead to the part of the tree that is searched.
    pub start_path: Vec<Blob>,
}

/// A tree node that is still to be searched.
#[derive(Clone)]
pub(super) struct PendingSearchNode {
    /// The path of its directory, with a trailing slash.
    pub directory: Vec<u8>,
    /// The number of names in that path.
    pub depth: usize,
    pub branch: Branch,
}

impl PendingSearchNode {
    /// The key under which the node's result is remembered. It includes the path, because the same node has other
    /// matches after its directory is renamed.
    pub fn memo_key(&self) -> [u8; 32] {
        *blake3::keyed_hash(&self.branch.node.id.0, &self.directory).as_bytes()
    }
}

/// The matches in one node, and the nodes below it.
#[derive(Default)]
pub(super) struct ScannedNode {
    pub matches: Vec<Entry>,
    pub children: Vec<PendingSearchNode>,
}

/// A node with its stored bytes, if they were found.
type FetchedNode = (PendingSearchNode, Option<Bytes>);

impl NameQuery {
    /// Verifies and scans nodes. The result is `None` for a node whose bytes are absent or damaged.
    pub async fn scan_all(
        self: &Arc<Self>,
        context: &RepoContext,
        nodes: Vec<FetchedNode>,
    ) -> Result<Vec<Option<ScannedNode>>, RepoError> {
        let mut tasks = Vec::new();
        for group in nodes.chunks(NODES_PER_TASK) {
            let query = self.clone();
            let keys = context.keys.clone();
            let group = group.to_vec();
            tasks.push(context.run_blocking(move || query.decrypt_and_scan(&keys, &group)));
        }
        let mut scanned = Vec::new();
        for group in join_all(tasks).await {
            scanned.extend(group?);
        }
        Ok(scanned)
    }

    fn decrypt_and_scan(&self, keys: &RepoKeys, nodes: &[FetchedNode]) -> Result<Vec<Option<ScannedNode>>, RepoError> {
        let mut decryptor = ChunkDecryptor::new()?;
        let scan = |(node, stored): &FetchedNode| {
            let decrypted = decryptor.decrypt_node(keys, stored.as_deref()?, &node.branch.node).ok()?;
            Some(self.scan_node(node, tree::decode(&decrypted, &node.branch).ok()?))
        };
        Ok(nodes.iter().map(scan).collect())
    }

    /// Finds the matches among the names of one node, and the nodes to search below it.
    pub fn scan_node(&self, node: &PendingSearchNode, names: Names) -> ScannedNode {
        let mut scanned = ScannedNode::default();
        let entries = match names {
            Names::Entries(entries) => self.keep_on_start_path(node.depth, entries),
            Names::Branches(branches) => {
                return ScannedNode {
                    children: self.branches_to_search(&node.directory, node.depth, &branches),
                    ..scanned
                };
            }
        };
        let mut path = node.directory.clone();
        let is_within_start_path = node.depth + 1 >= self.start_path.len();
        for entry in entries {
            path.truncate(node.directory.len());
            path.extend_from_slice(&entry.name.0);
            // Without a predicate, the start path is the only match, so nothing below it is searched.
            if let EntryContent::Directory { content } = &entry.what
                && (self.predicate.is_some() || !is_within_start_path)
            {
                scanned.children.extend(self.branches_to_search(
                    &[&path[..], &b"/"[..]].concat(),
                    node.depth + 1,
                    content,
                ));
            }
            if is_within_start_path && self.predicate.as_ref().is_none_or(|is_match| is_match(&path, &entry)) {
                scanned.matches.push(entry);
            }
        }
        scanned
    }

    /// A start path that begins with a Windows drive may be typed in any case.
    fn ignores_case(&self) -> bool {
        self.start_path.first().is_some_and(|name| paths::drive_directory(&name.0).is_some())
    }

    /// Drops the entries that lead away from the start path. The exact spelling is preferred.
    fn keep_on_start_path(&self, depth: usize, mut entries: Vec<Entry>) -> Vec<Entry> {
        if let Some(name) = self.start_path.get(depth) {
            let other_forms: Vec<Blob> = spelling::other_forms(name).collect();
            let any_case = self.ignores_case() && entries.iter().all(|entry| entry.name != *name);
            entries.retain(|entry| {
                entry.name == *name
                    || other_forms.contains(&entry.name)
                    || (any_case && spelling::eq_ignoring_case(&entry.name.0, &name.0))
            });
        }
        entries
    }

    /// The branches of a directory to search. On the start path, only the one that can hold the next name is needed.
    pub fn branches_to_search(&self, directory: &[u8], depth: usize, branches: &[Branch]) -> Vec<PendingSearchNode> {
        let needed = match self.start_path.get(depth) {
            // Branches are sorted by exact name, so another spelling may be in any of them.
            Some(name) if !self.ignores_case() && name.0.is_ascii() => {
                let end = branches.partition_point(|branch| branch.first <= *name);
                &branches[end.saturating_sub(1)..end]
            }
            _ => branches,
        };
        needed
            .iter()
            .map(|branch| PendingSearchNode { directory: directory.to_vec(), depth, branch: branch.clone() })
            .collect()
    }
}
