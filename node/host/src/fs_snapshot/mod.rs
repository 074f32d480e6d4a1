//! File system snapshots: Btrfs, LVM and ZFS on Linux, shadow copies on Windows, and none on macOS.

#[cfg(target_os = "linux")]
pub(crate) mod linux;

#[cfg(not(target_os = "linux"))]
use ::env::{
    Disk,
    fs_snapshot::{FsSnapshotScope, Snapshots, VolumeState},
};

#[cfg(target_os = "linux")]
pub use self::linux::{remove_all, take};

/// Makes a shadow copy of every drive in the scope that can have one.
#[cfg(windows)]
pub fn take(_: &dyn Disk, scope: FsSnapshotScope<'_>) -> Snapshots {
    use crate::{HostFiles, shadow_copy};
    match shadow_copy::requester::command() {
        Ok(command) => shadow_copy::take(command, std::sync::Arc::new(HostFiles::new()), scope, shadow_copy::TIMEOUT),
        Err(error) => unsupported(error.to_string()),
    }
}

/// Reports that no volume can have a snapshot.
#[cfg(target_os = "macos")]
pub fn take(_: &dyn Disk, _: FsSnapshotScope<'_>) -> Snapshots {
    unsupported("file system snapshots are not supported on macOS".into())
}

#[cfg(not(target_os = "linux"))]
fn unsupported(reason: String) -> Snapshots {
    Snapshots { volumes: [("/".into(), VolumeState::Unsupported(reason))].into(), guard: None }
}

/// Has nothing to remove, because snapshots outlive their backup only on Linux.
#[cfg(not(target_os = "linux"))]
pub fn remove_all(_: &dyn Disk) -> Vec<String> {
    Vec::new()
}
