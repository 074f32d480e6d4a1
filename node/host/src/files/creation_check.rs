//! A check that a name still refers to the entry that was just created under it (TOCTOU).
//!
//! Linux creates directories, links and devices by name and returns no descriptor for them. Another user who can
//! write to the parent could swap in a different file, which would then get the new entry's owner and mode.

use std::io;

use ::env::files::{Handle as _, Kind, Metadata, Name};

use super::{
    descriptors::DirectoryFd,
    stat,
    system::{self, HostHandle},
};

/// Bits with which a group, or everyone, may change names in a directory. An ACL shows in them too.
const OTHERS_WRITE: u32 = 0o022;

/// Whether somebody else may change names in a directory.
pub fn is_writable_by_others(parent: &DirectoryFd) -> io::Result<bool> {
    let metadata = stat::of(parent.fd())?;
    Ok(metadata.uid != rustix::process::geteuid().as_raw() || metadata.mode & OTHERS_WRITE != 0)
}

/// Whether an entry has the owner that this process's new files get in the directory.
pub fn has_our_owner(parent: &DirectoryFd, metadata: &Metadata) -> bool {
    // Some file systems give everything to one owner.
    metadata.uid == rustix::process::geteuid().as_raw() || system::assigns_owner(parent.fd(), metadata.uid)
}

/// Returns a handle to a newly created entry, after checking that it was not swapped.
pub fn open_created(parent: &DirectoryFd, name: Name<'_>, kind: Kind, rdev: u64) -> io::Result<HostHandle> {
    let handle = HostHandle::new(parent.fd(), name)?;
    if is_writable_by_others(parent)? {
        let metadata = handle.metadata()?;
        if (metadata.kind, metadata.rdev, metadata.links) != (kind, rdev, 1) || !has_our_owner(parent, &metadata) {
            return Err(swapped_error());
        }
    }
    Ok(handle)
}

/// The error for a swapped entry.
pub fn swapped_error() -> io::Error {
    io::Error::other("another process replaced it while it was being created")
}
