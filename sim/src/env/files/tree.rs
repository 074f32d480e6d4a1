//! A file system in memory.
//!
//! Invariant: an inode lives as long as it has a name or is open; every change of
//! content or attributes moves its ctime to the clock of whoever makes it. Blocks of zeros
//! are holes.

use std::{
    cell::Cell,
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    io,
    ops::Range,
    path::{Component, Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use env::files::{Attributes, FileTime, Kind, Metadata, UNFINISHED_DIRECTORY_MODE, UNFINISHED_FILE_MODE, Xattr};

use crate::kernel::lock;

/// Symbolic links that are followed in one path, as on Linux.
const LINKS_MAX: usize = 40;
/// Bytes of one file at most: all is in memory.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// Bytes of a block.
const BLOCK_BYTES: usize = 4096;
/// The number of this file system.
const DEVICE: u64 = 1;
/// The number of names in 256 that a directory lists twice.
const LISTED_TWICE: u8 = 16;

/// An inode shared by directory entries and open files.
pub type Shared = Arc<Mutex<Inode>>;

/// A file, directory or other thing.
#[derive(Debug)]
pub struct Inode {
    number: u64,
    mode: u32,
    owner: (u32, u32),
    mtime: FileTime,
    ctime: FileTime,
    xattrs: Vec<Xattr>,
    links: u64,
    /// The cached number of bytes outside holes. A change clears it.
    allocated: Cell<Option<u64>>,
    body: Body,
}

#[derive(Debug)]
enum Body {
    File(Vec<u8>),
    Directory(BTreeMap<OsString, Shared>),
    Symlink(OsString),
    Special(Kind, u64),
}

impl Inode {
    /// The file type.
    pub fn kind(&self) -> Kind {
        match &self.body {
            Body::File(_) => Kind::File,
            Body::Directory(_) => Kind::Directory,
            Body::Symlink(_) => Kind::Symlink,
            Body::Special(kind, _) => *kind,
        }
    }

    /// The result of `lstat`.
    pub fn metadata(&self) -> Metadata {
        let len = match &self.body {
            Body::File(bytes) => bytes.len() as u64,
            Body::Directory(names) => 4096 + names.len() as u64,
            Body::Symlink(target) => target.len() as u64,
            Body::Special(..) => 0,
        };
        Metadata {
            kind: self.kind(),
            len,
            allocated: self.allocated(),
            mode: self.mode,
            uid: self.owner.0,
            gid: self.owner.1,
            mtime: self.mtime,
            ctime: self.ctime,
            birth: None,
            inode: self.number,
            device: DEVICE,
            links: self.links,
            rdev: if let Body::Special(_, device) = self.body { device } else { 0 },
            usn: 0,
            is_cloud_only: false,
            locks: 0,
        }
    }

    /// Its extended attributes.
    pub fn xattrs(&self) -> Vec<Xattr> {
        self.xattrs.clone()
    }

    fn allocated(&self) -> u64 {
        let count = || {
            let mut at = 0;
            let mut all = 0;
            while let Some(data) = self.data_after(at) {
                at = data.end;
                all += data.end - data.start;
            }
            all
        };
        let allocated = self.allocated.get().unwrap_or_else(count);
        self.allocated.set(Some(allocated));
        allocated
    }

    /// The next range of data at or after `offset`, skipping holes.
    pub fn data_after(&self, offset: u64) -> Option<Range<u64>> {
        let Body::File(bytes) = &self.body else { return None };
        let offset = usize::try_from(offset).ok()?;
        let first = offset / BLOCK_BYTES;
        let blocks = || bytes.chunks(BLOCK_BYTES).enumerate().skip(first);
        let is_hole = |block: &[u8]| block.iter().all(|byte| *byte == 0);
        let (start, _) = blocks().find(|(_, block)| !is_hole(block))?;
        let end = blocks().find(|(number, block)| *number > start && is_hole(block));
        let end = end.map_or(bytes.len(), |(number, _)| number * BLOCK_BYTES);
        let start = (start * BLOCK_BYTES).max(offset);
        (start < end).then_some(start as u64..end as u64)
    }

    /// Refuses all but a regular file that `user` may read.
    pub fn check_readable(&self, user: &User) -> io::Result<()> {
        match self.body {
            Body::File(_) => user.check(self, READ),
            _ => Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file")),
        }
    }

    /// The target of a symbolic link.
    pub fn target(&self) -> io::Result<OsString> {
        match &self.body {
            Body::Symlink(target) => Ok(target.clone()),
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Copies content from `offset` on; how many bytes there were.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let Body::File(bytes) = &self.body else { return Err(io::ErrorKind::InvalidInput.into()) };
        let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..)).unwrap_or_default();
        let length = rest.len().min(buffer.len());
        buffer[..length].copy_from_slice(&rest[..length]);
        Ok(length)
    }

    /// Overwrites content, and lengthens the file as needed.
    pub fn write_at(&mut self, offset: u64, bytes: &[u8], now: FileTime) -> io::Result<()> {
        let end = offset.saturating_add(bytes.len() as u64);
        let Body::File(content) = &mut self.body else { return Err(io::ErrorKind::InvalidInput.into()) };
        if end > FILE_BYTES_MAX {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let offset = offset as usize;
        let end = end as usize;
        if content.len() < end {
            protocol::kernels::resize_zeroed(content, end);
        }
        content[offset..end].copy_from_slice(bytes);
        self.touch(now);
        Ok(())
    }

    /// Sets the length of a file.
    pub fn set_len(&mut self, len: u64, now: FileTime) -> io::Result<()> {
        let Body::File(content) = &mut self.body else { return Err(io::ErrorKind::InvalidInput.into()) };
        if len > FILE_BYTES_MAX {
            return Err(io::ErrorKind::StorageFull.into());
        }
        protocol::kernels::resize_zeroed(content, len as usize);
        self.touch(now);
        Ok(())
    }

    /// Sets what a restore puts back.
    pub fn set_attributes(&mut self, attributes: &Attributes, user: &User, now: FileTime) -> io::Result<()> {
        if let Some(owner) = attributes.owner {
            if !user.is_root() && owner != self.owner {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            self.owner = owner;
        }
        if self.kind() != Kind::Symlink {
            self.mode = attributes.mode & 0o7777;
        }
        self.mtime = attributes.mtime;
        self.xattrs.clone_from(&attributes.xattrs);
        self.ctime = now;
        Ok(())
    }

    fn touch(&mut self, now: FileTime) {
        self.allocated.set(None);
        self.mtime = now;
        self.ctime = now;
    }
}

/// The user whose permissions an operation has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct User {
    /// User id; 0 may do everything.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
}

impl User {
    /// The administrator.
    pub const ROOT: Self = Self { uid: 0, gid: 0 };

    /// Whether the user bypasses permission checks.
    pub const fn is_root(&self) -> bool {
        self.uid == 0
    }

    fn check(&self, inode: &Inode, bits: u32) -> io::Result<()> {
        let shift = match inode.owner {
            (uid, _) if uid == self.uid => 6,
            (_, gid) if gid == self.gid => 3,
            _ => 0,
        };
        let allowed = self.is_root() || (inode.mode >> shift) & bits == bits;
        if allowed { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
    }
}

const READ: u32 = 4;
const WRITE_AND_SEARCH: u32 = 3;
const SEARCH: u32 = 1;

/// The type of a new inode.
pub enum New<'a> {
    /// An empty file.
    File,
    /// An empty directory.
    Directory,
    /// A symbolic link to this target.
    Symlink(&'a OsStr),
    /// A pipe, socket or device, with its number.
    Special(Kind, u64),
}

/// The tree of all names.
#[derive(Debug)]
pub struct Tree {
    root: Shared,
    inodes: AtomicU64,
}

impl Default for Tree {
    fn default() -> Self {
        let root = Inode {
            number: 1,
            mode: 0o755,
            owner: (0, 0),
            mtime: FileTime::default(),
            ctime: FileTime::default(),
            xattrs: Vec::new(),
            links: 2,
            allocated: Cell::default(),
            body: Body::Directory(BTreeMap::new()),
        };
        Self { root: Arc::new(Mutex::new(root)), inodes: AtomicU64::new(2) }
    }
}

impl Tree {
    /// The directory at `path`, whose last component is followed too.
    pub fn directory(&self, path: &Path, user: &User) -> io::Result<Shared> {
        self.follow(path, user, &mut 0)
    }

    /// Creates an inode without a directory entry.
    pub fn create(&self, new: &New<'_>, user: &User, now: FileTime) -> Shared {
        let (body, mode, links) = match new {
            New::File => (Body::File(Vec::new()), UNFINISHED_FILE_MODE, 0),
            New::Directory => (Body::Directory(BTreeMap::new()), UNFINISHED_DIRECTORY_MODE, 1),
            New::Symlink(target) => (Body::Symlink((*target).to_owned()), 0o777, 0),
            New::Special(kind, device) => (Body::Special(*kind, *device), 0o600, 0),
        };
        Arc::new(Mutex::new(Inode {
            number: self.inodes.fetch_add(1, Ordering::Relaxed),
            mode,
            owner: (user.uid, user.gid),
            mtime: now,
            ctime: now,
            xattrs: Vec::new(),
            links,
            allocated: Cell::default(),
            body,
        }))
    }

    fn follow(&self, path: &Path, user: &User, followed: &mut usize) -> io::Result<Shared> {
        let found = self.walk(path, user, followed)?;
        let target = match &lock(&found).body {
            Body::Symlink(target) => path.parent().unwrap_or(Path::new("/")).join(target),
            Body::Directory(_) => return Ok(Arc::clone(&found)),
            _ => return Err(io::ErrorKind::NotADirectory.into()),
        };
        *followed += 1;
        if *followed > LINKS_MAX {
            return Err(io::Error::other("too many levels of symbolic links"));
        }
        self.follow(&target, user, followed)
    }

    /// Resolves `path`, following symbolic links except in the last component.
    fn walk(&self, path: &Path, user: &User, followed: &mut usize) -> io::Result<Shared> {
        let mut reached = Arc::clone(&self.root);
        let mut above = PathBuf::from("/");
        for component in path.components() {
            match component {
                Component::RootDir | Component::CurDir | Component::Prefix(_) => continue,
                Component::ParentDir => {
                    above.pop();
                    reached = self.follow(&above, user, followed)?;
                    continue;
                }
                Component::Normal(_) => {}
            }
            if lock(&reached).kind() == Kind::Symlink {
                reached = self.follow(&above, user, followed)?;
            }
            reached = find(&reached, component.as_os_str(), user)?;
            above.push(component);
        }
        Ok(reached)
    }
}

/// Looks up a name in a directory.
pub fn find(directory: &Shared, name: &OsStr, user: &User) -> io::Result<Shared> {
    let directory = lock(directory);
    let Body::Directory(names) = &directory.body else { return Err(io::ErrorKind::NotADirectory.into()) };
    user.check(&directory, SEARCH)?;
    Ok(names.get(name).cloned().ok_or(io::ErrorKind::NotFound)?)
}

/// The names in a directory.
pub fn names(directory: &Shared, user: &User) -> io::Result<Vec<OsString>> {
    let directory = lock(directory);
    let Body::Directory(names) = &directory.body else { return Err(io::ErrorKind::NotADirectory.into()) };
    user.check(&directory, READ)?;
    let mut names: Vec<OsString> = names.keys().cloned().collect();
    // Sort by hash, so that callers cannot rely on name order.
    let hash = |name: &OsString| *blake3::hash(name.as_encoded_bytes()).as_bytes();
    names.sort_by_key(hash);
    // List some names twice, as when they are removed and recreated during a listing.
    let twice: Vec<OsString> = names.iter().filter(|name| hash(name)[0] < LISTED_TWICE).cloned().collect();
    names.extend(twice);
    Ok(names)
}

/// Links an inode into a directory.
pub fn enter(directory: &Shared, name: &OsStr, inode: &Shared, user: &User, now: FileTime) -> io::Result<()> {
    let is_directory = lock(inode).kind() == Kind::Directory;
    change(directory, user, now, |names, parent_links| {
        if names.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        *parent_links += u64::from(is_directory);
        names.insert(name.to_owned(), Arc::clone(inode));
        Ok(())
    })?;
    let mut inode = lock(inode);
    inode.links += 1;
    inode.ctime = now;
    Ok(())
}

/// Unlinks a name. A directory must be empty.
pub fn remove(directory: &Shared, name: &OsStr, user: &User, now: FileTime) -> io::Result<()> {
    let inode = find(directory, name, user)?;
    let is_directory = match &lock(&inode).body {
        Body::Directory(names) if !names.is_empty() => return Err(io::ErrorKind::DirectoryNotEmpty.into()),
        body => matches!(body, Body::Directory(_)),
    };
    change(directory, user, now, |names, parent_links| {
        *parent_links -= u64::from(is_directory);
        names.remove(name);
        Ok(())
    })?;
    let mut inode = lock(&inode);
    inode.links = inode.links.saturating_sub(if is_directory { 2 } else { 1 });
    inode.ctime = now;
    Ok(())
}

fn change(
    directory: &Shared,
    user: &User,
    now: FileTime,
    change: impl FnOnce(&mut BTreeMap<OsString, Shared>, &mut u64) -> io::Result<()>,
) -> io::Result<()> {
    let mut directory = lock(directory);
    user.check(&directory, WRITE_AND_SEARCH)?;
    let Inode { body, links, .. } = &mut *directory;
    let Body::Directory(names) = body else { return Err(io::ErrorKind::NotADirectory.into()) };
    change(names, links)?;
    directory.touch(now);
    Ok(())
}
