//! The tree of the source paths, and the directories that lead to them.

use std::collections::BTreeMap;

use protocol::{codec::blob::Blob, path::PathBuf};

use crate::{error::RepoError, paths};

/// A node in the tree of source paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceTree {
    /// Whether it is a source, whose whole subtree is walked except for exclusions.
    pub is_source: bool,
    /// The children that are sources or lead to one. They are walked even if excluded.
    pub children: BTreeMap<Blob, SourceTree>,
}

impl SourceTree {
    /// The tree of these sources, from the root directory.
    pub fn new(sources: &[PathBuf]) -> Result<Self, RepoError> {
        if sources.is_empty() {
            return Err(RepoError::invalid("there is nothing to back up: name at least one path"));
        }
        let mut root = Self::default();
        for source in sources {
            let mut node = &mut root;
            for name in paths::components(source)? {
                node = node.children.entry(name).or_default();
            }
            node.is_source = true;
        }
        Ok(root)
    }

    /// Lists the sources in this subtree, which is rooted at `path`.
    pub fn into_source_paths(self, path: PathBuf) -> Vec<PathBuf> {
        let mut sources = Vec::new();
        let mut pending_nodes = vec![(path, self)];
        while let Some((path, Self { is_source, children })) = pending_nodes.pop() {
            pending_nodes
                .extend(children.into_iter().rev().map(|(name, subtree)| (paths::join(&path, &name), subtree)));
            if is_source {
                sources.push(path);
            }
        }
        sources
    }
}
