//! The folders whose backups the machine's administrator lets one local account read: that of a household's page.
//!
//! Invariant: the grant is a file in the data directory, which no policy or order changes. Otherwise an admin could
//! add `/etc` to the sources, and read it.

use env::Disk;
use protocol::{
    failure::Failure,
    local::Status,
    path::{OsStr, OsStrExt as _, Path, PathBuf},
};

use crate::state;
pub use crate::state::formats::FolderGrant;

/// The directory for ordered restores of granted paths, if the configuration names none.
pub const DEFAULT_RESTORE_DIR: &str = "/var/lib/nuthatch-restores";

/// These hold the machine's secrets. An order can copy any file that is backed up into the restore directory.
const PROTECTED_DIRS: [&str; 4] = ["/etc", "/root", "/var/lib/nuthatch", DEFAULT_RESTORE_DIR];

impl FolderGrant {
    /// The extension of a local status that has the folders which are granted to the caller.
    pub(crate) const STATUS_EXTENSION: u32 = 8;

    /// The folders that are granted to the account which has asked for `status`, unless its agent does not report them.
    pub fn folders_in(status: &Status) -> Option<Vec<String>> {
        status.more.read("status", Self::STATUS_EXTENSION).ok().flatten()
    }

    /// The grant in a data directory. A missing or damaged file grants nothing.
    pub fn load(disk: &dyn Disk) -> Self {
        state::GRANTED_FOLDERS.load(disk).unwrap_or_default()
    }

    /// Replaces the grant. A running agent applies it to the next request. Blocks.
    pub fn save(&self, disk: &dyn Disk) -> Result<(), Failure> {
        state::GRANTED_FOLDERS.write(disk, self)
    }

    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        self.folders.iter().map(|folder| Path::new(OsStr::from_bytes(folder.as_bytes())).to_path_buf()).collect()
    }
}

/// Refuses a folder that contains a protected directory or `restore_dir`, or that lies inside one.
pub fn check_folder(folder: &Path, restore_dir: Option<&Path>) -> Result<(), String> {
    let mut protected = PROTECTED_DIRS.into_iter().map(Path::new).chain(restore_dir);
    let Some(overlapped) = protected.find(|other| folder.starts_with(other) || other.starts_with(folder)) else {
        return Ok(());
    };
    Err(format!("the page may not show {}, because that would expose {}", folder.display(), overlapped.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_may_not_overlap_secrets_or_restored_files() {
        let is_accepted = |folder: &str| check_folder(Path::new(folder), Some(Path::new("/data/back"))).is_ok();
        for folder in ["/srv", "/home", "/etcetera", "/data/photos", "/var/www"] {
            assert!(is_accepted(folder), "{folder}");
        }
        for folder in ["/", "/etc", "/etc/ssh", "/root/a", "/var", "/var/lib/nuthatch", "/data", "/data/back/a"] {
            assert!(!is_accepted(folder), "{folder}");
        }
    }
}
