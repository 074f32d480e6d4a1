//! Handles for macOS, which has no `O_PATH`. Files, directories and links are opened; the rest is known by its name.
//!
//! Invariant: reading through a handle has no side effects on a pipe or device. Each use of the name is followed by a
//! check of the inode, so a file that later takes the name is never changed.

use std::{
    ffi::OsString,
    io,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
};

use ::env::files::{Attributes, Handle, Kind, Metadata, Name, Xattr};
use rustix::fs::{AtFlags, OFlags};

use super::{
    attributes::{self, InodeFd},
    directory::moved_error,
    stat, system,
};

/// A directory entry of any type.
#[derive(Debug)]
pub struct NamedHandle {
    parent: OwnedFd,
    name: OsString,
    initial_metadata: Metadata,
    /// `None` if the entry is special or unreadable.
    opened: Option<OwnedFd>,
}

impl NamedHandle {
    pub fn new(parent: BorrowedFd<'_>, name: Name<'_>) -> io::Result<Self> {
        let found = stat::at(parent, name.as_os())?;
        let mut handle = Self {
            parent: parent.try_clone_to_owned()?,
            name: name.as_os().into(),
            initial_metadata: found,
            opened: None,
        };
        if !handle.is_special() {
            handle.opened = handle.open().ok();
        }
        Ok(handle)
    }

    fn is_special(&self) -> bool {
        !matches!(self.initial_metadata.kind, Kind::File | Kind::Directory | Kind::Symlink)
    }

    fn open(&self) -> io::Result<OwnedFd> {
        if let Some(opened) = &self.opened {
            return opened.try_clone();
        }
        let flags = system::NO_FOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let opened = system::open(self.parent.as_fd(), &self.name, flags).map_err(system::read_error)?;
        self.check_same_inode(stat::of(&opened)?)?;
        Ok(opened)
    }

    /// Returns `current` if it describes the inode that this handle was made for, and fails otherwise.
    fn check_same_inode(&self, current: Metadata) -> io::Result<Metadata> {
        let identity = |metadata: &Metadata| (metadata.device, metadata.inode, metadata.kind);
        if identity(&current) == identity(&self.initial_metadata) { Ok(current) } else { Err(moved_error()) }
    }

    /// Creates a hard link to it.
    pub fn link(&self, parent: BorrowedFd<'_>, name: Name<'_>) -> io::Result<()> {
        rustix::fs::linkat(&self.parent, &self.name, parent, name.as_os(), AtFlags::empty())?;
        let linked = self.check_same_inode(stat::at(parent, name.as_os())?);
        if linked.is_err() {
            rustix::fs::unlinkat(parent, name.as_os(), AtFlags::empty())?;
        }
        linked.map(drop)
    }
}

impl Handle for NamedHandle {
    fn metadata(&self) -> io::Result<Metadata> {
        match &self.opened {
            Some(opened) => stat::of(opened),
            None => self.check_same_inode(stat::at(&self.parent, &self.name)?),
        }
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        if self.is_special() { Ok(Vec::new()) } else { InodeFd::Open(self.open()?.as_fd()).xattrs() }
    }

    fn set_attributes(&self, wanted: &Attributes) -> io::Result<()> {
        attributes::check_kind(self.initial_metadata.kind, wanted)?;
        if self.is_special() && self.initial_metadata.kind != Kind::Fifo {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "sockets and devices are not changed on macOS"));
        }
        InodeFd::Open(self.open()?.as_fd()).set_attributes(wanted)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::FileType;

    use super::{super::open_path, *};

    #[test]
    fn handle_never_reaches_the_entry_that_took_its_name() {
        for (kind, file_type) in [(Kind::File, FileType::RegularFile), (Kind::Fifo, FileType::Fifo)] {
            let ground = tempfile::tempdir().unwrap();
            let (directory, _) = open_path::open_in_stretches(ground.path()).unwrap();
            let at = directory.as_fd();
            let name = |text: &'static str| Name::new(text).unwrap();
            let mode_of = |text: &str| stat::at(at, text.as_ref()).unwrap().mode;
            system::create_node(at, "entry".as_ref(), file_type, 0).unwrap();
            let handle = NamedHandle::new(at, name("entry")).unwrap();
            let mtime = handle.metadata().unwrap().mtime;
            let with_mode =
                |mode| Attributes { kind, mode, owner: None, group: None, mtime, xattrs: Vec::new(), flags: 0 };
            handle.set_attributes(&with_mode(0o640)).unwrap();
            handle.link(at, name("link")).unwrap();
            assert_eq!(mode_of("link"), 0o640);

            fs::remove_file(ground.path().join("entry")).unwrap();
            system::create_node(at, "entry".as_ref(), file_type, 0).unwrap();
            assert_eq!(handle.set_attributes(&with_mode(0o666)).is_ok(), kind == Kind::File);
            assert_eq!(mode_of("entry"), 0o600);
            assert!(handle.link(at, name("second")).is_err());
            assert!(!ground.path().join("second").exists());
        }
    }
}
