//! The private directory in `/run` that holds the mounts of one backup's snapshots.
//!
//! It is not in the data directory, where `rm -r` after a crash would descend into a whole Btrfs file system.
//!
//! Invariant: the backup and every program that it starts hold the workspace's lock. Removal takes that lock, so it
//! touches no snapshot that is being read, and misses none that the child of a killed backup is still creating.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use rustix::fs::FlockOperation;

use super::programs::{self, command};
use crate::{files::FS_SNAPSHOT_DIR_PREFIX, private_dir};

const LOCK_FILE: &str = "lock";
/// The time for the threads of a cancelled backup, or the children of a killed one, to end.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// A locked workspace.
pub struct SnapshotWorkspace {
    backup_id: u64,
    pub path: PathBuf,
    lock: File,
    has_timed_out: AtomicBool,
}

impl SnapshotWorkspace {
    /// Creates the workspace if it does not exist, and locks it.
    pub fn open(id: u64) -> io::Result<Self> {
        let path = PathBuf::from(format!("/run/{FS_SNAPSHOT_DIR_PREFIX}{id:016x}"));
        let lock = private_dir(&path)
            .and_then(|()| OpenOptions::new().read(true).append(true).create(true).open(path.join(LOCK_FILE)))
            .map_err(|error| io::Error::other(format!("cannot create a directory in /run: {error}")))?;
        programs::retry(LOCK_TIMEOUT, || Ok(rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive)?))
            .map_err(|_| io::Error::other("they are still in use"))?;
        Ok(Self { backup_id: id, path, lock, has_timed_out: AtomicBool::new(false) })
    }

    /// The name of this backup's snapshots, or the start of their names.
    pub fn snapshot_name(&self) -> String {
        format!("nuthatch-{:016x}", self.backup_id)
    }

    /// The name of this backup's directories.
    pub fn directory_name(&self) -> String {
        format!("{FS_SNAPSHOT_DIR_PREFIX}{:016x}", self.backup_id)
    }

    /// Runs a program, which inherits the lock as its empty input. After one timeout no further program is started,
    /// because a hook may be keeping a database stopped.
    pub fn run(&self, command: &mut Command) -> io::Result<Vec<u8>> {
        if self.has_timed_out.load(Ordering::Relaxed) {
            return Err(io::Error::other("an earlier snapshot command has timed out"));
        }
        programs::run(command.stdin(self.lock.try_clone()?))
            .inspect_err(|error| self.has_timed_out.store(error.kind() == io::ErrorKind::TimedOut, Ordering::Relaxed))
    }

    /// Mounts a device or dataset under `name`, and returns the mount point.
    pub fn mount(&self, name: &str, file_system: &str, options: &str, source: &str) -> io::Result<PathBuf> {
        let point = self.path.join(name);
        let options = format!("{options},nosuid,nodev,noexec");
        private_dir(&point)?;
        self.run(
            command("mount").args(["-t", file_system, "-o", &options, "--source", source, "--target"]).arg(&point),
        )?;
        // The empty mount point must never be backed up in the place of a volume.
        if point.metadata()?.dev() == self.path.metadata()?.dev() {
            return Err(io::Error::other(format!("mount reported success, but has not mounted {source}")));
        }
        Ok(point)
    }

    /// Detaches a mount, which lives on while a descriptor refers to it. Removing the mount point also detaches the
    /// copies of the mount in other namespaces.
    pub fn detach(&self, point: &Path) -> io::Result<()> {
        self.run(command("umount").arg("--lazy").arg(point))?;
        fs::remove_dir(point)
    }

    /// Unmounts everything.
    pub fn unmount_all(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.path)? {
            let point = entry?.path();
            if !point.ends_with(LOCK_FILE) && fs::remove_dir(&point).is_err() {
                self.detach(&point)?;
            }
        }
        Ok(())
    }

    /// Removes the workspace, which must have no mounts. It stays while a program that has timed out holds the lock.
    pub fn remove(self) -> io::Result<()> {
        if self.has_timed_out.into_inner() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        fs::remove_file(self.path.join(LOCK_FILE))?;
        fs::remove_dir(&self.path)
    }
}
