//! The second pass of an import: a depth-first walk of its tree in the order of names.

use std::{
    collections::{BTreeMap, btree_map},
    iter::Peekable,
};

use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, EntryAttributes, EntryContent},
    path::{Path, PathBuf},
};

use super::{
    ImportMetadata,
    tree::{ImportInode, ImportTree, InodeBody},
};
use crate::error::RepoError;

/// One step of the walk.
#[derive(Debug)]
pub enum ImportStep {
    /// A directory, whose children follow.
    EnterDirectory(Entry),
    /// A name of a regular file. The entry has no content yet.
    File {
        entry: Entry,
        /// The position of its content among the files that were read.
        content_index: usize,
        /// False for the further names of a file with hard links.
        is_first_name: bool,
    },
    /// A symbolic link, pipe, socket or device.
    Special(Entry),
    /// The end of a directory, or of the root.
    LeaveDirectory,
}

/// The state of the walk.
pub struct ImportWalk {
    inodes: Vec<ImportInode>,
    /// The number of names of each inode.
    name_counts: Vec<u32>,
    /// The inode numbers given to hard links. All other entries have the number 0, so that a directory that is the
    /// same in two imports is stored once.
    hard_link_inodes: BTreeMap<usize, u64>,
    /// The remaining children of each open directory.
    open_directories: Vec<Peekable<btree_map::IntoIter<Blob, usize>>>,
}

impl ImportWalk {
    /// Starts in the root of a complete tree. Also returns the root's entry and the snapshot's sources.
    ///
    /// `local_metadata` describes this machine's directory at a path. It is asked about directories that had no entry.
    pub fn start(
        mut tree: ImportTree,
        named_sources: &[PathBuf],
        local_metadata: impl Fn(&Path) -> Option<ImportMetadata>,
    ) -> Result<(Self, Entry, Vec<PathBuf>), RepoError> {
        // Hard links name their targets by the paths that these have before the tree is moved.
        let mut name_counts = tree.resolve_and_count_links()?;
        let sources = tree.move_into_sources(named_sources)?;
        tree.fill_implied_metadata(named_sources, local_metadata);
        // The move may have created parent directories, each of which has one name.
        name_counts.resize(tree.inodes.len(), 1);
        let mut walk =
            Self { inodes: tree.inodes, name_counts, hard_link_inodes: BTreeMap::new(), open_directories: Vec::new() };
        match walk.visit(Blob::default(), tree.root)? {
            ImportStep::EnterDirectory(root) => Ok((walk, root, sources)),
            _ => Err(RepoError::internal("the root of an import is not a directory")),
        }
    }

    /// The name that comes next, unless the current directory ends.
    pub fn peek_name(&mut self) -> Option<&Blob> {
        self.open_directories.last_mut()?.peek().map(|(name, _)| name)
    }

    /// Takes the next step.
    pub fn step(&mut self) -> Result<ImportStep, RepoError> {
        match self.open_directories.last_mut().and_then(Iterator::next) {
            Some((name, inode)) => self.visit(name, inode),
            None => {
                self.open_directories.pop();
                Ok(ImportStep::LeaveDirectory)
            }
        }
    }

    /// Builds the entry for one name of the inode at `index`. A directory is opened, so that its children come next.
    fn visit(&mut self, name: Blob, index: usize) -> Result<ImportStep, RepoError> {
        let links = u64::from(self.name_counts[index]).max(1);
        // Only hard links get an inode number, so that a directory that is the same in two imports is stored once.
        let next_number = self.hard_link_inodes.len() as u64 + 1;
        let inode = if links > 1 { *self.hard_link_inodes.entry(index).or_insert(next_number) } else { 0 };

        let ImportInode { metadata, body } = &mut self.inodes[index];
        let mode = metadata.mode;
        let uid = metadata.uid;
        let gid = metadata.gid;
        let mtime = metadata.mtime;
        let attributes = EntryAttributes { mode, uid, gid, mtime, ctime: mtime, birth: None, inode, volume: 0, links };
        let entry = |what| Entry {
            flags: metadata.flags,
            xattrs: metadata.xattrs.clone(),
            ..Entry::new(name, attributes, what)
        };

        match body {
            InodeBody::Directory { children, .. } => {
                self.open_directories.push(std::mem::take(children).into_iter().peekable());
                Ok(ImportStep::EnterDirectory(entry(EntryContent::Directory { content: Vec::new() })))
            }
            InodeBody::File { len, content_index: content } => Ok(ImportStep::File {
                entry: entry(EntryContent::File { len: *len, content: Vec::new() }),
                content_index: *content,
                // An inode that has just been given its number has not been visited before.
                is_first_name: links == 1 || inode == next_number,
            }),
            InodeBody::Special(what) => Ok(ImportStep::Special(entry(what.clone()))),
            InodeBody::UnresolvedLink(_) => Err(RepoError::internal("a hard link of an import was not resolved")),
        }
    }
}
