//! Searches many snapshots for names, and groups the matches by version.
//!
//! Snapshots are walked one after another, in batches of nodes that are fetched and scanned concurrently. The result
//! for each tree node is remembered, so a subtree that several snapshots share is read once. Only the nodes that lead
//! to a match keep more than a hash. At the end, the set of snapshots flows down these nodes to the versions.

mod pattern;
mod scan;
mod snapshot_set;

use std::{collections::BTreeMap, sync::Arc};

use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, EntryContent},
    limits,
    path::{OsString, OsStringExt as _, Path, PathBuf},
};

use self::scan::{EntryPredicate, NameQuery, PendingSearchNode, ScannedNode};
pub use self::{pattern::NamePattern, snapshot_set::SnapshotSet};
use crate::{
    error::{RepoError, RepoErrorKind},
    paths,
    view::{SnapshotView, snapshot::Snapshot},
};

/// The number of tree nodes whose result is remembered, in about 150 MB. Further nodes are read for each snapshot.
const NODES_REMEMBERED_MAX: usize = 2_000_000;
/// The number of unreadable directories that one search reports. One lost pack can affect thousands.
const UNREADABLE_REPORTED_MAX: usize = 100;
/// The spellings of one path whose versions are listed.
const SPELLINGS_MAX: usize = 16;
/// The nodes in one batch, and their plaintext. A batch takes a fraction of a second, so matches are reported early.
const BATCH_NODES_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 8 << 20;

/// Receives each matching path when it is first found, with its entry.
type OnMatch<'a> = dyn FnMut(&Path, &Entry) + Send + 'a;

/// A path that matched.
#[derive(Debug, Clone)]
pub struct FoundPath {
    /// The absolute path.
    pub path: PathBuf,
    /// Its versions, in the order in which the search met them.
    pub versions: Vec<PathVersion>,
}

/// One content of a path. A change of only the owner, mode or times does not make a new version.
#[derive(Debug, Clone)]
pub struct PathVersion {
    /// The entry in the first searched snapshot that has this version.
    pub entry: Entry,
    /// The snapshots that have it, by the positions that were passed to [`SnapshotSearch::search_snapshot`].
    pub snapshots: SnapshotSet,
}

/// A search in progress.
pub struct SnapshotSearch {
    query: Arc<NameQuery>,
    paths_max: usize,
    is_truncated: bool,
    /// The position in `versions_by_path` of each matching path.
    path_positions: BTreeMap<Vec<u8>, usize>,
    versions_by_path: Vec<Vec<PathVersion>>,
    /// The nodes that lead to a match. Each comes after all nodes below it.
    matching_nodes: Vec<NodeMatches>,
    /// The position in `matching_nodes`, if any, of each node that was read, by [`PendingSearchNode::memo_key`].
    visited_nodes: BTreeMap<[u8; 32], Option<usize>>,
    nodes_read: u64,
    unreadable_count: usize,
}

/// The matches in and below one tree node.
#[derive(Default)]
struct NodeMatches {
    /// Each is a position in `versions_by_path`, and a position among the versions there.
    versions: Vec<(usize, usize)>,
    matching_children: Vec<usize>,
    snapshots: SnapshotSet,
}

/// The unfinished part of one snapshot.
#[derive(Default)]
struct SearchWalk {
    /// The nodes to search, the next one last, each with the number of its parent's frame.
    pending: Vec<(u64, PendingSearchNode)>,
    frames: BTreeMap<u64, SearchFrame>,
    /// The matches of the whole snapshot.
    root_matches: NodeMatches,
}

/// The parent of a snapshot's top nodes. The frames are numbered from 1.
const ROOT_FRAME: u64 = 0;

/// A node whose descendants are being searched.
struct SearchFrame {
    key: [u8; 32],
    parent_frame: u64,
    /// The number of its children that are not finished.
    unfinished_children: usize,
    matches: NodeMatches,
}

impl SnapshotSearch {
    /// A search for up to `limit` paths that match `pattern`, at or below the absolute path `under`.
    pub fn by_pattern(pattern: NamePattern, under: &Path, limit: usize) -> Result<Self, RepoError> {
        let under = paths::components(under)?;
        let fixed_prefix = pattern.literal_prefix_names();
        let start_path = if fixed_prefix.starts_with(&under) { fixed_prefix } else { under };
        let is_match = move |path: &[u8], entry: &Entry| pattern.matches(path, entry);
        Ok(Self::new(Some(Box::new(is_match)), start_path, limit))
    }

    /// A search of whole snapshots for up to `limit` paths whose entries pass a test.
    pub(crate) fn by_predicate(predicate: EntryPredicate, limit: usize) -> Self {
        Self::new(Some(predicate), Vec::new(), limit)
    }

    /// A search for the versions of one absolute path.
    pub fn by_path(path: &Path) -> Result<Self, RepoError> {
        match paths::components(path)? {
            start_path if start_path.is_empty() => {
                Err(RepoError::invalid("give the path of a file or directory below /"))
            }
            start_path => {
                // Accented names have two forms.
                let paths_max = if path.as_os_str().as_encoded_bytes().is_ascii() { 1 } else { SPELLINGS_MAX };
                Ok(Self::new(None, start_path, paths_max))
            }
        }
    }

    fn new(predicate: Option<EntryPredicate>, start_path: Vec<Blob>, limit: usize) -> Self {
        Self {
            query: Arc::new(NameQuery { predicate, start_path }),
            paths_max: limit,
            is_truncated: false,
            path_positions: BTreeMap::new(),
            versions_by_path: Vec::new(),
            matching_nodes: Vec::new(),
            visited_nodes: BTreeMap::new(),
            nodes_read: 0,
            unreadable_count: 0,
        }
    }

    /// Searches one more snapshot, which the results call `position`. Returns the directories that are damaged, unless
    /// an earlier snapshot had the same damage. Fails if the storage does not answer.
    #[env::boxed]
    pub async fn search_snapshot(
        &mut self,
        view: &SnapshotView,
        snapshot: &Snapshot,
        position: usize,
        on_match: &mut OnMatch<'_>,
    ) -> Result<Vec<(PathBuf, RepoError)>, RepoError> {
        let mut walk = SearchWalk::default();
        let mut damaged_directories = Vec::new();
        let top_nodes = self.query.branches_to_search(b"/", 0, &snapshot.manifest.root_directory());
        walk.pending.extend(top_nodes.into_iter().rev().map(|node| (ROOT_FRAME, node)));
        while !walk.pending.is_empty() {
            let batch = self.next_batch(&mut walk);
            let ids: Vec<_> = batch.iter().map(|(_, node)| node.branch.node.id).collect();
            let stored = view.trees.fetch_all(&ids).await?;
            let fetched = batch.iter().map(|(_, node)| node.clone()).zip(stored).collect();
            let results = self.query.scan_all(&view.context, fetched).await?;
            let pending_before = walk.pending.len();
            for ((parent, node), scanned) in batch.into_iter().zip(results) {
                let scanned = match scanned {
                    _ if node.depth > limits::TREE_DEPTH_MAX => {
                        Err(RepoError::corrupt("directories are nested deeper than the format allows"))
                    }
                    Some(scanned) => Ok(scanned),
                    // The batch did not bring this node intact. A single read tries its other copies.
                    None => view.trees.node_names(&node.branch).await.map(|names| self.query.scan_node(&node, names)),
                };
                let scanned = match scanned {
                    Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                        self.unreadable_count += 1;
                        if self.unreadable_count <= UNREADABLE_REPORTED_MAX {
                            damaged_directories.push((
                                path_from_bytes(node.directory.clone()).components().collect::<PathBuf>(),
                                error,
                            ));
                        }
                        ScannedNode::default()
                    }
                    scanned => scanned?,
                };
                self.record_scanned_node(&mut walk, parent, &node, scanned, on_match);
            }
            // `pending` is a stack. Reversing reads the new nodes in the order in which a backup wrote them.
            walk.pending[pending_before..].reverse();
        }
        walk.root_matches.snapshots.insert(position);
        self.matching_nodes.push(walk.root_matches);
        Ok(damaged_directories)
    }

    /// Whether more paths match than the limit allows.
    pub fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    /// The number of tree nodes that were read so far.
    pub fn nodes_read(&self) -> u64 {
        self.nodes_read
    }

    /// The matches, sorted by path.
    pub fn finish(mut self) -> Vec<FoundPath> {
        // Parents come after their children, so popping passes each set of snapshots down to the versions.
        while let Some(node_matches) = self.matching_nodes.pop() {
            for child in node_matches.matching_children {
                self.matching_nodes[child].snapshots.add_all(&node_matches.snapshots);
            }
            for (path, version) in node_matches.versions {
                self.versions_by_path[path][version].snapshots.add_all(&node_matches.snapshots);
            }
        }
        let mut versions_by_path = self.versions_by_path;
        let paths = self.path_positions.into_iter();
        paths
            .map(|(path, position)| FoundPath {
                path: path_from_bytes(path),
                versions: std::mem::take(&mut versions_by_path[position]),
            })
            .collect()
    }

    /// Takes the next nodes that have to be read, each with its parent's frame number. A node that an earlier snapshot
    /// shares, or that can no longer add a match, is finished without being read.
    fn next_batch(&mut self, walk: &mut SearchWalk) -> Vec<(u64, PendingSearchNode)> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_NODES_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some((parent, node)) = walk.pending.pop()
        {
            match self.visited_nodes.get(&node.memo_key()).copied() {
                None if self.may_match_in(&node.directory) => {
                    bytes += node.branch.node.len as usize;
                    batch.push((parent, node));
                }
                earlier_result => self.finish_child(walk, parent, earlier_result.flatten()),
            }
        }
        batch
    }

    /// Records the matches in one node, and queues the nodes below it.
    fn record_scanned_node(
        &mut self,
        walk: &mut SearchWalk,
        parent: u64,
        node: &PendingSearchNode,
        scanned: ScannedNode,
        on_match: &mut OnMatch<'_>,
    ) {
        self.nodes_read += 1;
        let frame_number = self.nodes_read;
        let mut node_matches = NodeMatches::default();
        for entry in scanned.matches {
            let path = [&node.directory[..], &entry.name.0[..]].concat();
            node_matches.versions.extend(self.record_match(&path, entry, on_match));
        }
        let frame = SearchFrame {
            key: node.memo_key(),
            parent_frame: parent,
            unfinished_children: scanned.children.len(),
            matches: node_matches,
        };
        if frame.unfinished_children == 0 {
            let node_matches = self.remember_result(frame);
            return self.finish_child(walk, parent, node_matches);
        }
        // The frame collects the children's matches until `finish_child` has seen the last of them.
        walk.frames.insert(frame_number, frame);
        walk.pending.extend(scanned.children.into_iter().map(|child| (frame_number, child)));
    }

    /// Passes a node's result to its parent, and finishes each ancestor that waited only for this node.
    fn finish_child(&mut self, walk: &mut SearchWalk, mut parent: u64, mut matching_node: Option<usize>) {
        while let Some(mut frame) = walk.frames.remove(&parent) {
            frame.matches.matching_children.extend(matching_node);
            frame.unfinished_children -= 1;
            if frame.unfinished_children > 0 {
                walk.frames.insert(parent, frame);
                return;
            }
            parent = frame.parent_frame;
            matching_node = self.remember_result(frame);
        }
        walk.root_matches.matching_children.extend(matching_node);
    }

    /// Whether a directory is worth reading. Once the limit is exceeded, it must contain a path that was already found,
    /// because only further versions of those are recorded.
    fn may_match_in(&self, directory: &[u8]) -> bool {
        !self.is_truncated
            || self
                .path_positions
                .range(directory.to_vec()..)
                .next()
                .is_some_and(|(path, _)| path.starts_with(directory))
    }

    /// Records a matching entry as a version of its path, and calls `on_match` if the path is new. Returns the
    /// positions of the path and of its version, or `None` if the path is beyond the limit.
    fn record_match(&mut self, path: &[u8], entry: Entry, on_match: &mut OnMatch<'_>) -> Option<(usize, usize)> {
        let path_position = match self.path_positions.get(path) {
            Some(path_position) => *path_position,
            // A search without a predicate is for one path, which Windows snapshots may spell in different cases.
            None if self.query.predicate.is_none() && !self.versions_by_path.is_empty() => 0,
            None if self.versions_by_path.len() >= self.paths_max => {
                self.is_truncated = true;
                return None;
            }
            None => {
                on_match(&path_from_bytes(path.to_vec()), &entry);
                self.path_positions.insert(path.to_vec(), self.versions_by_path.len());
                self.versions_by_path.push(Vec::with_capacity(1));
                self.versions_by_path.len() - 1
            }
        };
        // A directory changes with every file below it, which would bury the matches of a pattern.
        let merges_directories = self.query.predicate.is_some();
        let is_same_version = |version: &PathVersion| match (&version.entry.what, &entry.what) {
            (EntryContent::Directory { .. }, EntryContent::Directory { .. }) if merges_directories => true,
            (recorded, new) => recorded == new,
        };
        let versions = &mut self.versions_by_path[path_position];
        if let Some(version_position) = versions.iter().rposition(is_same_version) {
            return Some((path_position, version_position));
        }
        versions.push(PathVersion { entry, snapshots: SnapshotSet::default() });
        Some((path_position, versions.len() - 1))
    }

    /// Stores the result of a node, and returns its position in `matching_nodes` if it leads to a match.
    fn remember_result(&mut self, SearchFrame { key, matches, .. }: SearchFrame) -> Option<usize> {
        let leads_to_match = !matches.versions.is_empty() || !matches.matching_children.is_empty();
        let position = leads_to_match.then_some(self.matching_nodes.len());
        if leads_to_match {
            self.matching_nodes.push(matches);
        }
        if self.visited_nodes.len() < NODES_REMEMBERED_MAX {
            self.visited_nodes.insert(key, position);
        }
        position
    }
}

fn path_from_bytes(bytes: Vec<u8>) -> PathBuf {
    OsString::from_vec(bytes).into()
}
