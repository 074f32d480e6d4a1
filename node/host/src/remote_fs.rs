//! Recognizes the mounts of sshfs, rclone and davfs2, on which each call may cost a round trip.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    path::Path,
};

use crate::mount_table;

/// The program behind a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MountProgram {
    Sshfs,
    Rclone,
    Davfs,
}

impl MountProgram {
    fn of(file_system: &str, source: &str) -> Option<Self> {
        match file_system {
            "fuse.sshfs" => Some(Self::Sshfs),
            "fuse.rclone" => Some(Self::Rclone),
            "davfs" | "fuse.davfs" => Some(Self::Davfs),
            "fuse" if source.starts_with("http://") || source.starts_with("https://") => Some(Self::Davfs),
            _ => None,
        }
    }

    fn serving(path: &Path) -> Option<Self> {
        let path = path.canonicalize().ok()?;
        let table = mount_table::read().ok()?;
        let mount = path.ancestors().find_map(|above| table.get(above))?;
        Self::of(&mount.file_system, &mount.source)
    }
}

/// Whether something is mounted at this canonical path. It does not touch the mount, so it never blocks.
pub fn is_mounted(point: &Path) -> bool {
    mount_table::read().is_ok_and(|table| table.contains_key(point))
}

/// Whether an existing path is on a mount of sshfs, rclone or davfs2.
pub fn is_remote(path: &Path) -> bool {
    MountProgram::serving(path).is_some()
}

/// Whether files in an existing directory can be synced and closed before they have reached the remote.
pub fn has_write_cache(directory: &Path) -> io::Result<bool> {
    match MountProgram::serving(directory) {
        Some(MountProgram::Davfs) => Ok(true),
        Some(MountProgram::Rclone) => can_resize_open_file(directory),
        Some(MountProgram::Sshfs) | None => Ok(false),
    }
}

/// Tests for rclone's write cache, which the mount table does not show. Without a cache, a file is a stream, which
/// cannot be resized.
fn can_resize_open_file(directory: &Path) -> io::Result<bool> {
    let path = directory.join(format!("write-cache-test-{}", std::process::id()));
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(&path)?;
    let is_resized = file.write_all(b"\n").map(|()| file.set_len(2).is_ok());
    drop(file);
    // A remote that is full has not stored it.
    let _ = fs::remove_file(&path);
    is_resized
}

/// The warning about a directory with such a cache. `subject` begins the sentence.
pub fn write_cache_warning(subject: &str) -> String {
    format!(
        "{subject} is on a mount with a write cache, so backups that it has confirmed may not have reached the remote. \
         Mount it with `rclone mount --vfs-cache-mode off`."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_network_programs_count_among_fuse_file_systems() {
        assert_eq!(MountProgram::of("fuse", "https://cloud.example.org/dav"), Some(MountProgram::Davfs));
        assert_eq!(MountProgram::of("fuse.rclone", "cloud:"), Some(MountProgram::Rclone));
        assert_eq!(MountProgram::of("fuse", "/srv/bound"), None);
        assert_eq!(MountProgram::of("fuseblk", "/dev/sdb1"), None);
    }
}
