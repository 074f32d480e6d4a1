//! Handles that refer to a file without opening it (`O_PATH`).
//!
//! Invariant: a handle has no side effects on a pipe or device, and never reaches a file that later takes its name.

use std::{
    io,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
};

use ::env::files::{Attributes, Handle, Kind, Metadata, Name, Xattr};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags};

use super::{
    attributes::{self, InodeFd},
    stat,
};

/// An `O_PATH` descriptor of a directory entry of any type.
#[derive(Debug)]
pub struct HostHandle(OwnedFd);

impl HostHandle {
    pub fn new(parent: BorrowedFd<'_>, name: Name<'_>) -> rustix::io::Result<Self> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::openat(parent, name.as_os(), flags, Mode::empty()).map(Self)
    }

    /// Creates a hard link to it.
    pub fn link(&self, parent: BorrowedFd<'_>, name: Name<'_>) -> io::Result<()> {
        // Only the link in /proc is followed. If the file is itself a symlink, that is not.
        let existing = attributes::proc_path(self.0.as_fd());
        Ok(rustix::fs::linkat(CWD, existing, parent, name.as_os(), AtFlags::SYMLINK_FOLLOW)?)
    }
}

impl Handle for HostHandle {
    fn metadata(&self) -> io::Result<Metadata> {
        stat::of(&self.0)
    }

    fn refresh(&self) {
        // After a failure the cached metadata remains.
        let _ =
            rustix::fs::statx(&self.0, c"", AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS);
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        InodeFd::PathOnly(self.0.as_fd()).xattrs()
    }

    fn set_attributes(&self, wanted: &Attributes) -> io::Result<()> {
        attributes::check_kind(self.metadata()?.kind, wanted)?;
        InodeFd::PathOnly(self.0.as_fd()).set_attributes(wanted)
    }

    fn lock(&self, flags: u32) -> io::Result<()> {
        // Opening any other file type could have side effects.
        if self.metadata()?.kind != Kind::File {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        InodeFd::PathOnly(self.0.as_fd()).set_lock_flags(flags)
    }
}
