//! Handles that refer to a file without opening it (`O_PATH`).
//!
//! Invariant: the thing itself is not opened, so no pipe or device feels it, and whoever gets
//! its name meanwhile is not reached.

use std::{
    io,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
};

use ::env::files::{Attributes, Handle, Kind, Metadata, Name, Xattr};
use rustix::fs::{AtFlags, CWD, Mode, OFlags};

use super::{
    attributes::{self, Of},
    stat,
};

/// Whatever has, or had, a name in a directory.
#[derive(Debug)]
pub struct HostHandle(OwnedFd);

impl HostHandle {
    /// What has this name now.
    pub fn new(at: BorrowedFd<'_>, name: Name<'_>) -> rustix::io::Result<Self> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::openat(at, name.as_os(), flags, Mode::empty()).map(Self)
    }

    /// Gives it a further name.
    pub fn link(&self, at: BorrowedFd<'_>, name: Name<'_>) -> io::Result<()> {
        // What is followed is the name in /proc. Where that ends nothing is, not even a link.
        let existing = attributes::pointed(self.0.as_fd());
        Ok(rustix::fs::linkat(CWD, existing, at, name.as_os(), AtFlags::SYMLINK_FOLLOW)?)
    }
}

impl Handle for HostHandle {
    fn metadata(&self) -> io::Result<Metadata> {
        stat::of(&self.0)
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        Of::Pointed(attributes::pointed(self.0.as_fd())).xattrs()
    }

    fn set_attributes(&self, wanted: &Attributes) -> io::Result<()> {
        attributes::expect(self.metadata()?.kind, wanted)?;
        Of::Pointed(attributes::pointed(self.0.as_fd())).set(wanted)
    }

    fn lock(&self, flags: u32) -> io::Result<()> {
        // To open anything else could do something.
        if self.metadata()?.kind != Kind::File {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        Of::Pointed(attributes::pointed(self.0.as_fd())).lock(flags)
    }
}
