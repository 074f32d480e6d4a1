//! The directories that the walk has stored, with a digest of the metadata that each had when it was listed.
//!
//! A directory takes about 100 bytes here, and a file nothing.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use env::files::Metadata;
use protocol::{
    codec::blob::Blob,
    path::{OsStr, OsStrExt as _, Path, PathBuf},
};

use crate::backup::pipeline::batch::EntryTotals;

/// A directory of the tree. The default is the root.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirectoryId(u32);

impl DirectoryId {
    pub const ROOT: Self = Self(0);
}

/// A digest of the metadata that shows a change to a file, or to the names in a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp(u64);

impl Stamp {
    pub fn of(metadata: &Metadata) -> Self {
        let Metadata { inode, len, mtime, ctime, .. } = metadata;
        Self(digest((inode, len, mtime.secs, mtime.nanos, ctime.secs, ctime.nanos)))
    }
}

/// A hash that is the same in every run. A collision can only hide a change that its author has made.
pub fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[derive(Default)]
pub struct WalkedDirectory {
    name: Box<[u8]>,
    pub parent: DirectoryId,
    /// Its subdirectories, sorted by name.
    pub children: Vec<DirectoryId>,
    /// `None` unless the walk has visited its whole listing. Any other may be a mount that hangs.
    pub stamp: Option<Stamp>,
    /// The entries directly in it.
    pub totals: EntryTotals,
}

impl WalkedDirectory {
    pub fn name(&self) -> &OsStr {
        OsStr::from_bytes(&self.name)
    }
}

pub struct WalkedTree {
    directories: Vec<WalkedDirectory>,
}

impl WalkedTree {
    pub fn new() -> Self {
        Self { directories: vec![WalkedDirectory::default()] }
    }

    pub fn get(&self, id: DirectoryId) -> &WalkedDirectory {
        &self.directories[id.0 as usize]
    }

    pub fn get_mut(&mut self, id: DirectoryId) -> &mut WalkedDirectory {
        &mut self.directories[id.0 as usize]
    }

    fn search(&self, parent: DirectoryId, name: &[u8]) -> Result<usize, usize> {
        self.get(parent).children.binary_search_by(|child| (*self.get(*child).name).cmp(name))
    }

    pub fn child(&self, parent: DirectoryId, name: &[u8]) -> Option<DirectoryId> {
        self.search(parent, name).ok().map(|index| self.get(parent).children[index])
    }

    /// Returns a subdirectory, which it adds if that is new.
    pub fn child_or_add(&mut self, parent: DirectoryId, name: &Blob) -> DirectoryId {
        match self.search(parent, &name.0) {
            Ok(index) => self.get(parent).children[index],
            Err(index) => {
                let id = DirectoryId(self.directories.len() as u32);
                self.directories.push(WalkedDirectory { name: name.0[..].into(), parent, ..Default::default() });
                self.get_mut(parent).children.insert(index, id);
                id
            }
        }
    }

    /// Removes a subdirectory. Returns it and all directories below it.
    pub fn remove_child(&mut self, parent: DirectoryId, name: &Blob) -> Vec<DirectoryId> {
        let Ok(index) = self.search(parent, &name.0) else { return Vec::new() };
        let mut removed = vec![self.get_mut(parent).children.remove(index)];
        let mut next = 0;
        while let Some(id) = removed.get(next).copied() {
            removed.append(&mut self.get_mut(id).children);
            next += 1;
        }
        removed
    }

    /// A directory and those above it, ending with the root.
    pub fn ancestors(&self, id: DirectoryId) -> impl Iterator<Item = DirectoryId> {
        std::iter::successors(Some(id), |id| (*id != DirectoryId::ROOT).then(|| self.get(*id).parent))
    }

    pub fn path_of(&self, id: DirectoryId) -> PathBuf {
        let ancestors: Vec<DirectoryId> = self.ancestors(id).collect();
        let mut path = PathBuf::from("/");
        for ancestor in ancestors.into_iter().rev().skip(1) {
            path.push(self.get(ancestor).name());
        }
        path
    }

    pub fn find(&self, path: &Path) -> Option<DirectoryId> {
        path.iter().skip(1).try_fold(DirectoryId::ROOT, |parent, name| self.child(parent, name.as_bytes()))
    }
}
