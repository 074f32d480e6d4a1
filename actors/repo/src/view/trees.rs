//! Reads tree nodes from the cache, the run's spool or the storage. A miss also downloads the nodes that follow.
//!
//! Invariant: every node, cached or stored, is verified against its reference, so damage yields an error and never a
//! false entry.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use protocol::{
    codec::blob::Blob,
    format::{
        chunk::{self, ChunkRef},
        content::{self, Piece, PieceList},
        list::ListCursor,
        node::{self, Node, NodeNeeds},
        tree::{self, Branch, Directory, Entry, EntryContent, Names},
    },
    ids::ChunkId,
    local::files::OwnNames,
};

use super::{frontier::ReadAheadFrontier, relay, tree_packs::TreePacks};
use crate::{
    context::RepoContext,
    decrypt::ChunkDecryptor,
    error::{RepoError, RepoErrorKind},
    index::{ChunkIndex, ChunkLocation},
};

/// The nodes that are read ahead together. The largest ones take about 30 MB.
pub(crate) const READ_AHEAD_NODES: usize = 256;
/// The bytes of nodes after which reading ahead stops, so that a spool without a disk still has them when they are
/// used.
const READ_AHEAD_BYTES: usize = 8 << 20;
/// Concurrent reads from the cache.
const CACHE_READS_IN_FLIGHT: usize = 16;

/// Decrypts and verifies a node.
type NodeDecoder<'a, T> = dyn FnMut(&[u8]) -> Result<T, RepoError> + Send + 'a;

/// The nodes of a merged tree, which exist only in memory.
pub type MergedNodes = BTreeMap<ChunkId, Result<OwnNames, RepoError>>;

/// The way in which a reader moves through a tree.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TreeAccess {
    /// It is likely to need the nodes below and beside this one.
    Walk,
    /// It picks single nodes.
    Lookup,
}

/// Reads tree chunks.
pub struct TreeReader {
    context: RepoContext,
    index: Arc<ChunkIndex>,
    packs: TreePacks,
    frontier: Mutex<ReadAheadFrontier>,
    merged: Mutex<Vec<Weak<MergedNodes>>>,
    /// Tree chunks read since the last [`TreeReader::take_read_log`], if recording is enabled.
    read_log: Option<Mutex<Vec<ChunkId>>>,
}

impl TreeReader {
    /// Resolves chunks by `index`.
    pub fn new(context: RepoContext, index: Arc<ChunkIndex>) -> Self {
        let packs = TreePacks::new(context.clone(), index.clone());
        Self { context, index, packs, frontier: Mutex::default(), merged: Mutex::default(), read_log: None }
    }

    /// Also reads the nodes of a merged tree, for as long as the caller keeps them.
    pub fn add_merged(&self, nodes: &Arc<MergedNodes>) {
        let mut merged = self.merged.lock().unwrap_or_else(PoisonError::into_inner);
        merged.retain(|other| other.strong_count() > 0 && other.as_ptr() != Arc::as_ptr(nodes));
        merged.push(Arc::downgrade(nodes));
    }

    /// A node of a merged tree.
    pub(crate) fn merged_node(&self, id: &ChunkId) -> Option<Result<OwnNames, RepoError>> {
        let merged = self.merged.lock().unwrap_or_else(PoisonError::into_inner);
        merged.iter().find_map(|nodes| nodes.upgrade()?.get(id).cloned())
    }

    /// Remembers which chunks it read.
    pub fn with_read_log(self) -> Self {
        Self { read_log: Some(Mutex::default()), ..self }
    }

    /// The tree chunks that were read since the last call.
    pub fn take_read_log(&self) -> Vec<ChunkId> {
        let Some(read_log) = &self.read_log else { return Vec::new() };
        std::mem::take(&mut *read_log.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reads a node from the cache, or else from the first location whose bytes `decode` accepts.
    async fn read_node_with<T>(
        &self,
        id: &ChunkId,
        access: TreeAccess,
        decode: &mut NodeDecoder<'_, T>,
    ) -> Result<T, RepoError> {
        if let Some(agent) = &self.context.relay {
            // A local user's process has no access to the storage, and asks the agent instead.
            return decode(&Box::pin(relay::read_node(&**agent, id)).await?.0);
        }
        if let Some(encrypted) = self.node_of_share(id) {
            // The nodes above a shared path come with the share, and are in no pack.
            return decode(&encrypted.0);
        }
        let encrypted = match self.read_local(id).await {
            Some(encrypted) => Some(encrypted),
            None => self.download_with_read_ahead(id, access).boxed().await?,
        };
        if let Some(encrypted) = encrypted
            && let Ok(decoded) = decode(&encrypted)
        {
            return Ok(decoded);
        }
        // The node is absent or damaged here, so try each of its locations in the storage.
        Box::pin(self.read_any_copy(id, decode)).await
    }

    /// Returns a node that the spool or the cache has intact.
    async fn read_local(&self, id: &ChunkId) -> Option<Bytes> {
        match self.packs.spooled_node(id) {
            Some(node) => Some(node),
            None => self.context.cache.node(&id.0).await.filter(|node| chunk::id_of(node) == *id),
        }
    }

    /// Downloads a node, and the ones that a walk will need next. `None` if the node did not arrive intact.
    async fn download_with_read_ahead(&self, id: &ChunkId, access: TreeAccess) -> Result<Option<Bytes>, RepoError> {
        let mut read_ahead_left = if access == TreeAccess::Walk { self.frontier().read_ahead_count() } else { 0 };
        let mut batch = vec![*id];
        batch.extend(
            self.frontier().take_next(read_ahead_left.min(READ_AHEAD_NODES)).into_iter().filter(|other| other != id),
        );
        let mut nodes = self.fetch(&batch, Some(id)).await?;
        let wanted_node = nodes[0].clone();

        // Each round queues the children of the nodes that have arrived, and downloads them for later reads.
        let mut bytes = 0;
        while read_ahead_left > 0 && !batch.is_empty() {
            // The frontier is a stack of nodes to read ahead, so visiting in reverse keeps the order of the walk.
            for (id, node) in batch.iter().zip(&nodes).rev() {
                bytes += node.as_ref().map_or(0, Bytes::len);
                if let Some(needs) = node.as_ref().and_then(|node| self.decrypt_needs(id, node).ok()) {
                    self.frontier().visit(id, &needs.nodes);
                }
            }
            read_ahead_left = if bytes < READ_AHEAD_BYTES { read_ahead_left.saturating_sub(batch.len()) } else { 0 };
            batch = self.frontier().take_next(read_ahead_left.min(READ_AHEAD_NODES));
            nodes = self.fetch(&batch, None).await?;
        }
        Ok(wanted_node)
    }

    /// Returns the stored bytes of many nodes, and caches them. The caller must verify each, and read one that is absent
    /// or damaged with [`Self::node_names`]. Fails only if the storage does not answer.
    pub(crate) async fn fetch_all(&self, ids: &[ChunkId]) -> Result<Vec<Option<Bytes>>, RepoError> {
        // A share carries nodes that no index has, so a guest is left to read each node by itself.
        if self.context.keys.guest_excerpt.is_some() {
            return Ok(vec![None; ids.len()]);
        }
        // No index has a merged node, so a search for one would download all segments.
        let stored_ids: Vec<ChunkId> = ids.iter().copied().filter(|id| self.merged_node(id).is_none()).collect();
        let mut stored = stored_ids.iter().zip(self.fetch(&stored_ids, None).boxed().await?).peekable();
        Ok(ids.iter().map(|id| stored.next_if(|(stored_id, _)| *stored_id == id)?.1).collect())
    }

    /// Returns the stored bytes of each node from the spool, the cache or the storage, or `None` where it is absent or
    /// damaged. `awaited` is the node for which a reader is waiting, if there is one.
    async fn fetch(&self, ids: &[ChunkId], awaited: Option<&ChunkId>) -> Result<Vec<Option<Bytes>>, RepoError> {
        let local = stream::iter(0..ids.len()).map(|index| self.read_local(&ids[index]));
        let mut nodes: Vec<Option<Bytes>> = local.buffered(CACHE_READS_IN_FLIGHT).collect().await;
        self.packs.fetch_missing(ids, &mut nodes, awaited).await?;
        Ok(nodes)
    }

    /// Reads a node from the storage itself, trying each of its locations, and reports the damaged ones.
    async fn read_any_copy<T>(&self, id: &ChunkId, decode: &mut NodeDecoder<'_, T>) -> Result<T, RepoError> {
        let first = self.index.locate_all(std::slice::from_ref(id)).await?.pop().flatten();
        let Some(first) = first else { return Err(unindexed_chunk_error(&self.index, id).await?) };
        let mut damage = match self.read_at_location(&first, id, decode).await? {
            Ok(decoded) => return Ok(decoded),
            Err(damage) => damage,
        };
        let mut tried = vec![first];
        // Try the index's other locations first. The storage's copies and the packs' own tables can be slow to read.
        for is_last_resort in [false, true] {
            let locations = if is_last_resort {
                self.index.last_resort_locations(id).await?
            } else {
                self.index.all_locations(id).await?
            };
            for location in locations {
                if tried.contains(&location) {
                    continue;
                }
                tried.push(location);
                match self.read_at_location(&location, id, decode).await? {
                    Ok(decoded) => return Ok(decoded),
                    Err(other) => damage = other,
                }
            }
        }
        Err(damage)
    }

    /// Reads a node from one location. The inner error is damage; the outer one is a failed request.
    async fn read_at_location<T>(
        &self,
        location: &ChunkLocation,
        id: &ChunkId,
        decode: &mut NodeDecoder<'_, T>,
    ) -> Result<Result<T, RepoError>, RepoError> {
        let pack = self.context.keys.pack_object(location.pack.name);
        let mut decoded = self.read_once(location, id, decode).await;
        let is_corrupt = decoded.as_ref().is_err_and(|error| error.kind == RepoErrorKind::Corrupt);
        if is_corrupt && self.context.objects.switch_to_intact_copy(&pack).await {
            decoded = self.read_once(location, id, decode).await;
        }
        match decoded {
            Ok(decoded) => Ok(Ok(decoded)),
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                self.context.damaged_objects.add(pack);
                let damage = RepoError::corrupt(format!("{pack} is damaged at tree chunk {id}"));
                Ok(Err(damage.because(error)))
            }
            Err(error) => Err(error),
        }
    }

    async fn read_once<T>(
        &self,
        location: &ChunkLocation,
        id: &ChunkId,
        decode: &mut NodeDecoder<'_, T>,
    ) -> Result<T, RepoError> {
        let key = self.context.keys.pack_object(location.pack.name);
        let encrypted = self.context.objects.get(&key, Some(location.range())).await?;
        let decoded = decode(&encrypted)?;
        self.context.cache.insert_node(id.0, &encrypted);
        Ok(decoded)
    }

    fn frontier(&self) -> MutexGuard<'_, ReadAheadFrontier> {
        self.frontier.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads and decrypts a node. In a walk, its children become candidates for reading ahead.
    async fn read_node(&self, reference: &ChunkRef, access: TreeAccess) -> Result<Node, RepoError> {
        let mut decryptor = ChunkDecryptor::new()?;
        if let Some(read_log) = &self.read_log {
            read_log.lock().unwrap_or_else(PoisonError::into_inner).push(reference.id);
        }
        let keys = &self.context.keys;
        let node = self
            .read_node_with(&reference.id, access, &mut |encrypted| decryptor.decrypt_node(keys, encrypted, reference))
            .await?;
        if access == TreeAccess::Walk && !self.is_in_share(&reference.id) {
            self.frontier().record_use(&reference.id, &node.needs.nodes);
        }
        Ok(node)
    }

    /// Whether a node came with a share. No index has it, and the same may be true of its children.
    fn is_in_share(&self, id: &ChunkId) -> bool {
        self.node_of_share(id).is_some()
    }

    fn node_of_share(&self, id: &ChunkId) -> Option<&Blob> {
        self.context.keys.guest_excerpt.as_ref()?.nodes.iter().find(|encrypted| chunk::id_of(&encrypted.0) == *id)
    }

    /// The stored bytes of a node, checked against its id.
    pub(crate) async fn read_encrypted(&self, id: &ChunkId) -> Result<Vec<u8>, RepoError> {
        let encrypted = self
            .read_node_with(id, TreeAccess::Walk, &mut |encrypted| check_id(id, encrypted).map(|()| encrypted.to_vec()))
            .await?;
        if let Ok(needs) = self.decrypt_needs(id, &encrypted) {
            self.frontier().record_use(id, &needs.nodes);
        }
        Ok(encrypted)
    }

    /// Reads one node of a directory, for a reader that walks the tree.
    #[env::boxed]
    pub async fn node_names(&self, branch: &Branch) -> Result<Names, RepoError> {
        Ok(self.read_names(branch, TreeAccess::Walk).await?.names)
    }

    /// Reads one node of a directory without reading ahead.
    pub(crate) async fn node_names_no_read_ahead(&self, branch: &Branch) -> Result<Names, RepoError> {
        Ok(self.read_names(branch, TreeAccess::Lookup).await?.names)
    }

    async fn read_names(&self, branch: &Branch, access: TreeAccess) -> Result<OwnNames, RepoError> {
        if let Some(node) = self.merged_node(&branch.node.id) {
            return node;
        }
        if let Some(agent) = &self.context.relay
            && agent.excerpt_node(&branch.node.id).is_none()
        {
            // A local user gets directories from the agent, which withholds the entries of other accounts.
            return agent.names(branch).await;
        }
        let node = self.read_node(&branch.node, access).await?;
        let undecodable = |error| RepoError::decoding(format_args!("tree {}", branch.node.id), error);
        Ok(OwnNames { names: tree::decode(&node, branch).map_err(undecodable)?, has_withheld: false })
    }

    /// The pieces of a list.
    #[env::boxed]
    pub async fn read_piece_list(&self, list: &PieceList) -> Result<Vec<Piece>, RepoError> {
        let node = self.read_node(&list.node, TreeAccess::Walk).await?;
        content::decode(&node, list)
            .map_err(|error| RepoError::decoding(format_args!("chunk list {}", list.node.id), error))
    }

    /// The chunks that a node needs.
    #[env::boxed]
    pub async fn read_needs(&self, id: &ChunkId) -> Result<NodeNeeds, RepoError> {
        let needs =
            self.read_node_with(id, TreeAccess::Walk, &mut |encrypted| self.decrypt_needs(id, encrypted)).await?;
        self.frontier().record_use(id, &needs.nodes);
        Ok(needs)
    }

    /// Verifies a node, and decrypts only its references.
    pub(crate) fn decrypt_needs(&self, id: &ChunkId, encrypted: &[u8]) -> Result<NodeNeeds, RepoError> {
        check_id(id, encrypted)?;
        let secrets = &self.context.keys.secrets;
        // The node may be older than a key rotation, and an id does not say which secret encrypted it.
        let with_earlier_secret =
            || secrets.all_own().skip(1).find_map(|own| node::decrypt_needs(own.nodes.keeper(), encrypted).ok());
        let needs = node::decrypt_needs(secrets.own.nodes.keeper(), encrypted)
            .or_else(|error| with_earlier_secret().ok_or(error));
        needs.map_err(|error| RepoError::decoding(format_args!("tree {id}"), error))
    }

    /// The next piece of a file, with nested lists expanded.
    pub async fn next_piece(&self, cursor: &mut ListCursor<Piece>) -> Result<Option<Piece>, RepoError> {
        while let Some(piece) = cursor.next() {
            match &piece {
                Piece::List(list) => cursor.enter(self.read_piece_list(list).await?),
                _ => return Ok(Some(piece)),
            }
        }
        Ok(None)
    }

    /// The entry at a path below a directory, if it exists. Fails if a node on that path is unreadable.
    #[env::boxed]
    pub async fn find_path(&self, directory: Directory, path: &[Blob]) -> Result<Option<Entry>, RepoError> {
        self.find_spelled(directory, path, false).await
    }

    /// The same for a path that a person has typed, whose names may be in another Unicode normalization form.
    pub async fn find_typed_path(&self, directory: Directory, path: &[Blob]) -> Result<Option<Entry>, RepoError> {
        self.find_spelled(directory, path, true).await
    }

    async fn find_spelled(
        &self,
        directory: Directory,
        path: &[Blob],
        is_typed: bool,
    ) -> Result<Option<Entry>, RepoError> {
        let mut directory = directory;
        let mut deepest_entry = None;
        for name in path {
            let mut entry = self.find_name(directory.clone(), name).await?;
            for form in crate::spelling::other_forms(name) {
                if is_typed && entry.is_none() {
                    entry = self.find_name(directory.clone(), &form).await?;
                }
            }
            // A path that starts with a Windows drive may be typed in any case.
            if entry.is_none() && crate::paths::drive_directory(&path[0].0).is_some() {
                let names = std::slice::from_ref(name);
                entry = Box::pin(super::spelling::find_ignoring_case(self, directory, names)).await?.remove(name);
            }
            let Some(entry) = entry else { return Ok(None) };
            directory = match &entry.what {
                EntryContent::Directory { content } => content.clone(),
                // There is nothing below it.
                _ => Directory::new(),
            };
            deepest_entry = Some(entry);
        }
        Ok(deepest_entry)
    }

    /// The entry of this name in a directory: only the nodes that lead to it are read.
    async fn find_name(&self, directory: Directory, name: &Blob) -> Result<Option<Entry>, RepoError> {
        let mut branches = directory;
        loop {
            // Branches are sorted by their first name, so only the last that starts at or before `name` can hold it.
            let position = branches.partition_point(|branch| branch.first <= *name);
            let Some(branch) = position.checked_sub(1).and_then(|position| branches.get(position)) else {
                return Ok(None);
            };
            match self.node_names_no_read_ahead(branch).await? {
                Names::Branches(children) => branches = children,
                Names::Entries(mut entries) => {
                    let search_result = entries.binary_search_by(|entry| entry.name.cmp(name));
                    return Ok(search_result.ok().map(|position| entries.swap_remove(position)));
                }
            }
        }
    }
}

/// Verifies stored bytes without a key.
pub(super) fn check_id(id: &ChunkId, encrypted: &[u8]) -> Result<(), RepoError> {
    if chunk::id_of(encrypted) == *id {
        Ok(())
    } else {
        Err(RepoError::corrupt(format!("the bytes of chunk {id} do not match its id")))
    }
}

/// Builds the error for a chunk that is in no index segment. It names a damaged segment, if any, as the likely cause.
#[env::boxed]
pub async fn unindexed_chunk_error(index: &ChunkIndex, id: &ChunkId) -> Result<RepoError, RepoError> {
    let error = RepoError::corrupt(format!("chunk {id} is in no index segment"));
    Ok(match &index.damaged_segments_so_far()[..] {
        [] => error,
        [(name, cause), ..] => {
            RepoError::corrupt(format!("chunk {id} is in no index segment, and segment {name} cannot be read"))
                .because(cause.clone())
        }
    })
}

/// The entries of one directory, in order, a node at a time.
pub struct DirectoryStream {
    cursor: ListCursor<Branch>,
    entries: std::vec::IntoIter<Entry>,
    last_name: Option<Blob>,
    /// Names up to and including this one are skipped.
    start_after: Option<Blob>,
    /// Whether the agent has removed entries of other accounts from the nodes so far.
    pub(crate) has_withheld: bool,
}

impl DirectoryStream {
    /// Starts at the first entry.
    pub fn new(directory: Directory) -> Self {
        Self::after(directory, None)
    }

    /// Starts at the first entry whose name follows `after`, without reading the nodes before it.
    pub fn after(directory: Directory, after: Option<Blob>) -> Self {
        let cursor = ListCursor::new(skip_branches_before(directory, after.as_ref()));
        Self { cursor, entries: Vec::new().into_iter(), last_name: None, start_after: after, has_withheld: false }
    }

    /// The next entry. After an error, the next call continues past the unreadable node.
    pub async fn next(&mut self, trees: &TreeReader) -> Result<Option<Entry>, RepoError> {
        loop {
            if let Some(entry) = self.entries.next() {
                if self.start_after.as_ref().is_some_and(|after| *after >= entry.name) {
                    continue;
                }
                if self.last_name.as_ref().is_some_and(|last| *last >= entry.name) {
                    return Err(RepoError::corrupt("a directory's entries are out of order"));
                }
                self.last_name = Some(entry.name.clone());
                return Ok(Some(entry));
            }
            let Some(branch) = self.cursor.next() else { return Ok(None) };
            let node = trees.read_names(&branch, TreeAccess::Walk).await?;
            self.has_withheld |= node.has_withheld;
            match node.names {
                Names::Entries(entries) => self.entries = entries.into_iter(),
                Names::Branches(branches) => {
                    self.cursor.enter(skip_branches_before(branches, self.start_after.as_ref()))
                }
            }
        }
    }
}

/// Drops the branches that hold only names before `name`.
fn skip_branches_before(mut branches: Vec<Branch>, name: Option<&Blob>) -> Vec<Branch> {
    let before = name.map_or(0, |name| branches.partition_point(|branch| branch.first <= *name));
    branches.drain(..before.saturating_sub(1));
    branches
}
