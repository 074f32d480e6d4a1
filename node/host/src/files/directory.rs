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
    descriptors::{DirectoryFd, OpenDirectories, lock},
    limitations, open_path,
    regular::{self, HostSourceFile, HostTargetFile},
    stat,
    system::{self, HostHandle},
};

/// A logically open directory, whose descriptor may be closed temporarily.
#[derive(Debug)]
pub struct OpenedDirectory {
    /// Its parent and its name there. `None` if it was opened by path, in which case it stays open.
    parent_link: Option<(Arc<Self>, OsString)>,
    descriptor: Mutex<DescriptorSlot>,
    /// Whether it was used since the last attempt to close it.
    was_used: AtomicBool,
    /// Serializes listings.
    listing: Mutex<()>,
    open_directories: Arc<OpenDirectories>,
}

#[derive(Debug)]
enum DescriptorSlot {
    Open(Arc<DirectoryFd>),
    Closed(DirectoryIdentity),
}

/// Identifies a directory. The inode number alone is not enough, because it is reused.
#[derive(Debug, PartialEq, Eq)]
struct DirectoryIdentity {
    device: u64,
    inode: u64,
    owner: u32,
    /// The birth time, if the file system reports one.
    birth_time: Option<FileTime>,
}

impl DirectoryIdentity {
    fn of(fd: BorrowedFd<'_>) -> io::Result<Self> {
        let Metadata { device, inode, uid: owner, birth, .. } = stat::of(fd)?;
        let born = if birth.is_some() && system::has_stable_birth_time(fd) { birth } else { None };
        Ok(Self { device, inode, owner, birth_time: born })
    }
}

impl OpenedDirectory {
    fn new(
        parent_link: Option<(Arc<Self>, OsString)>,
        (fd, is_path_only): (OwnedFd, bool),
        open_directories: Arc<OpenDirectories>,
    ) -> Arc<Self> {
        let descriptor = DirectoryFd::new(fd, is_path_only, open_directories.clone());
        let can_be_closed = parent_link.is_some();
        let opened = Arc::new(Self {
            parent_link,
            descriptor: Mutex::new(DescriptorSlot::Open(descriptor)),
            was_used: AtomicBool::new(true),
            listing: Mutex::default(),
            open_directories,
        });
        if can_be_closed {
            opened.open_directories.register(&opened);
        }
        opened
    }

    /// Closes the descriptor until it is needed again, and returns whether it is closed now. A directory stays open if
    /// it was opened by path, is locked, or was used since the last attempt.
    pub fn try_close(&self) -> bool {
        if self.parent_link.is_none() || self.was_used.swap(false, Ordering::Relaxed) {
            return false;
        }
        // Blocking could deadlock: the lock's holder may be waiting for the caller.
        let Ok(mut slot) = self.descriptor.try_lock() else { return false };
        let DescriptorSlot::Open(descriptor) = &*slot else { return true };
        let Ok(identity) = DirectoryIdentity::of(descriptor.fd()) else { return false };
        *slot = DescriptorSlot::Closed(identity);
        true
    }

    /// Returns the descriptor. If it was closed, each closed directory below the nearest open ancestor is reopened.
    fn descriptor(self: &Arc<Self>) -> io::Result<Arc<DirectoryFd>> {
        self.was_used.store(true, Ordering::Relaxed);
        let mut closed = Vec::new();
        let mut directory = self;
        let mut reached = loop {
            if let DescriptorSlot::Open(descriptor) = &*lock(&directory.descriptor) {
                break descriptor.clone();
            }
            let Some((parent_link, name)) = &directory.parent_link else { return Err(moved_error()) };
            closed.push((directory, name));
            directory = parent_link;
        };
        while let Some((directory, name)) = closed.pop() {
            reached = directory.reopen(&reached, name)?;
        }
        Ok(reached)
    }

    /// Reopens this directory as `name` in its parent `parent`. Fails if the name now refers to another directory.
    fn reopen(self: &Arc<Self>, parent: &DirectoryFd, name: &OsStr) -> io::Result<Arc<DirectoryFd>> {
        let descriptor = {
            let mut slot = lock(&self.descriptor);
            let identity_at_close = match &*slot {
                DescriptorSlot::Open(descriptor) => return Ok(descriptor.clone()),
                DescriptorSlot::Closed(identity_at_close) => identity_at_close,
            };
            let (fd, is_path_only) =
                open_path::open_directory(parent.fd(), name, OFlags::NOFOLLOW).map_err(|_| moved_error())?;
            if DirectoryIdentity::of(fd.as_fd())? != *identity_at_close {
                return Err(moved_error());
            }
            let descriptor = DirectoryFd::new(fd, is_path_only, self.open_directories.clone());
            *slot = DescriptorSlot::Open(descriptor.clone());
            descriptor
        };
        self.open_directories.register(self);
        Ok(descriptor)
    }
}

impl Drop for OpenedDirectory {
    /// Drops the ancestors iteratively, so that a deep tree cannot overflow the stack.
    fn drop(&mut self) {
        let mut parent_link = self.parent_link.take();
        while let Some((directory, _)) = parent_link {
            parent_link = Arc::into_inner(directory).and_then(|mut directory| directory.parent_link.take());
        }
    }
}

/// A directory that is open.
#[derive(Debug, Clone)]
pub struct HostDirectory(Arc<OpenedDirectory>);

impl HostDirectory {
    /// Wraps a directory that was opened by path. The flag in `opened` is true for an `O_PATH` descriptor.
    pub fn without_parent(opened: (OwnedFd, bool), open_directories: Arc<OpenDirectories>) -> Self {
        Self(OpenedDirectory::new(None, opened, open_directories))
    }

    fn open_child(&self, parent: &DirectoryFd, name: Name<'_>) -> io::Result<Self> {
        let opened =
            open_path::open_directory(parent.fd(), name.as_os(), OFlags::NOFOLLOW).map_err(system::read_error)?;
        Ok(Self(OpenedDirectory::new(
            Some((self.0.clone(), name.as_os().to_owned())),
            opened,
            self.0.open_directories.clone(),
        )))
    }
}

/// The error for an entry that no longer has its name.
pub fn moved_error() -> io::Error {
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
        attributes::check_kind(Kind::Directory, wanted)?;
        self.0.descriptor()?.inode().set_attributes(wanted)
    }

    fn lock(&self, flags: u32) -> io::Result<()> {
        self.0.descriptor()?.inode().set_lock_flags(flags)
    }
}

impl Directory for HostDirectory {
    fn names(&self) -> io::Result<Names> {
        self.names_up_to(usize::MAX)
    }

    fn names_up_to(&self, count_max: usize) -> io::Result<Names> {
        let descriptor = self.0.descriptor()?;
        if descriptor.is_path_only {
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
        // Some file systems, such as ramfs and many of FUSE, do not know their size.
        if statistics.f_blocks == 0 {
            return Ok(u64::MAX);
        }
        // File systems that allocate inodes dynamically report a total of zero.
        if statistics.f_files > 0 && statistics.f_ffree == 0 {
            return Ok(0);
        }
        let free = if rustix::process::geteuid().is_root() { statistics.f_bfree } else { statistics.f_bavail };
        Ok(free.saturating_mul(statistics.f_frsize))
    }

    #[cfg(target_os = "linux")]
    fn shared_pool(&self) -> Option<u64> {
        system::shared_pool(self.0.descriptor().ok()?.fd())
    }

    fn sync(&self) -> io::Result<()> {
        let descriptor = self.0.descriptor()?;
        // `syncfs` does not accept an `O_PATH` descriptor.
        if descriptor.is_path_only { Ok(()) } else { system::sync_volume(descriptor.fd()) }
    }

    fn stat(&self, name: Name<'_>) -> io::Result<Metadata> {
        let parent = self.0.descriptor()?;
        let metadata =
            stat::at(parent.fd(), name.as_os()).map_err(|error| limitations::lookup_error(parent.fd(), name, error));
        #[cfg(target_os = "linux")]
        let metadata =
            metadata.map_err(|error| super::snapshot_mounts::explain_stat_error(parent.fd(), name.as_os(), error));
        metadata
    }

    fn stat_cached(&self, name: Name<'_>) -> io::Result<Metadata> {
        stat::cached_at(self.0.descriptor()?.fd(), name.as_os())
    }

    fn open_handle(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>> {
        Ok(Box::new(HostHandle::new(self.0.descriptor()?.fd(), name)?))
    }

    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        Ok(Arc::new(self.open_child(&*self.0.descriptor()?, name)?))
    }

    fn file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        let parent = self.0.descriptor()?;
        Ok(Box::new(HostSourceFile::new(regular::open(parent.fd(), name)?)))
    }

    #[cfg(target_os = "linux")]
    fn guest_use(&self, name: Name<'_>, metadata: &Metadata) -> Option<::env::files::GuestUse> {
        super::guest_locks::use_at(self.0.descriptor().ok()?.fd(), name, metadata)
    }

    #[cfg(target_os = "linux")]
    fn clone_file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        let parent = self.0.descriptor()?;
        Ok(Box::new(super::reflink::ReflinkCopy::new(parent.fd(), name)?))
    }

    fn read_link(&self, name: Name<'_>) -> io::Result<OsString> {
        let target = rustix::fs::readlinkat(self.0.descriptor()?.fd(), name.as_os(), Vec::new())?;
        Ok(OsString::from_vec(target.into_bytes()))
    }

    fn create_dir(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        let parent = self.0.descriptor()?;
        rustix::fs::mkdirat(parent.fd(), name.as_os(), stat::mode_of(UNFINISHED_DIRECTORY_MODE))
            .map_err(|error| limitations::name_error(parent.fd(), name, error))?;
        let created = self.open_child(&parent, name)?;
        // Another user may have swapped in a directory between `mkdirat` and the opening.
        if creation_check::is_writable_by_others(&parent)? {
            let looks_new = created.names()?.is_empty() && creation_check::has_our_owner(&parent, &created.metadata()?);
            if !looks_new {
                return Err(creation_check::swapped_error());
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
            .map_err(|error| limitations::name_error(parent.fd(), name, error))?;
        #[cfg(target_os = "macos")]
        system::mark_unfinished(file.as_fd(), UNFINISHED_FILE_MODE);
        Ok(Box::new(HostTargetFile::new(file)))
    }

    fn reopen_file(&self, name: Name<'_>) -> io::Result<Box<dyn TargetFile>> {
        Ok(Box::new(HostTargetFile::reopen(self.0.descriptor()?.fd(), name)?))
    }

    #[cfg(target_os = "linux")]
    fn open_device(&self, name: Name<'_>) -> io::Result<Box<dyn ::env::files::TargetDevice>> {
        Ok(Box::new(super::block_device::TargetBlockDevice::open(self.0.descriptor()?.fd(), name)?))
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
                && limitations::is_non_posix(parent.fd())
                && is_empty_file()
            {
                self.remove(name)?;
                return Err(Limitation::SpecialFile.into());
            }
            return Err(limitations::file_type_error(parent.fd(), name, error, Limitation::SpecialFile));
        }
        Ok(Box::new(creation_check::open_created(&parent, name, kind, rdev)?))
    }

    fn symlink(&self, name: Name<'_>, target: &OsStr) -> io::Result<Box<dyn Handle>> {
        let parent = self.0.descriptor()?;
        rustix::fs::symlinkat(target, parent.fd(), name.as_os())
            .map_err(|error| limitations::file_type_error(parent.fd(), name, error, Limitation::Symlink))?;
        Ok(Box::new(creation_check::open_created(&parent, name, Kind::Symlink, 0)?))
    }

    fn hard_link(&self, name: Name<'_>, existing: &dyn Handle) -> io::Result<()> {
        let existing: &dyn Any = existing;
        let existing = existing.downcast_ref::<HostHandle>().ok_or(io::ErrorKind::InvalidInput)?;
        existing.link(self.0.descriptor()?.fd(), name)
    }

    fn rename(&self, from: Name<'_>, to: Name<'_>) -> io::Result<()> {
        let parent = self.0.descriptor()?;
        rustix::fs::renameat(parent.fd(), from.as_os(), parent.fd(), to.as_os())
            .map_err(|error| limitations::name_error(parent.fd(), to, error))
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
            renamed => renamed.map_err(|error| limitations::name_error(parent.fd(), to, error)),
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
        let descriptors = Arc::new(OpenDirectories::of_this_process());
        let directory =
            HostDirectory::without_parent(open_path::open_in_stretches(ground.path()).unwrap(), descriptors);
        assert_eq!(directory.names_up_to(2).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        assert_eq!(directory.names_up_to(3).unwrap().len(), 3);
    }

    #[test]
    fn a_directory_is_not_taken_for_one_that_had_its_number() {
        let ground = tempfile::tempdir().unwrap();
        let made = || {
            let path = ground.path().join("sub");
            fs::create_dir(&path).unwrap();
            let identity =
                DirectoryIdentity::of(rustix::fs::open(&path, OFlags::DIRECTORY, Mode::empty()).unwrap().as_fd());
            fs::remove_dir(&path).unwrap();
            identity.unwrap()
        };
        let first = made();
        // Not every file system reuses inodes or reports birth times, which advance in ticks.
        if made().inode == first.inode && first.birth_time.is_some() {
            while made().birth_time == first.birth_time {}
            assert_ne!(made(), first);
        }
    }
}
