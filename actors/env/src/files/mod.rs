//! Source trees that are backed up, and target trees that are restored.
//!
//! Everything blocks: call it on `Blocking`.
//!
//! Invariant: a path leads to where somebody wants to begin, and no further. Below that each
//! thing is reached from the open directory that it is in, by its one name, and itself: no link
//! is followed, whoever may change names there meanwhile.

mod names;

use std::{
    any::Any,
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    io,
    ops::Range,
    path::Path,
    sync::Arc,
};

use protocol::codec::blob::Blob;
pub use protocol::{format::tree::Xattr, time::FileTime};

pub use self::names::{Name, Names};

/// What a directory entry is.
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

/// What `lstat` says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metadata {
    /// What it is.
    pub kind: Kind,
    /// Length in bytes.
    pub len: u64,
    /// How many bytes its file system keeps of it: fewer than `len` if it has holes.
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
    /// When it was made, where the file system knows.
    pub birth: Option<FileTime>,
    /// Which file it is on its file system.
    pub inode: u64,
    /// Which file system it is on.
    pub device: u64,
    /// How many names it has.
    pub links: u64,
    /// Which device it stands for, if it is one.
    pub rdev: u64,
}

impl Metadata {
    /// Whether others than its owner and root may write to it, which has these extended attributes. Many
    /// systems give each user a group of his own, with his number; but where an access control list names
    /// somebody, the bits of the group say what he may.
    pub fn is_shared(&self, xattrs: impl FnOnce() -> io::Result<Vec<Xattr>>) -> bool {
        let is_named = || xattrs().map_or(true, |xattrs| access_list(&xattrs).is_some_and(lets_write));
        self.mode & 0o002 != 0 || self.mode & 0o020 != 0 && (self.gid != self.uid || is_named())
    }
}

/// The POSIX access control list among extended attributes.
pub fn access_list(xattrs: &[Xattr]) -> Option<&[u8]> {
    xattrs.iter().find(|xattr| xattr.name.0 == b"system.posix_acl_access").map(|xattr| &*xattr.value.0)
}

const VERSION_LEN: usize = 4;
const USER: u16 = 2;
const GROUP: u16 = 8;

/// Whom an access control list names, as Linux has it: each a user, or else a group.
pub fn named(list: &mut [u8]) -> impl Iterator<Item = (bool, &mut [u8; 4])> {
    let entries = list.get_mut(VERSION_LEN..).unwrap_or_default().as_chunks_mut::<8>().0;
    entries.iter_mut().filter_map(|[tag, tag_high, _, _, id @ ..]| match u16::from_le_bytes([*tag, *tag_high]) {
        USER => Some((true, id)),
        GROUP => Some((false, id)),
        _ => None,
    })
}

/// Whether an extended attribute is an access control list.
pub fn is_access_list(xattr: &Xattr) -> bool {
    matches!(&*xattr.name.0, b"system.posix_acl_access" | b"system.posix_acl_default")
}

/// Whether an access control list lets somebody write whom it names.
fn lets_write(list: &[u8]) -> bool {
    const MASK: u16 = 16;
    const WRITE: u16 = 2;
    let entries = list.get(VERSION_LEN..).unwrap_or_default().as_chunks::<8>().0;
    let may_write = |tags: &[u16]| {
        entries.iter().any(|[tag, tag_high, may, may_high, ..]| {
            tags.contains(&u16::from_le_bytes([*tag, *tag_high])) && u16::from_le_bytes([*may, *may_high]) & WRITE != 0
        })
    };
    may_write(&[USER, GROUP]) && may_write(&[MASK])
}

/// Whether a restore leaves an extended attribute that the snapshot does not have: who made that may not have
/// been shown it, and overlays and clusters keep there what they live by.
pub fn stays(xattr: &Blob) -> bool {
    xattr.0.starts_with(b"trusted.")
}

/// The payload of an error from `set_attributes` if everything was set except attributes that the system or the file
/// system can never store. It names one of them.
#[derive(Debug, thiserror::Error)]
#[error("{0} cannot be stored here")]
pub struct UnsupportedAttribute(pub String);

/// The attributes that a restore puts back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attributes {
    /// What it is: the mode of a symbolic link is not set.
    pub kind: Kind,
    /// Permission bits with setuid, setgid and sticky.
    pub mode: u32,
    /// Owner and group, if the restoring user may set them.
    pub owner: Option<(u32, u32)>,
    /// Last change of content.
    pub mtime: FileTime,
    /// Extended attributes, by name. They replace those that are there, as far as this
    /// process may change them; what it may not set is an error after everything else is done.
    pub xattrs: Vec<Xattr>,
    /// What `chattr` sets. If there are any of [`FLAGS`], they replace those that are there; where the file
    /// system has none, nothing is said. Those of [`LOCKS`] wait until everything else is done.
    pub flags: u32,
}

/// What `chattr` sets and a restore puts back: compressed or never, written at once, through the journal, not in
/// dumps, without times of reading, and in place (`c`, `m`, `S`, `D`, `j`, `d`, `A`, `C`).
pub const FLAGS: u32 = 0x4 | 0x400 | 0x8 | 0x1_0000 | 0x4000 | 0x40 | 0x80 | 0x80_0000;
/// What it sets so that nobody, not even root, changes something any more (`i`, `a`).
pub const LOCKS: u32 = 0x10 | 0x20;

/// A file opened for reading, front to back.
pub trait SourceFile: Send {
    /// What the open file is now.
    fn metadata(&self) -> io::Result<Metadata>;
    /// Reads up to `buffer.len()` bytes; 0 at the end.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize>;
    /// Where the next bytes that are not a hole begin and end, at or after `offset`.
    /// None if there are none: the rest of the file is a hole, or it ends here. A file
    /// system that does not know holes calls the whole file data.
    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>>;
    /// Goes on reading at `offset`.
    fn seek(&mut self, offset: u64);
    /// As [`Handle::xattrs`].
    fn xattrs(&self) -> io::Result<Vec<Xattr>>;
    /// As [`Directory::flags`].
    fn flags(&self) -> u32 {
        0
    }
}

/// A file being restored. It is complete only when it has its attributes.
pub trait TargetFile: Send {
    /// Sets flags that count only for what is written after them.
    fn begin(&mut self, _flags: u32) {}
    /// What the file is now.
    fn metadata(&self) -> io::Result<Metadata>;
    /// Writes all of `bytes` at `offset`.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Sets the length: what was never written is a hole. Nothing is written after that. Some file
    /// systems say only now that there was no room.
    fn end(&mut self, len: u64) -> io::Result<()>;
    /// Sets the attributes on the open file.
    fn set_attributes(&mut self, attributes: &Attributes) -> io::Result<()>;
    /// Both.
    fn finish(&mut self, len: u64, attributes: &Attributes) -> io::Result<()> {
        self.end(len)?;
        self.set_attributes(attributes)
    }
}

/// Something that is held: itself, whatever its name stands for by now.
pub trait Handle: Any + Send + Sync {
    /// What it is.
    fn metadata(&self) -> io::Result<Metadata>;
    /// Its extended attributes, sorted by name; none where the file system has none.
    /// `FileTooLarge` if they are more than `limits::XATTRS_BYTES_MAX`.
    fn xattrs(&self) -> io::Result<Vec<Xattr>>;
    /// Sets its attributes. `InvalidInput` if it is of another kind than they are for.
    fn set_attributes(&self, attributes: &Attributes) -> io::Result<()>;
    /// Lets nobody change it any more: flags of [`LOCKS`].
    fn lock(&self, _flags: u32) -> io::Result<()> {
        Ok(())
    }
}

/// A directory that is open. Any number may be: what that takes of the system is bounded.
pub trait Directory: Handle {
    /// The names in it, in no particular order, without `.` and `..`.
    fn names(&self) -> io::Result<Names>;
    /// Whether it shows what the kernel knows, and not what is stored anywhere: /proc, /sys.
    fn is_virtual(&self) -> io::Result<bool> {
        Ok(false)
    }
    /// What `chattr` sets, as `FS_IOC_GETFLAGS` gives it; 0 where nothing can be said.
    fn flags(&self) -> u32 {
        0
    }
    /// How many bytes this process may still write to the file system that it is on. What a quota
    /// allows is not told everywhere.
    fn room(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }
    /// Returns when all that was written to its file system is on the disk. Fails if a part of it
    /// never came there, some of which is said here alone.
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
    /// What has a name.
    fn look(&self, name: Name<'_>) -> io::Result<Metadata>;
    /// As [`Self::look`], but from the kernel's cache, so that a mount whose server hangs does not block. Only the kind
    /// and the device are certain to be current.
    fn look_cached(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.look(name)
    }
    /// Holds what has a name, whatever it is: nothing is opened, so no pipe or device feels it.
    fn hold(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>>;
    /// Opens a directory in it. `NotADirectory` if the name is anything else's.
    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>>;
    /// Opens a regular file for reading; refuses anything else, without blocking on it.
    fn file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>>;
    /// Where a symbolic link leads.
    fn read_link(&self, name: Name<'_>) -> io::Result<OsString>;

    /// Makes a directory, of the mode [`BEGUN_DIRECTORY`] until its attributes are set.
    /// `AlreadyExists` if anything has that name, as for all that is made.
    fn create_dir(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>>;
    /// Makes a new file, of the mode [`BEGUN`] until it is finished.
    fn create_file(&self, name: Name<'_>) -> io::Result<Box<dyn TargetFile>>;
    /// Makes a named pipe, a socket or a device, usable by its owner only until its
    /// attributes are set.
    fn create_node(&self, name: Name<'_>, kind: Kind, rdev: u64) -> io::Result<Box<dyn Handle>>;
    /// Makes a symbolic link.
    fn symlink(&self, name: Name<'_>, target: &OsStr) -> io::Result<Box<dyn Handle>>;
    /// Gives something that is held a further name, in this directory.
    fn hard_link(&self, name: Name<'_>, existing: &dyn Handle) -> io::Result<()>;
    /// Gives what is called `from` the name `to`, in place of the file or link that has it:
    /// at any moment there is one or the other under that name.
    fn rename(&self, from: Name<'_>, to: Name<'_>) -> io::Result<()>;
    /// Gives what is called `from` the name `to`, if nothing has that: `AlreadyExists` otherwise.
    fn rename_new(&self, from: Name<'_>, to: Name<'_>) -> io::Result<()>;
    /// Removes a file, link or empty directory.
    fn remove(&self, name: Name<'_>) -> io::Result<()>;
}

/// The mode of a file that was begun and is not finished: its owner may read and write it, and
/// the sticky bit, which means nothing on a file, tells it from all others.
pub const BEGUN: u32 = 0o1600;
/// The mode of a directory that was begun: where nobody else may write, that bit means nothing
/// either.
pub const BEGUN_DIRECTORY: u32 = 0o1700;

/// The file systems of the machine.
pub trait Files: Send + Sync {
    /// Opens the directory at a path that somebody named: the one call that follows links.
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>>;
    /// Whether this process may set any owner.
    fn may_set_owner(&self) -> bool;
    /// The inodes of files that processes have mapped at this moment so that they can store to
    /// them, as far as this process can see them. Of which file systems is not told. None: they are
    /// too many to be looked at.
    fn mapped(&self) -> Option<BTreeSet<u64>>;

    /// Opens the block device at a path that somebody named, following links. It appears as a regular file with the
    /// size of the device. Anything else is refused.
    fn block_device(&self, _path: &Path) -> io::Result<Box<dyn SourceFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The user that this process runs as, if that is known.
    fn own_user(&self) -> Option<u32> {
        None
    }
    /// What the machine calls the user with this number, if it knows.
    fn user(&self, _: u32) -> Option<OsString> {
        None
    }
    /// What it calls the group with this number.
    fn group(&self, _: u32) -> Option<OsString> {
        None
    }
    /// The number of the user whom it calls so.
    fn user_called(&self, _: &OsStr) -> Option<u32> {
        None
    }
    /// The number of the group that it calls so.
    fn group_called(&self, _: &OsStr) -> Option<u32> {
        None
    }

    /// What is at a path that somebody named: itself, where that is a link.
    fn look(&self, path: &Path) -> io::Result<Metadata> {
        if path.file_name().is_none() {
            return self.directory(path)?.metadata();
        }
        let (directory, name) = self.place(path)?;
        directory.look(name)
    }

    /// The directory that is to hold what somebody named, and its name there: the way
    /// to it may lead through links, and itself may be one.
    fn place<'a>(&self, path: &'a Path) -> io::Result<(Arc<dyn Directory>, Name<'a>)> {
        let name = Name::last_of(path)?;
        Ok((self.directory(path.parent().unwrap_or(path))?, name))
    }
}
