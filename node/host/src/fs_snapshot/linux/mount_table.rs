//! The mounts that this process can reach, from `/proc/self/mountinfo`.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::File,
    io,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, OFlags};

use super::read_kernel_file;
use crate::SNAPSHOT_MOUNT_SOURCE;

/// The kernel's file systems that hold no data.
const VIRTUAL: [&str; 14] = [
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
pub type MountTable = BTreeMap<PathBuf, Mount>;

/// One line of the table.
#[derive(Debug, Clone)]
pub struct Mount {
    /// Mounts that were made at boot have the lowest ids.
    pub id: u64,
    parent: u64,
    /// `MAJOR:MINOR`, which all mounts of one file system share, even those of different Btrfs subvolumes.
    pub device: String,
    /// The mounted directory or file, relative to the top of its file system.
    pub root: PathBuf,
    pub point: PathBuf,
    pub file_system: String,
    /// The block device or dataset.
    pub source: String,
    pub maps_ids: bool,
    /// Whether it is shared or a slave, and so gets the mounts that are made below it in another namespace.
    pub receives_mounts: bool,
    /// Whether the whole file system is read-only, and not just this mount.
    pub is_read_only: bool,
    /// The options of the file system, separated by commas.
    pub shared_options: String,
}

impl Mount {
    /// Parses `ID PARENT DEVICE ROOT POINT OPTIONS [TAGS] - TYPE SOURCE OPTIONS`.
    fn parse(line: &[u8]) -> Option<Self> {
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let [id, parent, device, root, point, options, rest @ ..] = fields.as_slice() else { return None };
        let separator = rest.iter().position(|field| *field == b"-")?;
        let [_, file_system, source, shared_options, ..] = &rest[separator..] else { return None };
        let text = |field: &[u8]| unescape(field).to_string_lossy().into_owned();
        let has = |options: &[u8], wanted: &str| text(options).split(',').any(|option| option == wanted);
        Some(Self {
            id: text(id).parse().ok()?,
            parent: text(parent).parse().ok()?,
            device: text(device),
            root: Path::new(&unescape(root)).iter().filter(|name| *name != "/").collect(),
            point: unescape(point).into(),
            file_system: text(file_system),
            source: text(source),
            maps_ids: has(options, "idmapped"),
            receives_mounts: rest[..separator]
                .iter()
                .any(|tag| tag.starts_with(b"shared:") || tag.starts_with(b"master:")),
            is_read_only: has(shared_options, "ro"),
            shared_options: text(shared_options),
        })
    }

    /// Returns a descriptor that makes `umount` fail until it is closed.
    pub fn keep_busy(&self) -> io::Result<File> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::open(&self.point, flags, Mode::empty())?.into())
    }

    /// Whether a backup stores no file content from it or from the mounts below it.
    pub fn is_virtual(&self) -> bool {
        VIRTUAL.contains(&self.file_system.as_str())
            || self.file_system == "fuse" && self.source == SNAPSHOT_MOUNT_SOURCE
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

/// Decodes the octal escapes that the kernel writes for blanks, tabs, newlines and backslashes.
pub fn unescape(mut field: &[u8]) -> OsString {
    let mut bytes = Vec::new();
    loop {
        field = match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                bytes.push((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
            [] => return OsString::from_vec(bytes),
        };
    }
}

/// Reads the table.
pub fn read() -> io::Result<MountTable> {
    let text = read_kernel_file("/proc/self/mountinfo")?;
    parse(&text).ok_or_else(|| io::Error::other("it has a line in an unknown format"))
}

/// Parses the table, and drops the mounts that others hide. The order of the lines does not show which those are.
pub fn parse(text: &[u8]) -> Option<MountTable> {
    let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let all: Vec<Mount> = lines.map(Mount::parse).collect::<Option<_>>()?;
    let by_id: BTreeMap<u64, &Mount> = all.iter().map(|mount| (mount.id, mount)).collect();
    let attached: BTreeSet<(u64, &Path)> =
        all.iter().filter(|mount| mount.id != mount.parent).map(|mount| (mount.parent, &*mount.point)).collect();
    let mut table = MountTable::new();
    for mount in &all {
        // A mount is hidden if another is mounted on top of it. It is also hidden if it or one of its ancestors lies
        // below the mount point of a sibling, which is a mount with the same parent.
        let chain = std::iter::successors(Some(mount), |link| {
            by_id.get(&link.parent).copied().filter(|above| above.id != link.id)
        });
        let is_below_sibling = chain
            .take(all.len())
            .any(|link| link.point.ancestors().skip(1).any(|above| attached.contains(&(link.parent, above))));
        if !is_below_sibling && !attached.contains(&(mount.id, &*mount.point)) {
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
