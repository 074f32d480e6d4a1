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
    format::tree::{Entry, What},
    limits,
    path::{OsString, OsStringExt as _, Path, PathBuf},
};

use self::scan::{Pending, Predicate, Query, Scanned};
pub use self::{pattern::NamePattern, snapshot_set::SnapshotSet};
use crate::{
    error::{Kind, RepoError},
    paths,
    view::{View, snapshot::Snapshot},
};

/// The number of tree nodes whose result is remembered, in about 150 MB. Further nodes are read for each snapshot.
const NODES_REMEMBERED_MAX: usize = 2_000_000;
/// The number of unreadable directories that one search reports. One lost pack can affect thousands.
const UNREADABLE_REPORTED_MAX: usize = 100;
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
    pub versions: Vec<Version>,
}

/// One content of a path. A change of only the owner, mode or times does not make a new version.
#[derive(Debug, Clone)]
pub struct Version {
    /// The entry in the first searched snapshot that has this version.
    pub entry: Entry,
    /// The snapshots that have it, by the positions that were passed to [`Search::add`].
    pub snapshots: SnapshotSet,
}

/// A search in progress.
pub struct Search {
    query: Arc<Query>,
    limit: usize,
    is_truncated: bool,
    /// The position in `versions_by_path` of each matching path.
    paths: BTreeMap<Vec<u8>, usize>,
    found: Vec<Vec<Version>>,
    /// The nodes that lead to a match. Each comes after all nodes below it.
    hits: Vec<Hit>,
    /// The position in `matching_nodes`, if any, of each node that was read, by [`Pending::key`].
    visited: BTreeMap<[u8; 32], Option<usize>>,
    nodes_read: u64,
    unreadable: usize,
}

/// The matches in and below one tree node.
#[derive(Default)]
struct Hit {
    /// Each is a position in `versions_by_path`, and a position among the versions there.
    versions: Vec<(usize, usize)>,
    below: Vec<usize>,
    snapshots: SnapshotSet,
}

/// The unfinished part of one snapshot.
#[derive(Default)]
struct Walk {
    /// The nodes to search, the next one last, each with the number of its parent's frame.
    pending: Vec<(u64, Pending)>,
    frames: BTreeMap<u64, Frame>,
    /// The matches of the whole snapshot.
    root: Hit,
}

/// The parent of a snapshot's top nodes. The frames are numbered from 1.
const ROOT: u64 = 0;

/// A node whose descendants are being searched.
struct Frame {
    key: [u8; 32],
    parent: u64,
    /// The number of its children that are not finished.
    unfinished: usize,
    hit: Hit,
}

impl Search {
    /// A search for up to `limit` paths that match `pattern`, at or below the absolute path `under`.
    pub fn by_pattern(pattern: NamePattern, under: &Path, limit: usize) -> Result<Self, RepoError> {
        let under = paths::components(under)?;
        let fixed_prefix = pattern.fixed_names();
        let route = if fixed_prefix.starts_with(&under) { fixed_prefix } else { under };
        let is_match = move |path: &[u8], entry: &Entry| pattern.matches(path, entry);
        Ok(Self::new(Some(Box::new(is_match)), route, limit))
    }

    /// A search of whole snapshots for up to `limit` paths whose entries pass a test.
    pub(crate) fn by_predicate(predicate: Predicate, limit: usize) -> Self {
        Self::new(Some(predicate), Vec::new(), limit)
    }

    /// A search for the versions of one absolute path.
    pub fn by_path(path: &Path) -> Result<Self, RepoError> {
        match paths::components(path)? {
            route if route.is_empty() => Err(RepoError::invalid("give the path of a file or directory below /")),
            route => Ok(Self::new(None, route, 1)),
        }
    }

    fn new(predicate: Option<Predicate>, route: Vec<Blob>, limit: usize) -> Self {
        Self {
            query: Arc::new(Query { predicate, route }),
            limit,
            is_truncated: false,
            paths: BTreeMap::new(),
            found: Vec::new(),
            hits: Vec::new(),
            visited: BTreeMap::new(),
            nodes_read: 0,
            unreadable: 0,
        }
    }

    /// Searches one more snapshot, which the results call `position`. Returns the directories that are damaged, unless
    /// an earlier snapshot had the same damage. Fails if the storage does not answer.
    #[env::boxed]
    pub async fn add(
        &mut self,
        view: &View,
        snapshot: &Snapshot,
        position: usize,
        on_match: &mut OnMatch<'_>,
    ) -> Result<Vec<(PathBuf, RepoError)>, RepoError> {
        let mut walk = Walk::default();
        let mut damaged_directories = Vec::new();
        let top_nodes = self.query.needed(b"/", 0, &snapshot.manifest.directory());
        walk.pending.extend(top_nodes.into_iter().rev().map(|node| (ROOT, node)));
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
                    None => view.trees.names(&node.branch).await.map(|names| self.query.scan(&node, names)),
                };
                let scanned = match scanned {
                    Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => {
                        self.unreadable += 1;
                        if self.unreadable <= UNREADABLE_REPORTED_MAX {
                            damaged_directories
                                .push((path_of(node.directory.clone()).components().collect::<PathBuf>(), error));
                        }
                        Scanned::default()
                    }
                    scanned => scanned?,
                };
                self.enter(&mut walk, parent, &node, scanned, on_match);
            }
            // The order of names is the order in which a backup writes the nodes.
            walk.pending[pending_before..].reverse();
        }
        walk.root.snapshots.insert(position);
        self.hits.push(walk.root);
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
        while let Some(node_matches) = self.hits.pop() {
            for child in node_matches.below {
                self.hits[child].snapshots.add_all(&node_matches.snapshots);
            }
            for (path, version) in node_matches.versions {
                self.found[path][version].snapshots.add_all(&node_matches.snapshots);
            }
        }
        let mut versions_by_path = self.found;
        let paths = self.paths.into_iter();
        paths
            .map(|(path, position)| FoundPath {
                path: path_of(path),
                versions: std::mem::take(&mut versions_by_path[position]),
            })
            .collect()
    }

    /// Takes the next nodes that have to be read, and finishes those whose result is known.
    fn next_batch(&mut self, walk: &mut Walk) -> Vec<(u64, Pending)> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_NODES_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some((parent, node)) = walk.pending.pop()
        {
            match self.visited.get(&node.key()).copied() {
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
    fn enter(&mut self, walk: &mut Walk, parent: u64, node: &Pending, scanned: Scanned, on_match: &mut OnMatch<'_>) {
        self.nodes_read += 1;
        let frame_number = self.nodes_read;
        let mut node_matches = Hit::default();
        for entry in scanned.matches {
            let path = [&node.directory[..], &entry.name.0[..]].concat();
            node_matches.versions.extend(self.record(&path, entry, on_match));
        }
        let frame = Frame { key: node.key(), parent, unfinished: scanned.below.len(), hit: node_matches };
        if frame.unfinished == 0 {
            let node_matches = self.remember(frame);
            return self.finish_child(walk, parent, node_matches);
        }
        walk.frames.insert(frame_number, frame);
        walk.pending.extend(scanned.below.into_iter().map(|child| (frame_number, child)));
    }

    /// Passes a node's result to its parent, and finishes each ancestor that waited only for this node.
    fn finish_child(&mut self, walk: &mut Walk, mut parent: u64, mut matching_node: Option<usize>) {
        while let Some(mut frame) = walk.frames.remove(&parent) {
            frame.hit.below.extend(matching_node);
            frame.unfinished -= 1;
            if frame.unfinished > 0 {
                walk.frames.insert(parent, frame);
                return;
            }
            parent = frame.parent;
            matching_node = self.remember(frame);
        }
        walk.root.below.extend(matching_node);
    }

    /// Whether a directory is worth reading. Once the limit is exceeded, it must contain a path that was already found,
    /// because only further versions of those are recorded.
    fn may_match_in(&self, directory: &[u8]) -> bool {
        !self.is_truncated
            || self.paths.range(directory.to_vec()..).next().is_some_and(|(path, _)| path.starts_with(directory))
    }

    /// Returns the positions of the path and of its version, or `None` if the path is beyond the limit.
    fn record(&mut self, path: &[u8], entry: Entry, on_match: &mut OnMatch<'_>) -> Option<(usize, usize)> {
        let path_position = match self.paths.get(path) {
            Some(path_position) => *path_position,
            // Snapshots may spell one Windows path in different cases.
            None if self.query.predicate.is_none() && !self.found.is_empty() => 0,
            None if self.found.len() >= self.limit => {
                self.is_truncated = true;
                return None;
            }
            None => {
                on_match(&path_of(path.to_vec()), &entry);
                self.paths.insert(path.to_vec(), self.found.len());
                self.found.push(Vec::with_capacity(1));
                self.found.len() - 1
            }
        };
        // A directory changes with every file below it, which would bury the matches of a pattern.
        let merges_directories = self.query.predicate.is_some();
        let is_same_version = |version: &Version| match (&version.entry.what, &entry.what) {
            (What::Directory { .. }, What::Directory { .. }) if merges_directories => true,
            (recorded, new) => recorded == new,
        };
        let versions = &mut self.found[path_position];
        if let Some(version_position) = versions.iter().rposition(is_same_version) {
            return Some((path_position, version_position));
        }
        versions.push(Version { entry, snapshots: SnapshotSet::default() });
        Some((path_position, versions.len() - 1))
    }

    /// Stores the result of a node, and returns its position in `matching_nodes` if it leads to a match.
    fn remember(&mut self, Frame { key, hit, .. }: Frame) -> Option<usize> {
        let leads_to_match = !hit.versions.is_empty() || !hit.below.is_empty();
        let position = leads_to_match.then_some(self.hits.len());
        if leads_to_match {
            self.hits.push(hit);
        }
        if self.visited.len() < NODES_REMEMBERED_MAX {
            self.visited.insert(key, position);
        }
        position
    }
}

fn path_of(bytes: Vec<u8>) -> PathBuf {
    OsString::from_vec(bytes).into()
}
