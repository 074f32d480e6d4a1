//! The mounts that this process can reach, and what a backup needs to know about each.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, OFlags};

use super::{MOUNTINFO, MountEntry, split_lines};
use crate::{SNAPSHOT_MOUNT_SOURCE, fs_snapshot::linux::read_kernel_file};

/// The kernel's file systems that hold no data.
const VIRTUAL_FILE_SYSTEMS: [&str; 14] = [
    "bpf",
    "cgroup",
    "cgroup2",
    "configfs",
    "debugfs",
    "devpts",
    "efivarfs",
    "nsfs",
    "proc",
    "pstore",
    "rpc_pipefs",
    "securityfs",
    "sysfs",
    "tracefs",
];

/// Mounts by their mount points.
pub type MountTable = BTreeMap<PathBuf, MountEntry>;

impl MountEntry {
    /// Returns a descriptor that makes `umount` fail until it is closed.
    pub fn keep_busy(&self) -> io::Result<File> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::open(&self.point, flags, Mode::empty())?.into())
    }

    /// Whether a backup stores no file content from it or from the mounts below it.
    pub fn is_virtual(&self) -> bool {
        VIRTUAL_FILE_SYSTEMS.contains(&self.file_system.as_str()) || self.is_snapshot_mount()
    }

    /// Whether `nuthatch mount` has made it.
    pub fn is_snapshot_mount(&self) -> bool {
        self.file_system == "fuse" && self.source == SNAPSHOT_MOUNT_SOURCE
    }

    /// Whether its files cannot change. Those of a read-only network mount or ZFS replica can.
    pub fn is_immutable(&self) -> bool {
        match self.file_system.as_str() {
            "zfs" => self.source.contains('@'),
            // File systems without a block device have the major number 0, and so does Btrfs.
            name => self.is_read_only && (name == "btrfs" || !self.device.starts_with("0:")),
        }
    }
}

/// Reads the table.
pub fn read() -> io::Result<MountTable> {
    let text = read_kernel_file(MOUNTINFO)?;
    parse(&text).ok_or_else(|| io::Error::other("it has a line in an unknown format"))
}

/// Parses the table, and drops the mounts that others hide. The order of the lines does not show which those are.
pub fn parse(text: &[u8]) -> Option<MountTable> {
    let mounts: Vec<MountEntry> = split_lines(text).map(MountEntry::parse).collect::<Option<_>>()?;
    let by_id: BTreeMap<u64, &MountEntry> = mounts.iter().map(|mount| (mount.id, mount)).collect();
    let children = mounts.iter().filter(|mount| mount.id != mount.parent);
    let points_by_parent: BTreeSet<(u64, &Path)> = children.map(|mount| (mount.parent, &*mount.point)).collect();
    // A sibling is a mount with the same parent.
    let is_below_sibling = |mount: &MountEntry| {
        mount.point.ancestors().skip(1).any(|above| points_by_parent.contains(&(mount.parent, above)))
    };

    let mut table = MountTable::new();
    for mount in &mounts {
        let is_overmounted = points_by_parent.contains(&(mount.id, &*mount.point));
        let ancestry = std::iter::successors(Some(mount), |child| {
            by_id.get(&child.parent).copied().filter(|parent| parent.id != child.id)
        });
        let is_hidden_by_sibling = ancestry.take(mounts.len()).any(is_below_sibling);
        if !is_hidden_by_sibling && !is_overmounted {
            table.insert(mount.point.clone(), mount.clone());
        }
    }
    Some(table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_mounts_are_dropped_and_escapes_are_decoded() {
        let text = br"20 30 0:5 / /proc rw - proc proc rw
30 1 0:31 /@ / rw shared:1 master:2 - btrfs /dev/sda2 rw,subvol=/@
31 30 8:3 / /srv/old rw - ext4 /dev/sda3 rw
32 31 8:4 / /srv/old/deep rw - ext4 /dev/sda4 rw
34 33 0:40 /a\040b /srv ro - zfs tank/my\040data rw
33 30 8:5 / /srv rw - xfs /dev/sda5 rw
35 34 7:0 / /srv/a\134b ro - squashfs /dev/loop0 ro
36 34 0:41 / /srv/nas ro - nfs4 nas:/ ro
";
        let table = parse(text).unwrap();
        let found: Vec<_> = table.values().map(|it| (it.point.to_str().unwrap(), it.is_immutable())).collect();
        assert_eq!(found, [("/", false), ("/proc", false), ("/srv", false), (r"/srv/a\b", true), ("/srv/nas", false)]);
        let srv = &table[Path::new("/srv")];
        assert_eq!((srv.root.to_str().unwrap(), srv.source.as_str()), ("a b", "tank/my data"));
        assert!(parse(b"30 1 0:31 / /").is_none());
    }
}
