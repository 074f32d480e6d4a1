//! Recognises the file systems of `nuthatch mount` and the directories of file system snapshots, so that a backup does
//! not read them back in.

use std::{
    ffi::OsStr,
    fs::OpenOptions,
    io::{self, BufRead as _, BufReader},
    os::fd::BorrowedFd,
};

use rustix::{
    fs::{AtFlags, StatxFlags, major, minor},
    io::Errno,
};

use super::{FS_SNAPSHOT_DIR_PREFIX, stat};
use crate::mount_table::{MOUNTINFO, MountEntry};

/// Whether `name` in a directory is on a file system of `nuthatch mount`. An empty name means the directory itself.
pub fn is_on_snapshot_mount(directory: BorrowedFd<'_>, name: &OsStr) -> bool {
    // File systems without a block device have major number 0.
    let Ok((0, minor)) = device_numbers(directory, name) else { return false };
    let Ok(table) = OpenOptions::new().read(true).open(MOUNTINFO) else { return false };
    let device = format!("0:{minor}");
    let mut lines = BufReader::new(table).split(b'\n').map_while(Result::ok);
    lines.any(|line| is_snapshot_mount(&line, &device))
}

/// The major and minor number of an entry's file system.
///
/// `statx` tells the device of a FUSE file system without asking its server, and also to users who have no access,
/// provided that no other attribute is requested. A kernel without it answers only those who have access.
fn device_numbers(directory: BorrowedFd<'_>, name: &OsStr) -> rustix::io::Result<(u32, u32)> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
    match rustix::fs::statx(directory, name, flags | AtFlags::STATX_DONT_SYNC, StatxFlags::empty()) {
        Err(Errno::NOSYS | Errno::PERM) => {
            rustix::fs::statat(directory, name, flags).map(|stat| (major(stat.st_dev), minor(stat.st_dev)))
        }
        result => result.map(|statx| (statx.stx_dev_major, statx.stx_dev_minor)),
    }
}

/// Replaces the error of a `stat` if the entry is an inaccessible file system of `nuthatch mount`.
pub fn explain_stat_error(directory: BorrowedFd<'_>, name: &OsStr, error: io::Error) -> io::Error {
    // Not even root can look at another user's mount, or at one whose process was killed.
    let is_closed = matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::NotConnected);
    if is_closed && is_on_snapshot_mount(directory, name) {
        io::Error::new(io::ErrorKind::CrossesDevices, "it is an inaccessible mount of snapshots")
    } else {
        error
    }
}

/// Whether `name` in a directory holds the file system snapshots of a backup. Only root can make such an entry.
pub fn holds_fs_snapshots(directory: BorrowedFd<'_>, name: &OsStr) -> bool {
    name.as_encoded_bytes().strip_prefix(FS_SNAPSHOT_DIR_PREFIX.as_bytes()).is_some_and(|id| id.len() == 16)
        && stat::at(directory, name).is_ok_and(|metadata| metadata.uid == 0 && metadata.mode & 0o777 == 0o700)
}

/// Whether a line of `mountinfo` describes a `nuthatch mount` with this `MAJOR:MINOR`.
fn is_snapshot_mount(line: &[u8], device: &str) -> bool {
    MountEntry::parse(line).is_some_and(|mount| mount.device == device && mount.is_snapshot_mount())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_fuse_mounts_are_not_snapshot_mounts() {
        let line =
            |source: &str| format!("90 22 0:51 / /mnt/a\\040b ro,nosuid shared:7 - {source} ro,user_id=0").into_bytes();
        assert!(is_snapshot_mount(&line("fuse nuthatch"), "0:51"));
        assert!(!is_snapshot_mount(&line("fuse nuthatch"), "0:5"));
        assert!(!is_snapshot_mount(&line("fuse.sshfs nuthatch:/home"), "0:51"));
        assert!(!is_snapshot_mount(&line("tmpfs nuthatch"), "0:51"));
    }
}
