//! Open directories, and the operations on their entries.
//!
//! Invariant: a handle keeps referring to the same directory, even after a rename. One that was closed to save
//! descriptors is reopened by name in its parent, which fails unless inode, owner and birth time still match.

use std::{
    any::Any,
    ffi::{OsStr, OsString},
    io,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::ffi::OsStringExt as _,
    },
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use ::env::files::{
    Attributes, Directory, FileTime, Handle, Kind, Limitation, Metadata, Name, Names, SourceFile, TargetFile,
    UNFINISHED_DIRECTORY_MODE, UNFINISHED_FILE_MODE, Xattr,
};
use rustix::{
    fs::{AtFlags, FileType, OFlags, RenameFlags},
    io::Errno,
};

use super::{
    attributes, creation_check,
    descriptors::{Descriptor, Descriptors, lock},
    limitations, open_path,
    regular::{self, HostSource, HostTarget},
    stat,
    system::{self, HostHandle},
};

/// A logically open directory, whose descriptor may be closed temporarily.
#[derive(Debug)]
pub struct Opened {
    /// Its parent and its name there. `None` if it was opened by path, in which case it stays open.
    above: Option<(Arc<Self>, OsString)>,
    descriptor: Mutex<Slot>,
    /// Whether it was used since the last attempt to close it.
    used: AtomicBool,
    /// Serializes listings.
    listing: Mutex<()>,
    all: Arc<Descriptors>,
}

#[derive(Debug)]
enum Slot {
    Open(Arc<Descriptor>),
    Closed(Identity),
}

/// Identifies a directory. The inode number alone is not enough, because it is reused.
#[derive(Debug, PartialEq, Eq)]
struct Identity {
    device: u64,
    inode: u64,
    owner: u32,
    /// The birth time, if the file system reports one.
    born: Option<FileTime>,
}

impl Identity {
    fn of(fd: BorrowedFd<'_>) -> io::Result<Self> {
        let Metadata { device, inode, uid: owner, birth, .. } = stat::of(fd)?;
        let born = if birth.is_some() && system::has_stable_birth_time(fd) { birth } else { None };
        Ok(Self { device, inode, owner, born })
    }
}

impl Opened {
    fn new(
        parent_link: Option<(Arc<Self>, OsString)>,
        (fd, is_path_only): (OwnedFd, bool),
        open_directories: Arc<Descriptors>,
    ) -> Arc<Self> {
        let descriptor = Descriptor::new(fd, is_path_only, open_directories.clone());
        let can_be_closed = parent_link.is_some();
        let opened = Arc::new(Self {
            above: parent_link,
            descriptor: Mutex::new(Slot::Open(descriptor)),
            used: AtomicBool::new(true),
            listing: Mutex::default(),
            all: open_directories,
        });
        if can_be_closed {
            opened.all.add(&opened);
        }
        opened
    }

    /// Closes the descriptor until it is needed again, and returns whether it is closed now. A directory stays open if
    /// it was opened by path, is locked, or was used since the last attempt.
    pub fn close(&self) -> bool {
        if self.above.is_none() || self.used.swap(false, Ordering::Relaxed) {
            return false;
        }
        // Blocking could deadlock: the lock's holder may be waiting for the caller.
        let Ok(mut slot) = self.descriptor.try_lock() else { return false };
        let Slot::Open(descriptor) = &*slot else { return true };
        let Ok(identity) = Identity::of(descriptor.fd()) else { return false };
        *slot = Slot::Closed(identity);
        true
    }

    /// Returns the descriptor. If it was closed, each closed directory below the nearest open ancestor is reopened.
    fn descriptor(self: &Arc<Self>) -> io::Result<Arc<Descriptor>> {
        self.used.store(true, Ordering::Relaxed);
        let mut closed = Vec::new();
        let mut directory = self;
        let mut reached = loop {
            if let Slot::Open(descriptor) = &*lock(&directory.descriptor) {
                break descriptor.clone();
            }
            let Some((parent_link, name)) = &directory.above else { return Err(moved()) };
            closed.push((directory, name));
            directory = parent_link;
        };
        while let Some((directory, name)) = closed.pop() {
            reached = directory.open_again(&reached, name)?;
        }
        Ok(reached)
    }

    /// Reopens this directory as `name` in its parent `parent`. Fails if the name now refers to another directory.
    fn open_again(self: &Arc<Self>, parent: &Descriptor, name: &OsStr) -> io::Result<Arc<Descriptor>> {
        let descriptor = {
            let mut slot = lock(&self.descriptor);
            let identity_at_close = match &*slot {
                Slot::Open(descriptor) => return Ok(descriptor.clone()),
                Slot::Closed(identity_at_close) => identity_at_close,
            };
            let (fd, is_path_only) = open_path::open(parent.fd(), name, OFlags::NOFOLLOW).map_err(|_| moved())?;
            if Identity::of(fd.as_fd())? != *identity_at_close {
                return Err(moved());
            }
            let descriptor = Descriptor::new(fd, is_path_only, self.all.clone());
            *slot = Slot::Open(descriptor.clone());
            descriptor
        };
        self.all.add(self);
        Ok(descriptor)
    }
}

impl Drop for Opened {
    /// Drops the ancestors iteratively, so that a deep tree cannot overflow the stack.
    fn drop(&mut self) {
        let mut parent_link = self.above.take();
        while let Some((directory, _)) = parent_link {
            parent_link = Arc::into_inner(directory).and_then(|mut directory| directory.above.take());
        }
    }
}

/// A directory that is open.
#[derive(Debug, Clone)]
pub struct HostDirectory(Arc<Opened>);

impl HostDirectory {
    /// Wraps a directory that was opened by path. The flag in `opened` is true for an `O_PATH` descriptor.
    pub fn start(opened: (OwnedFd, bool), open_directories: Arc<Descriptors>) -> Self {
        Self(Opened::new(None, opened, open_directories))
    }

    fn open(&self, parent: &Descriptor, name: Name<'_>) -> io::Result<Self> {
        let opened = open_path::open(parent.fd(), name.as_os(), OFlags::NOFOLLOW).map_err(system::read_error)?;
        Ok(Self(Opened::new(Some((self.0.clone(), name.as_os().to_owned())), opened, self.0.all.clone())))
    }
}

/// The error for an entry that no longer has its name.
pub fn moved() -> io::Error {
    io::Error::other("it was moved or replaced while in use")
}

impl Handle for HostDirectory {
    fn metadata(&self) -> io::Result<Metadata> {
        stat::of(self.0.descriptor()?.fd())
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        self.0.descriptor()?.inode().xattrs()
    }

    fn set_attributes(&self, wanted: &Attributes) -> io::Result<()> {
        attributes::expect(Kind::Directory, wanted)?;
        self.0.descriptor()?.inode().set(wanted)
    }

    fn lock(&self, flags: u32) -> io::Result<()> {
        self.0.descriptor()?.inode().lock(flags)
    }
}

impl Directory for HostDirectory {
    fn names(&self) -> io::Result<Names> {
        self.names_up_to(usize::MAX)
    }

    fn names_up_to(&self, count_max: usize) -> io::Result<Names> {
        let descriptor = self.0.descriptor()?;
        if descriptor.only_points {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let _listing = lock(&self.0.listing);
        let mut names = Names::default();
        let mut has_all_types = true;
        system::list(descriptor.fd(), |name, kind| {
            has_all_types &= kind != FileType::Unknown;
            if name != "." && name != ".." && !names.push_listed(name, kind == FileType::Directory) {
                return Err(io::Error::new(io::ErrorKind::FileTooLarge, "it has more than 4 GiB of names"));
            }
            if names.len() > count_max {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            Ok(())
        })?;
        names.set_has_all_types(has_all_types);
        Ok(names)
    }

    fn is_virtual(&self) -> io::Result<bool> {
        system::is_virtual(self.0.descriptor()?.fd())
    }

    fn has_stable_inodes(&self) -> bool {
        self.0.descriptor().and_then(|descriptor| system::has_stable_inodes(descriptor.fd())).unwrap_or(true)
    }

    fn flags(&self) -> u32 {
        self.0.descriptor().map_or(0, |descriptor| stat::flags(descriptor.fd()))
    }

    fn free_space(&self) -> io::Result<u64> {
        let statistics = rustix::fs::fstatvfs(self.0.descriptor()?.fd())?;
        // File systems that allocate inodes dynamically report a total of zero.
        if statistics.f_files > 0 && statistics.f_ffree == 0 {
            return Ok(0);
        }
        let free = if rustix::process::geteuid().is_root() { statistics.f_bfree } else { statistics.f_bavail };
        Ok(free.saturating_mul(statistics.f_frsize))
    }

    fn sync(&self) -> io::Result<()> {
        let descriptor = self.0.descriptor()?;
        // `syncfs` does not accept an `O_PATH` descriptor.
        if descriptor.only_points { Ok(()) } else { system::sync_volume(descriptor.fd()) }
    }

    fn stat(&self, name: Name<'_>) -> io::Result<Metadata> {
        let parent = self.0.descriptor()?;
        let metadata =
            stat::at(parent.fd(), name.as_os()).map_err(|error| limitations::of_lookup(parent.fd(), name, error));
        #[cfg(target_os = "linux")]
        let metadata = metadata.map_err(|error| super::snapshot_mounts::explain(parent.fd(), name.as_os(), error));
        metadata
    }

    fn stat_cached(&self, name: Name<'_>) -> io::Result<Metadata> {
        stat::cached_at(self.0.descriptor()?.fd(), name.as_os())
    }

    fn open_handle(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>> {
        Ok(Box::new(HostHandle::new(self.0.descriptor()?.fd(), name)?))
    }

    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        Ok(Arc::new(self.open(&*self.0.descriptor()?, name)?))
    }

    fn file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        let parent = self.0.descriptor()?;
        Ok(Box::new(HostSource::new(regular::open(parent.fd(), name)?)))
    }

    #[cfg(target_os = "linux")]
    fn clone_file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        let parent = self.0.descriptor()?;
        Ok(Box::new(super::reflink::Reflink::new(parent.fd(), name)?))
    }

    fn read_link(&self, name: Name<'_>) -> io::Result<OsString> {
        let target = rustix::fs::readlinkat(self.0.descriptor()?.fd(), name.as_os(), Vec::new())?;
        Ok(OsString::from_vec(target.into_bytes()))
    }

    fn create_dir(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        let parent = self.0.descriptor()?;
        rustix::fs::mkdirat(parent.fd(), name.as_os(), stat::mode_of(UNFINISHED_DIRECTORY_MODE))
            .map_err(|error| limitations::of_name(parent.fd(), name, error))?;
        let created = self.open(&parent, name)?;
        // Another user may have swapped in a directory between `mkdirat` and the opening.
        if creation_check::is_shared(&parent)? {
            let looks_new = created.names()?.is_empty() && creation_check::is_ours(&parent, &created.metadata()?);
            if !looks_new {
                return Err(creation_check::replaced());
            }
        }
        #[cfg(target_os = "macos")]
        system::mark_unfinished(created.0.descriptor()?.fd(), UNFINISHED_DIRECTORY_MODE);
        Ok(Arc::new(created))
    }

    fn create_file(&self, name: Name<'_>) -> io::Result<Box<dyn TargetFile>> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let parent = self.0.descriptor()?;
        let file = rustix::fs::openat(parent.fd(), name.as_os(), flags, stat::mode_of(UNFINISHED_FILE_MODE))
            .map_err(|error| limitations::of_name(parent.fd(), name, error))?;
        #[cfg(target_os = "macos")]
        system::mark_unfinished(file.as_fd(), UNFINISHED_FILE_MODE);
        Ok(Box::new(HostTarget::new(file)))
    }

    fn reopen_file(&self, name: Name<'_>) -> io::Result<Box<dyn TargetFile>> {
        Ok(Box::new(HostTarget::reopen(self.0.descriptor()?.fd(), name)?))
    }

    #[cfg(target_os = "linux")]
    fn open_device(&self, name: Name<'_>) -> io::Result<Box<dyn ::env::files::TargetDevice>> {
        Ok(Box::new(super::block_device::HostDevice::open(self.0.descriptor()?.fd(), name)?))
    }

    fn create_node(&self, name: Name<'_>, kind: Kind, rdev: u64) -> io::Result<Box<dyn Handle>> {
        let (raw_kind, rdev) = match kind {
            Kind::Fifo => (FileType::Fifo, 0),
            Kind::Socket => (FileType::Socket, 0),
            Kind::CharDevice => (FileType::CharacterDevice, rdev),
            Kind::BlockDevice => (FileType::BlockDevice, rdev),
            Kind::File | Kind::Directory | Kind::Symlink => return Err(io::ErrorKind::InvalidInput.into()),
        };
        let parent = self.0.descriptor()?;
        if let Err(error) = system::create_node(parent.fd(), name.as_os(), raw_kind, rdev) {
            // The FUSE driver of exFAT creates an empty file instead, and the kernel then reports an I/O error.
            let is_empty_file = || self.stat(name).is_ok_and(|created| created.kind == Kind::File && created.len == 0);
            if Errno::from_io_error(&error) == Some(Errno::IO)
                && limitations::is_foreign(parent.fd())
                && is_empty_file()
            {
                self.remove(name)?;
                return Err(Limitation::SpecialFile.into());
            }
            return Err(limitations::of_type(parent.fd(), name, error, Limitation::SpecialFile));
        }
        Ok(Box::new(creation_check::made(&parent, name, kind, rdev)?))
    }

    fn symlink(&self, name: Name<'_>, target: &OsStr) -> io::Result<Box<dyn Handle>> {
        let parent = self.0.descriptor()?;
        rustix::fs::symlinkat(target, parent.fd(), name.as_os())
            .map_err(|error| limitations::of_type(parent.fd(), name, error, Limitation::Symlink))?;
        Ok(Box::new(creation_check::made(&parent, name, Kind::Symlink, 0)?))
    }

    fn hard_link(&self, name: Name<'_>, existing: &dyn Handle) -> io::Result<()> {
        let existing: &dyn Any = existing;
        let existing = existing.downcast_ref::<HostHandle>().ok_or(io::ErrorKind::InvalidInput)?;
        existing.link(self.0.descriptor()?.fd(), name)
    }

    fn rename(&self, from: Name<'_>, to: Name<'_>) -> io::Result<()> {
        let parent = self.0.descriptor()?;
        rustix::fs::renameat(parent.fd(), from.as_os(), parent.fd(), to.as_os())
            .map_err(|error| limitations::of_name(parent.fd(), to, error))
    }

    fn rename_new(&self, from: Name<'_>, to: Name<'_>) -> io::Result<()> {
        let parent = self.0.descriptor()?;
        match rustix::fs::renameat_with(parent.fd(), from.as_os(), parent.fd(), to.as_os(), RenameFlags::NOREPLACE) {
            // Without `RENAME_NOREPLACE`, check first. The lock is global because two names may alias.
            Err(error) if [Errno::INVAL, Errno::NOSYS, Errno::OPNOTSUPP, Errno::NOTSUP].contains(&error) => {
                static ONE: Mutex<()> = Mutex::new(());
                let _renaming = lock(&ONE);
                match self.stat(to) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => self.rename(from, to),
                    Err(error) => Err(error),
                    Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
                }
            }
            renamed => renamed.map_err(|error| limitations::of_name(parent.fd(), to, error)),
        }
    }

    fn remove(&self, name: Name<'_>) -> io::Result<()> {
        let parent = self.0.descriptor()?;
        let is_directory = || self.stat(name).is_ok_and(|metadata| metadata.kind == Kind::Directory);
        match rustix::fs::unlinkat(parent.fd(), name.as_os(), AtFlags::empty()) {
            // For a directory, Linux returns `EISDIR` and POSIX specifies `EPERM`.
            Err(Errno::ISDIR | Errno::PERM) if is_directory() => {
                Ok(rustix::fs::unlinkat(parent.fd(), name.as_os(), AtFlags::REMOVEDIR)?)
            }
            removed => Ok(removed?),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::Mode;

    use super::*;

    #[test]
    fn listing_stops_at_its_limit() {
        let ground = tempfile::tempdir().unwrap();
        for name in ["a", "b", "c"] {
            fs::create_dir(ground.path().join(name)).unwrap();
        }
        let descriptors = Arc::new(Descriptors::of_this_process());
        let directory = HostDirectory::start(open_path::start(ground.path()).unwrap(), descriptors);
        assert_eq!(directory.names_up_to(2).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        assert_eq!(directory.names_up_to(3).unwrap().len(), 3);
    }

    #[test]
    fn a_directory_is_not_taken_for_one_that_had_its_number() {
        let ground = tempfile::tempdir().unwrap();
        let made = || {
            let path = ground.path().join("sub");
            fs::create_dir(&path).unwrap();
            let identity = Identity::of(rustix::fs::open(&path, OFlags::DIRECTORY, Mode::empty()).unwrap().as_fd());
            fs::remove_dir(&path).unwrap();
            identity.unwrap()
        };
        let first = made();
        // Not every file system reuses inodes or reports birth times, which advance in ticks.
        if made().inode == first.inode && first.born.is_some() {
            while made().born == first.born {}
            assert_ne!(made(), first);
        }
    }
}
