//! Identifies file systems by numbers that are stable across reboots.
//!
//! Device numbers can change at boot, so storing them would change every tree. A file system is therefore recognized by
//! its path.

use std::collections::{BTreeMap, BTreeSet};

use env::files::Metadata;
use protocol::{codec::blob::Blob, format::tree::EntryAttributes, limits, path::Path, system::System};

use crate::paths;

/// The file systems of a backup.
#[derive(Default)]
pub struct VolumeTable {
    /// Volume numbers by current device number.
    numbers_by_device: BTreeMap<u64, u32>,
    /// The path of each volume. An empty path marks an unused number.
    mount_points: Vec<Blob>,
    /// The volumes seen in this backup.
    seen_numbers: BTreeSet<u32>,
    /// The volumes of entries that were taken over because they cannot be read.
    kept_numbers: BTreeSet<u32>,
}

impl VolumeTable {
    /// Starts with the volume paths of the previous snapshot.
    pub fn new(mount_points: Vec<Blob>) -> Self {
        Self { mount_points, ..Self::default() }
    }

    /// Returns the volume number of `device`, which was seen in or at `directory`, or `None` if the table is full.
    /// Device numbers can change at boot, so trees store these numbers, which follow the mount point.
    pub fn assign_number(&mut self, device: u64, directory: &Path) -> Option<u32> {
        if let Some(number) = self.numbers_by_device.get(&device) {
            return Some(*number);
        }
        let mount_point = paths::to_blob(directory.as_os_str());
        // Prefer the number that this mount point had before, then a free one, and only then a new one.
        let numbered = || (0_u32..).zip(&self.mount_points);
        let previous_slot =
            numbered().find(|(number, path)| !self.seen_numbers.contains(number) && **path == mount_point);
        let free_slot = numbered().find(|(_, path)| path.0.is_empty());
        let number = previous_slot.or(free_slot).map_or(self.mount_points.len() as u32, |(number, _)| number);

        let index = number as usize;
        let total_path_bytes =
            self.mount_points.iter().map(|mount_point| mount_point.0.len()).sum::<usize>() + mount_point.0.len();
        if index >= limits::VOLUMES_MAX || total_path_bytes > limits::VOLUMES_BYTES_MAX {
            return None;
        }

        match self.mount_points.get_mut(index) {
            Some(path) => *path = mount_point,
            None => self.mount_points.push(mount_point),
        }
        self.seen_numbers.insert(number);
        self.numbers_by_device.insert(device, number);
        Some(number)
    }

    /// The attributes that a tree stores for `directory` or one of its entries. A new device gets its number here.
    pub fn stored_attributes(&mut self, metadata: &Metadata, directory: &Path, system: System) -> EntryAttributes {
        let volume = self.assign_number(metadata.device, directory);
        EntryAttributes {
            mode: if system == System::Windows { metadata.kind.private_mode() } else { metadata.mode },
            uid: metadata.uid,
            gid: metadata.gid,
            mtime: metadata.mtime,
            ctime: metadata.ctime,
            birth: metadata.birth,
            inode: metadata.inode,
            volume: volume.unwrap_or_default(),
            // Without a volume number the inode is ambiguous, so hard links are not recorded.
            links: if volume.is_some() { metadata.links } else { 1 },
        }
    }

    /// Keeps the path of a volume of the previous snapshot, even if this backup does not see it.
    pub fn keep_number(&mut self, number: u32) {
        self.kept_numbers.insert(number);
    }

    /// The volume number of a device that this backup has met.
    pub fn number_of(&self, device: u64) -> Option<u32> {
        self.numbers_by_device.get(&device).copied()
    }

    /// Whether this backup has not met the device yet.
    pub fn is_new_device(&self, device: u64) -> bool {
        !self.numbers_by_device.contains_key(&device)
    }

    /// Whether the previous snapshot had a volume here that this backup has not seen.
    pub fn has_lost_volume_at(&self, directory: &Path) -> bool {
        let mount_point = directory.as_os_str().as_encoded_bytes();
        (0..)
            .zip(&self.mount_points)
            .any(|(number, volume_path)| volume_path.0 == mount_point && !self.seen_numbers.contains(&number))
    }

    /// The volume paths for the manifest. A complete backup frees the numbers of volumes that it has not seen.
    pub fn manifest_paths(&self, is_walk_complete: bool) -> Vec<Blob> {
        let is_in_use = |number: &u32| {
            !is_walk_complete || self.seen_numbers.contains(number) || self.kept_numbers.contains(number)
        };
        let mount_points = (0..).zip(&self.mount_points);
        mount_points
            .map(|(number, mount_point)| if is_in_use(&number) { mount_point.clone() } else { Blob::default() })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers<const N: usize>(volumes: &mut VolumeTable, met: [(u64, &str); N]) -> [Option<u32>; N] {
        met.map(|(device, directory)| volumes.assign_number(device, directory.as_ref()))
    }

    #[test]
    fn a_file_system_keeps_its_number_after_a_start() {
        let mut volumes = VolumeTable::default();
        assert_eq!(numbers(&mut volumes, [(7, "/"), (8, "/home"), (7, "/etc")]), [Some(0), Some(1), Some(0)]);
        let mut volumes = VolumeTable::new(volumes.manifest_paths(true));
        assert_eq!(numbers(&mut volumes, [(44, "/home"), (43, "/")]), [Some(1), Some(0)]);
    }

    #[test]
    fn devices_at_the_same_path_get_different_numbers() {
        let mut volumes = VolumeTable::new(vec![Blob(b"/".to_vec())]);
        assert_eq!(numbers(&mut volumes, [(7, "/"), (8, "/"), (9, "/")]), [Some(0), Some(1), Some(2)]);
    }

    #[test]
    fn number_of_a_removed_volume_is_reused() {
        let mut volumes = VolumeTable::new(["/", "/media/stick", "/home"].map(|at| Blob(at.into())).to_vec());
        assert_eq!(numbers(&mut volumes, [(7, "/"), (8, "/new"), (9, "/home")]), [Some(0), Some(3), Some(2)]);
        assert_eq!(volumes.manifest_paths(false)[1], Blob(b"/media/stick".to_vec()), "a part has not seen all");
        let mut volumes = VolumeTable::new(volumes.manifest_paths(true));
        assert_eq!(numbers(&mut volumes, [(1, "/srv")]), [Some(1)]);
    }

    #[test]
    fn volume_table_is_bounded() {
        let mut volumes = VolumeTable::default();
        let all = (0..limits::VOLUMES_MAX as u64 + 1).map(|device| volumes.assign_number(device, "/".as_ref()));
        assert_eq!(all.filter(Option::is_none).count(), 1);
        // A user who can mount file systems can give them very long paths.
        let mut volumes = VolumeTable::default();
        let deep = "/".repeat(4096);
        let all = (0..limits::VOLUMES_MAX as u64).map(|device| volumes.assign_number(device, deep.as_ref()));
        assert_eq!(all.flatten().count(), limits::VOLUMES_BYTES_MAX / 4096);
    }
}
