//! The second pass of an import: a depth-first walk of its tree in the order of names.

use std::{
    collections::{BTreeMap, btree_map},
    iter::Peekable,
};

use protocol::{
    codec::blob::Blob,
    format::tree::{Attributes, Entry, What},
    path::{Path, PathBuf},
};

use super::{
    ImportMetadata,
    tree::{Body, Inode, Tree},
};
use crate::error::RepoError;

/// One step of the walk.
#[derive(Debug)]
pub enum Visit {
    /// A directory, whose children follow.
    Enter(Entry),
    /// A name of a regular file. The entry has no content yet.
    File {
        entry: Entry,
        /// The position of its content among the files that were read.
        content: usize,
        /// False for the further names of a file with hard links.
        is_first: bool,
    },
    /// A symbolic link, pipe, socket or device.
    Other(Entry),
    /// The end of a directory, or of the root.
    Leave,
}

/// The state of the walk.
pub struct Walk {
    inodes: Vec<Inode>,
    /// The number of names of each inode.
    names: Vec<u32>,
    /// The inode numbers given to hard links. All other entries have the number 0, so that a directory that is the
    /// same in two imports is stored once.
    numbers: BTreeMap<usize, u64>,
    /// The remaining children of each open directory.
    open: Vec<Peekable<btree_map::IntoIter<Blob, usize>>>,
}

impl Walk {
    /// Starts in the root of a complete tree. Also returns the root's entry and the snapshot's sources.
    ///
    /// `local_metadata` describes this machine's directory at a path. It is asked about directories that had no entry.
    pub fn start(
        mut tree: Tree,
        named_sources: &[PathBuf],
        local_metadata: impl Fn(&Path) -> Option<ImportMetadata>,
    ) -> Result<(Self, Entry, Vec<PathBuf>), RepoError> {
        // Hard links name their targets by the paths that these have before the tree is moved.
        let mut name_counts = tree.count_names()?;
        let sources = tree.align(named_sources)?;
        tree.describe_implied(named_sources, local_metadata);
        name_counts.resize(tree.inodes.len(), 1);
        let mut walk = Self { inodes: tree.inodes, names: name_counts, numbers: BTreeMap::new(), open: Vec::new() };
        match walk.visit(Blob::default(), tree.root)? {
            Visit::Enter(root) => Ok((walk, root, sources)),
            _ => Err(RepoError::internal("the root of an import is not a directory")),
        }
    }

    /// The name that comes next, unless the current directory ends.
    pub fn peek(&mut self) -> Option<&Blob> {
        self.open.last_mut()?.peek().map(|(name, _)| name)
    }

    /// Takes the next step.
    pub fn step(&mut self) -> Result<Visit, RepoError> {
        match self.open.last_mut().and_then(Iterator::next) {
            Some((name, inode)) => self.visit(name, inode),
            None => {
                self.open.pop();
                Ok(Visit::Leave)
            }
        }
    }

    /// Builds the entry for one name of the inode at `index`. A directory is opened, so that its children come next.
    fn visit(&mut self, name: Blob, index: usize) -> Result<Visit, RepoError> {
        let links = u64::from(self.names[index]).max(1);
        let next_number = self.numbers.len() as u64 + 1;
        let inode = if links > 1 { *self.numbers.entry(index).or_insert(next_number) } else { 0 };

        let Inode { metadata, body } = &mut self.inodes[index];
        let mode = metadata.mode;
        let uid = metadata.uid;
        let gid = metadata.gid;
        let mtime = metadata.mtime;
        let attributes = Attributes { mode, uid, gid, mtime, ctime: mtime, birth: None, inode, volume: 0, links };
        let entry = |what| Entry {
            flags: metadata.flags,
            xattrs: metadata.xattrs.clone(),
            ..Entry::new(name, attributes, what)
        };

        match body {
            Body::Directory { children, .. } => {
                self.open.push(std::mem::take(children).into_iter().peekable());
                Ok(Visit::Enter(entry(What::Directory { content: Vec::new() })))
            }
            Body::File { len, content } => Ok(Visit::File {
                entry: entry(What::File { len: *len, content: Vec::new() }),
                content: *content,
                is_first: links == 1 || inode == next_number,
            }),
            Body::Other(what) => Ok(Visit::Other(entry(what.clone()))),
            Body::Link(_) => Err(RepoError::internal("a hard link of an import was not resolved")),
        }
    }
}
