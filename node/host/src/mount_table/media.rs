//! Tells a Linux machine's own disks from removable, network and virtual mounts, without an access to any mount.

use std::{
    fs,
    path::{Path, PathBuf},
};

use ::env::files::{Mount, MountKind};

use super::{MountEntry, MountTable, split_lines, unescape};

/// The file systems on disks that need not name a device as their source.
const POOLED: [&str; 3] = ["bcachefs", "btrfs", "zfs"];
/// Those that lie on one device.
const ON_DEVICE: [&str; 9] = ["exfat", "ext2", "ext3", "ext4", "f2fs", "ntfs", "ntfs3", "vfat", "xfs"];
/// Those in memory, and views of other directories. A file system that is in no list may have a server.
const DERIVED: [&str; 8] = ["devtmpfs", "ecryptfs", "hugetlbfs", "mqueue", "overlay", "ramfs", "rootfs", "tmpfs"];
/// The formats of programs' images and of optical discs.
const IMAGES: [&str; 4] = ["erofs", "iso9660", "squashfs", "udf"];
/// Encryption, LVM and RAID stack fewer devices than this.
const DEVICE_LEVELS_MAX: usize = 8;

/// The mounts of the machine whose root directory is at `root`, by their paths on that machine.
#[expect(clippy::disallowed_methods, reason = "this implements a trait of `env`")]
pub fn of_machine(root: &Path) -> Vec<Mount> {
    let table = super::read().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the mount table, so all top-level folders count as local");
        MountTable::new()
    });
    let fstab = fs::read(root.join("etc/fstab")).unwrap_or_default();
    classify(&table, root, &fstab, &|mount| is_pluggable(&device_directory(mount), 0))
}

fn classify(table: &MountTable, root: &Path, fstab: &[u8], is_pluggable: &dyn Fn(&MountEntry) -> bool) -> Vec<Mount> {
    let configured: Vec<(PathBuf, String)> = split_lines(fstab).filter_map(parse_fstab_line).collect();
    let mut entries: Vec<&MountEntry> = table.values().collect();
    entries.sort_by_key(|entry| entry.id);
    let root_device = table.get(root).map(|entry| &entry.device);

    let describe = |entry: &MountEntry| {
        let point: PathBuf = Path::new("/").iter().chain(entry.point.strip_prefix(root).ok()?).collect();
        let configured_type = configured.iter().find(|(known, _)| *known == point).map(|(_, name)| name.as_str());
        let name = entry.file_system.as_str();
        let is_permanent = configured_type.is_some() || name == "zfs" || point.parent().is_none();
        // Desktops mount disks for a user's session here.
        let is_of_session = point.starts_with("/run/media") || point.starts_with("/media") && point.iter().count() > 3;
        let is_on_disk = |name: &str| POOLED.contains(&name) || ON_DEVICE.contains(&name);

        let is_virtual = entry.is_virtual() || entry.is_immutable() && !is_permanent || entry.source.contains("/zram");
        let is_zfs_snapshot = name == "zfs" && entry.is_immutable();
        let kind = if Some(&entry.device) == root_device {
            MountKind::Local
        } else if is_virtual || is_zfs_snapshot || IMAGES.contains(&name) || DERIVED.contains(&name) {
            MountKind::Virtual
        } else if name == "autofs" && configured_type.is_some_and(is_on_disk) {
            MountKind::Attached
        } else if !(is_on_disk(name) || entry.source.starts_with("/dev/") && entry.source != "/dev/fuse") {
            MountKind::Network
        } else if is_pluggable(entry) {
            if is_permanent { MountKind::Attached } else { MountKind::Removable }
        } else if is_of_session && !is_permanent {
            MountKind::Removable
        } else {
            MountKind::Local
        };
        Some(Mount { point, kind, file_system: entry.device.clone(), root: entry.root.clone(), is_permanent })
    };
    entries.into_iter().filter_map(describe).collect()
}

/// The mount point and the type in a line of `fstab`, if the system mounts it by itself.
fn parse_fstab_line(line: &[u8]) -> Option<(PathBuf, String)> {
    let fields: Vec<&[u8]> = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty()).collect();
    let [source, point, file_system, rest @ ..] = fields.as_slice() else { return None };
    let has_option = |wanted: &[u8]| {
        rest.first().is_some_and(|options| options.split(|byte| *byte == b',').any(|option| option == wanted))
    };
    let is_manual = has_option(b"noauto") && !has_option(b"x-systemd.automount");
    if source.starts_with(b"#") || is_manual {
        return None;
    }
    Some((unescape(point).into(), String::from_utf8_lossy(file_system).into_owned()))
}

/// The directory of a mount's block device in sysfs. Btrfs has a device number of its own, so its source is used.
fn device_directory(mount: &MountEntry) -> PathBuf {
    if !mount.device.starts_with("0:") || !mount.source.starts_with("/dev/") {
        return Path::new("/sys/dev/block").join(&mount.device);
    }
    let device = fs::canonicalize(&mount.source).unwrap_or_default();
    Path::new("/sys/class/block").join(device.file_name().unwrap_or_default())
}

/// Whether a block device, or one below it, is on USB or is a memory card. The attribute `removable` would miss USB
/// disks, and include the hot-swap bays of servers.
#[expect(clippy::disallowed_methods, reason = "this implements a trait of `env`")]
fn is_pluggable(device: &Path, level: usize) -> bool {
    let Ok(device) = fs::canonicalize(device) else { return false };
    let is_on_usb = device.iter().any(|name| name.as_encoded_bytes().starts_with(b"usb"));
    let is_card = |disk: &Path| fs::read(disk.join("device/type")).is_ok_and(|name| name.starts_with(b"SD"));
    let mut lower_devices = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten();
    is_on_usb
        || device.ancestors().take(2).any(is_card)
        || level < DEVICE_LEVELS_MAX && lower_devices.any(|lower| is_pluggable(&lower.path(), level + 1))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::mount_table::parse;

    #[test]
    fn only_the_machines_own_disks_are_local() {
        let cases = [
            ("0:30 / /host rw - overlay overlay rw", MountKind::Local),
            ("8:1 / /host/data rw - ext4 /dev/sda1 rw", MountKind::Local),
            ("0:31 / /host/media/tank/films rw - zfs tank/films rw", MountKind::Local),
            ("8:2 / /host/windows rw - fuseblk /dev/sda2 rw", MountKind::Local),
            ("8:17 / /host/my\\040disk rw - ext4 /dev/usb1 rw", MountKind::Attached),
            ("0:32 / /host/later rw - autofs systemd-1 rw", MountKind::Attached),
            ("8:18 / /host/stick rw - vfat /dev/usb2 rw", MountKind::Removable),
            ("8:3 / /host/media/ada/Games rw - ext4 /dev/sda3 rw", MountKind::Removable),
            ("0:33 / /host/nas rw - nfs4 nas:/ rw", MountKind::Network),
            ("0:34 / /host/net rw - autofs /etc/auto.net rw", MountKind::Network),
            ("0:35 / /host/cloud rw - fuse.rclone cloud: rw", MountKind::Network),
            ("0:36 / /host/scratch rw - tmpfs none rw", MountKind::Virtual),
            ("7:0 / /host/app ro - squashfs /dev/loop0 ro", MountKind::Virtual),
            ("0:37 / /host/yesterday ro - zfs tank@yesterday ro", MountKind::Virtual),
        ];
        let lines =
            cases.iter().zip(2..).map(|((line, _), id)| format!("{id} {} {line}\n", if id == 2 { 1 } else { 2 }));
        let table = parse(lines.collect::<String>().as_bytes()).unwrap();
        let fstab = b"LABEL=a /my\\040disk ext4 nofail 0 2\n#LABEL=b /stick vfat\nLABEL=b\t/stick vfat user,noauto\n\
                      LABEL=c /later xfs noauto,x-systemd.automount\nnas:/ /net nfs x-systemd.automount\n";

        let mounts = classify(&table, Path::new("/host"), fstab, &|mount| mount.source.contains("usb"));
        assert_eq!(Vec::from_iter(mounts.iter().map(|mount| mount.kind)), cases.map(|(_, kind)| kind));
        assert_eq!([&mounts[0].point, &mounts[4].point], [Path::new("/"), Path::new("/my disk")]);
    }

    #[test]
    fn encrypted_usb_disk_is_pluggable() {
        let sysfs = tempfile::tempdir().unwrap();
        let path = |relative: &str| sysfs.path().join(relative);
        for directory in ["pci/usb2/block/sdb/sdb1", "pci/ata1/block/sda/sda1", "dm-0/slaves", "dm-1/slaves"] {
            fs::create_dir_all(path(directory)).unwrap();
        }
        symlink(path("pci/usb2/block/sdb/sdb1"), path("dm-0/slaves/sdb1")).unwrap();
        symlink(path("pci/ata1/block/sda/sda1"), path("dm-1/slaves/sda1")).unwrap();
        assert_eq!(["dm-0", "dm-1"].map(|device| is_pluggable(&path(device), 0)), [true, false]);
    }
}
