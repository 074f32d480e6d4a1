//! Explains why a file system has no logical volume to take a snapshot of, from the stack of block devices in sysfs.

use std::{fs, path::Path};

use super::read_kernel_file;

/// The block devices by `MAJOR:MINOR`.
const SYSFS_BLOCK_DEVICES: &str = "/sys/dev/block";

/// Whether the device with this `MAJOR:MINOR` is a logical volume.
pub fn is_logical_volume(device: &str) -> bool {
    has_dm_uuid_prefix(&Path::new(SYSFS_BLOCK_DEVICES).join(device), "LVM-")
}

/// The reason why a file system on a device that `lvs` has not listed gets no snapshot.
pub fn no_snapshot_reason(device: &str, file_system: &str) -> String {
    no_snapshot_reason_at(&Path::new(SYSFS_BLOCK_DEVICES).join(device), file_system)
}

fn no_snapshot_reason_at(device: &Path, file_system: &str) -> String {
    if has_dm_uuid_prefix(device, "LVM-") {
        "it is on LVM, but the program lvs is not installed or does not list its volume".into()
    } else if !is_above_lvm(device) {
        format!("it is on {file_system} without LVM")
    } else if has_dm_uuid_prefix(device, "CRYPT-LUKS") {
        "it is on LUKS above LVM, and a snapshot of the encrypted volume cannot be opened without its key".into()
    } else {
        "another block device lies between its file system and LVM".into()
    }
}

/// Whether a device-mapper device belongs to the subsystem with this prefix, which starts the UUID of the device.
fn has_dm_uuid_prefix(device: &Path, prefix: &str) -> bool {
    read_kernel_file(device.join("dm/uuid")).is_ok_and(|uuid| uuid.starts_with(prefix.as_bytes()))
}

/// Whether a device is stacked on a logical volume, at any depth. The kernel allows no cycle among block devices, so
/// the recursion ends.
fn is_above_lvm(device: &Path) -> bool {
    let mut lower = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().map(|entry| entry.path());
    lower.any(|lower| has_dm_uuid_prefix(&lower, "LVM-") || is_above_lvm(&lower))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test imitates sysfs")]
    fn reason_names_the_layer_between_the_file_system_and_lvm() {
        for (uuids_from_the_top, words) in [
            (&[][..], "on xfs without LVM"),
            (&["CRYPT-LUKS2-1f-home"], "on xfs without LVM"),
            (&["CRYPT-LUKS2-1f-home", "LVM-a"], "LUKS above LVM"),
            (&["CRYPT-LUKS2-1f-home", "CRYPT-SUBDEV-1f-home_dif", "LVM-a"], "LUKS above LVM"),
            (&["part1-LVM-a", "LVM-a"], "another block device"),
            (&["LVM-a", "CRYPT-LUKS2-1f-disk"], "lvs is not installed"),
        ] {
            let top = tempfile::tempdir().unwrap();
            let mut device = top.path().to_owned();
            for uuid in uuids_from_the_top {
                fs::create_dir_all(device.join("dm")).unwrap();
                fs::write(device.join("dm/uuid"), uuid).unwrap();
                device.push("slaves/lower");
            }
            let reason = no_snapshot_reason_at(top.path(), "xfs");
            assert!(reason.contains(words), "{uuids_from_the_top:?}: {reason}");
        }
    }
}
