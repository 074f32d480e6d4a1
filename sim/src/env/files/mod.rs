//! Source and target trees of a simulated machine. They survive its crashes.

mod tree;

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use env::{
    Files,
    files::{Attributes, Directory, FileTime, Handle, Kind, Metadata, Name, Names, SourceFile, TargetFile, Xattr},
};
pub use tree::User;
use tree::{New, Shared, Tree};

use crate::kernel::{Kernel, Life, clock, lock};

/// Bytes that a checker reads at a time.
const READ_BYTES: usize = 64 << 10;

/// The file system of one machine.
#[derive(Debug)]
pub struct FileSystem {
    tree: Tree,
    user: User,
}

impl FileSystem {
    /// An empty one, on which the node acts as `user`.
    pub fn new(user: User) -> Self {
        Self { tree: Tree::default(), user }
    }
}

/// The attributes and content of a path, as a checker compares them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Its attributes, with inode number, ctime and a directory's length left out as 0.
    pub metadata: Metadata,
    /// The bytes of a file, or the target of a link.
    pub content: Vec<u8>,
}

/// The caller: a node's process, or the simulation itself, which acts as root.
#[derive(Debug, Clone)]
enum Hand {
    Process(Life),
    World(Arc<Kernel>),
}

/// Access to the file system from one process, or from outside the machine.
#[derive(Debug, Clone)]
pub struct SimFiles {
    hand: Hand,
    system: Arc<FileSystem>,
}

impl SimFiles {
    /// Accesses the file system as the process `life`.
    pub fn new(life: Life, system: Arc<FileSystem>) -> Self {
        Self { hand: Hand::Process(life), system }
    }

    /// From outside, as root, whether the machine is up or not.
    pub fn outside(kernel: Arc<Kernel>, system: Arc<FileSystem>) -> Self {
        Self { hand: Hand::World(kernel), system }
    }

    fn check(&self) -> io::Result<()> {
        match &self.hand {
            Hand::Process(life) => life.check(),
            Hand::World(_) => Ok(()),
        }
    }

    fn user(&self) -> User {
        match self.hand {
            Hand::Process(_) => self.system.user,
            Hand::World(_) => User::ROOT,
        }
    }

    fn now(&self) -> FileTime {
        let ns = match &self.hand {
            Hand::Process(life) => life.wall_ns(),
            Hand::World(kernel) => clock::EPOCH_NS + kernel.now_ns(),
        };
        FileTime { secs: (ns / 1_000_000_000).cast_signed(), nanos: (ns % 1_000_000_000) as u32 }
    }

    fn create(&self, directory: &Shared, name: Name<'_>, new: &New<'_>) -> io::Result<Held> {
        self.check()?;
        let user = self.user();
        let now = self.now();
        let inode = self.system.tree.create(new, &user, now);
        tree::enter(directory, name.as_os(), &inode, &user, now)?;
        Ok(Held { files: self.clone(), inode })
    }

    /// Resolves a path to its parent directory and name, for setting up files.
    fn spot<'a>(&self, path: &'a Path) -> io::Result<(Held, Name<'a>)> {
        let name = Name::last_of(path)?;
        Ok((self.start(path.parent().unwrap_or(path))?, name))
    }

    fn start(&self, path: &Path) -> io::Result<Held> {
        self.check()?;
        Ok(Held { files: self.clone(), inode: self.system.tree.directory(path, &self.user())? })
    }

    /// Writes a whole file, new or not, and makes the directories above it.
    pub fn write(&self, path: impl AsRef<Path>, bytes: &[u8]) -> io::Result<()> {
        let path = path.as_ref();
        if let Some(parent) = path.parent() {
            self.create_dir_all(parent)?;
        }
        let (directory, name) = self.spot(path)?;
        let file = match self.create(&directory.inode, name, &New::File) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => directory.find(name)?,
            created => created?,
        };
        let mut inode = lock(&file.inode);
        inode.set_len(0, self.now())?;
        inode.write_at(0, bytes, self.now())
    }

    /// Makes a directory and those above it.
    pub fn create_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let above: Vec<&Path> = path.as_ref().ancestors().collect();
        for path in above.into_iter().rev().filter(|path| path.file_name().is_some()) {
            let (directory, name) = self.spot(path)?;
            match self.create(&directory.inode, name, &New::Directory) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                created => drop(created?),
            }
        }
        Ok(())
    }

    /// Makes a pipe, socket or device.
    pub fn special(&self, path: impl AsRef<Path>, kind: Kind, device: u64) -> io::Result<()> {
        let (directory, name) = self.spot(path.as_ref())?;
        self.create(&directory.inode, name, &New::Special(kind, device)).map(drop)
    }

    /// A whole file.
    pub fn read(&self, path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        let (directory, name) = self.spot(path.as_ref())?;
        let mut file = directory.file(name)?;
        let mut bytes = Vec::new();
        let mut buffer = vec![0; READ_BYTES];
        loop {
            match file.read(&mut buffer)? {
                0 => return Ok(bytes),
                length => bytes.extend_from_slice(&buffer[..length]),
            }
        }
    }

    /// Everything below `path`, by path relative to it: what a restore must bring back.
    pub fn entries(&self, path: impl AsRef<Path>) -> io::Result<BTreeMap<PathBuf, Entry>> {
        let root = path.as_ref();
        let mut entries = BTreeMap::new();
        let mut waiting = vec![PathBuf::new()];
        while let Some(relative) = waiting.pop() {
            let path = root.join(&relative);
            let (directory, name) = self.spot(&path)?;
            let mut metadata = directory.stat(name)?;
            metadata.inode = 0;
            metadata.ctime = FileTime::default();
            let content = match metadata.kind {
                Kind::File => self.read(&path)?,
                Kind::Symlink => directory.read_link(name)?.into_encoded_bytes(),
                Kind::Directory => {
                    metadata.len = 0;
                    waiting.extend(directory.find(name)?.names()?.iter().map(|name| relative.join(name)));
                    Vec::new()
                }
                _ => Vec::new(),
            };
            entries.insert(relative, Entry { metadata, content });
        }
        Ok(entries)
    }
}

impl Files for SimFiles {
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>> {
        Ok(Arc::new(self.start(path)?))
    }

    fn may_set_owner(&self) -> bool {
        self.user().is_root()
    }

    /// No program of a simulated machine maps files.
    fn mapped(&self) -> Option<BTreeSet<u64>> {
        Some(BTreeSet::new())
    }
}

/// A handle to an inode of any kind.
struct Held {
    files: SimFiles,
    inode: Shared,
}

impl Held {
    fn find(&self, name: Name<'_>) -> io::Result<Self> {
        self.files.check()?;
        let inode = tree::find(&self.inode, name.as_os(), &self.files.user())?;
        Ok(Self { files: self.files.clone(), inode })
    }
}

impl Handle for Held {
    fn metadata(&self) -> io::Result<Metadata> {
        self.files.check()?;
        Ok(lock(&self.inode).metadata())
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        self.files.check().map(|()| lock(&self.inode).xattrs())
    }

    fn set_attributes(&self, attributes: &Attributes) -> io::Result<()> {
        self.files.check()?;
        lock(&self.inode).set_attributes(attributes, &self.files.user(), self.files.now())
    }
}

impl Directory for Held {
    fn names(&self) -> io::Result<Names> {
        self.files.check()?;
        Ok(tree::names(&self.inode, &self.files.user())?.into_iter().collect())
    }

    fn stat(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.find(name)?.metadata()
    }

    fn open_handle(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>> {
        Ok(Box::new(self.find(name)?))
    }

    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        let found = self.find(name)?;
        let kind = lock(&found.inode).kind();
        if kind == Kind::Directory { Ok(Arc::new(found)) } else { Err(io::ErrorKind::NotADirectory.into()) }
    }

    fn file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        let Self { files, inode } = self.find(name)?;
        lock(&inode).check_readable(&files.user())?;
        Ok(Box::new(Open { files, inode, offset: 0 }))
    }

    fn read_link(&self, name: Name<'_>) -> io::Result<OsString> {
        lock(&self.find(name)?.inode).target()
    }

    fn create_dir(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        Ok(Arc::new(self.files.create(&self.inode, name, &New::Directory)?))
    }

    fn create_file(&self, name: Name<'_>) -> io::Result<Box<dyn TargetFile>> {
        let Self { files, inode } = self.files.create(&self.inode, name, &New::File)?;
        Ok(Box::new(Open { files, inode, offset: 0 }))
    }

    fn reopen_file(&self, name: Name<'_>) -> io::Result<Box<dyn TargetFile>> {
        let Self { files, inode } = self.find(name)?;
        Ok(Box::new(Open { files, inode, offset: 0 }))
    }

    fn create_node(&self, name: Name<'_>, kind: Kind, rdev: u64) -> io::Result<Box<dyn Handle>> {
        Ok(Box::new(self.files.create(&self.inode, name, &New::Special(kind, rdev))?))
    }

    fn symlink(&self, name: Name<'_>, target: &OsStr) -> io::Result<Box<dyn Handle>> {
        Ok(Box::new(self.files.create(&self.inode, name, &New::Symlink(target))?))
    }

    fn hard_link(&self, name: Name<'_>, existing: &dyn Handle) -> io::Result<()> {
        self.files.check()?;
        let existing: &dyn Any = existing;
        let existing = &existing.downcast_ref::<Self>().ok_or(io::ErrorKind::InvalidInput)?.inode;
        if lock(existing).kind() == Kind::Directory {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        tree::enter(&self.inode, name.as_os(), existing, &self.files.user(), self.files.now())
    }

    fn rename(&self, from: Name<'_>, to: Name<'_>) -> io::Result<()> {
        // These steps are atomic, because a simulated node is interrupted only at await points.
        let renamed = self.open_handle(from)?;
        match self.remove(to) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        self.hard_link(to, &*renamed)?;
        self.remove(from)
    }

    fn rename_new(&self, from: Name<'_>, to: Name<'_>) -> io::Result<()> {
        self.hard_link(to, &*self.open_handle(from)?)?;
        self.remove(from)
    }

    fn remove(&self, name: Name<'_>) -> io::Result<()> {
        self.files.check()?;
        tree::remove(&self.inode, name.as_os(), &self.files.user(), self.files.now())
    }
}

/// An open file.
struct Open {
    files: SimFiles,
    inode: Shared,
    offset: u64,
}

impl SourceFile for Open {
    fn metadata(&self) -> io::Result<Metadata> {
        self.files.check()?;
        Ok(lock(&self.inode).metadata())
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.files.check()?;
        let length = lock(&self.inode).read_at(self.offset, buffer)?;
        self.offset += length as u64;
        Ok(length)
    }

    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        self.files.check()?;
        Ok(lock(&self.inode).data_after(offset))
    }

    fn seek(&mut self, offset: u64) {
        self.offset = offset;
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        self.files.check().map(|()| lock(&self.inode).xattrs())
    }
}

impl TargetFile for Open {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.files.check()?;
        lock(&self.inode).write_at(offset, bytes, self.files.now())
    }

    fn metadata(&self) -> io::Result<Metadata> {
        SourceFile::metadata(self)
    }

    fn truncate(&mut self, len: u64) -> io::Result<()> {
        self.end(len)
    }

    fn end(&mut self, len: u64) -> io::Result<()> {
        self.files.check()?;
        lock(&self.inode).set_len(len, self.files.now())
    }

    fn set_attributes(&mut self, attributes: &Attributes) -> io::Result<()> {
        self.files.check()?;
        lock(&self.inode).set_attributes(attributes, &self.files.user(), self.files.now())
    }
}

#[cfg(test)]
mod tests;
