//! Reads and changes file attributes through a descriptor.
//!
//! Invariant: every operation applies to the descriptor's own inode, even if its name has been replaced.

use std::{
    io,
    os::fd::{AsRawFd as _, BorrowedFd, OwnedFd},
};

use ::env::files::{Attributes, Kind, Limitation, Unsupported, Xattr, access_list};
use rustix::fs::{
    AtFlags, CWD, Gid, Mode, OFlags, Stat, Timestamps, Uid, XattrFlags, fgetxattr, flistxattr, fremovexattr, fsetxattr,
    getxattr, listxattr, removexattr, setxattr,
};

use super::{
    limitations,
    stat::{self, times_of},
    system::FLAGS,
    xattrs,
};

/// Setuid and setgid, which would grant the wrong user's rights if the owner cannot be set.
const SET_IDS: u32 = 0o6000;

/// No file can have this owner or group, because `chown` reads it as "unchanged".
const NO_ID: u32 = u32::MAX;

/// FAT rounds times to this many seconds, which is the coarsest step of any file system.
const TIME_STEP_SECS: u64 = 2;

/// The way in which system calls address a file.
#[derive(Debug)]
pub enum Of<'a> {
    /// An open file or directory, by its descriptor.
    Open(BorrowedFd<'a>),
    /// An `O_PATH` descriptor, by its path in `/proc/self/fd`.
    Pointed(BorrowedFd<'a>),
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

    /// Applies restored attributes. If one fails, the others are still set.
    pub fn set(&self, wanted: &Attributes) -> io::Result<()> {
        let mut unsupported = Unsupported::default();

        // `chown` clears setuid, setgid and capabilities, so it comes first.
        let owned = wanted.owner.map_or(Ok(()), |owner| self.set_owner(owner));
        let lacks_id = wanted.owner.is_some_and(|(uid, gid)| uid == NO_ID || gid == NO_ID);
        let before = self.try_group(wanted.group)?;
        let fitted = wanted.for_group(before.st_gid);
        // The times precede the ACL and the mode, which remove the mark of an unfinished entry.
        let times = times_of(wanted, &before);
        let timed = self.set_times(&times);
        let flagged = if wanted.flags == 0 { Ok(()) } else { self.set_flags(wanted.flags) };

        // The mode follows the ACL, and agrees with it.
        let labelled = xattrs::write(self, wanted.kind, &fitted.xattrs, &mut unsupported);
        let may_lack_list = labelled.is_err() || unsupported.limitations.contains(&Limitation::AccessList);
        let lacks_list = may_lack_list && access_list(&self.xattrs().unwrap_or_default()).is_none();
        let mode = if lacks_list { fitted.mode_without_access_list() } else { fitted.mode };
        let mode = if owned.is_ok() && !lacks_id { mode } else { mode & !SET_IDS };
        let has_mode = wanted.kind != Kind::Symlink;
        let moded = if has_mode { self.chmod(stat::mode_of(mode)) } else { Ok(()) };

        for result in [timed, owned, moded] {
            result.or_else(|error| if limitations::is_refusal(self.fd(), error) { Ok(()) } else { Err(error) })?;
        }
        flagged?;
        labelled?;

        // Some file systems report success for a change that they ignore, so only the result counts.
        let mut after = stat::of(self.fd())?;
        // Where extended attributes are streams, as on SMB, writing one changes the time.
        if after.mtime != wanted.mtime && !fitted.xattrs.is_empty() && self.set_times(&times).is_ok() {
            after = stat::of(self.fd())?;
        }
        let compared_bits = if moded.is_ok() { 0o777 } else { 0o7777 };
        let lacks_mode = has_mode && (after.mode ^ mode) & compared_bits != 0;
        let checks = [
            (Limitation::Owner, owned.is_err()),
            (Limitation::GroupAccess, !lacks_mode && *fitted != *wanted),
            (Limitation::Mode, lacks_mode),
            (Limitation::Time, after.mtime.secs.abs_diff(wanted.mtime.secs) > TIME_STEP_SECS),
        ];
        unsupported.limitations.extend(checks.into_iter().filter_map(|(kind, applies)| applies.then_some(kind)));
        if lacks_id {
            unsupported.attribute.get_or_insert_with(|| format!("the owner or group {NO_ID}"));
        }
        unsupported.into_result()
    }

    fn fd(&self) -> BorrowedFd<'_> {
        let (Self::Open(fd) | Self::Pointed(fd)) = self;
        *fd
    }

    /// Sets the group if this user may, and returns the resulting state.
    fn try_group(&self, group: Option<u32>) -> rustix::io::Result<Stat> {
        let found = rustix::fs::fstat(self.fd())?;
        let other = group.filter(|gid| ![found.st_gid, NO_ID].contains(gid));
        let is_changed = other.is_some_and(|gid| self.chown(None, Some(Gid::from_raw(gid))).is_ok());
        if is_changed { rustix::fs::fstat(self.fd()) } else { Ok(found) }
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
            Self::Pointed(fd) => Ok(stat::set_flags(opened(*fd)?, FLAGS, wanted)?),
        }
    }

    /// Sets the immutable and append-only flags.
    pub fn lock(&self, wanted: u32) -> io::Result<()> {
        match self {
            Self::Open(fd) => stat::lock(fd, wanted),
            Self::Pointed(fd) => stat::lock(opened(*fd)?, wanted),
        }
    }

    fn chown(&self, uid: Option<Uid>, gid: Option<Gid>) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => rustix::fs::fchown(fd, uid, gid),
            Self::Pointed(fd) => rustix::fs::chown(pointed(*fd), uid, gid),
        }
    }

    fn chmod(&self, mode: Mode) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => rustix::fs::fchmod(fd, mode),
            Self::Pointed(fd) => rustix::fs::chmod(pointed(*fd), mode),
        }
    }

    pub(super) fn allow_owner_write(&self) -> rustix::io::Result<()> {
        let found = rustix::fs::fstat(self.fd())?;
        self.chmod(Mode::from_raw_mode(found.st_mode) | Mode::WUSR)
    }

    fn set_times(&self, times: &Timestamps) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => rustix::fs::futimens(fd, times),
            Self::Pointed(fd) => rustix::fs::utimensat(CWD, pointed(*fd), times, AtFlags::empty()),
        }
    }

    pub(super) fn list(&self, buffer: &mut [u8]) -> rustix::io::Result<usize> {
        match self {
            Self::Open(fd) => flistxattr(fd, buffer),
            Self::Pointed(fd) => listxattr(pointed(*fd), buffer),
        }
    }

    pub(super) fn value(&self, xattr: &[u8], buffer: &mut [u8]) -> rustix::io::Result<usize> {
        match self {
            Self::Open(fd) => fgetxattr(fd, xattr, buffer),
            Self::Pointed(fd) => getxattr(pointed(*fd), xattr, buffer),
        }
    }

    pub(super) fn label(&self, xattr: &[u8], value: &[u8]) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => fsetxattr(fd, xattr, value, XattrFlags::empty()),
            Self::Pointed(fd) => setxattr(pointed(*fd), xattr, value, XattrFlags::empty()),
        }
    }

    pub(super) fn unlabel(&self, xattr: &[u8]) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => fremovexattr(fd, xattr),
            Self::Pointed(fd) => removexattr(pointed(*fd), xattr),
        }
    }
}

/// Opens a file or directory, for its flags.
fn opened(fd: BorrowedFd<'_>) -> rustix::io::Result<OwnedFd> {
    rustix::fs::open(pointed(fd), OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())
}

/// Refuses attributes of a different file type.
pub fn expect(found: Kind, wanted: &Attributes) -> io::Result<()> {
    if found == wanted.kind {
        return Ok(());
    }
    let reason = format!("there is a {found:?} where a {:?} was expected", wanted.kind);
    Err(io::Error::new(io::ErrorKind::InvalidInput, reason))
}
