//! Reads and changes file attributes through a descriptor.
//!
//! Invariant: every operation applies to the descriptor's own inode, even if its name has been replaced.

use std::{
    io,
    os::fd::{AsRawFd as _, BorrowedFd, OwnedFd},
};

use ::env::files::{
    AttributeKind, Attributes, Kind, Limitation, PartialXattrs, UnsupportedMetadata, Xattr, access_list,
};
use rustix::fs::{
    AtFlags, CWD, Gid, Mode, OFlags, Stat, Timestamps, Uid, XattrFlags, fgetxattr, flistxattr, fremovexattr, fsetxattr,
    getxattr, listxattr, removexattr, setxattr,
};

use super::{
    limitations,
    stat::{self, times_of},
    system::CHATTR_FLAGS,
    xattrs,
};

/// Setuid and setgid, which would grant the wrong user's rights if the owner cannot be set.
const SET_ID_BITS: u32 = 0o6000;

/// No file can have this owner or group, because `chown` reads it as "unchanged".
const NO_ID: u32 = u32::MAX;

/// FAT rounds times to this many seconds, which is the coarsest step of any file system.
const TIME_STEP_SECS: u64 = 2;

/// A file whose attributes are read or changed. The variants differ in how system calls address it.
#[derive(Debug)]
pub enum InodeFd<'a> {
    /// An open file or directory, by its descriptor.
    Open(BorrowedFd<'a>),
    /// An `O_PATH` descriptor, by its path in `/proc/self/fd`.
    PathOnly(BorrowedFd<'a>),
}

/// The path of a descriptor in `/proc/self/fd`.
pub fn proc_path(fd: BorrowedFd<'_>) -> String {
    format!("/proc/self/fd/{}", fd.as_raw_fd())
}

impl InodeFd<'_> {
    /// All extended attributes, by name.
    pub fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        let (read, failure) = xattrs::read(self);
        PartialXattrs::join(read, failure)
    }

    /// Applies restored attributes. If one fails, the others are still set. All that are lost are
    /// reported together as `UnsupportedMetadata`.
    pub fn set_attributes(&self, wanted: &Attributes) -> io::Result<()> {
        let mut unsupported = UnsupportedMetadata::default();

        // `chown` clears setuid, setgid and capabilities, so it comes first.
        let mut before = rustix::fs::fstat(self.fd())?;
        // A network file system may only pretend that the owner is right, which matters for those bits.
        let is_set_id = wanted.mode & SET_ID_BITS != 0;
        let new_owner = wanted.owner.filter(|owner| is_set_id || *owner != (before.st_uid, before.st_gid));
        let owner_result = new_owner.map_or(Ok(()), |owner| self.set_owner(owner));
        let has_invalid_id = wanted.owner.is_some_and(|(uid, gid)| uid == NO_ID || gid == NO_ID);
        if new_owner.is_some() {
            before = rustix::fs::fstat(self.fd())?;
        }
        let before = self.try_set_group(wanted.group, before)?;
        let for_actual_group = wanted.for_group(before.st_gid);

        // The times precede the ACL and the mode, which remove the mark of an unfinished entry.
        let times = times_of(wanted, &before);
        let times_result = self.set_times(&times);
        let flags_result = if wanted.flags == 0 { Ok(()) } else { self.set_flags(wanted.flags) };
        xattrs::write(self, wanted.kind, &for_actual_group.xattrs, &mut unsupported);

        // The mode follows the ACL, and agrees with it.
        let acl_may_have_failed = !unsupported.limitations.is_empty();
        let is_acl_missing = acl_may_have_failed && access_list(&xattrs::read(self).0).is_none();
        let mut mode = if is_acl_missing { for_actual_group.mode_without_access_list() } else { for_actual_group.mode };
        if owner_result.is_err() || has_invalid_id {
            mode &= !SET_ID_BITS;
        }
        let has_mode = wanted.kind != Kind::Symlink;
        let mode_result = if has_mode { self.chmod(stat::mode_of(mode)) } else { Ok(()) };

        // Some file systems report success for a change that they ignore, so only the result counts.
        let mut after = stat::of(self.fd())?;
        // Where extended attributes are streams, as on SMB, writing one changes the time.
        if after.mtime != wanted.mtime && !for_actual_group.xattrs.is_empty() && self.set_times(&times).is_ok() {
            after = stat::of(self.fd())?;
        }
        if owner_result.is_err() {
            unsupported.add(self.explain(owner_result, AttributeKind::Owner, Limitation::Owner));
        }
        if let Err(error) = flags_result {
            unsupported.add(Limitation::Failed(AttributeKind::Flags.failure(error)));
        }
        // The setuid, setgid and sticky bits are compared only if `chmod` was refused.
        let compared_bits = if mode_result.is_ok() { 0o777 } else { 0o7777 };
        if has_mode && after.mode & compared_bits != mode & compared_bits {
            unsupported.add(self.explain(mode_result, AttributeKind::Mode, Limitation::Mode));
        } else if *for_actual_group != *wanted {
            unsupported.add(Limitation::GroupAccess);
        }
        if after.mtime.secs.abs_diff(wanted.mtime.secs) > TIME_STEP_SECS {
            unsupported.add(self.explain(times_result, AttributeKind::Time, Limitation::Time));
        }
        if has_invalid_id {
            unsupported.attribute.get_or_insert_with(|| format!("the owner or group {NO_ID}"));
        }
        unsupported.into_result()
    }

    /// The cause of a lost attribute: the error of the call, or `lack` if the file system ignores or lacks that call.
    fn explain(&self, result: rustix::io::Result<()>, attribute: AttributeKind, lack: Limitation) -> Limitation {
        match result {
            Err(error) if !limitations::is_unsupported(self.fd(), error) => {
                Limitation::Failed(attribute.failure(error))
            }
            _ => lack,
        }
    }

    fn fd(&self) -> BorrowedFd<'_> {
        let (Self::Open(fd) | Self::PathOnly(fd)) = self;
        *fd
    }

    /// Sets the group if this user may, and returns the resulting state.
    fn try_set_group(&self, group: Option<u32>, current: Stat) -> rustix::io::Result<Stat> {
        let new_group = group.filter(|gid| ![current.st_gid, NO_ID].contains(gid));
        let is_changed = new_group.is_some_and(|gid| self.chown(None, Some(Gid::from_raw(gid))).is_ok());
        if is_changed { rustix::fs::fstat(self.fd()) } else { Ok(current) }
    }

    fn set_owner(&self, (uid, gid): (u32, u32)) -> rustix::io::Result<()> {
        let uid = (uid != NO_ID).then(|| Uid::from_raw(uid));
        let gid = (gid != NO_ID).then(|| Gid::from_raw(gid));
        // A user namespace or a file server may know only one of the two.
        self.chown(uid, gid).or_else(|_| self.chown(None, gid).and(self.chown(uid, None)))
    }

    /// Sets the `chattr` flags in [`CHATTR_FLAGS`].
    fn set_flags(&self, wanted: u32) -> io::Result<()> {
        match self {
            Self::Open(fd) => Ok(stat::set_flags(fd, CHATTR_FLAGS, wanted)?),
            Self::PathOnly(fd) => Ok(stat::set_flags(reopen_for_flags(*fd)?, CHATTR_FLAGS, wanted)?),
        }
    }

    /// Sets the immutable and append-only flags.
    pub fn set_lock_flags(&self, wanted: u32) -> io::Result<()> {
        match self {
            Self::Open(fd) => stat::lock(fd, wanted),
            Self::PathOnly(fd) => stat::lock(reopen_for_flags(*fd)?, wanted),
        }
    }

    fn chown(&self, uid: Option<Uid>, gid: Option<Gid>) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => rustix::fs::fchown(fd, uid, gid),
            Self::PathOnly(fd) => rustix::fs::chown(proc_path(*fd), uid, gid),
        }
    }

    fn chmod(&self, mode: Mode) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => rustix::fs::fchmod(fd, mode),
            Self::PathOnly(fd) => rustix::fs::chmod(proc_path(*fd), mode),
        }
    }

    pub(super) fn allow_owner_write(&self) -> rustix::io::Result<()> {
        let current = rustix::fs::fstat(self.fd())?;
        self.chmod(Mode::from_raw_mode(current.st_mode) | Mode::WUSR)
    }

    fn set_times(&self, times: &Timestamps) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => rustix::fs::futimens(fd, times),
            Self::PathOnly(fd) => rustix::fs::utimensat(CWD, proc_path(*fd), times, AtFlags::empty()),
        }
    }

    pub(super) fn list_xattrs(&self, buffer: &mut [u8]) -> rustix::io::Result<usize> {
        match self {
            Self::Open(fd) => flistxattr(fd, buffer),
            Self::PathOnly(fd) => listxattr(proc_path(*fd), buffer),
        }
    }

    pub(super) fn get_xattr(&self, xattr: &[u8], buffer: &mut [u8]) -> rustix::io::Result<usize> {
        match self {
            Self::Open(fd) => fgetxattr(fd, xattr, buffer),
            Self::PathOnly(fd) => getxattr(proc_path(*fd), xattr, buffer),
        }
    }

    pub(super) fn set_xattr(&self, xattr: &[u8], value: &[u8]) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => fsetxattr(fd, xattr, value, XattrFlags::empty()),
            Self::PathOnly(fd) => setxattr(proc_path(*fd), xattr, value, XattrFlags::empty()),
        }
    }

    pub(super) fn remove_xattr(&self, xattr: &[u8]) -> rustix::io::Result<()> {
        match self {
            Self::Open(fd) => fremovexattr(fd, xattr),
            Self::PathOnly(fd) => removexattr(proc_path(*fd), xattr),
        }
    }
}

/// Opens a file or directory, for its flags.
fn reopen_for_flags(fd: BorrowedFd<'_>) -> rustix::io::Result<OwnedFd> {
    rustix::fs::open(proc_path(fd), OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())
}

/// Refuses attributes of a different file type.
pub fn check_kind(actual_kind: Kind, wanted: &Attributes) -> io::Result<()> {
    if actual_kind == wanted.kind {
        return Ok(());
    }
    let reason = format!("there is a {actual_kind:?} where a {:?} was expected", wanted.kind);
    Err(io::Error::new(io::ErrorKind::InvalidInput, reason))
}
