//! The file systems of Linux and macOS. The module `system` has the calls in which they differ.
//!
//! Invariant: opening a file never follows a symlink or blocks on a FIFO. A new file is readable only by its owner
//! until it is finished.

#[cfg(target_os = "linux")]
pub(crate) mod added_file;
mod attributes;
#[cfg(target_os = "linux")]
pub(crate) mod block_device;
#[cfg(target_os = "linux")]
pub(crate) mod container;
mod creation_check;
mod descriptors;
mod directory;
#[cfg(target_os = "linux")]
mod guest_locks;
#[cfg(target_os = "linux")]
mod handle;
#[cfg(target_os = "linux")]
pub(crate) mod in_root;
mod limitations;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
mod memory_maps;
#[cfg(any(target_os = "macos", test))]
mod named_handle;
mod open_path;
#[cfg(target_os = "linux")]
mod reflink;
mod regular;
#[cfg(target_os = "linux")]
mod snapshot_mounts;
pub(crate) mod stat;
mod xattrs;

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    io,
    path::Path,
    sync::{Arc, OnceLock},
};

use ::env::{
    Files,
    files::{Directory, Mount},
};
use nix::unistd::{Gid, Group, Uid, User};
use protocol::system::System;

#[cfg(target_os = "linux")]
use self::linux as system;
#[cfg(target_os = "macos")]
use self::macos as system;
use self::{descriptors::OpenDirectories, directory::HostDirectory};

/// The source of a `nuthatch mount` in the mount table.
pub const SNAPSHOT_MOUNT_SOURCE: &str = "nuthatch";
/// The start of the names of the workspaces of file system snapshots, and of the directories that hold Btrfs snapshots.
#[cfg(target_os = "linux")]
pub const FS_SNAPSHOT_DIR_PREFIX: &str = ".nuthatch-snapshots-";

/// All file systems that this process sees.
#[derive(Debug)]
pub struct HostFiles {
    may_set_owner: bool,
    descriptors: Arc<OpenDirectories>,
}

impl HostFiles {
    /// Looks up, once, what this process may do.
    pub fn new() -> Self {
        #[cfg(target_os = "macos")]
        system::prepare_process();
        Self { may_set_owner: system::may_set_owner(), descriptors: Arc::new(OpenDirectories::of_this_process()) }
    }
}

impl Default for HostFiles {
    fn default() -> Self {
        Self::new()
    }
}

impl Files for HostFiles {
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>> {
        let opened = open_path::open_in_stretches(path).map_err(system::read_error)?;
        Ok(Arc::new(HostDirectory::without_parent(opened, self.descriptors.clone())))
    }

    fn system(&self) -> System {
        System::CURRENT
    }

    #[cfg(target_os = "linux")]
    fn block_device(&self, path: &Path) -> io::Result<Box<dyn ::env::files::SourceFile>> {
        Ok(Box::new(block_device::SourceBlockDevice::open(path)?))
    }

    #[cfg(target_os = "linux")]
    fn mounts(&self) -> Option<Vec<Mount>> {
        Some(crate::mount_table::media::of_machine(Path::new("/")))
    }

    #[cfg(target_os = "macos")]
    fn mounts(&self) -> Option<Vec<Mount>> {
        Some(system::mounts())
    }

    fn may_set_owner(&self) -> bool {
        self.may_set_owner
    }

    fn own_user(&self) -> Option<u32> {
        Some(rustix::process::geteuid().as_raw())
    }

    fn own_groups(&self) -> &'static [u32] {
        static GROUPS: OnceLock<Vec<u32>> = OnceLock::new();
        GROUPS.get_or_init(|| {
            let supplementary = rustix::process::getgroups().unwrap_or_default();
            supplementary.into_iter().chain([rustix::process::getegid()]).map(|gid| gid.as_raw()).collect()
        })
    }

    fn user(&self, id: u32) -> Option<OsString> {
        Some(account_or_warn(User::from_uid(Uid::from_raw(id)))?.name.into())
    }

    fn group(&self, id: u32) -> Option<OsString> {
        Some(account_or_warn(Group::from_gid(Gid::from_raw(id)))?.name.into())
    }

    fn user_id(&self, name: &OsStr) -> Option<u32> {
        Some(account_or_warn(User::from_name(name.to_str()?))?.uid.as_raw())
    }

    fn group_id(&self, name: &OsStr) -> Option<u32> {
        Some(account_or_warn(Group::from_name(name.to_str()?))?.gid.as_raw())
    }

    fn mapped(&self) -> Option<BTreeSet<u64>> {
        #[cfg(target_os = "linux")]
        if container::hides_host_processes() {
            return None;
        }
        memory_maps::writably_mapped_inodes()
    }
}

/// Treats a failed user or group lookup as no match, with a warning.
fn account_or_warn<T>(lookup: nix::Result<Option<T>>) -> Option<T> {
    lookup.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot look up users and groups; using numeric ids");
        None
    })
}
