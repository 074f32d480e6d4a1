//! The files of a machine with its guests: the directory of each, and the disks that take the place of images.
//!
//! Only the root directory is wrapped, and its listing stays as it is. A walk reaches a guest as a source.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ::env::{
    Files,
    files::{Attributes, Directory, GuestDisk, Handle, Kind, Metadata, Name, Names, OnlineCopyEnd, SourceFile, Xattr},
};
use protocol::{
    format::{
        guest::{self, SCRATCH_SUFFIX},
        reading::Reading,
    },
    time::UnixMillis,
};
use rustix::fs::{Mode, OFlags};

use super::copy::GuestCopy;
use crate::files::{added_file::AddedFile, stat};

pub enum GuestEntry {
    Directory,
    Definition(Arc<File>),
    /// A file of the host.
    File(PathBuf),
    Link(PathBuf),
    Disk {
        copy: Arc<GuestCopy>,
        target: String,
        is_qcow2: bool,
        attributes: Metadata,
    },
    /// An entry that cannot be examined, for this reason.
    Failure(String),
}

/// The entries that the guests add or replace, by their paths.
pub struct GuestTree {
    root: Metadata,
    entries: BTreeMap<PathBuf, GuestEntry>,
}

impl GuestTree {
    pub fn new(root: Metadata) -> Self {
        let uid = rustix::process::geteuid().as_raw();
        let gid = rustix::process::getegid().as_raw();
        Self { root: Metadata { uid, gid, links: 1, birth: None, ..root }, entries: BTreeMap::new() }
    }

    /// The attributes of the root directory, as if this process owned it.
    pub fn root(&self) -> &Metadata {
        &self.root
    }

    pub fn add(&mut self, path: PathBuf, entry: GuestEntry) {
        self.entries.insert(path, entry);
    }

    pub fn add_failure(&mut self, path: PathBuf, reason: String) {
        self.add(path, GuestEntry::Failure(reason));
    }

    pub fn has(&self, path: &Path) -> bool {
        self.entries.contains_key(path)
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn entry(&self, path: &Path) -> io::Result<&GuestEntry> {
        match self.entries.get(path) {
            Some(GuestEntry::Failure(reason)) => Err(io::Error::other(reason.clone())),
            entry => entry.ok_or_else(|| io::ErrorKind::NotFound.into()),
        }
    }

    fn stat(&self, path: &Path) -> io::Result<Metadata> {
        let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(path.as_os_str().as_encoded_bytes()).as_bytes();
        let added = Metadata { inode: u64::from_le_bytes([a, b, c, d, e, f, g, h]), ..self.root.clone() };
        match self.entry(path)? {
            // QEMU runs as another user, and must reach the restored disks.
            GuestEntry::Directory => Ok(Metadata { mode: 0o711, ..added }),
            GuestEntry::Link(_) => Ok(Metadata { kind: Kind::Symlink, mode: 0o777, ..added }),
            GuestEntry::Disk { attributes, .. } => Ok(attributes.clone()),
            _ => self.open(path).map(|file| file.metadata),
        }
    }

    fn open(&self, path: &Path) -> io::Result<AddedFile> {
        match self.entry(path)? {
            GuestEntry::Definition(file) => AddedFile::new(file.clone(), &self.root),
            GuestEntry::File(real_path) => {
                let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
                // The walk would take a missing file for a deleted one.
                let file = rustix::fs::open(real_path, flags, Mode::empty())
                    .map_err(|error| io::Error::other(format!("{}: {error}", real_path.display())))?;
                let metadata = Metadata { device: self.root.device, ..stat::of(&file)? };
                if metadata.kind != Kind::File {
                    return Err(io::Error::other(format!("{} is not a regular file", real_path.display())));
                }
                AddedFile::new(Arc::new(file.into()), &metadata)
            }
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    fn children<'a>(&'a self, directory: &'a Path) -> impl Iterator<Item = &'a PathBuf> {
        let below = self.entries.range(directory.to_owned()..).map(|(path, _)| path);
        below.take_while(move |path| path.starts_with(directory)).filter(move |path| path.parent() == Some(directory))
    }
}

pub struct GuestFiles {
    inner: Arc<dyn Files>,
    tree: Arc<GuestTree>,
}

impl GuestFiles {
    pub fn new(inner: Arc<dyn Files>, tree: GuestTree) -> Self {
        Self { inner, tree: Arc::new(tree) }
    }
}

impl Files for GuestFiles {
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>> {
        if guest::name_in(path).is_some() {
            GuestDirectory::open(&self.tree, path.into())
        } else if path.parent().is_none() {
            Ok(Arc::new(RootDirectory { inner: self.inner.directory(path)?, tree: self.tree.clone() }))
        } else {
            self.inner.directory(path)
        }
    }

    fn sources_with_guests(&self, sources: &[PathBuf]) -> Vec<PathBuf> {
        let mut all: BTreeSet<PathBuf> = sources.iter().cloned().collect();
        // The tree has this path only if it stands for a failure.
        all.remove(&guest::directory(guest::ALL));
        all.extend(self.tree.children(Path::new("/")).filter(|path| guest::name_in(path).is_some()).cloned());
        all.into_iter().collect()
    }

    fn is_guest_disk(&self, path: &Path) -> bool {
        matches!(self.tree.entries.get(path), Some(GuestEntry::Disk { .. }))
    }

    fn guest_disk(&self, path: &Path, previous_moment: Option<&str>) -> io::Result<Box<dyn GuestDisk>> {
        let GuestEntry::Disk { copy, target, is_qcow2, attributes } = self.tree.entry(path)? else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        copy.open(target, *is_qcow2, attributes, previous_moment)
    }

    fn is_in_online_copy(&self, path: &Path) -> bool {
        let is_scratch = path.as_os_str().as_encoded_bytes().ends_with(SCRATCH_SUFFIX.as_bytes());
        is_scratch || guest::name_in(path).is_some() || self.inner.is_in_online_copy(path)
    }

    fn end_online_copies(&self) -> OnlineCopyEnd {
        for entry in self.tree.entries.values() {
            if let GuestEntry::Disk { copy, .. } = entry {
                copy.end();
            }
        }
        self.inner.end_online_copies()
    }

    fn confirm_readings(&self) -> Result<Vec<Reading>, String> {
        self.inner.confirm_readings()
    }

    fn snapshot_time(&self) -> Option<UnixMillis> {
        self.inner.snapshot_time()
    }

    fn mapped(&self) -> Option<BTreeSet<u64>> {
        self.inner.mapped()
    }

    fn may_set_owner(&self) -> bool {
        self.inner.may_set_owner()
    }

    fn block_device(&self, path: &Path) -> io::Result<Box<dyn SourceFile>> {
        self.inner.block_device(path)
    }

    fn own_user(&self) -> Option<u32> {
        self.inner.own_user()
    }

    fn user(&self, id: u32) -> Option<OsString> {
        self.inner.user(id)
    }

    fn group(&self, id: u32) -> Option<OsString> {
        self.inner.group(id)
    }
}

/// A directory of the tree. It also serves as the handle of an entry, none of which has extended attributes.
struct GuestDirectory {
    tree: Arc<GuestTree>,
    path: PathBuf,
}

impl GuestDirectory {
    fn open(tree: &Arc<GuestTree>, path: PathBuf) -> io::Result<Arc<dyn Directory>> {
        match tree.entry(&path)? {
            GuestEntry::Directory => Ok(Arc::new(Self { tree: tree.clone(), path })),
            _ => Err(io::ErrorKind::NotADirectory.into()),
        }
    }
}

impl Handle for GuestDirectory {
    fn metadata(&self) -> io::Result<Metadata> {
        self.tree.stat(&self.path)
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        Ok(Vec::new())
    }

    fn set_attributes(&self, _: &Attributes) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

impl Directory for GuestDirectory {
    fn names(&self) -> io::Result<Names> {
        Ok(self.tree.children(&self.path).filter_map(|path| path.file_name()).collect())
    }

    fn stat(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.tree.stat(&self.path.join(name.as_os()))
    }

    fn open_handle(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>> {
        Ok(Box::new(Self { tree: self.tree.clone(), path: self.path.join(name.as_os()) }))
    }

    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        Self::open(&self.tree, self.path.join(name.as_os()))
    }

    fn file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        Ok(Box::new(self.tree.open(&self.path.join(name.as_os()))?))
    }

    fn read_link(&self, name: Name<'_>) -> io::Result<OsString> {
        match self.tree.entry(&self.path.join(name.as_os()))? {
            GuestEntry::Link(target) => Ok(target.into()),
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }
}

/// The machine's root directory, in which a guest hides a real entry of the same name.
struct RootDirectory {
    inner: Arc<dyn Directory>,
    tree: Arc<GuestTree>,
}

impl RootDirectory {
    /// The directory that has an entry.
    fn holder_of(&self, name: Name<'_>) -> Arc<dyn Directory> {
        let path = Path::new("/").join(name.as_os());
        if guest::name_in(&path).is_some() && self.tree.has(&path) {
            Arc::new(GuestDirectory { tree: self.tree.clone(), path: "/".into() })
        } else {
            self.inner.clone()
        }
    }
}

impl Handle for RootDirectory {
    fn metadata(&self) -> io::Result<Metadata> {
        self.inner.metadata()
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        self.inner.xattrs()
    }

    fn set_attributes(&self, _: &Attributes) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

impl Directory for RootDirectory {
    fn names(&self) -> io::Result<Names> {
        self.inner.names()
    }

    fn has_stable_inodes(&self) -> bool {
        self.inner.has_stable_inodes()
    }

    fn is_in_snapshot(&self) -> bool {
        self.inner.is_in_snapshot()
    }

    fn flags(&self) -> u32 {
        self.inner.flags()
    }

    fn stat(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.holder_of(name).stat(name)
    }

    fn stat_cached(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.holder_of(name).stat_cached(name)
    }

    fn open_handle(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>> {
        self.holder_of(name).open_handle(name)
    }

    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        self.holder_of(name).directory(name)
    }

    fn file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        self.inner.file(name)
    }

    fn clone_file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        self.inner.clone_file(name)
    }

    fn read_link(&self, name: Name<'_>) -> io::Result<OsString> {
        self.inner.read_link(name)
    }
}
