//! Builds the tree nodes of rewritten snapshots, and keeps them until they are uploaded.
//!
//! Invariant: a node is rewritten once for all snapshots of a batch, and only if a removed path leads through it. The
//! cost therefore depends neither on the size of a directory nor on the number of snapshots that share it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use probe::Limit;
use protocol::{
    codec::{self, blob::Blob},
    format::{
        chunk::ChunkRef,
        list::ListBuilder,
        manifest::Omissions,
        node::Node,
        tree::{Branch, Directory, Entry, EntryContent, Names, NodeBuilder},
    },
    ids::{ChunkId, Hash},
    limits,
};

use crate::{encrypt::ChunkEncryptor, error::RepoError, keys::RepoKeys, view::trees::TreeReader};

/// The components of paths below a directory, in ascending order. No path is empty, and none lies below another.
pub(super) type RemovedPaths = Vec<Vec<Blob>>;

/// The effect of removed paths on one name of their directory.
pub(super) enum RemovalEffect {
    Kept,
    Removed,
    /// These paths are removed below it.
    Edited(RemovedPaths),
}

impl RemovalEffect {
    pub fn of(name: &Blob, paths: &[Vec<Blob>]) -> Self {
        let start = paths.partition_point(|path| path[0] < *name);
        let through_name = paths[start..].iter().take_while(|path| path[0] == *name);
        let below: RemovedPaths = through_name.map(|path| path[1..].to_vec()).collect();
        if below.is_empty() {
            Self::Kept
        } else if below.iter().any(Vec::is_empty) {
            Self::Removed
        } else {
            Self::Edited(below)
        }
    }
}

/// Records the names that are removed from a directory as omitted, so that `restore --delete` spares them.
pub(super) fn record_omitted_names(directory: &mut Entry, paths: &[Vec<Blob>]) {
    // A longer path is recorded by the subdirectory in which it ends.
    let removed = paths.iter().filter(|path| path.len() == 1);
    let added: Vec<[u8; 8]> = removed.map(|path| Omissions::digest(&path[0].0)).collect();
    if added.is_empty() {
        return;
    }
    let mut digests = match directory.more.read::<Omissions>("omissions", Omissions::TAG) {
        Ok(None) => Vec::new(),
        Ok(Some(Omissions::Names(digests))) => digests,
        // Readers already assume that any name may be missing.
        Ok(Some(Omissions::Unknown)) | Err(_) => return,
    };
    digests.extend(added);
    let omissions = if digests.len() <= Omissions::NAMES_MAX { Omissions::Names(digests) } else { Omissions::Unknown };
    directory.more.set(Omissions::TAG, &omissions);
}

struct NewNode {
    encrypted: Vec<u8>,
    children: Vec<ChunkId>,
}

/// The new nodes of a batch of snapshots.
pub(super) struct NewTrees {
    keys: Arc<RepoKeys>,
    encryptor: ChunkEncryptor,
    nodes: BTreeMap<ChunkId, NewNode>,
    bytes: usize,
    /// The branches that replace a node from which the paths with this digest were removed.
    rewritten_nodes: BTreeMap<(ChunkId, Hash), Vec<Branch>>,
}

impl NewTrees {
    pub fn new(keys: Arc<RepoKeys>) -> Result<Self, RepoError> {
        let encryptor = ChunkEncryptor::new(keys.domain.codec)?;
        Ok(Self { keys, encryptor, nodes: BTreeMap::new(), bytes: 0, rewritten_nodes: BTreeMap::new() })
    }

    /// Whether the nodes fill a pack.
    pub fn is_full(&self) -> bool {
        self.bytes >= probe::limit(Limit::TreePackBytes, limits::TREE_PACK_BYTES_TARGET)
    }

    pub fn clear(&mut self) {
        self.nodes.clear();
        self.rewritten_nodes.clear();
        self.bytes = 0;
    }

    /// The ids and the encrypted bytes of all nodes.
    pub fn encrypted_nodes(&self) -> Vec<(ChunkId, &[u8])> {
        self.nodes.iter().map(|(id, node)| (*id, &node.encrypted[..])).collect()
    }

    /// The new nodes that a directory needs.
    pub fn needed_by(&self, directory: &[Branch]) -> Vec<ChunkId> {
        let mut needed = BTreeSet::new();
        let mut pending: Vec<ChunkId> = directory.iter().map(|branch| branch.node.id).collect();
        while let Some(id) = pending.pop() {
            if let Some(node) = self.nodes.get(&id)
                && needed.insert(id)
            {
                pending.extend(&node.children);
            }
        }
        needed.into_iter().collect()
    }

    /// A directory's entry without these paths, all of which it has.
    pub async fn remove_paths(
        &mut self,
        trees: &TreeReader,
        mut entry: Entry,
        paths: RemovedPaths,
    ) -> Result<Entry, RepoError> {
        record_omitted_names(&mut entry, &paths);
        if let EntryContent::Directory { content } = &mut entry.what {
            *content = self.edit_branches(trees, std::mem::take(content), paths).await?;
        }
        Ok(entry)
    }

    /// Removes the paths from a list of branches. Only the nodes that a path leads through are rewritten.
    fn edit_branches<'a>(
        &'a mut self,
        trees: &'a TreeReader,
        branches: Vec<Branch>,
        paths: RemovedPaths,
    ) -> BoxFuture<'a, Result<Directory, RepoError>> {
        let edit = async move {
            let mut list = ListBuilder::default();
            for index in 0..branches.len() {
                let paths_in_node = items_within_node(&branches, index, &paths, |path| &path[0]).to_vec();
                let branch = branches[index].clone();
                let edited = if paths_in_node.is_empty() {
                    vec![branch]
                } else {
                    self.edit_node(trees, branch, paths_in_node).await?
                };
                for branch in edited {
                    list.push(branch, &mut |node| Ok::<_, RepoError>(self.encrypt_and_add(node)))?;
                }
            }
            list.finish(&mut |node| Ok::<_, RepoError>(self.encrypt_and_add(node)))
        };
        edit.boxed()
    }

    /// Returns the branches that replace one node once the paths are removed from it. The result is cached, because the
    /// snapshots of a batch share most nodes.
    async fn edit_node(
        &mut self,
        trees: &TreeReader,
        branch: Branch,
        paths: RemovedPaths,
    ) -> Result<Vec<Branch>, RepoError> {
        let key = (branch.node.id, Hash::of(&codec::encode(&paths)));
        if let Some(rewritten) = self.rewritten_nodes.get(&key) {
            return Ok(rewritten.clone());
        }
        let edited = match trees.node_names_no_read_ahead(&branch).await? {
            Names::Branches(branches) => self.edit_branches(trees, branches, paths).await?,
            Names::Entries(entries) => self.edit_entries(trees, entries, paths).await?,
        };
        self.rewritten_nodes.insert(key, edited.clone());
        Ok(edited)
    }

    /// Removes the paths from the entries of a leaf node, and returns the branches of the new nodes that hold the rest.
    async fn edit_entries(
        &mut self,
        trees: &TreeReader,
        entries: Vec<Entry>,
        paths: RemovedPaths,
    ) -> Result<Vec<Branch>, RepoError> {
        let mut builder = NodeBuilder::default();
        let mut nodes = Vec::new();
        for entry in entries {
            let entry = match RemovalEffect::of(&entry.name, &paths) {
                RemovalEffect::Kept => entry,
                RemovalEffect::Removed => continue,
                RemovalEffect::Edited(below) => self.remove_paths(trees, entry, below).await?,
            };
            nodes.extend(builder.push(entry));
        }
        nodes.extend(builder.finish());
        Ok(nodes.into_iter().map(|(first, node)| Branch { first, node: self.encrypt_and_add(node) }).collect())
    }

    /// Encrypts a node and adds it to the batch.
    fn encrypt_and_add(&mut self, node: Node) -> ChunkRef {
        let key = self.keys.secrets.own.nodes.message_key(&node);
        let (reference, encrypted) = self.encryptor.encrypt_node(&self.keys, key, &node);
        let len = encrypted.len();
        if self.nodes.insert(reference.id, NewNode { encrypted, children: node.needs.nodes }).is_none() {
            self.bytes += len;
        }
        reference
    }
}

/// The items whose name lies in the node at `index`. They must be sorted by that name.
pub(super) fn items_within_node<'a, T>(
    branches: &[Branch],
    index: usize,
    items: &'a [T],
    name_of: fn(&T) -> &Blob,
) -> &'a [T] {
    let position = |branch: &Branch| items.partition_point(|item| *name_of(item) < branch.first);
    let start = position(&branches[index]);
    let end = branches.get(index + 1).map_or(items.len(), position);
    items.get(start..end).unwrap_or_default()
}
