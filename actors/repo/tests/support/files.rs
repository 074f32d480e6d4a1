//! File systems in memory, with the errors that tests ask for.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    io,
    ops::Range,
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use env::{
    Files,
    files::{
        Attributes, Directory, FileTime, Handle, Kind, LinkKind, Metadata, Name, Names, SourceFile, TargetFile,
        UNFINISHED_DIRECTORY_MODE, UNFINISHED_FILE_MODE, Xattr, cloud_only_error,
    },
};
use protocol::{codec::blob::Blob, system::System};

use super::{
    data::Data,
    windows::{self, Native},
};

/// The device number of a virtual file system such as `/proc`.
pub const PROC: u64 = 999;

#[derive(Debug, Clone)]
struct Inode {
    metadata: Metadata,
    data: Arc<Data>,
    target: OsString,
    xattrs: Vec<Xattr>,
}

#[derive(Default)]
struct Tree {
    inodes: BTreeMap<u64, Inode>,
    names: BTreeMap<PathBuf, u64>,
    next: u64,
    /// Grows with every change, so that no two changes have the same ctime.
    now: i64,
    unreadable: BTreeSet<PathBuf>,
    /// Events that reading a file triggers, each with its remaining count.
    happenings: BTreeMap<PathBuf, (u32, Happening)>,
    /// Files with a writable memory mapping.
    mapped: BTreeSet<u64>,
    /// A program that runs while the mappings are scanned.
    during_scan: Option<fn(&MemoryFiles)>,
    /// Whether all directories are in a file system snapshot.
    is_snapshot: bool,
    has_unstable_inodes: bool,
    /// Nonexistent names that still appear in listings, each with its remaining count.
    ghosts: BTreeMap<PathBuf, u32>,
    /// Whether capital and small letters are the same in names.
    ignores_case: bool,
    system: System,
    /// By inode number.
    native: BTreeMap<u64, Native>,
    /// By inode number. Each open file holds a clone.
    handles: BTreeMap<u64, Arc<()>>,
    /// The number of times that any directory was listed.
    listings: usize,
    /// The hard link limit, or 0 for none.
    links_max: u64,
    /// Free space in bytes.
    room: usize,
    /// The number of files that will fail with a full disk only when they are finished.
    full_at_end: u32,
    /// The file size limit.
    length_max: u64,
    /// Whether a write-back has failed. As on Linux, only the next flush reports it.
    is_broken: bool,
    /// Directories on which another file system is mounted once they are opened.
    on_demand: BTreeSet<PathBuf>,
    /// Directories that are removed when they are open and not listed yet.
    removed: BTreeSet<PathBuf>,
    /// Callbacks for calls that would reach the file system of a path.
    on_access: BTreeMap<PathBuf, Box<dyn Fn() + Send>>,
}

/// An event that affects a file while it is read.
#[derive(Debug, Clone, Copy)]
pub enum Happening {
    /// Something is written to it.
    Touched,
    /// It becomes longer by so many bytes.
    Grows(usize),
    /// It becomes longer, and its first byte changes.
    GrowsAndChanges,
    /// It is cut to this length.
    Shrinks(u64),
    /// Its name is taken away.
    Vanishes,
    /// It cannot be read on.
    Breaks,
    /// Another file is written anew in place: as many bytes, each another one.
    Rewrites(&'static str),
    /// Another program runs, and may change any file.
    Runs(fn(&MemoryFiles)),
}

type Observer = Arc<dyn Fn(&'static str, &Path) + Send + Sync>;

#[derive(Clone)]
pub struct MemoryFiles {
    observer: Arc<Mutex<Option<Observer>>>,
    tree: Arc<Mutex<Tree>>,
    opens: Arc<AtomicUsize>,
    bytes_read: Arc<AtomicUsize>,
}

/// The properties of an entry by which trees are compared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    pub kind: Kind,
    pub mode: u32,
    pub owner: (u32, u32),
    pub mtime: FileTime,
    pub links: u64,
    pub rdev: u64,
    pub data: Arc<Data>,
    pub target: OsString,
    pub xattrs: Vec<Xattr>,
}

impl MemoryFiles {
    pub fn new() -> Self {
        let tree =
            Arc::new(Mutex::new(Tree { now: 1_000_000, room: usize::MAX, length_max: u64::MAX, ..Tree::default() }));
        let files = Self { tree, observer: Arc::default(), opens: Arc::default(), bytes_read: Arc::default() };
        files.add("/", Kind::Directory, Vec::new(), OsString::new());
        files
    }

    fn add(&self, path: impl AsRef<Path>, kind: Kind, data: Vec<u8>, target: OsString) -> u64 {
        let mut tree = self.tree.lock().unwrap();
        tree.next += 1;
        tree.now += 1;
        let inode = tree.next;
        let now = FileTime { secs: tree.now, nanos: 123_456_789 };
        let metadata = Metadata {
            kind,
            len: data.len() as u64,
            allocated: (data.len() as u64).next_multiple_of(4096),
            mode: if kind == Kind::Directory { 0o755 } else { 0o644 },
            uid: 1000,
            gid: 1000,
            mtime: now,
            ctime: now,
            birth: Some(now),
            inode,
            device: 7,
            links: 1,
            rdev: 0,
            usn: 0,
            is_cloud_only: false,
            locks: 0,
        };
        tree.inodes.insert(inode, Inode { metadata, data: Arc::new(Data::new(&data)), target, xattrs: Vec::new() });
        if let Some(old) = tree.names.insert(path.as_ref().into(), inode) {
            tree.inodes.remove(&old);
        }
        inode
    }

    /// Makes a directory and those above it.
    pub fn dir(&self, path: impl AsRef<Path>) {
        for path in path.as_ref().ancestors() {
            if self.metadata(path).is_err() {
                self.add(path, Kind::Directory, Vec::new(), OsString::new());
            }
        }
    }

    /// Writes a file, and the directories above it.
    pub fn write(&self, path: impl AsRef<Path>, data: impl Into<Vec<u8>>) {
        self.dir(path.as_ref().parent().unwrap());
        let mut tree = self.tree.lock().unwrap();
        tree.now += 1;
        let now = FileTime { secs: tree.now, nanos: 5 };
        if let Some(inode) = tree.names.get(path.as_ref()).copied() {
            let inode = tree.inodes.get_mut(&inode).unwrap();
            inode.put(Data::new(&data.into()));
            inode.metadata.mtime = now;
            inode.metadata.ctime = now;
            return;
        }
        drop(tree);
        self.add(path, Kind::File, data.into(), OsString::new());
    }

    /// Writes a file of this length that is a hole but for these pieces.
    pub fn write_sparse(&self, path: impl AsRef<Path>, len: u64, pieces: &[(u64, Vec<u8>)]) {
        self.write(&path, "");
        let mut data = Data::default();
        for (offset, bytes) in pieces {
            data.write(*offset, bytes);
        }
        data.set_len(len);
        let mut tree = self.tree.lock().unwrap();
        let inode = tree.names[path.as_ref()];
        tree.inodes.get_mut(&inode).unwrap().put(data);
    }

    /// Sets an extended attribute.
    pub fn label(&self, path: impl AsRef<Path>, name: &str, value: impl Into<Vec<u8>>) {
        let mut tree = self.tree.lock().unwrap();
        tree.now += 1;
        let inode = tree.names[path.as_ref()];
        let now = FileTime { secs: tree.now, nanos: 6 };
        let inode = tree.inodes.get_mut(&inode).unwrap();
        inode.metadata.ctime = now;
        inode.xattrs.retain(|xattr| xattr.name.0 != name.as_bytes());
        inode.xattrs.push(Xattr { name: Blob(name.into()), value: Blob(value.into()) });
        inode.xattrs.sort();
    }

    pub fn link(&self, target: &str, path: impl AsRef<Path>) {
        self.add(path, Kind::Symlink, Vec::new(), target.into());
    }

    pub fn special(&self, path: impl AsRef<Path>, kind: Kind) {
        self.add(path, kind, Vec::new(), OsString::new());
    }

    pub fn unlink(&self, path: impl AsRef<Path>) {
        self.remove(path.as_ref()).unwrap();
    }

    /// Gives an entry another path, with everything below it, or deletes it.
    pub fn relocate(&self, from: &str, to: Option<&str>) {
        let mut tree = self.tree.lock().unwrap();
        let subtree: Vec<_> = tree.names.extract_if(.., |path, _| path.starts_with(from)).collect();
        if let Some(to) = to {
            let moved = |path: PathBuf| Path::new(to).iter().chain(path.strip_prefix(from).unwrap()).collect();
            tree.names.extend(subtree.into_iter().map(|(path, inode)| (moved(path), inode)));
        }
    }

    pub fn change(&self, path: impl AsRef<Path>, change: impl FnOnce(&mut Metadata)) {
        let mut tree = self.tree.lock().unwrap();
        let inode = tree.names[path.as_ref()];
        change(&mut tree.inodes.get_mut(&inode).unwrap().metadata);
    }

    pub fn read(&self, path: impl AsRef<Path>) -> Vec<u8> {
        let tree = self.tree.lock().unwrap();
        tree.inodes[&tree.names[path.as_ref()]].data.bytes()
    }

    /// Makes reading fail.
    pub fn deny(&self, path: impl AsRef<Path>) {
        self.tree.lock().unwrap().unreadable.insert(path.as_ref().into());
    }

    /// Triggers `happening` on the next `times` reads of the file's start.
    pub fn when_read(&self, path: impl AsRef<Path>, times: u32, happening: Happening) {
        self.tree.lock().unwrap().happenings.insert(path.as_ref().into(), (times, happening));
    }

    /// Calls `callback` whenever a path is looked up or opened, except in the cache.
    pub fn on_access(&self, path: impl AsRef<Path>, callback: impl Fn() + Send + 'static) {
        self.tree.lock().unwrap().on_access.insert(path.as_ref().into(), Box::new(callback));
    }

    /// Calls `observer` with the method's name and the path before each reading call. It may block or change files.
    pub fn on_call(&self, observer: impl Fn(&'static str, &Path) + Send + Sync + 'static) {
        *self.observer.lock().unwrap() = Some(Arc::new(observer));
    }

    fn observe(&self, method: &'static str, path: &Path) {
        let observer = self.observer.lock().unwrap().clone();
        if let Some(observer) = observer {
            observer(method, path);
        }
    }

    /// Maps a file, or unmaps it.
    pub fn map(&self, path: impl AsRef<Path>, mapped: bool) {
        let mut tree = self.tree.lock().unwrap();
        let inode = tree.names[path.as_ref()];
        if mapped {
            tree.mapped.insert(inode)
        } else {
            tree.mapped.remove(&inode)
        };
    }

    /// Runs `program` during the next scan of the mappings.
    pub fn when_mappings_are_scanned(&self, program: fn(&MemoryFiles)) {
        self.tree.lock().unwrap().during_scan = Some(program);
    }

    /// From now on all directories say that they are in a file system snapshot.
    pub fn pose_as_snapshot(&self) {
        self.tree.lock().unwrap().is_snapshot = true;
    }

    /// Gives every regular file another inode number. The file system admits that it does so if `is_unstable`.
    pub fn renumber_files(&self, is_unstable: bool) {
        let mut tree = self.tree.lock().unwrap();
        tree.has_unstable_inodes = is_unstable;
        for inode in tree.inodes.values_mut().filter(|inode| inode.metadata.kind == Kind::File) {
            inode.metadata.inode += 1 << 32;
        }
    }

    /// Simulates a write to a dirty mapped page: the content changes, but the timestamps do not.
    pub fn store(&self, path: impl AsRef<Path>, offset: u64, bytes: &[u8]) {
        let mut tree = self.tree.lock().unwrap();
        let inode = tree.names[path.as_ref()];
        let inode = tree.inodes.get_mut(&inode).unwrap();
        let mut data = (*inode.data).clone();
        data.write(offset, bytes);
        inode.put(data);
    }

    /// Has another file system be mounted here when it is opened.
    pub fn mount_on_demand(&self, path: impl AsRef<Path>) {
        self.tree.lock().unwrap().on_demand.insert(path.as_ref().into());
    }

    /// Has a directory be removed once it is open.
    pub fn remove_when_opened(&self, path: impl AsRef<Path>) {
        self.tree.lock().unwrap().removed.insert(path.as_ref().into());
    }

    /// Makes a nonexistent name appear in the next `times` listings.
    pub fn haunt(&self, path: impl AsRef<Path>, times: u32) {
        self.tree.lock().unwrap().ghosts.insert(path.as_ref().into(), times);
    }

    /// From now on capital and small letters are the same.
    pub fn ignore_case(&self) {
        self.tree.lock().unwrap().ignores_case = true;
    }

    /// From now on the rules of this system apply.
    pub fn set_system(&self, system: System) {
        self.tree.lock().unwrap().system = system;
    }

    /// Reads or changes the properties of an entry that `Metadata` lacks.
    pub fn native<T>(&self, path: impl AsRef<Path>, access: impl FnOnce(&mut Native) -> T) -> T {
        let mut tree = self.tree.lock().unwrap();
        let inode = tree.names[path.as_ref()];
        access(tree.native.entry(inode).or_default())
    }

    fn native_of(&self, inode: u64) -> Native {
        self.tree.lock().unwrap().native.get(&inode).copied().unwrap_or_default()
    }

    /// Has another program keep a file open until the result is dropped.
    pub fn hold_open(&self, path: impl AsRef<Path>) -> Arc<()> {
        let mut tree = self.tree.lock().unwrap();
        let inode = tree.names[path.as_ref()];
        tree.handles.entry(inode).or_default().clone()
    }

    /// The number of times that any directory was listed.
    pub fn listings(&self) -> usize {
        self.tree.lock().unwrap().listings
    }

    pub fn opens(&self) -> usize {
        self.opens.load(Ordering::SeqCst)
    }

    /// Bytes that were read of files.
    pub fn bytes_read(&self) -> usize {
        self.bytes_read.load(Ordering::SeqCst)
    }

    /// Everything below a directory, by the path below it.
    pub fn seen(&self, below: impl AsRef<Path>) -> BTreeMap<PathBuf, Seen> {
        let tree = self.tree.lock().unwrap();
        tree.names
            .iter()
            .filter_map(|(path, inode)| Some((path.strip_prefix(&below).ok()?.to_path_buf(), &tree.inodes[inode])))
            .filter(|(path, _)| !path.as_os_str().is_empty())
            .map(|(path, inode)| {
                let Metadata { kind, mode, uid, gid, mtime, links, rdev, .. } = inode.metadata;
                let data = inode.data.clone();
                let target = inode.target.clone();
                let xattrs = inode.xattrs.clone();
                (path, Seen { kind, mode, owner: (uid, gid), mtime, links, rdev, data, target, xattrs })
            })
            .collect()
    }

    fn missing() -> io::Error {
        io::ErrorKind::NotFound.into()
    }

    fn make(&self, path: &Path, kind: Kind, target: OsString) -> io::Result<u64> {
        if self.metadata(path).is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let parent = self.metadata(path.parent().ok_or_else(Self::missing)?)?;
        if parent.kind != Kind::Directory {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        let inode = self.add(path, kind, Vec::new(), target);
        // As on a real file system, a new entry updates the directory's mtime.
        let now = self.tree.lock().unwrap().now;
        self.change(path.parent().unwrap(), |metadata| metadata.mtime = FileTime { secs: now, nanos: 1 });
        Ok(inode)
    }
}

impl Inode {
    fn put(&mut self, data: Data) {
        self.metadata.len = data.len;
        self.metadata.allocated = data.allocated();
        self.data = Arc::new(data);
    }
}

struct Reading {
    files: MemoryFiles,
    path: PathBuf,
    inode: u64,
    at: u64,
    _handle: Arc<()>,
}

impl Reading {
    fn happen(&self) -> io::Result<()> {
        let mut tree = self.files.tree.lock().unwrap();
        let happening = match tree.happenings.get_mut(&self.path) {
            Some((times @ 1.., happening)) => {
                *times -= 1;
                *happening
            }
            _ => return Ok(()),
        };
        if let Happening::Runs(program) = happening {
            drop(tree);
            program(&self.files);
            return Ok(());
        }
        tree.now += 1;
        let now = FileTime { secs: tree.now, nanos: 7 };
        if matches!(happening, Happening::Vanishes) {
            tree.names.remove(&self.path);
        }
        let changed = match happening {
            Happening::Rewrites(other) => tree.names[Path::new(other)],
            _ => self.inode,
        };
        let inode = tree.inodes.get_mut(&changed).unwrap();
        inode.metadata.ctime = now;
        let mut data = (*inode.data).clone();
        match happening {
            Happening::Touched => inode.metadata.mtime = now,
            Happening::Grows(more) => data.write(data.len, &vec![b'+'; more]),
            Happening::GrowsAndChanges => {
                data.write(0, &[now.secs as u8]);
                data.write(data.len, b"+");
            }
            Happening::Runs(_) => {}
            Happening::Shrinks(len) => data.set_len(len),
            Happening::Vanishes => inode.metadata.links -= 1,
            Happening::Breaks => return Err(io::Error::other("the disk is broken")),
            Happening::Rewrites(_) => {
                inode.metadata.mtime = now;
                data = Data::new(&data.bytes().iter().map(|byte| !byte).collect::<Vec<_>>());
            }
        }
        inode.put(data);
        Ok(())
    }
}

impl SourceFile for Reading {
    fn flags(&self) -> u32 {
        self.files.observe("flags", &self.path);
        self.files.native_of(self.inode).flags
    }
    fn has_streams(&self) -> bool {
        self.files.native_of(self.inode).has_streams
    }
    fn metadata(&self) -> io::Result<Metadata> {
        self.files.observe("metadata", &self.path);
        Ok(self.files.tree.lock().unwrap().inodes[&self.inode].metadata.clone())
    }
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.files.observe("read", &self.path);
        if self.at == 0 {
            self.happen()?;
        }
        let data = self.files.tree.lock().unwrap().inodes[&self.inode].data.clone();
        let len = data.read(self.at, buffer);
        self.at += len as u64;
        self.files.bytes_read.fetch_add(len, Ordering::SeqCst);
        Ok(len)
    }
    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        Ok(self.files.tree.lock().unwrap().inodes[&self.inode].data.data_after(offset))
    }
    fn seek(&mut self, offset: u64) {
        self.at = offset;
    }
    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        self.files.observe("xattrs", &self.path);
        Ok(self.files.tree.lock().unwrap().inodes[&self.inode].xattrs.clone())
    }
}

struct Writing {
    files: MemoryFiles,
    inode: u64,
    data: Data,
    /// The space to release if the file is not finished.
    taken: usize,
}

impl Drop for Writing {
    fn drop(&mut self) {
        let mut tree = self.files.tree.lock().unwrap();
        tree.room = tree.room.saturating_add(self.taken);
    }
}

impl TargetFile for Writing {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut tree = self.files.tree.lock().unwrap();
        if offset + bytes.len() as u64 > tree.length_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        tree.room = tree.room.checked_sub(bytes.len()).ok_or(io::ErrorKind::StorageFull)?;
        self.taken += bytes.len();
        self.data.write(offset, bytes);
        Ok(())
    }
    fn metadata(&self) -> io::Result<Metadata> {
        Ok(self.files.tree.lock().unwrap().inodes[&self.inode].metadata.clone())
    }
    fn end(&mut self, len: u64) -> io::Result<()> {
        let mut tree = self.files.tree.lock().unwrap();
        if tree.full_at_end > 0 {
            tree.full_at_end -= 1;
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.data.set_len(len);
        self.taken = 0;
        tree.inodes.get_mut(&self.inode).unwrap().put(std::mem::take(&mut self.data));
        Ok(())
    }
    fn set_attributes(&mut self, attributes: &Attributes) -> io::Result<()> {
        self.files.set_attributes(self.inode, attributes)
    }
}

/// The `env` file operations by path, which is safe because nothing else modifies the tree.
impl MemoryFiles {
    pub fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let tree = self.tree.lock().unwrap();
        let inode = tree.names.get(path).ok_or_else(Self::missing)?;
        let metadata = tree.inodes[inode].metadata.clone();
        let is_in_cloud = tree.native.get(inode).is_some_and(|native| native.is_cloud_only);
        Ok(Metadata { is_cloud_only: is_in_cloud && metadata.kind == Kind::File, ..metadata })
    }
    pub fn read_dir(&self, path: &Path) -> io::Result<Names> {
        let mut tree = self.tree.lock().unwrap();
        tree.listings += 1;
        if tree.unreadable.contains(path) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        if tree.removed.contains(path) {
            return Err(Self::missing());
        }
        // Backwards, and the last one twice: callers may not rely on any order, and file systems do that.
        let below = tree.names.range(path.to_path_buf()..).take_while(|(name, _)| name.starts_with(path));
        let ghosts = tree.ghosts.iter().filter(|(_, times)| **times > 0).map(|(name, _)| name);
        let names = below.map(|(name, _)| name).chain(ghosts);
        let children = names.filter(|name| name.parent() == Some(path)).collect::<Vec<_>>();
        let twice = children.last().copied();
        let mut names = Names::default();
        for child in children.into_iter().rev().chain(twice) {
            let kind = tree.names.get(child).map(|inode| tree.inodes[inode].metadata.kind);
            assert!(names.push_listed(child.file_name().unwrap(), kind == Some(Kind::Directory)));
        }
        let ghosts = tree.ghosts.iter_mut().filter(|(name, _)| name.parent() == Some(path));
        for (_, times) in ghosts {
            *times = times.saturating_sub(1);
        }
        names.set_has_all_types(true);
        Ok(names)
    }
    fn open(&self, path: &Path) -> io::Result<Box<dyn SourceFile>> {
        self.opens.fetch_add(1, Ordering::SeqCst);
        let mut tree = self.tree.lock().unwrap();
        if tree.unreadable.contains(path) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let inode = *tree.names.get(path).ok_or_else(Self::missing)?;
        if tree.native.get(&inode).is_some_and(|native| native.is_cloud_only) {
            return Err(cloud_only_error());
        }
        if tree.native.get(&inode).is_some_and(|native| native.lacks_key) {
            return Err(io::Error::from_raw_os_error(126));
        }
        let handle = tree.handles.entry(inode).or_default().clone();
        Ok(Box::new(Reading { files: self.clone(), path: path.into(), inode, at: 0, _handle: handle }))
    }
    pub fn read_link(&self, path: &Path) -> io::Result<OsString> {
        let tree = self.tree.lock().unwrap();
        let inode = tree.names.get(path).ok_or_else(Self::missing)?;
        Ok(tree.inodes[inode].target.clone())
    }
    pub fn xattrs(&self, path: &Path) -> io::Result<Vec<Xattr>> {
        let tree = self.tree.lock().unwrap();
        let inode = tree.names.get(path).ok_or_else(Self::missing)?;
        Ok(tree.inodes[inode].xattrs.clone())
    }
    pub fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.make(path, Kind::Directory, OsString::new())?;
        self.change(path, |metadata| metadata.mode = UNFINISHED_DIRECTORY_MODE);
        Ok(())
    }
    fn create_file(&self, path: &Path) -> io::Result<Box<dyn TargetFile>> {
        let inode = self.make(path, Kind::File, OsString::new())?;
        self.change(path, |metadata| metadata.mode = UNFINISHED_FILE_MODE);
        Ok(Box::new(Writing { files: self.clone(), inode, data: Data::default(), taken: 0 }))
    }
    fn create_node(&self, path: &Path, kind: Kind, rdev: u64) -> io::Result<()> {
        self.make(path, kind, OsString::new())?;
        self.change(path, |metadata| metadata.rdev = rdev);
        Ok(())
    }
    fn symlink(&self, target: &OsStr, path: &Path) -> io::Result<()> {
        self.make(path, Kind::Symlink, target.to_os_string()).map(drop)
    }
    /// From now on so many bytes can be written.
    pub fn limit_free_space(&self, bytes: usize) {
        self.tree.lock().unwrap().room = bytes;
    }
    /// Makes the next `files` files fail with a full disk when they are finished.
    pub fn refuse_at_end(&self, files: u32) {
        self.tree.lock().unwrap().full_at_end = files;
    }
    /// From now on no file can be longer.
    pub fn limit_length(&self, bytes: u64) {
        self.tree.lock().unwrap().length_max = bytes;
    }
    /// Makes the next flush fail.
    pub fn break_disk(&self) {
        self.tree.lock().unwrap().is_broken = true;
    }
    pub fn limit_links(&self, max: u64) {
        self.tree.lock().unwrap().links_max = max;
    }
    pub fn hard_link(&self, existing: &Path, path: &Path) -> io::Result<()> {
        let mut tree = self.tree.lock().unwrap();
        let inode = *tree.names.get(existing).ok_or_else(Self::missing)?;
        if tree.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        tree.names.insert(path.into(), inode);
        tree.inodes.get_mut(&inode).unwrap().metadata.links += 1;
        Ok(())
    }
    pub fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _ = self.remove(to);
        self.hard_link(from, to)?;
        self.remove(from)
    }
    fn set_attributes(&self, inode: u64, attributes: &Attributes) -> io::Result<()> {
        let mut tree = self.tree.lock().unwrap();
        tree.native.entry(inode).or_default().flags = attributes.flags;
        let Inode { metadata, xattrs, .. } = tree.inodes.get_mut(&inode).ok_or_else(Self::missing)?;
        assert_eq!(metadata.kind, attributes.kind);
        if attributes.kind != Kind::Symlink {
            metadata.mode = attributes.mode;
        }
        if let Some((uid, gid)) = attributes.owner {
            metadata.uid = uid;
            metadata.gid = gid;
        }
        metadata.mtime = attributes.mtime;
        *xattrs = attributes.xattrs.clone();
        // The bits of the group are the mask of an access control list, as Linux has it.
        for list in xattrs.iter_mut().filter(|xattr| xattr.name.0 == b"system.posix_acl_access") {
            for entry in list.value.0[4..].chunks_mut(8).filter(|entry| entry[0] == 16) {
                entry[2] = (metadata.mode >> 3 & 7) as u8;
            }
        }
        Ok(())
    }
    pub fn remove(&self, path: &Path) -> io::Result<()> {
        if self.metadata(path)?.kind == Kind::Directory && !self.read_dir(path)?.is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        let mut tree = self.tree.lock().unwrap();
        let inode = tree.names.remove(path).ok_or_else(Self::missing)?;
        tree.inodes.get_mut(&inode).unwrap().metadata.links -= 1;
        Ok(())
    }
}

impl Files for MemoryFiles {
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>> {
        let mut tree = self.tree.lock().unwrap();
        if tree.on_demand.remove(path) {
            let Tree { names, inodes, .. } = &mut *tree;
            let below = names.iter().filter(|(name, _)| name.starts_with(path));
            for (_, inode) in below {
                inodes.get_mut(inode).unwrap().metadata.device = 9;
            }
        }
        drop(tree);
        let found = self.metadata(path)?;
        if found.kind != Kind::Directory {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        Ok(Arc::new(Held { files: self.clone(), path: path.into(), inode: found.inode }))
    }
    fn system(&self) -> System {
        self.tree.lock().unwrap().system
    }
    fn may_set_owner(&self) -> bool {
        true
    }
    fn user(&self, id: u32) -> Option<OsString> {
        Some(format!("user-{id}").into())
    }

    fn group(&self, id: u32) -> Option<OsString> {
        Some(format!("group-{id}").into())
    }

    fn user_id(&self, name: &OsStr) -> Option<u32> {
        name.to_str()?.strip_prefix("user-")?.parse().ok()
    }

    fn group_id(&self, name: &OsStr) -> Option<u32> {
        name.to_str()?.strip_prefix("group-")?.parse().ok()
    }

    fn mapped(&self) -> Option<BTreeSet<u64>> {
        let program = self.tree.lock().unwrap().during_scan.take();
        if let Some(program) = program {
            program(self);
        }
        Some(self.tree.lock().unwrap().mapped.clone())
    }
}

/// A handle, with the path at which it was opened.
struct Held {
    files: MemoryFiles,
    path: PathBuf,
    inode: u64,
}

impl Held {
    fn at(&self, name: Name<'_>) -> PathBuf {
        let path = self.path.join(name.as_os());
        let tree = self.files.tree.lock().unwrap();
        if let Some(callback) = tree.on_access.get(&path) {
            callback();
        }
        if tree.system == System::Windows {
            return windows::resolve(&tree.names, &self.path, name.as_os());
        }
        if !tree.ignores_case {
            return path;
        }
        let is_same = |other: &&PathBuf| other.as_os_str().eq_ignore_ascii_case(&path);
        tree.names.keys().find(is_same).cloned().unwrap_or(path)
    }
    fn made(&self, path: PathBuf) -> io::Result<Box<dyn Handle>> {
        let inode = self.files.metadata(&path)?.inode;
        Ok(Box::new(Self { files: self.files.clone(), path, inode }))
    }
}

impl Handle for Held {
    fn metadata(&self) -> io::Result<Metadata> {
        self.files.observe("metadata", &self.path);
        Ok(self.files.tree.lock().unwrap().inodes[&self.inode].metadata.clone())
    }
    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        self.files.observe("xattrs", &self.path);
        Ok(self.files.tree.lock().unwrap().inodes[&self.inode].xattrs.clone())
    }
    fn set_attributes(&self, attributes: &Attributes) -> io::Result<()> {
        self.files.set_attributes(self.inode, attributes)
    }
}

impl Directory for Held {
    fn flags(&self) -> u32 {
        self.files.observe("flags", &self.path);
        self.files.native_of(self.inode).flags
    }
    fn link_kind(&self, name: Name<'_>) -> Option<LinkKind> {
        self.files.native_of(self.stat_cached(name).ok()?.inode).link
    }
    fn link(&self, name: Name<'_>, target: &OsStr, kind: LinkKind) -> io::Result<Box<dyn Handle>> {
        self.symlink(name, target).inspect(|_| self.files.native(self.at(name), |native| native.link = Some(kind)))
    }
    fn is_in_use(&self, name: Name<'_>) -> bool {
        let Ok(found) = self.stat(name) else { return false };
        self.files.tree.lock().unwrap().handles.get(&found.inode).is_some_and(|handle| Arc::strong_count(handle) > 1)
    }
    fn is_virtual(&self) -> io::Result<bool> {
        self.files.observe("is_virtual", &self.path);
        Ok(self.metadata()?.device == PROC)
    }
    fn has_stable_inodes(&self) -> bool {
        !self.files.tree.lock().unwrap().has_unstable_inodes
    }
    fn is_in_snapshot(&self) -> bool {
        self.files.tree.lock().unwrap().is_snapshot
    }
    fn free_space(&self) -> io::Result<u64> {
        Ok(self.files.tree.lock().unwrap().room as u64)
    }
    fn sync(&self) -> io::Result<()> {
        let is_broken = std::mem::take(&mut self.files.tree.lock().unwrap().is_broken);
        if is_broken { Err(io::Error::other("input/output error")) } else { Ok(()) }
    }
    fn names(&self) -> io::Result<Names> {
        self.files.observe("names", &self.path);
        if self.files.native_of(self.inode).is_cloud_only {
            return Err(cloud_only_error());
        }
        self.files.read_dir(&self.path)
    }
    fn stat(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.files.observe("stat", &self.path.join(name.as_os()));
        self.files.metadata(&self.at(name))
    }
    fn stat_cached(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.files.observe("stat_cached", &self.path.join(name.as_os()));
        if self.files.system() == System::Windows {
            return self.stat(name);
        }
        self.files.metadata(&self.path.join(name.as_os()))
    }
    fn open_handle(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>> {
        self.files.observe("open_handle", &self.path.join(name.as_os()));
        self.made(self.at(name))
    }
    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        self.files.observe("directory", &self.path.join(name.as_os()));
        self.files.directory(&self.at(name))
    }
    fn file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        self.files.observe("file", &self.path.join(name.as_os()));
        self.files.open(&self.at(name))
    }
    fn read_link(&self, name: Name<'_>) -> io::Result<OsString> {
        self.files.observe("read_link", &self.path.join(name.as_os()));
        self.files.read_link(&self.at(name))
    }
    fn create_dir(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        self.files.create_dir(&self.at(name))?;
        self.directory(name)
    }
    fn create_file(&self, name: Name<'_>) -> io::Result<Box<dyn TargetFile>> {
        self.files.create_file(&self.at(name))
    }
    fn create_node(&self, name: Name<'_>, kind: Kind, rdev: u64) -> io::Result<Box<dyn Handle>> {
        self.files.create_node(&self.at(name), kind, rdev)?;
        self.open_handle(name)
    }
    fn symlink(&self, name: Name<'_>, target: &OsStr) -> io::Result<Box<dyn Handle>> {
        self.files.symlink(target, &self.at(name))?;
        self.open_handle(name)
    }
    fn hard_link(&self, name: Name<'_>, existing: &dyn Handle) -> io::Result<()> {
        let existing: &dyn Any = existing;
        let existing = &existing.downcast_ref::<Self>().unwrap().path;
        let links = self.files.metadata(existing)?.links;
        let links_max = self.files.tree.lock().unwrap().links_max;
        match links_max {
            1 => Err(io::ErrorKind::Unsupported.into()),
            max if max > 0 && links >= max => Err(io::ErrorKind::TooManyLinks.into()),
            _ => self.files.hard_link(existing, &self.at(name)),
        }
    }
    fn rename(&self, from: Name<'_>, to: Name<'_>) -> io::Result<()> {
        self.files.rename(&self.at(from), &self.at(to))
    }
    fn rename_new(&self, from: Name<'_>, to: Name<'_>) -> io::Result<()> {
        self.files.hard_link(&self.at(from), &self.at(to))?;
        self.remove(from)
    }
    fn remove(&self, name: Name<'_>) -> io::Result<()> {
        self.files.remove(&self.at(name))
    }
}

/// A name that is not UTF-8.
pub fn odd_name() -> OsString {
    OsString::from_vec(b"caf\xe9 \xff".to_vec())
}

pub fn odd_path(directory: &str) -> PathBuf {
    Path::new(directory).join(OsStr::from_bytes(b"caf\xe9 \xff"))
}
