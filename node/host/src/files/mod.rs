//! The machine's file systems.
//!
//! Invariant: opening a file never follows a symlink or blocks on a FIFO. A new file is readable only by its owner
//! until it is finished.

mod attributes;
mod block_device;
mod creation_check;
mod descriptors;
mod directory;
mod handle;
mod memory_maps;
mod open_path;
mod reflink;
mod regular;
mod snapshot_mounts;
mod stat;
mod xattrs;

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    io,
    path::Path,
    sync::Arc,
};

use ::env::{
    Files,
    files::{Directory, SourceFile},
};
use nix::unistd::{Gid, Group, Uid, User};
use rustix::thread::CapabilitySet;

pub use self::snapshot_mounts::SNAPSHOT_MOUNT_SOURCE;
use self::{block_device::BlockDevice, descriptors::Descriptors, directory::HostDirectory};

/// All file systems that this process sees.
#[derive(Debug)]
pub struct HostFiles {
    may_set_owner: bool,
    descriptors: Arc<Descriptors>,
}

impl HostFiles {
    /// Looks up, once, what this process may do.
    pub fn new() -> Self {
        let may_set_owner = match rustix::thread::capabilities(None) {
            Ok(sets) => sets.effective.contains(CapabilitySet::CHOWN),
            Err(_) => rustix::process::geteuid().is_root(),
        };
        Self { may_set_owner, descriptors: Arc::new(Descriptors::of_this_process()) }
    }
}

impl Default for HostFiles {
    fn default() -> Self {
        Self::new()
    }
}

impl Files for HostFiles {
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>> {
        Ok(Arc::new(HostDirectory::start(open_path::start(path)?, self.descriptors.clone())))
    }

    fn block_device(&self, path: &Path) -> io::Result<Box<dyn SourceFile>> {
        Ok(Box::new(BlockDevice::open(path)?))
    }

    fn may_set_owner(&self) -> bool {
        self.may_set_owner
    }

    fn own_user(&self) -> Option<u32> {
        Some(rustix::process::geteuid().as_raw())
    }

    fn user(&self, id: u32) -> Option<OsString> {
        Some(known(User::from_uid(Uid::from_raw(id)))?.name.into())
    }

    fn group(&self, id: u32) -> Option<OsString> {
        Some(known(Group::from_gid(Gid::from_raw(id)))?.name.into())
    }

    fn user_id(&self, name: &OsStr) -> Option<u32> {
        Some(known(User::from_name(name.to_str()?))?.uid.as_raw())
    }

    fn group_id(&self, name: &OsStr) -> Option<u32> {
        Some(known(Group::from_name(name.to_str()?))?.gid.as_raw())
    }

    fn mapped(&self) -> Option<BTreeSet<u64>> {
        memory_maps::mapped()
    }
}

/// Treats a failed user or group lookup as no match, with a warning.
fn known<T>(found: nix::Result<Option<T>>) -> Option<T> {
    found.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot look up users and groups; using numeric ids");
        None
    })
}
