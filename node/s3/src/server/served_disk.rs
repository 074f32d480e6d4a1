//! Notices that another storage's disk was mounted at the directory while it is being served.
//!
//! Disks that rotate may share a mount point, and they hold the same repository, so its marker cannot tell them apart.
//!
//! Invariant: no request is answered from a directory whose id differs from the one that it had at the start.

use std::{
    io::Read as _,
    path::{Path, PathBuf},
};

use node_host::remote_fs;

use super::{directory::open_without_atime, directory_id::ID_FILE, remote::RecentAnswer};

/// The identity of the directory at the time when the storage started.
#[derive(Debug)]
pub struct ServedDisk {
    id_file: PathBuf,
    id: Option<Vec<u8>>,
    is_swapped: RecentAnswer<bool>,
}

impl ServedDisk {
    /// Reads the id of the storage directory `root`.
    pub fn of(root: &Path) -> Self {
        let file = root.join(ID_FILE);
        Self { id: read_id(&file), id_file: file, is_swapped: RecentAnswer::new(remote_fs::is_remote(root)) }
    }

    /// Whether the directory now has another id. An empty mount point has none, and the missing marker reveals it.
    pub fn is_swapped(&self) -> bool {
        let compare =
            || self.id.as_ref().is_some_and(|id| read_id(&self.id_file).is_some_and(|current_id| current_id != *id));
        self.is_swapped.reuse_or_ask(|is_swapped| !is_swapped, compare)
    }
}

fn read_id(file: &Path) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    open_without_atime(file).ok()?.read_to_end(&mut bytes).ok()?;
    Some(bytes)
}
