//! Virtual machines (guests) in a snapshot.
//!
//! A guest is the directory `/vm:NAME` of ordinary files, so every reader can restore it. A disk in it is named after
//! its target and format, such as `vda.raw`. It is a symbolic link if the snapshot has the image at its own path.

use serde::{Deserialize, Serialize};

use super::tree::Entry;
use crate::{
    path::{Path, PathBuf},
    time::UnixMillis,
};

/// The start of a guest's name as a source.
pub const PREFIX: &str = "vm:";
/// The name that stands for all guests of a machine.
pub const ALL: &str = "*";
/// The file with libvirt's definition of the guest.
pub const DEFINITION_FILE: &str = "domain.xml";
/// The directory with the state of the guest's emulated TPM.
pub const TPM_DIRECTORY: &str = "tpm";
/// The end of the name of a file in which QEMU keeps overwritten blocks during a backup.
pub const SCRATCH_SUFFIX: &str = ".nuthatch-scratch";
/// The extension of an entry that holds its [`DiskRecord`].
pub(super) const DISK_TAG: u32 = 140;

/// The directory of a guest.
pub fn directory(name: &str) -> PathBuf {
    format!("/{PREFIX}{name}").into()
}

/// The name of the guest whose directory is or contains a path.
pub fn name_in(path: &Path) -> Option<&str> {
    let name = path.to_str()?.strip_prefix('/')?.strip_prefix(PREFIX)?.split('/').next()?;
    Some(name).filter(|name| !name.is_empty())
}

/// The stored form of a path that a user has typed as `vm:NAME`, which may continue with a path in that directory.
pub fn typed_path(text: &str) -> Option<PathBuf> {
    text.strip_prefix(PREFIX).filter(|rest| !rest.is_empty()).map(directory)
}

/// The target and the format of the disk that has this name in a guest's directory.
pub fn split_disk_name(name: &str) -> Option<(&str, &str)> {
    name.rsplit_once('.').filter(|(_, format)| ["raw", "qcow2"].contains(format))
}

/// The facts about a guest's disk from which its next backup continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRecord {
    /// The name of the moment that was stored. All disks of one backup of a guest have the same.
    pub moment: String,
    /// Whether the guest's agent had frozen its file systems.
    pub is_frozen: bool,
    /// The share of the disk that the next audit reads.
    pub audit_share: u32,
    /// The time at which the current cycle of audits began.
    pub cycle_started_at: UnixMillis,
    /// Every block has been read from the disk since this time.
    pub verified_at: UnixMillis,
}

/// A period whose snapshots may have outdated blocks in a disk, because QEMU's map of changes proved wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskDoubt {
    /// The name of the guest.
    pub guest: String,
    /// The path of the disk.
    pub path: String,
    /// The doubtful backups began after this time.
    pub after: UnixMillis,
    /// They began before this time.
    pub before: UnixMillis,
}

impl DiskDoubt {
    /// Whether it concerns the files at `path` in a backup that began at this time.
    pub fn concerns(&self, started: UnixMillis, path: &Path) -> bool {
        let is_read = Path::new(&self.path).starts_with(path) || name_in(path) == Some(&self.guest);
        is_read && self.after < started && started < self.before
    }
}

impl Entry {
    /// The record of a file that is the disk of a guest.
    pub fn disk_record(&self) -> Option<DiskRecord> {
        self.more.read("entry", DISK_TAG).ok().flatten()
    }

    /// Marks a file as the disk of a guest.
    pub fn set_disk_record(&mut self, record: &DiskRecord) {
        self.more.set(DISK_TAG, record);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_component_names_a_guest() {
        let paths = ["/vm:web", "/vm:web/vda.raw", "/srv/vm:web", "/vm:", "vm:web"];
        assert_eq!(paths.map(|path| name_in(Path::new(path))), [Some("web"), Some("web"), None, None, None]);
    }

    #[test]
    fn disk_record_has_fixed_bytes() {
        let record = DiskRecord {
            moment: "m".into(),
            is_frozen: true,
            audit_share: 3,
            cycle_started_at: UnixMillis(5),
            verified_at: UnixMillis(4),
        };
        let mut entry = Entry::default();
        entry.set_disk_record(&record);
        assert_eq!(entry.more.get(140), Some(&[1, b'm', 1, 3, 5, 4][..]));
        assert!(entry.is_fully_understood());
    }

    #[test]
    fn doubt_spares_the_verified_backup_the_repairing_one_and_other_paths() {
        let path = "/images/web.qcow2".into();
        let doubt = DiskDoubt { guest: "web".into(), path, after: UnixMillis(10), before: UnixMillis(20) };
        let concerns = |started, path| doubt.concerns(UnixMillis(started), Path::new(path));
        assert!(concerns(15, "/") && concerns(15, "/images") && concerns(15, "/vm:web/files/etc"));
        assert!(!concerns(9, "/") && !concerns(20, "/") && !concerns(15, "/etc") && !concerns(15, "/vm:db"));
    }
}
