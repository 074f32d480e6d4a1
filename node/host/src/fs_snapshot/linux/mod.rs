//! Btrfs, LVM and ZFS snapshots on Linux. Everything here blocks.
//!
//! The mount table gives the volumes that a backup reads. Their snapshots are made by the volume managers' own programs
//! and mounted in a `workspace`. A failure affects only its volume, which is then reported as having no snapshot.
//!
//! Invariant: a snapshot's name contains the random id of its backup, which is in the `journal` before the snapshot
//! exists. Nothing without such an id is ever removed.
//!
//! Invariant: while a backup uses a Btrfs or LVM snapshot, one of the machine's own mounts of its origin is busy.
//! Otherwise `umount` would succeed, and its user would unplug a disk that is still in use. A ZFS disk is released by
//! `zpool export`, which the mounted snapshot already blocks.

mod block_layers;
mod btrfs;
mod journal;
mod local_storage;
mod lvm;
pub(crate) mod programs;
mod workspace;
mod zfs;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use ::env::{
    Disk,
    fs_snapshot::{FsSnapshotScope, SnapshotGuard, Snapshots, VolumeState, volume_containing},
};

pub use self::journal::remove_all;
use self::{journal::FsSnapshotJournal, workspace::SnapshotWorkspace};
use crate::mount_table::{self, MountEntry, MountTable};

/// The state of each mount point and subvolume.
type VolumeStates = BTreeMap<PathBuf, VolumeState>;

const READ_ONLY: VolumeState = VolumeState::Exempt("it is read-only");

/// Takes a snapshot of every volume in the scope that can have one.
pub fn take(disk: &dyn Disk, scope: FsSnapshotScope<'_>) -> Snapshots {
    let mounts = match mount_table::read() {
        Ok(mounts) => mounts,
        Err(error) => {
            let failed = VolumeState::Failed(format!("the mount table cannot be read: {error}"));
            return Snapshots { volumes: [(PathBuf::from("/"), failed)].into(), guard: None };
        }
    };
    let mut volumes: VolumeStates = mounts.keys().map(|path| (path.clone(), VolumeState::Unneeded)).collect();
    let candidates = select_candidates(&mounts, scope, &mut volumes);
    if candidates.is_empty() {
        return Snapshots { volumes, guard: None };
    }
    let (journal, workspace) = match FsSnapshotJournal::begin(disk) {
        Ok(begun) => begun,
        Err(error) => {
            for candidate in &candidates {
                candidate.mark_failed(&error, &mut volumes);
            }
            return Snapshots { volumes, guard: None };
        }
    };
    let mut run = FsSnapshotRun { scope, mounts: &mounts, disk, journal, workspace, volumes, descriptors: Vec::new() };
    let of_type = |name: &'static str| candidates.iter().filter(move |candidate| candidate.mount.file_system == name);
    for candidate in of_type("btrfs") {
        if let Err(error) = btrfs::take(&mut run, candidate) {
            candidate.mark_failed(&error, &mut run.volumes);
        }
    }
    zfs::take(&mut run, of_type("zfs"));
    let lvm_snapshots = lvm::take(&mut run, &candidates);
    // A detached mount is closed before the machine's own mount stops being busy.
    run.descriptors.reverse();
    let guard = LinuxSnapshotGuard { _descriptors: run.descriptors, _workspace: run.workspace, lvm_snapshots };
    Snapshots { volumes: run.volumes, guard: Some(Box::new(guard)) }
}

/// A file system that the backup reads and that can have snapshots.
struct SnapshotCandidate<'a> {
    /// The first of its mounts that the backup reads. Only this one is kept busy, so that containers can drop theirs.
    mount: &'a MountEntry,
    /// All of its mounts that contain a source or lie below one. `one_file_system` does not stop at a bind mount of the
    /// source's own volume, so they must all lead to the snapshot.
    mounts: Vec<&'a MountEntry>,
    logical_volume: Option<lvm::LogicalVolume>,
}

impl SnapshotCandidate<'_> {
    fn mark_failed(&self, error: &io::Error, volumes: &mut VolumeStates) {
        self.mark_all_mounts(&failed_volume(error), volumes);
    }

    fn mark_all_mounts(&self, state: &VolumeState, volumes: &mut VolumeStates) {
        volumes.extend(self.mounts.iter().map(|mount| (mount.point.clone(), state.clone())));
    }

    /// Redirects the mounts into a snapshot of the whole file system.
    fn redirect_to_snapshot(&self, method: &'static str, snapshot: &Path, run: &mut FsSnapshotRun<'_>) {
        for mount in &self.mounts {
            run.volumes
                .insert(mount.point.clone(), VolumeState::Snapshot { method, location: snapshot.join(&mount.root) });
        }
    }
}

fn failed_volume(error: impl ToString) -> VolumeState {
    VolumeState::Failed(error.to_string())
}

/// Reads a file of `/proc` or `/sys`.
pub(crate) fn read_kernel_file(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    OpenOptions::new().read(true).open(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The state that the volume managers share while they take the snapshots of one backup.
struct FsSnapshotRun<'a> {
    scope: FsSnapshotScope<'a>,
    mounts: &'a MountTable,
    disk: &'a dyn Disk,
    journal: FsSnapshotJournal<'a>,
    workspace: SnapshotWorkspace,
    volumes: VolumeStates,
    /// The descriptors that keep the machine's mounts busy, and our detached mounts alive.
    descriptors: Vec<File>,
}

/// The paths of the volumes that directly contain a source.
fn volumes_with_sources<T>(volumes: &BTreeMap<PathBuf, T>, scope: FsSnapshotScope<'_>) -> BTreeSet<PathBuf> {
    scope.sources.iter().filter_map(|source| Some(volume_containing(volumes, source)?.0.clone())).collect()
}

/// Returns the file systems to take snapshots of, and records why the others that the backup reads get none.
fn select_candidates<'a>(
    mounts: &'a MountTable,
    scope: FsSnapshotScope<'_>,
    volumes: &mut VolumeStates,
) -> Vec<SnapshotCandidate<'a>> {
    let with_sources = volumes_with_sources(mounts, scope);
    let is_reachable = |mount: &MountEntry| {
        with_sources.contains(&mount.point) || mount.point.ancestors().any(|above| scope.sources.contains(above))
    };
    let mut candidates = Vec::<SnapshotCandidate<'a>>::new();
    let mut inventory = lvm::LvmInventory::default();
    for mount in mounts.values() {
        let has_source = with_sources.contains(&mount.point);
        let is_virtual = mount.point.ancestors().any(|above| mounts.get(above).is_some_and(MountEntry::is_virtual));
        let is_read = has_source || !is_virtual && (scope.enters)(&mount.point);
        if !is_read {
            continue;
        }
        match check_snapshot_support(mount, has_source, mounts, scope, &mut inventory) {
            Err(volume) => drop(volumes.insert(mount.point.clone(), volume)),
            // An earlier mount of the same file system has made it a candidate already.
            Ok(_) if candidates.iter().any(|candidate| candidate.mount.device == mount.device) => {}
            Ok(logical_volume) => {
                let same_device = mounts
                    .values()
                    .filter(|other| other.device == mount.device && !other.maps_ids && is_reachable(other));
                candidates.push(SnapshotCandidate { mount, mounts: same_device.collect(), logical_volume });
            }
        }
    }
    candidates
}

/// Decides whether a mount can have a snapshot. Returns its logical volume for LVM, and `None` for Btrfs and ZFS. The
/// error is the state to report for a mount that gets no snapshot.
fn check_snapshot_support(
    mount: &MountEntry,
    has_source: bool,
    mounts: &MountTable,
    scope: FsSnapshotScope<'_>,
    inventory: &mut lvm::LvmInventory,
) -> Result<Option<lvm::LogicalVolume>, VolumeState> {
    let unsupported = |reason: &str| Err(VolumeState::Unsupported(reason.into()));
    match mount.file_system.as_str() {
        _ if mount.is_immutable() => Err(READ_ONLY),
        "tmpfs" | "devtmpfs" | "ramfs" | "hugetlbfs" | "mqueue" if !has_source => {
            Err(VolumeState::Exempt("it is in memory"))
        }
        _ if !rustix::process::geteuid().is_root() => unsupported("only root can take file system snapshots"),
        _ if mount.maps_ids => unsupported("its mount maps user ids, so a snapshot would show other owners"),
        "zfs" => zfs::state_if_harmful(mount, mounts, scope.is_required).map_or(Ok(None), Err),
        "btrfs" => Ok(None),
        name @ ("ext2" | "ext3" | "ext4" | "xfs") => match inventory.find(&mount.device) {
            Ok(None) => unsupported(&block_layers::no_snapshot_reason(&mount.device, name)),
            Ok(Some(_)) if name == "ext4" && has_fscrypt(&mount.source) => {
                unsupported("it has ext4 encryption, whose keys do not apply to a snapshot")
            }
            logical_volume => logical_volume.map_err(VolumeState::Failed),
        },
        name => unsupported(&format!("snapshots of {name} are not supported")),
    }
}

/// Whether the ext4 superblock on a device has the `encrypt` feature.
fn has_fscrypt(device: &str) -> bool {
    const INCOMPATIBLE_FEATURES_OFFSET: u64 = 1024 + 0x60;
    const ENCRYPT: u32 = 0x1_0000;
    let mut features = [0; 4];
    let opened = OpenOptions::new().read(true).open(device);
    opened.and_then(|device| device.read_exact_at(&mut features, INCOMPATIBLE_FEATURES_OFFSET)).is_ok()
        && u32::from_le_bytes(features) & ENCRYPT != 0
}

struct LinuxSnapshotGuard {
    /// They are closed before the lock is released.
    _descriptors: Vec<File>,
    /// Holds the lock that protects the snapshots.
    _workspace: SnapshotWorkspace,
    /// The snapshots that can run out of space.
    lvm_snapshots: Vec<lvm::LvmSnapshot>,
}

impl SnapshotGuard for LinuxSnapshotGuard {
    fn check(&self) -> Result<(), String> {
        self.lvm_snapshots.iter().try_for_each(lvm::LvmSnapshot::check)
    }
}
