//! Source trees that are backed up, and target trees that are restored.
//!
//! Everything blocks: call it on `Blocking`.
//!
//! Invariant: paths are used only to open a starting point. Each entry below it is reached by a single name from its
//! open parent, so no symbolic link is followed, even if entries are renamed concurrently.

mod access;
mod attribute_failure;
mod guest_disk;
mod limitation;
mod machine;
mod mount;
mod names;

use std::{any::Any, io, ops::Range, sync::Arc};

use protocol::{
    codec::blob::Blob,
    path::{OsStr, OsString},
};
pub use protocol::{
    format::{
        platform::{LinkKind, MACOS_FLAGS, WINDOWS_FLAGS},
        tree::Xattr,
    },
    time::FileTime,
};

use self::access::grants_named_write;
pub use self::{
    access::{access_list, is_access_list, named_acl_entries, narrow_groups},
    attribute_failure::{AttributeFailure, AttributeKind, PartialXattrs},
    guest_disk::{DiskChanges, DiskExtent, DiskMoment, GuestDisk},
    limitation::{Limitation, UnsupportedMetadata},
    machine::{Files, OnlineCopyEnd},
    mount::{Mount, MountKind},
    names::{Name, Names},
};

/// The file type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Fifo,
    /// A Unix socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

impl Kind {
    /// The mode that admits only the owner. Windows entries have it, so that they stay private on other systems.
    pub fn private_mode(self) -> u32 {
        if self == Self::Directory { 0o700 } else { 0o600 }
    }
}

/// The result of `lstat`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metadata {
    /// The file type.
    pub kind: Kind,
    /// Length in bytes.
    pub len: u64,
    /// The bytes allocated on disk: fewer than `len` if it has holes.
    pub allocated: u64,
    /// Permission bits with setuid, setgid and sticky: the low 12 bits of `st_mode`.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Last change of content.
    pub mtime: FileTime,
    /// Last change of content or attributes.
    pub ctime: FileTime,
    /// The creation time, if the file system records it.
    pub birth: Option<FileTime>,
    /// The inode number.
    pub inode: u64,
    /// The device number of its file system.
    pub device: u64,
    /// The hard link count.
    pub links: u64,
    /// The device number that a device file represents.
    pub rdev: u64,
    /// On Windows, a file's update sequence number (USN) in the change journal of its volume, or else 0. Programs can
    /// put the timestamps back after a change, but not this number.
    pub usn: u64,
    /// Whether it is a file whose content would first have to be downloaded.
    pub is_cloud_only: bool,
    /// Its [`IMMUTABLE_FLAGS`], if the system reports them with the other metadata.
    pub locks: u32,
}

impl Metadata {
    /// Whether anyone but the owner and root may write to it. A group with the owner's id is assumed to be that user's
    /// private group, so its write bit counts only if an ACL lets a named user or group write.
    pub fn is_writable_by_others(&self, xattrs: impl FnOnce() -> io::Result<Vec<Xattr>>) -> bool {
        let is_named = || xattrs().map_or(true, |xattrs| access_list(&xattrs).is_some_and(grants_named_write));
        self.mode & 0o002 != 0 || self.mode & 0o020 != 0 && (self.gid != self.uid || is_named())
    }
}

/// Whether a restore keeps this extended attribute although the snapshot lacks it. An unprivileged backup cannot see
/// `trusted.*`, and overlay and cluster file systems store essential metadata there.
pub fn is_preserved_xattr(xattr: &Blob) -> bool {
    xattr.0.starts_with(b"trusted.")
}

#[derive(Debug, thiserror::Error)]
#[error("it is stored only in the cloud")]
struct CloudOnlyError;

/// The error for opening a file, or listing a directory, that would first have to be downloaded.
pub fn cloud_only_error() -> io::Error {
    io::Error::other(CloudOnlyError)
}

/// Whether an error was made by [`cloud_only_error`].
pub fn is_cloud_only(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<CloudOnlyError>())
}

/// The name under which a snapshot has the dump of a MariaDB or MySQL server, in its data directory.
pub const DUMP_FILE: &str = "nuthatch-dump.sql";

#[derive(Debug, thiserror::Error)]
#[error("a dump replaces it")]
struct ReplacedByDumpError;

/// The error for examining an entry whose data a backup gets from [`DUMP_FILE`] instead.
pub fn replaced_by_dump_error() -> io::Error {
    io::Error::other(ReplacedByDumpError)
}

/// Whether an error was made by [`replaced_by_dump_error`].
pub fn is_replaced_by_dump(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<ReplacedByDumpError>())
}

/// The attributes that a restore puts back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attributes {
    /// The file type. The mode of a symbolic link is not set.
    pub kind: Kind,
    /// Permission bits with setuid, setgid and sticky.
    pub mode: u32,
    /// Owner and group, if the restoring user may set them.
    pub owner: Option<(u32, u32)>,
    /// The group, for a user who may not set the owner. If the entry cannot have it, see [`Self::for_group`].
    pub group: Option<u32>,
    /// Last change of content.
    pub mtime: FileTime,
    /// Extended attributes, sorted by name. They replace the existing ones as far as privileges allow. A failure to set
    /// one is returned after all other attributes are set.
    pub xattrs: Vec<Xattr>,
    /// The `chattr` flags. If any of [`CHATTR_FLAGS`] are set, they replace the existing ones; a file system without flags
    /// ignores them. [`IMMUTABLE_FLAGS`] are set last, by [`Handle::lock`]. Other systems get a subset of [`WINDOWS_FLAGS`] or
    /// [`MACOS_FLAGS`] instead.
    pub flags: u32,
}

/// The `chattr` flags that are restored: compression on or off, synchronous updates, data journaling, no dump, no atime
/// and no copy-on-write (`c`, `m`, `S`, `D`, `j`, `d`, `A`, `C`).
pub const CHATTR_FLAGS: u32 = 0x4 | 0x400 | 0x8 | 0x1_0000 | 0x4000 | 0x40 | 0x80 | 0x80_0000;
/// The immutable and append-only flags (`i`, `a`), which bind even root.
pub const IMMUTABLE_FLAGS: u32 = 0x10 | 0x20;

/// The use that a running virtual machine makes of a disk image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuestUse {
    /// It only reads it, as it does a backing file.
    Reads,
    /// It may write to it.
    Writes,
}

/// A file opened for reading, front to back.
pub trait SourceFile: Any + Send {
    /// Returns the current metadata.
    fn metadata(&self) -> io::Result<Metadata>;
    /// Reads up to `buffer.len()` bytes; 0 at the end.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize>;
    /// Has the system fetch the first `len` bytes from the disk, without waiting for them. Returns whether it knows that
    /// they were not in memory.
    fn start_fetching(&self, _len: u64) -> bool {
        false
    }
    /// The next range of data at or after `offset`, or `None` if only a hole or nothing remains. On a file system
    /// without sparse files, the whole file is data.
    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>>;
    /// Moves the read position to `offset`.
    fn seek(&mut self, offset: u64);
    /// As [`Handle::xattrs`].
    fn xattrs(&self) -> io::Result<Vec<Xattr>>;
    /// Whether another process holds a write lock on any of these bytes. This takes no lock itself. False if the system
    /// cannot say.
    fn is_write_locked(&self, _range: Range<u64>) -> bool {
        false
    }
    /// Whether it has alternate data streams other than `Zone.Identifier`.
    fn has_streams(&self) -> bool {
        false
    }
    /// As [`Directory::flags`].
    fn flags(&self) -> u32 {
        0
    }
}

/// A file being restored. It is complete only when it has its attributes.
pub trait TargetFile: Send {
    /// Sets the flags that affect only data written afterwards.
    fn begin(&mut self, _flags: u32) {}
    /// Returns the current metadata.
    fn metadata(&self) -> io::Result<Metadata>;
    /// Writes all of `bytes` at `offset`.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes [`Directory::reopen_file`] refuse this file for as long as it is open.
    fn claim(&mut self) {}
    /// Cuts off a reopened file.
    fn truncate(&mut self, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Lets the file system copy a range of `source` to the same offset, sharing its blocks if it can. Returns the number
    /// of bytes done, after which the caller copies the rest.
    fn clone_range(&mut self, _source: &dyn SourceFile, _range: Range<u64>) -> u64 {
        0
    }
    /// Sets the length after the last write; unwritten ranges become holes. Some file systems report a full disk only
    /// at this point.
    fn end(&mut self, len: u64) -> io::Result<()>;
    /// Sets the attributes on the open file.
    fn set_attributes(&mut self, attributes: &Attributes) -> io::Result<()>;
    /// Sets the length and then the attributes.
    fn finish(&mut self, len: u64, attributes: &Attributes) -> io::Result<()> {
        self.end(len)?;
        self.set_attributes(attributes)
    }
}

/// A block device that an image is written to. Nothing can mount it while it is open.
pub trait TargetDevice: Send {
    /// Its size in bytes.
    fn size(&self) -> u64;
    /// Writes all of `bytes` at `offset`.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Flushes it. Most write errors are reported only here.
    fn sync(&mut self) -> io::Result<()>;
}

/// A handle to an inode, unaffected by later changes to its name.
pub trait Handle: Any + Send + Sync {
    /// Returns the current metadata.
    fn metadata(&self) -> io::Result<Metadata>;
    /// Has a network file system replace its cached metadata with the server's.
    fn refresh(&self) {}
    /// Its extended attributes, sorted by name; none where the file system has none.
    /// `FileTooLarge` if they are more than `limits::XATTRS_BYTES_MAX`. An error may have [`PartialXattrs`].
    fn xattrs(&self) -> io::Result<Vec<Xattr>>;
    /// As [`Self::xattrs`], but without an error for ordinary ones that this process may not read.
    fn visible_xattrs(&self) -> io::Result<Vec<Xattr>> {
        let (read, failure) = PartialXattrs::split(self.xattrs());
        PartialXattrs::join(read, failure.filter(|failure| failure.is_error()))
    }
    /// Sets its attributes. `InvalidInput` if it is of another kind than they are for. The error has an
    /// [`UnsupportedMetadata`] if everything was set that the entry can have.
    fn set_attributes(&self, attributes: &Attributes) -> io::Result<()>;
    /// Replaces its immutable and append-only flags ([`IMMUTABLE_FLAGS`]).
    fn lock(&self, _flags: u32) -> io::Result<()> {
        Ok(())
    }
}

/// An open directory. Callers may hold any number, because the implementation bounds its use of system resources.
pub trait Directory: Handle {
    /// The names in it, in no particular order, without `.` and `..`.
    fn names(&self) -> io::Result<Names>;
    /// As [`Self::names`], but fails with `FileTooLarge` if there are more than `count_max`.
    fn names_up_to(&self, count_max: usize) -> io::Result<Names> {
        let names = self.names()?;
        if names.len() > count_max { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(names) }
    }
    /// Whether it is on a virtual file system, such as /proc or /sys.
    fn is_virtual(&self) -> io::Result<bool> {
        Ok(false)
    }
    /// Whether the files of its file system keep their inode numbers when it is mounted again.
    fn has_stable_inodes(&self) -> bool {
        true
    }
    /// Whether it is in a file system snapshot, so that its files cannot change.
    fn is_in_snapshot(&self) -> bool {
        false
    }
    /// The `chattr` flags of Linux, the attributes of Windows or the flags of macOS; 0 if they are unavailable.
    fn flags(&self) -> u32 {
        0
    }
    /// The bytes available to this process on its file system. Not every system accounts for quotas.
    fn free_space(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }
    /// Identifies its free space, if directories with other device numbers use that space too.
    fn shared_pool(&self) -> Option<u64> {
        None
    }
    /// Flushes its whole file system to disk. Some write errors are reported only here.
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
    /// Returns the metadata of an entry, like `lstat`.
    fn stat(&self, name: Name<'_>) -> io::Result<Metadata>;
    /// As [`Self::stat`], but from the kernel's cache, so that a mount whose server hangs does not block. Only the kind
    /// and the device are certain to be current.
    fn stat_cached(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.stat(name)
    }
    /// Returns a handle to an entry of any type, without the side effects of opening a pipe or device.
    fn open_handle(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>>;
    /// Opens a subdirectory. `NotADirectory` if the entry has any other type.
    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>>;
    /// Opens a regular file for reading; refuses anything else, without blocking on it.
    fn file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>>;
    /// Whether a file is open, on a system that need not update its metadata until a writer closes it. Readers count
    /// too, including the caller, because telling them from writers would lock the writers out.
    fn is_in_use(&self, _name: Name<'_>) -> bool {
        false
    }
    /// The use that a running virtual machine makes of the entry with this metadata, as far as the system shows that.
    fn guest_use(&self, _name: Name<'_>, _metadata: &Metadata) -> Option<GuestUse> {
        None
    }
    /// Opens a temporary reflink copy of a regular file, which has the file's attributes and does not change.
    fn clone_file(&self, _name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Reads the target of a symbolic link or junction. `Unsupported` for the other kinds of link that Windows has.
    fn read_link(&self, name: Name<'_>) -> io::Result<OsString>;
    /// The type of a link, on Windows.
    fn link_kind(&self, _name: Name<'_>) -> Option<LinkKind> {
        None
    }

    /// Creates a directory, with the mode [`UNFINISHED_DIRECTORY_MODE`] until its attributes are set. Like every call that
    /// creates an entry, it fails with `AlreadyExists` if the name is taken. By default, a directory is read-only.
    fn create_dir(&self, _name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
    /// Creates the target of a restore. On a system where files inherit their rights, it keeps other users out.
    fn create_private_dir(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        self.create_dir(name)
    }
    /// On such a system, also keeps other users out of the entries that are created in this directory from now on.
    fn keep_new_entries_private(&self) {}
    /// Makes a new file, of the mode [`UNFINISHED_FILE_MODE`] until it is finished.
    fn create_file(&self, _name: Name<'_>) -> io::Result<Box<dyn TargetFile>> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
    /// Opens and claims an existing file, in order to finish it. Fails if another process has claimed it. The caller
    /// must check what it has opened before it writes.
    fn reopen_file(&self, _name: Name<'_>) -> io::Result<Box<dyn TargetFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Opens a block device for writing, and refuses anything else. `ResourceBusy` if it is mounted or otherwise in use.
    fn open_device(&self, _name: Name<'_>) -> io::Result<Box<dyn TargetDevice>> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "writing to a device needs Linux"))
    }
    /// Makes a named pipe, a socket or a device, usable by its owner only until its
    /// attributes are set.
    fn create_node(&self, _name: Name<'_>, _kind: Kind, _rdev: u64) -> io::Result<Box<dyn Handle>> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
    /// Makes a symbolic link.
    fn symlink(&self, _name: Name<'_>, _target: &OsStr) -> io::Result<Box<dyn Handle>> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
    /// Makes a link that was backed up on Windows. Other systems have only one type.
    fn link(&self, name: Name<'_>, target: &OsStr, _kind: LinkKind) -> io::Result<Box<dyn Handle>> {
        self.symlink(name, target)
    }
    /// Creates a hard link to `existing` in this directory.
    fn hard_link(&self, _name: Name<'_>, _existing: &dyn Handle) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
    /// Renames `from` to `to`, atomically replacing an existing file or link.
    fn rename(&self, _from: Name<'_>, _to: Name<'_>) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
    /// Renames `from` to `to`. `AlreadyExists` if `to` exists.
    fn rename_new(&self, _from: Name<'_>, _to: Name<'_>) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
    /// Removes a file, link or empty directory.
    fn remove(&self, _name: Name<'_>) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

/// The mode of an unfinished file: 0600, marked with the sticky bit, which has no effect on files. A system without
/// modes keeps the mark in its own way, and reports this mode for it.
pub const UNFINISHED_FILE_MODE: u32 = 0o1600;
/// The mode of an unfinished directory. The sticky bit has no effect, because only the owner may write.
pub const UNFINISHED_DIRECTORY_MODE: u32 = 0o1700;
