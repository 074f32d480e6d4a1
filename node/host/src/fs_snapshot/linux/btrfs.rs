//! Btrfs snapshots, one for each subvolume that a backup reads.
//!
//! The file system's top level is mounted in the workspace, because only from there can every subvolume be reached,
//! including one of which just a directory is mounted. The snapshots go into a directory there that only root can open.
//!
//! That mount keeps the whole file system from being written back and closed. It is therefore detached as soon as the
//! snapshots exist, and the backup reads through a descriptor, so that the mount ends even if the process is killed.
//!
//! Invariant: users may own directories on the way to a subvolume, so `btrfs` gets open descriptors instead of paths.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    },
    path::{Path, PathBuf},
};

use ::env::{
    files::Name,
    fs_snapshot::{PROC_SELF_FD, VolumeState, volume_containing},
};
use rustix::{
    fs::{Access, Mode, OFlags},
    io::Errno,
};

use super::{
    FsSnapshotRun, READ_ONLY, SnapshotCandidate, failed_volume, programs::command, read_kernel_file,
    volumes_with_sources, workspace::SnapshotWorkspace,
};
use crate::{files::FS_SNAPSHOT_DIR_PREFIX, mount_table};

/// The kernel's list of mounted Btrfs file systems, by UUID.
const SYSFS_BTRFS: &str = "/sys/fs/btrfs";
/// The inode number of every subvolume's top directory.
const SUBVOLUME_INODE: u64 = 256;
/// The limit on snapshots in one file system. Any user can create subvolumes, and each snapshot takes a transaction.
const SNAPSHOTS_MAX: usize = 256;

/// Takes the snapshots of one file system. An error means that none was taken.
pub(super) fn take(run: &mut FsSnapshotRun<'_>, candidate: &SnapshotCandidate<'_>) -> io::Result<()> {
    run.descriptors.push(candidate.mount.keep_busy()?);
    let uuid = uuid_of(&candidate.mount.source)?;
    let top_level = run.workspace.mount(&uuid, "btrfs", "subvolid=5", &candidate.mount.source)?;
    let taken = take_through_top_level(run, candidate, uuid, &top_level);
    // The snapshots are usable even if this fails, and the removal at the end tries again.
    let _ = run.workspace.detach(&top_level);
    taken
}

/// Takes the snapshots through the mount of the top level.
fn take_through_top_level(
    run: &mut FsSnapshotRun<'_>,
    candidate: &SnapshotCandidate<'_>,
    uuid: String,
    top_level: &Path,
) -> io::Result<()> {
    if mount_table::read()?.get(top_level).is_none_or(|mount| mount.device != candidate.mount.device) {
        return Err(io::Error::other(format!("{} holds another file system", candidate.mount.source)));
    }
    let subvolumes = list_subvolumes(&run.workspace, top_level)?;
    run.journal.record(|locations| locations.btrfs.insert(uuid))?;
    let snapshots_path = top_level.join(run.workspace.directory_name());
    keeping_mtime(top_level, || Ok(rustix::fs::mkdir(&snapshots_path, Mode::RWXU)?))?;
    let snapshots_dir = open_snapshots_dir(&run.workspace, top_level)?;

    let visible = subvolume_views(run, candidate, &subvolumes);
    for view in &visible {
        run.volumes.insert(view.path.clone(), VolumeState::Unneeded);
    }
    let mut snapshotter = SubvolumeSnapshotter {
        workspace: &run.workspace,
        top_level,
        snapshots_dir: &snapshots_dir,
        swap_files: swap_files(),
        attempts: 0,
    };
    let mut snapshots: BTreeMap<&Path, VolumeState> = BTreeMap::new();
    for subvolume in needed_subvolumes(run, &visible) {
        snapshots.entry(subvolume).or_insert_with(|| snapshotter.snapshot(subvolume).unwrap_or_else(failed_volume));
    }

    for view in &visible {
        let Some(mut volume) = snapshots.get(view.subvolume).cloned() else { continue };
        if let VolumeState::Snapshot { location, .. } = &mut volume {
            location.extend(&view.inside);
        }
        run.volumes.insert(view.path.clone(), volume);
    }
    run.descriptors.push(snapshots_dir);
    Ok(())
}

/// The subvolumes that the backup reads, the most important first. One that is visible twice is listed twice.
fn needed_subvolumes<'a>(run: &FsSnapshotRun<'_>, visible: &[SubvolumeView<'a>]) -> Vec<&'a Path> {
    let with_sources = volumes_with_sources(&run.volumes, run.scope);
    let mut needed: Vec<&SubvolumeView<'a>> =
        visible.iter().filter(|view| with_sources.contains(&view.path) || (run.scope.enters)(&view.path)).collect();
    // The limit must not cost the sources their snapshots.
    needed.sort_by_key(|view| (!with_sources.contains(&view.path), view.path.iter().count()));
    needed.iter().map(|view| view.subvolume).collect()
}

/// Takes numbered snapshots of the subvolumes of one file system.
struct SubvolumeSnapshotter<'a> {
    workspace: &'a SnapshotWorkspace,
    /// The mount of the top level.
    top_level: &'a Path,
    /// The directory that receives the snapshots.
    snapshots_dir: &'a File,
    swap_files: BTreeMap<u64, PathBuf>,
    attempts: usize,
}

impl SubvolumeSnapshotter<'_> {
    /// Takes a read-only snapshot of one subvolume. A subvolume that is read-only or holds an active swap file gets
    /// none, and the result says so.
    fn snapshot(&mut self, subvolume: &Path) -> io::Result<VolumeState> {
        let source = open_below(self.top_level, subvolume)?;
        if rustix::fs::access(descriptor_path(&source), Access::WRITE_OK) == Err(Errno::ROFS) {
            return Ok(READ_ONLY);
        }
        if let Some(swap_file) = self.swap_files.get(&source.metadata()?.dev()) {
            let path = swap_file.display();
            return Ok(VolumeState::Unsupported(format!(
                "the active swap file {path} keeps its subvolume from having a snapshot"
            )));
        }
        if self.attempts == SNAPSHOTS_MAX {
            return Err(io::Error::other(format!("the backup has more than {SNAPSHOTS_MAX} subvolumes")));
        }

        let name = format!("{}-{}", self.workspace.snapshot_name(), self.attempts);
        self.attempts += 1;
        let paths = [descriptor_path(&source), descriptor_path(self.snapshots_dir).join(&name)];
        self.workspace.run(command("btrfs").args(["subvolume", "snapshot", "-r"]).args(paths))?;
        let location = Path::new(PROC_SELF_FD).join(self.snapshots_dir.as_raw_fd().to_string()).join(name);
        Ok(VolumeState::Snapshot { method: "btrfs", location })
    }
}

/// The active swap files by their device numbers. Each subvolume has a number of its own.
fn swap_files() -> BTreeMap<u64, PathBuf> {
    let table = read_kernel_file("/proc/swaps").unwrap_or_default();
    // A heading is followed by lines of `PATH TYPE SIZE USED PRIORITY`.
    let lines = table.split(|byte| *byte == b'\n').skip(1);
    let paths = lines.filter_map(|line| line.split(u8::is_ascii_whitespace).next()).map(mount_table::unescape);
    paths
        .filter_map(|path| Some((fs::metadata(&path).ok().filter(fs::Metadata::is_file)?.dev(), path.into())))
        .collect()
}

/// Keeps one of the machine's own mounts of a file system busy, if it has any.
pub fn keep_busy(uuid: &str) -> Option<File> {
    let is_workspace = |name: &OsStr| name.as_bytes().starts_with(FS_SNAPSHOT_DIR_PREFIX.as_bytes());
    let mounts = mount_table::read().ok()?;
    let mut own_mounts =
        mounts.values().filter(|mount| mount.file_system == "btrfs" && !mount.point.iter().any(is_workspace));
    own_mounts.find(|mount| uuid_of(&mount.source).is_ok_and(|mount_uuid| mount_uuid == uuid))?.keep_busy().ok()
}

/// A path at which the machine shows a subvolume, or a part of one.
struct SubvolumeView<'a> {
    path: PathBuf,
    /// The subvolume, relative to the top level.
    subvolume: &'a Path,
    /// The part, relative to the subvolume.
    inside: PathBuf,
}

/// The file system's mount points, and the subvolumes that are nested below them.
fn subvolume_views<'a>(
    run: &FsSnapshotRun<'_>,
    candidate: &SnapshotCandidate<'_>,
    subvolumes: &'a BTreeSet<PathBuf>,
) -> Vec<SubvolumeView<'a>> {
    let mut visible = Vec::new();
    for mount in &candidate.mounts {
        if let Some(subvolume) = mount.root.ancestors().find_map(|above| subvolumes.get(above)) {
            let inside = mount.root.iter().skip(subvolume.iter().count()).collect();
            visible.push(SubvolumeView { path: mount.point.clone(), subvolume, inside });
        }
        for subvolume in subvolumes.iter().filter(|subvolume| **subvolume != mount.root) {
            let Ok(below) = subvolume.strip_prefix(&mount.root) else { continue };
            let path = mount.point.join(below);
            if volume_containing(run.mounts, &path).is_some_and(|(point, _)| *point == mount.point) {
                visible.push(SubvolumeView { path, subvolume, inside: PathBuf::new() });
            }
        }
    }
    visible
}

/// The paths of all subvolumes, with an empty one for the top level, but without the snapshots of other backups.
fn list_subvolumes(workspace: &SnapshotWorkspace, top_level: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let output = workspace.run(command("btrfs").args(["subvolume", "list"]).arg(top_level))?;
    // A line is `ID 257 gen 9 top level 5 path NAME`. A name can contain a newline, so each path is verified.
    let names = output.split(|byte| *byte == b'\n').filter_map(|line| line.splitn(9, |byte| *byte == b' ').nth(8));
    let names = names.filter(|name| !name.starts_with(FS_SNAPSHOT_DIR_PREFIX.as_bytes()));
    let is_subvolume = |path: &PathBuf| {
        open_below(top_level, path)
            .and_then(|opened| opened.metadata())
            .is_ok_and(|metadata| metadata.ino() == SUBVOLUME_INODE)
    };
    let paths = names.map(|name| PathBuf::from(OsStr::from_bytes(name)));
    let top_level_subvolume = PathBuf::new();
    Ok(paths.filter(is_subvolume).chain([top_level_subvolume]).collect())
}

/// Deletes the workspace's snapshots in one file system.
pub fn remove(workspace: &SnapshotWorkspace, uuid: &str) -> io::Result<()> {
    let top_level = workspace.path.join(Name::new(uuid)?.as_os());
    if !mount_table::read()?.contains_key(&top_level) {
        let mut devices =
            fs::read_dir(Path::new(SYSFS_BTRFS).join(uuid).join("devices")).into_iter().flatten().flatten();
        let absent = || io::Error::other(format!("the Btrfs file system {uuid} is not mounted"));
        let device = format!("/dev/{}", devices.next().ok_or_else(absent)?.file_name().to_string_lossy());
        workspace.mount(uuid, "btrfs", "subvolid=5", &device)?;
    }
    let snapshots_dir = match open_snapshots_dir(workspace, &top_level) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    let mut snapshots = Vec::new();
    for entry in fs::read_dir(descriptor_path(&snapshots_dir))? {
        let entry = entry?;
        if entry.file_name().as_bytes().starts_with(workspace.snapshot_name().as_bytes()) {
            snapshots.push(entry.path());
        }
    }
    if !snapshots.is_empty() {
        workspace.run(command("btrfs").args(["subvolume", "delete"]).args(snapshots))?;
    }
    keeping_mtime(&top_level, || fs::remove_dir(top_level.join(workspace.directory_name())))?;
    // Otherwise a power loss could bring back snapshots that the journal no longer lists.
    Ok(rustix::fs::syncfs(&snapshots_dir)?)
}

/// The UUID of the mounted Btrfs file system to which a device path belongs.
fn uuid_of(device: &str) -> io::Result<String> {
    let unknown = || io::Error::other(format!("its device {device} is not accessible"));
    let real_path = fs::canonicalize(device).map_err(|_| unknown())?;
    let name = real_path.file_name().ok_or_else(unknown)?;
    let file_system =
        fs::read_dir(SYSFS_BTRFS)?.flatten().find(|entry| entry.path().join("devices").join(name).exists());
    Ok(file_system.ok_or_else(unknown)?.file_name().to_string_lossy().into_owned())
}

/// Opens the directory of the workspace's snapshots.
fn open_snapshots_dir(workspace: &SnapshotWorkspace, top_level: &Path) -> io::Result<File> {
    let snapshots_dir = open_below(top_level, Path::new(&workspace.directory_name()))?;
    let metadata = snapshots_dir.metadata()?;
    if metadata.uid() == 0 && metadata.mode() & 0o077 == 0 {
        Ok(snapshots_dir)
    } else {
        Err(io::Error::other(format!("users other than root can open {}", workspace.directory_name())))
    }
}

/// Opens a directory below the top level without following symbolic links.
fn open_below(top_level: &Path, path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut directory = rustix::fs::open(top_level, flags, Mode::empty())?;
    for name in path {
        directory = rustix::fs::openat(&directory, Name::new(name)?.as_os(), flags, Mode::empty())?;
    }
    Ok(directory.into())
}

/// A path by which a child process reaches an open directory.
fn descriptor_path(directory: &File) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), directory.as_raw_fd()).into()
}

/// Changes an entry of the top directory and resets that directory's modification time, which the backup may store.
fn keeping_mtime(top_level: &Path, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let directory = open_below(top_level, Path::new(""))?;
    let modified = directory.metadata()?.modified()?;
    change()?;
    directory.set_modified(modified)
}
