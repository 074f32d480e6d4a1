//! Reads and changes file attributes through a descriptor.
//!
//! Invariant: every operation applies to the descriptor's own inode, even if its name has been replaced.

use std::{
    io,
    os::fd::{AsRawFd as _, BorrowedFd, OwnedFd},
};

use ::env::files::{Attributes, Kind, UnsupportedAttribute, Xattr};
use rustix::fs::{
    AtFlags, CWD, Gid, Mode, OFlags, Timestamps, Uid, XattrFlags, fgetxattr, flistxattr, fremovexattr, fsetxattr,
    getxattr, listxattr, removexattr, setxattr,
};

use super::{
    stat::{self, times_of},
    system::FLAGS,
    xattrs,
};

/// Setuid and setgid, which would grant the wrong user's rights if the owner cannot be set.
const SET_IDS: u32 = 0o6000;

/// No file can have this owner or group, because `chown` reads it as "unchanged".
const NO_ID: u32 = u32::MAX;

/// The way in which system calls address a file.
#[derive(Debug)]
pub enum Of<'a> {
    /// An open file or directory, by its descriptor.
    Open(BorrowedFd<'a>),
    /// An `O_PATH` descriptor, by its path in `/proc/self/fd`.
    Pointed(String),
}

/// The path of a descriptor in `/proc/self/fd`.
pub fn pointed(fd: BorrowedFd<'_>) -> String {
    format!("/proc/self/fd/{}", fd.as_raw_fd())
}

impl Of<'_> {
    /// All extended attributes, by name.
    pub fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        xattrs::read(self)
    }

    /// Applies restored attributes.
    pub fn set(&self, attributes: &Attributes) -> io::Result<()> {
        // `chown` clears setuid, setgid and capabilities, so it comes first. The mode follows the ACL, and agrees with
        // it. If one attribute fails, the others are still set.
        let owned = attributes.owner.map_or(Ok(()), |owner| self.set_owner(owner));
        let lacks_id = attributes.owner.is_some_and(|(uid, gid)| uid == NO_ID || gid == NO_ID);
        let flagged = if attributes.flags == 0 { Ok(()) } else { self.set_flags(attributes.flags) };
        let labelled = xattrs::write(self, attributes.kind, &attributes.xattrs);
        let mode = if owned.is_ok() && !lacks_id { attributes.mode } else { attributes.mode & !SET_IDS };
        let moded = if attributes.kind == Kind::Symlink { Ok(()) } else { self.chmod(stat::mode_of(mode)) };
        self.set_times(&times_of(attributes))?;
        owned.and(moded)?;
        flagged?;
        match labelled?.or_else(|| lacks_id.then(|| UnsupportedAttribute(format!("the owner or group {NO_ID}")))) {
            Some(attribute) => Err(io::Error::new(io::ErrorKind::Unsupported, attribute)),
            None => Ok(()),
        }
    }

    fn set_owner(&self, (uid, gid): (u32, u32)) -> rustix::io::Result<()> {
        let uid = (uid != NO_ID).then(|| Uid::from_raw(uid));
        let gid = (gid != NO_ID).then(|| Gid::from_raw(gid));
        // A user namespace or a file server may know only one of the two.
        self.chown(uid, gid).or_else(|_| self.chown(None, gid).and(self.chown(uid, None)))
    }

    /// Sets the `chattr` flags in [`FLAGS`].
    fn set_flags(&self, wanted: u32) -> io::Result<()> {
        match self {
            Self::Open(fd) => Ok(stat::set_flags(fd, FLAGS, wanted)?),
            Self::Pointed(name) => Ok(stat::set_flags(opened(name)?, FLAGS, wanted)?),
        }
    }

    /// Sets the immutable and append-only flags.
    pub fn lock(&self, wanted: u32) -> io::Result<()> {
        match self {
            Self::Open(fd) => stat::lock(fd, wanted),
            Self::Pointed(name) => stat::lock(opened(name)?, wanted),
        }
    }

    fn chown(&self, uid: Option<Uid>, gid: Option<Gid>) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => rustix::fs::fchown(fd, uid, gid),
            Self::Pointed(name) => rustix::fs::chown(name, uid, gid),
        }
    }

    fn chmod(&self, mode: Mode) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => rustix::fs::fchmod(fd, mode),
            Self::Pointed(name) => rustix::fs::chmod(name, mode),
        }
    }

    pub(super) fn allow_owner_write(&self) -> rustix::io::Result<()> {
        let found = match self {
            Self::Open(fd) => rustix::fs::fstat(fd),
            Self::Pointed(name) => rustix::fs::stat(name),
        };
        self.chmod(Mode::from_raw_mode(found?.st_mode) | Mode::WUSR)
    }

    fn set_times(&self, times: &Timestamps) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => rustix::fs::futimens(fd, times),
            Self::Pointed(name) => rustix::fs::utimensat(CWD, name, times, AtFlags::empty()),
        }
    }

    pub(super) fn list(&self, buffer: &mut [u8]) -> rustix::io::Result<usize> {
        match self {
            Self::Open(fd) => flistxattr(fd, buffer),
            Self::Pointed(name) => listxattr(name, buffer),
        }
    }

    pub(super) fn value(&self, xattr: &[u8], buffer: &mut [u8]) -> rustix::io::Result<usize> {
        match self {
            Self::Open(fd) => fgetxattr(fd, xattr, buffer),
            Self::Pointed(name) => getxattr(name, xattr, buffer),
        }
    }

    pub(super) fn label(&self, xattr: &[u8], value: &[u8]) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => fsetxattr(fd, xattr, value, XattrFlags::empty()),
            Self::Pointed(name) => setxattr(name, xattr, value, XattrFlags::empty()),
        }
    }

    pub(super) fn unlabel(&self, xattr: &[u8]) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => fremovexattr(fd, xattr),
            Self::Pointed(name) => removexattr(name, xattr),
        }
    }
}

/// Opens a file or directory, for its flags.
fn opened(name: &str) -> rustix::io::Result<OwnedFd> {
    rustix::fs::open(name, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())
}

/// Refuses attributes of a different file type.
pub fn expect(found: Kind, wanted: &Attributes) -> io::Result<()> {
    if found == wanted.kind {
        return Ok(());
    }
    let reason = format!("there is a {found:?} where a {:?} was expected", wanted.kind);
    Err(io::Error::new(io::ErrorKind::InvalidInput, reason))
}
