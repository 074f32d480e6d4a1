//! The names and attributes of an import, collected in memory from entries that come in any order.
//!
//! Like a file system, the tree is a table of inodes in which directories map names to inodes. A hard link is a second
//! name for an inode, so it keeps its content when the first name is replaced.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    codec::blob::Blob,
    format::tree::{self, EntryContent, Xattr},
    limits,
    path::{Component, Path, PathBuf},
    time::{FileTime, UnixMillis},
};

use super::{ImportEntry, ImportKind, ImportMetadata};
use crate::{error::RepoError, paths};

/// An import with more entries is refused: their metadata would take tens of gigabytes of memory.
const ENTRIES_MAX: usize = 100_000_000;
/// The longest chain of hard links to later entries that is followed. It ends a cycle.
const LINK_CHAIN_MAX: usize = 40;
/// If the sources are derived from the entries and there are more than this, their common parent is the source.
const DERIVED_SOURCES_MAX: usize = 64;
/// Names are matched one by one with at most this many sources, because the time for that is quadratic.
const MATCHED_SOURCES_MAX: usize = 1000;
/// The file error for a name that is both a parent of other entries and something other than a directory.
const IMPORTED_AS_DIRECTORY: &str = "other entries are below it, so it was imported as a directory";

/// A file, directory or other object, with one or more names.
pub(super) struct ImportInode {
    pub(super) metadata: ImportMetadata,
    pub(super) body: InodeBody,
}

pub(super) enum InodeBody {
    Directory {
        children: BTreeMap<Blob, usize>,
        /// Whether it exists only because there are entries below it.
        is_implied: bool,
    },
    File {
        len: u64,
        /// The position of its content among the files that were read.
        content_index: usize,
    },
    /// A hard link to a path that had no entry yet.
    UnresolvedLink(PathBuf),
    Special(EntryContent),
}

/// The entries so far.
pub struct ImportTree {
    pub(super) inodes: Vec<ImportInode>,
    pub(super) root: usize,
    file_count: usize,
    /// The modification time of implied directories.
    taken_at: FileTime,
    /// Whether the entries come from a program that has recorded their sources itself.
    pub is_export: bool,
}

impl ImportTree {
    /// An empty tree for a snapshot of this time.
    pub fn new(taken_at: UnixMillis) -> Self {
        let taken_at = FileTime { secs: (taken_at.0 / 1000).cast_signed(), nanos: 0 };
        let mut tree = Self { inodes: Vec::new(), root: 0, file_count: 0, taken_at, is_export: false };
        tree.root = tree.add_implied_directory();
        tree
    }

    /// Adds an entry, and returns the file errors that it causes. The caller stores the content of every file.
    pub fn add(&mut self, entry: ImportEntry) -> Result<Vec<(PathBuf, String)>, RepoError> {
        let ImportEntry { path, kind, mut metadata } = entry;
        let body = match kind {
            ImportKind::Problem(reason) => return Ok(vec![(path, reason)]),
            ImportKind::File { len, .. } => {
                self.file_count += 1;
                InodeBody::File { len, content_index: self.file_count - 1 }
            }
            ImportKind::Directory => InodeBody::Directory { children: BTreeMap::new(), is_implied: false },
            ImportKind::HardLink(target) => InodeBody::UnresolvedLink(target),
            ImportKind::Symlink(target) => {
                InodeBody::Special(EntryContent::Symlink { target: paths::to_blob(&target) })
            }
            ImportKind::Fifo => InodeBody::Special(EntryContent::Fifo),
            ImportKind::Socket => InodeBody::Special(EntryContent::Socket),
            ImportKind::CharDevice(rdev) => InodeBody::Special(EntryContent::CharDevice { rdev }),
            ImportKind::BlockDevice(rdev) => InodeBody::Special(EntryContent::BlockDevice { rdev }),
        };
        if self.inodes.len() >= ENTRIES_MAX {
            return Err(invalid_entry_error(&path, "is one entry more than an import can have"));
        }

        let mut names = checked_components(&path)?;
        let mut problems = Vec::new();
        metadata.mode &= 0o7777;
        if !normalize_xattrs(&mut metadata.xattrs) {
            // An ACL may have been among them.
            metadata.mode &= !0o077;
            let reason =
                "its extended attributes are too large or invalid, and were left out, so only its owner has access";
            problems.push((path.clone(), reason.into()));
        }

        let name = names.pop();
        let parent = self.make_directories(&names, &mut problems);
        let existing_inode = name.as_ref().map_or(Some(parent), |name| self.child(parent, name));
        // Entries come in any order, so a directory may exist already. It is implied if only its children have come.
        if let Some(ImportInode { metadata: old_metadata, body: InodeBody::Directory { is_implied, .. } }) =
            existing_inode.map(|inode| &mut self.inodes[inode])
        {
            if matches!(body, InodeBody::Directory { .. }) {
                // Only the attributes are replaced, so that the directory keeps its children.
                *old_metadata = metadata;
                *is_implied = false;
                return Ok(problems);
            }
            // Replacing it would drop the entries below it.
            if *is_implied && name.is_some() {
                problems.push((path, IMPORTED_AS_DIRECTORY.into()));
                return Ok(problems);
            }
        }

        let name = name.ok_or_else(|| invalid_entry_error(&path, "names the root but is not a directory"))?;
        // A hard link whose target exists already becomes another name of that inode. Others are resolved at the end.
        let link_target = match &body {
            InodeBody::UnresolvedLink(target) => {
                self.inode_at_path(&checked_components(target)?).filter(|inode| self.children(*inode).is_none())
            }
            _ => None,
        };
        let inode = link_target.unwrap_or_else(|| self.add_inode(ImportInode { metadata, body }));
        self.insert_child(parent, name, inode);
        Ok(problems)
    }

    /// Resolves the hard links to later entries, and returns the number of names of each inode.
    pub(super) fn resolve_and_count_links(&mut self) -> Result<Vec<u32>, RepoError> {
        let mut name_counts = vec![0_u32; self.inodes.len()];
        let mut pending_directories = vec![self.root];
        while let Some(directory) = pending_directories.pop() {
            let mut resolved_links = Vec::new();
            for (name, &child) in self.children(directory).into_iter().flatten() {
                let inode = self.follow_hard_links(child)?;
                name_counts[inode] = name_counts[inode].saturating_add(1);
                if inode != child {
                    resolved_links.push((name.clone(), inode));
                } else if self.children(inode).is_some() {
                    pending_directories.push(inode);
                }
            }
            for (name, inode) in resolved_links {
                self.insert_child(directory, name, inode);
            }
        }
        Ok(name_counts)
    }

    /// Follows a chain of hard links to the inode that it names. Fails if the target is missing or a directory, or if
    /// the chain is too long.
    fn follow_hard_links(&self, mut inode: usize) -> Result<usize, RepoError> {
        let InodeBody::UnresolvedLink(first_target) = &self.inodes[inode].body else { return Ok(inode) };
        for _ in 0..LINK_CHAIN_MAX {
            match &self.inodes[inode].body {
                InodeBody::UnresolvedLink(target) => match self.inode_at_path(&checked_components(target)?) {
                    Some(target_inode) => inode = target_inode,
                    None => break,
                },
                InodeBody::Directory { .. } => break,
                InodeBody::File { .. } | InodeBody::Special(_) => return Ok(inode),
            }
        }
        Err(invalid_entry_error(first_target, "is the target of a hard link but is missing or a directory"))
    }

    /// Moves the entries to the sources that they were read from, and returns the snapshot's sources.
    ///
    /// Other programs store a relative source under its relative name: `/home/ann/docs` may appear as `docs`, or its
    /// content directly in the root. The tree moves below the shortest prefix that puts every entry in a source or on
    /// the way to one. If there is no such prefix, each name in the root moves by itself. If that fails too, or there
    /// is no source, the tree stays and the sources are derived from it.
    pub(super) fn move_into_sources(&mut self, sources: &[PathBuf]) -> Result<Vec<PathBuf>, RepoError> {
        let source_names: Vec<Vec<Blob>> =
            sources.iter().map(|source| checked_components(source)).collect::<Result<_, _>>()?;
        let Some(first_source) = source_names.first() else { return Ok(self.derive_sources()) };
        let mut prefix_lens = (0..=first_source.len())
            .take_while(|&prefix_len| source_names.iter().all(|names| names.starts_with(&first_source[..prefix_len])));
        let fits_below_prefix = |&prefix_len: &usize| {
            self.is_within_sources(self.root, source_names.iter().map(|names| &names[prefix_len..]).collect())
        };
        let Some(prefix_len) = prefix_lens.find(fits_below_prefix) else {
            // No prefix fits the whole tree, so each name in the root moves by itself.
            let Some(inodes_by_path) = self.match_root_names_to_sources(&source_names) else {
                return Ok(self.derive_sources());
            };
            self.root = self.add_implied_directory();
            for (path, inode) in inodes_by_path {
                let Some((name, parents)) = path.split_last() else { continue };
                let parent = self.make_directories(parents, &mut Vec::new());
                self.insert_child(parent, name.clone(), inode);
            }
            return Ok(sources.to_vec());
        };
        for name in first_source[..prefix_len].iter().rev() {
            let parent = self.add_implied_directory();
            self.insert_child(parent, name.clone(), self.root);
            self.root = parent;
        }
        Ok(sources.to_vec())
    }

    /// Finds the full path of each name in the root, as after `tar -C /srv www -C /var mail`. Returns `None` if a name
    /// fits no source or several, or would replace another entry.
    ///
    /// A program that has backed up `.` has that directory's entries in the root. In its export, the names that fit
    /// no source therefore belong to the source that is missing, if there is just one.
    fn match_root_names_to_sources(&self, sources: &[Vec<Blob>]) -> Option<BTreeMap<Vec<Blob>, usize>> {
        if sources.len() > MATCHED_SOURCES_MAX {
            return None;
        }
        let mut inodes_by_path = BTreeMap::new();
        let mut unmatched = Vec::new();
        for (name, &inode) in self.children(self.root)? {
            match Vec::from_iter(self.paths_in_sources(name, inode, sources))[..] {
                [path] => _ = inodes_by_path.insert(path.to_vec(), inode),
                [] => unmatched.push((name, inode)),
                _ => return None,
            }
        }
        if !unmatched.is_empty() {
            let is_missing = |source: &&Vec<Blob>| {
                !inodes_by_path.iter().any(|(path, &top)| {
                    let below = source.strip_prefix(&path[..]);
                    below.is_some_and(|names| {
                        names.iter().try_fold(top, |inode, name| self.child(inode, name)).is_some()
                    })
                })
            };
            let missing: Vec<&Vec<Blob>> = sources.iter().filter(is_missing).collect();
            let (true, [working_directory]) = (self.is_export, &missing[..]) else { return None };
            for (name, inode) in unmatched {
                inodes_by_path.insert(working_directory.iter().chain([name]).cloned().collect(), inode);
            }
        }

        // A path may lie below another only if that one is a directory, and has no entry of the same name.
        for path in inodes_by_path.keys() {
            for len in 1..path.len() {
                let Some(&outer) = inodes_by_path.get(&path[..len]) else { continue };
                if self.children(outer)?.contains_key(&path[len]) {
                    return None;
                }
            }
        }
        Some(inodes_by_path)
    }

    /// The sources, and ancestors of sources, that end with `name` and fit the content of `inode`.
    fn paths_in_sources<'a>(&self, name: &Blob, inode: usize, sources: &'a [Vec<Blob>]) -> BTreeSet<&'a [Blob]> {
        let mut candidates: BTreeSet<&[Blob]> = BTreeSet::new();
        for source in sources {
            for (index, component) in source.iter().enumerate() {
                if component == name {
                    candidates.insert(&source[..=index]);
                }
            }
        }
        candidates.retain(|path| {
            let sources_below = sources.iter().filter_map(|source| source.strip_prefix(*path)).collect();
            self.is_within_sources(inode, sources_below)
        });
        candidates
    }

    /// Gives each implied directory, which had no entry of its own, the attributes that `local_metadata` finds at its
    /// path, except for the time.
    ///
    /// A restore in place sets the attributes of every directory in the snapshot. With invented ones, it would give
    /// `/home/ann` to root and make it readable by everyone. One of the `named_sources` that `local_metadata` does not
    /// find may have been private, so it becomes so.
    pub(super) fn fill_implied_metadata(
        &mut self,
        named_sources: &[PathBuf],
        local_metadata: impl Fn(&Path) -> Option<ImportMetadata>,
    ) {
        let mut pending_directories = vec![(PathBuf::from("/"), self.root)];
        while let Some((path, inode)) = pending_directories.pop() {
            if matches!(self.inodes[inode].body, InodeBody::Directory { is_implied: true, .. })
                && let Some(mut metadata) = local_metadata(&path)
                    .or_else(|| named_sources.contains(&path).then(|| self.private_dir_metadata(inode)))
            {
                normalize_xattrs(&mut metadata.xattrs);
                self.inodes[inode].metadata =
                    ImportMetadata { mode: metadata.mode & 0o7777, mtime: self.taken_at, ..metadata };
            }
            for (name, &child) in self.children(inode).into_iter().flatten() {
                if self.children(child).is_some() {
                    pending_directories.push((paths::join(&path, name), child));
                }
            }
        }
    }

    /// The attributes of a private directory: mode 700, and the owner that all its entries share, or else root.
    fn private_dir_metadata(&self, directory: usize) -> ImportMetadata {
        let owner = |&child: &usize| (self.inodes[child].metadata.uid, self.inodes[child].metadata.gid);
        let owners: BTreeSet<(u32, u32)> =
            self.children(directory).into_iter().flat_map(BTreeMap::values).map(owner).collect();
        let (uid, gid) = match owners.first() {
            Some(&only_owner) if owners.len() == 1 => only_owner,
            _ => (0, 0),
        };
        ImportMetadata { mode: 0o700, uid, gid, ..ImportMetadata::default() }
    }

    /// Whether every entry from `top` down is in one of these relative sources, or is a directory on the way to one.
    fn is_within_sources(&self, top: usize, sources: BTreeSet<&[Blob]>) -> bool {
        let source_ancestors: BTreeSet<&[Blob]> =
            sources.iter().flat_map(|&names| (0..names.len()).map(move |n| &names[..n])).collect();
        let mut pending_entries: Vec<(Vec<Blob>, usize)> = vec![(Vec::new(), top)];
        while let Some((path, inode)) = pending_entries.pop() {
            if sources.contains(path.as_slice()) {
                continue;
            }
            let Some(children) = self.children(inode) else { return false };
            if !source_ancestors.contains(path.as_slice()) {
                return false;
            }
            for (name, &child) in children {
                pending_entries.push((path.iter().chain([name]).cloned().collect(), child));
            }
        }
        true
    }

    /// Chooses the topmost entries as the sources, apart from implied directories, which exist only as parents of
    /// others. If there are more than `DERIVED_SOURCES_MAX`, their common parent is the only source.
    fn derive_sources(&self) -> Vec<PathBuf> {
        let mut sources = Vec::new();
        let mut pending_entries = vec![(PathBuf::from("/"), self.root)];
        let mut common_parent = PathBuf::from("/");
        while let Some((path, inode)) = pending_entries.pop() {
            // Until the tree branches, each directory contains all sources.
            if sources.is_empty() && pending_entries.is_empty() {
                common_parent.clone_from(&path);
            }
            match &self.inodes[inode].body {
                InodeBody::Directory { children, is_implied: true } if !children.is_empty() => {
                    if sources.len() + pending_entries.len() + children.len() > DERIVED_SOURCES_MAX {
                        return vec![common_parent];
                    }
                    pending_entries
                        .extend(children.iter().rev().map(|(name, &child)| (paths::join(&path, name), child)));
                }
                _ => sources.push(path),
            }
        }
        sources
    }

    /// Returns the inode of the directory at this path, and creates those that are missing, as `mkdir -p` does. Any
    /// other entry on the way is replaced by a directory, and reported in `problems`.
    fn make_directories(&mut self, names: &[Blob], problems: &mut Vec<(PathBuf, String)>) -> usize {
        let mut directory = self.root;
        for (depth, name) in names.iter().enumerate() {
            let existing = self.child(directory, name);
            if let Some(child) = existing.filter(|child| self.children(*child).is_some()) {
                directory = child;
                continue;
            }
            if existing.is_some() {
                problems
                    .push((names[..=depth].iter().map(paths::to_os_string).collect(), IMPORTED_AS_DIRECTORY.into()));
            }
            let child = self.add_implied_directory();
            self.insert_child(directory, name.clone(), child);
            directory = child;
        }
        directory
    }

    fn add_implied_directory(&mut self) -> usize {
        let metadata = ImportMetadata { mode: 0o755, mtime: self.taken_at, ..ImportMetadata::default() };
        self.add_inode(ImportInode {
            metadata,
            body: InodeBody::Directory { children: BTreeMap::new(), is_implied: true },
        })
    }

    fn add_inode(&mut self, inode: ImportInode) -> usize {
        self.inodes.push(inode);
        self.inodes.len() - 1
    }

    fn insert_child(&mut self, directory: usize, name: Blob, inode: usize) {
        if let InodeBody::Directory { children, .. } = &mut self.inodes[directory].body {
            children.insert(name, inode);
        }
    }

    fn children(&self, inode: usize) -> Option<&BTreeMap<Blob, usize>> {
        if let InodeBody::Directory { children, .. } = &self.inodes[inode].body { Some(children) } else { None }
    }

    fn child(&self, directory: usize, name: &Blob) -> Option<usize> {
        self.children(directory)?.get(name).copied()
    }

    fn inode_at_path(&self, names: &[Blob]) -> Option<usize> {
        names.iter().try_fold(self.root, |directory, name| self.child(directory, name))
    }
}

/// The error for an entry that cannot be part of a snapshot.
fn invalid_entry_error(path: &Path, reason: &str) -> RepoError {
    RepoError::invalid(format!("the entry {path:?} {reason}, so no snapshot was created"))
}

/// Splits a path into names, and refuses one that leaves the root or that a snapshot cannot hold.
fn checked_components(path: &Path) -> Result<Vec<Blob>, RepoError> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::RootDir | Component::CurDir => {}
            Component::Normal(name) => names.push(paths::to_blob(name)),
            Component::ParentDir | Component::Prefix(_) => {
                return Err(invalid_entry_error(path, "contains \"..\" and could leave the root"));
            }
        }
    }
    if names.len() >= limits::TREE_DEPTH_MAX || path.as_os_str().len() >= limits::PATH_BYTES_MAX {
        return Err(invalid_entry_error(&path.iter().take(4).collect::<PathBuf>().join("..."), "has too long a path"));
    }
    if names.iter().any(|name| tree::check_name(&name.0).is_err()) {
        return Err(invalid_entry_error(path, "has a name that is too long or contains a NUL"));
    }
    Ok(names)
}

/// Sorts extended attributes and keeps the last of each name. Returns false, and clears them, if a tree cannot hold
/// them.
fn normalize_xattrs(xattrs: &mut Vec<Xattr>) -> bool {
    // The sort is stable and `dedup_by` keeps the first, so reversing makes the last value of a name win.
    xattrs.reverse();
    xattrs.sort_by(|a, b| a.name.cmp(&b.name));
    xattrs.dedup_by(|a, b| a.name == b.name);
    let is_valid = xattrs.iter().all(|xattr| !xattr.name.0.is_empty() && !xattr.name.0.contains(&0))
        && xattrs.iter().map(Xattr::len).sum::<usize>() <= limits::XATTRS_BYTES_MAX;
    if !is_valid {
        xattrs.clear();
    }
    xattrs.shrink_to_fit();
    is_valid
}
