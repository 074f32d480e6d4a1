//! Expands patterns into the paths of one snapshot. They match what `backup --exclude` would have left out of it.
//!
//! Invariant: the matches depend only on the patterns and the snapshot, so another machine can check a replacement.

use std::collections::{BTreeMap, BTreeSet};

use patterns::Patterns;
use protocol::{
    codec,
    format::tree::{Branch, Directory, Entry, EntryContent, Names},
    path::{OsStrExt as _, Path, PathBuf, is_windows},
};

use super::locate::locate_paths;
use crate::{
    error::RepoError,
    last_state::sources,
    paths,
    view::{snapshot::Snapshot, trees::TreeReader},
};

/// The matches in one snapshot, whose entries are in memory together.
const MATCHES_MAX: usize = 250_000;
/// The nodes without a match that are remembered, in about 50 MB. Further ones are read for each snapshot.
const NODES_REMEMBERED_MAX: usize = 1_000_000;

/// Matches the same patterns in many snapshots.
pub(super) struct PatternExpander {
    case_sensitive: Patterns,
    /// The same list, for the sources of Windows.
    caseless: Patterns,
    /// The keys of the nodes below which nothing matches. Snapshots share most of them.
    nodes_without_match: BTreeSet<[u8; 32]>,
}

enum PatternSearchStep {
    /// Searches a node of the directory at this path.
    Search(PathBuf, Branch),
    /// Everything below a node has been searched.
    Finish { key: [u8; 32], matches_before: usize },
}

impl PatternExpander {
    pub fn new(patterns: &[String]) -> Result<Self, RepoError> {
        Ok(Self {
            case_sensitive: Patterns::parse(patterns, false).map_err(RepoError::invalid)?,
            caseless: Patterns::parse(patterns, true).map_err(RepoError::invalid)?,
            nodes_without_match: BTreeSet::new(),
        })
    }

    /// The patterns that have matched so far.
    pub fn used_patterns(&self) -> BTreeSet<String> {
        self.case_sensitive.used().chain(self.caseless.used()).map(|pattern| pattern.text.clone()).collect()
    }

    /// The matching entries below the sources of a snapshot. None lies below another.
    pub async fn expand(
        &mut self,
        trees: &TreeReader,
        snapshot: &Snapshot,
    ) -> Result<BTreeMap<PathBuf, Entry>, RepoError> {
        let mut matches = BTreeMap::new();
        if self.case_sensitive.list().is_empty() {
            return Ok(matches);
        }

        let sources: Vec<PathBuf> = sources(snapshot).filter(|source| source.is_absolute()).collect();
        let sources = locate_paths(trees, &snapshot.manifest.root, &sources).await?.entries;
        for (source, entry) in &sources {
            // The search of the outer source covers a nested one.
            let is_nested = source.ancestors().skip(1).any(|ancestor| sources.contains_key(ancestor));
            if !is_nested && let EntryContent::Directory { content } = &entry.what {
                self.search_source(trees, source, content.clone(), &mut matches).await?;
            }
        }
        Ok(matches)
    }

    /// Adds the entries below one source that the patterns match to `matches`, without entering a matched directory.
    /// Subtrees without a match are remembered, so that later snapshots which share them skip them.
    async fn search_source(
        &mut self,
        trees: &TreeReader,
        source: &Path,
        content: Directory,
        matches: &mut BTreeMap<PathBuf, Entry>,
    ) -> Result<(), RepoError> {
        let mut steps = Vec::new();
        push_nodes(&mut steps, source, content);
        while let Some(step) = steps.pop() {
            let (directory, branch) = match step {
                PatternSearchStep::Search(directory, branch) => (directory, branch),
                PatternSearchStep::Finish { key, matches_before } => {
                    if matches.len() == matches_before && self.nodes_without_match.len() < NODES_REMEMBERED_MAX {
                        self.nodes_without_match.insert(key);
                    }
                    continue;
                }
            };
            let key = memo_key_of(source, &directory, &branch);
            if self.nodes_without_match.contains(&key) {
                continue;
            }

            // This step lies below the node's children on the stack, so it runs after all of them.
            steps.push(PatternSearchStep::Finish { key, matches_before: matches.len() });
            match trees.node_names(&branch).await? {
                Names::Branches(branches) => push_nodes(&mut steps, &directory, branches),
                Names::Entries(entries) => {
                    for entry in entries.into_iter().rev() {
                        let path = paths::join(&directory, &entry.name);
                        if self.is_match(source, &path, &entry) {
                            matches.insert(path, entry);
                        } else if let EntryContent::Directory { content } = entry.what {
                            push_nodes(&mut steps, &path, content);
                        }
                    }
                }
            }
            if matches.len() > MATCHES_MAX {
                return Err(RepoError::invalid(format!(
                    "the patterns match more than {MATCHES_MAX} paths in one snapshot: match their directories \
                     instead, or a part of them at a time"
                )));
            }
        }
        Ok(())
    }

    fn is_match(&self, source: &Path, path: &Path, entry: &Entry) -> bool {
        let patterns = if is_windows(path) { &self.caseless } else { &self.case_sensitive };
        let is_directory = || matches!(entry.what, EntryContent::Directory { .. });
        let mut matching = patterns.matches(paths::relative_to(path, source), &is_directory);
        matching.extend(patterns.matches_absolute(path, &is_directory));
        patterns.deciding_pattern(matching).is_some_and(|pattern| !pattern.is_negated)
    }
}

/// Queues the nodes of a directory so that they are read in the order in which a backup has stored them.
fn push_nodes(steps: &mut Vec<PatternSearchStep>, directory: &Path, branches: Directory) {
    steps.extend(branches.into_iter().rev().map(|branch| PatternSearchStep::Search(directory.to_path_buf(), branch)));
}

/// The key under which a node without matches is remembered. It includes the location, because the same node has other
/// matches in another directory, or below another source.
fn memo_key_of(source: &Path, directory: &Path, branch: &Branch) -> [u8; 32] {
    let position = codec::encode(&(source.as_os_str().len(), directory.as_os_str().as_bytes()));
    *blake3::keyed_hash(&branch.node.id.0, &position).as_bytes()
}
