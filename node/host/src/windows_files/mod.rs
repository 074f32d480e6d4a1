//! The file systems of a Windows machine, below a virtual root that holds the drives.
//!
//! Invariant: each entry is opened by one checked name, relative to the handle of its directory. No link or junction is
//! followed, and no cloud-only file is downloaded.

mod directory;
mod handle;
mod regular;
mod removal;
mod root;

use std::{collections::BTreeSet, io, sync::Arc};

use ::env::{
    Files,
    files::{Directory, Mount},
};
use node_sys::windows::security;
use protocol::{
    path::{Path, from_host},
    system::System,
};

use crate::os;

/// All file systems that this process sees.
#[derive(Debug)]
pub struct HostFiles {
    is_elevated: bool,
}

impl HostFiles {
    /// Enables the privileges that override access control lists, if this process holds them.
    pub fn new() -> Self {
        for privilege in ["SeBackupPrivilege", "SeRestorePrivilege", "SeCreateSymbolicLinkPrivilege"] {
            security::enable_privilege(privilege);
        }
        Self { is_elevated: os::is_elevated() }
    }
}

impl Default for HostFiles {
    fn default() -> Self {
        Self::new()
    }
}

impl Files for HostFiles {
    fn system(&self) -> System {
        System::Windows
    }

    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>> {
        if path.is_absolute() { root::open(path) } else { root::open(&from_host(&std::env::current_dir()?).join(path)) }
    }

    fn mounts(&self) -> Option<Vec<Mount>> {
        Some(root::fixed_drives())
    }

    /// Owners are not restored, but an elevated restore needs the same guards against planted links as root.
    fn may_set_owner(&self) -> bool {
        self.is_elevated
    }

    fn own_user(&self) -> Option<u32> {
        os::own_sid().map(|sid| sid.uid())
    }

    /// Windows does not list the mappings of other processes.
    fn mapped(&self) -> Option<BTreeSet<u64>> {
        Some(BTreeSet::new())
    }
}
