//! The one parser of Linux's mount table, `/proc/self/mountinfo`.
//!
//! Parsing makes no system call, so it builds on every system. Only Linux has `reachable`, which drops hidden mounts,
//! and `media`, which finds the local disks.

#[cfg(target_os = "linux")]
pub(crate) mod media;
#[cfg(target_os = "linux")]
mod reachable;

use protocol::path::{OsString, OsStringExt as _, Path, PathBuf};

#[cfg(target_os = "linux")]
pub(crate) use self::reachable::{MountTable, parse, read};

/// The file in which the kernel lists the mounts of this process.
pub const MOUNTINFO: &str = "/proc/self/mountinfo";

/// One line of the table.
#[derive(Debug, Clone)]
pub struct MountEntry {
    /// Mounts that were made at boot have the lowest ids.
    pub id: u64,
    /// The id of the mount that holds its mount point.
    pub parent: u64,
    /// `MAJOR:MINOR`, which all mounts of one file system share, even those of different Btrfs subvolumes.
    pub device: String,
    /// The mounted directory or file, relative to the top of its file system.
    pub root: PathBuf,
    /// The mount point.
    pub point: PathBuf,
    /// The type, such as `ext4`.
    pub file_system: String,
    /// The block device or dataset.
    pub source: String,
    /// Whether it is an ID-mapped mount.
    pub maps_ids: bool,
    /// Whether it is shared or a slave, and so gets the mounts that are made below it in another namespace.
    pub receives_mounts: bool,
    /// Whether the whole file system is read-only, and not just this mount.
    pub is_read_only: bool,
    /// The options of the file system, separated by commas.
    pub shared_options: String,
}

impl MountEntry {
    /// Parses `ID PARENT DEVICE ROOT POINT OPTIONS [TAGS] - TYPE SOURCE OPTIONS`.
    pub fn parse(line: &[u8]) -> Option<Self> {
        let fields: Vec<&[u8]> = split_fields(line).collect();
        let [id, parent, device, root, point, options, rest @ ..] = fields.as_slice() else { return None };
        let (tags, rest) = rest.split_at(rest.iter().position(|field| *field == b"-")?);
        let [_, file_system, source, shared_options, ..] = rest else { return None };
        let text = |field: &[u8]| unescape(field).to_string_lossy().into_owned();
        let has_option = |options: &[u8], wanted: &str| text(options).split(',').any(|option| option == wanted);
        Some(Self {
            id: text(id).parse().ok()?,
            parent: text(parent).parse().ok()?,
            device: text(device),
            root: Path::new(&unescape(root)).iter().filter(|name| name.as_encoded_bytes() != b"/").collect(),
            point: unescape(point).into(),
            file_system: text(file_system),
            source: text(source),
            maps_ids: has_option(options, "idmapped"),
            receives_mounts: tags.iter().any(|tag| tag.starts_with(b"shared:") || tag.starts_with(b"master:")),
            is_read_only: has_option(shared_options, "ro"),
            shared_options: text(shared_options),
        })
    }
}

/// Every mount point in a table, including hidden ones and those of lines that [`MountEntry::parse`] would refuse.
pub fn mount_points(table: &[u8]) -> impl Iterator<Item = PathBuf> {
    const POINT_FIELD: usize = 4;
    split_lines(table).filter_map(|line| split_fields(line).nth(POINT_FIELD)).map(|point| unescape(point).into())
}

fn split_lines(table: &[u8]) -> impl Iterator<Item = &[u8]> {
    table.split(|byte| *byte == b'\n').filter(|line| !line.is_empty())
}

fn split_fields(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| *byte == b' ')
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_unescaped() {
        let table = b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n36 22 8:1 /srv /mnt/a\\040b\\134c rw - ext4 /dev/sda1 rw\n";
        assert_eq!(mount_points(table).collect::<Vec<_>>(), ["/", "/mnt/a b\\c"].map(PathBuf::from));
    }
}
