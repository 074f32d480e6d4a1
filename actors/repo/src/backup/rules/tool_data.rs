//! Recognises the directories in which other tools keep file system snapshots and container layers.
//!
//! A snapshot repeats a whole tree under another path, where no exclusion by path applies. Such directories can be
//! anywhere, so they are recognised by their structure.
//!
//! Invariant: a name alone never excludes a directory.

use std::sync::Arc;

use env::{
    Files,
    files::{Directory, Kind, Metadata, Name},
};
use protocol::{
    format::guest::SCRATCH_SUFFIX,
    path::{OsStr, OsStrExt as _, Path},
};

use super::{matcher::ExclusionMatcher, protected::OBJECT_DIRECTORIES};
use crate::data_dirs::DataDir;

/// The end of the name of a file that a recovery has replaced by the version of an earlier backup.
pub const SET_ASIDE_SUFFIX: &str = ".before-recovery";
/// The directories in which Snapper, btrbk and file servers keep their snapshots, each with a device number of its own.
const SNAPSHOT_DIRECTORIES: [&str; 6] =
    [".snapshots", "@snapshots", "_btrbk_snap", "btrbk_snapshots", ".snapshot", "#snapshot"];
/// The directories of Timeshift, whose snapshots are in the subdirectory `snapshots`.
const TIMESHIFT_DIRECTORIES: [&str; 2] = ["timeshift", "timeshift-btrfs"];
/// The control directory of a ZFS dataset.
const ZFS_DIRECTORY: &str = ".zfs";
/// The storage drivers of Docker and Podman. Each keeps its layers in a directory of its name.
const STORAGE_DRIVERS: [&str; 7] = ["aufs", "btrfs", "fuse-overlayfs", "overlay", "overlay2", "vfs", "zfs"];
/// The prefixes of containerd's directories for layers, unpacked layers, and the index of both.
const CONTAINERD_PREFIXES: [&str; 3] =
    ["io.containerd.content.v1.", "io.containerd.snapshotter.v1.", "io.containerd.metadata.v1."];
/// The directory that has the content of a container's volume.
const VOLUME_CONTENT: &str = "_data";

/// A container engine. Docker stands for containerd too.
#[derive(Clone, Copy)]
pub(super) enum ContainerEngine {
    Docker,
    Podman,
}

/// The reason, if an entry of `parent_dir` is excluded as another tool's file system snapshot or container layers,
/// or as a file that a recovery has set aside. `source` is the innermost source around it.
pub fn exclusion_reason(
    matcher: &ExclusionMatcher,
    source: &Path,
    parent_dir: &dyn Directory,
    path: &Path,
    metadata: &Metadata,
) -> Option<&'static str> {
    if metadata.kind != Kind::Directory {
        if path.as_os_str().as_bytes().ends_with(SCRATCH_SUFFIX.as_bytes()) && path != source {
            return Some("it belongs to the running backup of a guest");
        }
        // Deleting an attacker's files after a recovery must not look like a loss.
        let is_set_aside = path.as_os_str().as_bytes().ends_with(SET_ASIDE_SUFFIX.as_bytes()) && path != source;
        return is_set_aside.then_some("a recovery has set it aside");
    }
    if let Some(tool_dir) = tool_dir_if_snapshot(parent_dir, path, metadata) {
        // A user who names a source inside the tool's directory wants those snapshots.
        return (!source.starts_with(tool_dir)).then_some("it holds a file system snapshot");
    }
    let has_objects = OBJECT_DIRECTORIES.iter().any(|name| path.ends_with(name))
        && matcher.rules().found_sources.iter().any(|found| found == source)
        && DataDir::recognize(parent_dir, None).is_some_and(DataDir::is_storage);
    if has_objects && is_writable_only_by_owner(parent_dir) {
        return Some("it belongs to a storage of backups");
    }
    let engine = engine_of_layers(parent_dir, path)?;
    let is_unwanted = matcher.rules_at(path).any(|rules| match engine {
        ContainerEngine::Docker => rules.defaults.docker_layers,
        ContainerEngine::Podman => rules.defaults.podman_layers,
    });
    // A container volume is data, even if a nested engine runs in it. In a directory that others can write to, a user
    // could fake the structure to exclude the files of another.
    let is_excluded =
        is_unwanted && !path.iter().any(|name| name == VOLUME_CONTENT) && is_writable_only_by_owner(parent_dir);
    is_excluded.then_some("it holds the layers of container images")
}

/// Whether a mount point below a source is in another tool's data, so that it needs no file system snapshot. Blocks.
pub fn contains_mount(matcher: &ExclusionMatcher, files: &dyn Files, source: &Path, mount_point: &Path) -> bool {
    // Other paths are not opened, because a mount on the way may hang.
    let is_tool_name = |name: &str| {
        [&SNAPSHOT_DIRECTORIES[..], &TIMESHIFT_DIRECTORIES, &STORAGE_DRIVERS].iter().any(|names| names.contains(&name))
            || CONTAINERD_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    };
    if !mount_point.iter().filter_map(OsStr::to_str).any(is_tool_name) {
        return false;
    }
    let is_excluded = |path: &Path| {
        let (parent_dir, name) = files.open_parent(path).ok()?;
        exclusion_reason(matcher, source, &*parent_dir, path, &parent_dir.stat_cached(name).ok()?)?;
        let deciding_pattern = matcher.deciding_pattern(path, &|| true, &[matcher.prepare_source(source, &[])], None);
        Some(deciding_pattern.is_none_or(|pattern| !pattern.is_negated))
    };
    mount_point.ancestors().take_while(|path| *path != source).any(|path| is_excluded(path).unwrap_or(false))
}

/// Whether the match of a wildcard is at or below a directory of snapshots that the wildcard does not name. Blocks.
pub fn is_unnamed_snapshot(files: &dyn Files, wildcard: &Path, path: &Path) -> bool {
    let is_named = |tool_dir: &&Path| wildcard.iter().any(|name| tool_dir.file_name() == Some(name));
    path.ancestors()
        .filter(|tool_dir| !is_named(tool_dir))
        .any(|tool_dir| has_snapshots(files, tool_dir).unwrap_or(false))
}

/// Whether `tool_dir` is the directory in which a tool keeps snapshots. Returns `None` if no tool uses its name, or if
/// it cannot be read.
fn has_snapshots(files: &dyn Files, tool_dir: &Path) -> Option<bool> {
    let name = file_name_str(tool_dir)?;
    if name == ZFS_DIRECTORY {
        return Some(has_path(&*files.directory(tool_dir).ok()?, "snapshot"));
    }
    let path = if TIMESHIFT_DIRECTORIES.contains(&name) {
        tool_dir.join("snapshots")
    } else if SNAPSHOT_DIRECTORIES.contains(&name) {
        tool_dir.to_owned()
    } else {
        return None;
    };
    let directory = files.directory(&path).ok()?;
    let is_snapshot = |name: &OsStr| {
        let metadata = Name::new(name).and_then(|name| directory.stat(name));
        metadata.is_ok_and(|metadata| tool_dir_if_snapshot(&*directory, &path.join(name), &metadata).is_some())
    };
    Some(directory.names().ok()?.iter().any(is_snapshot))
}

/// If `path` is a snapshot by ZFS, Snapper, btrbk, Timeshift or a file server, returns the directory in which that tool
/// keeps its snapshots. A name alone is not enough; the structure must match too.
fn tool_dir_if_snapshot<'a>(parent_dir: &dyn Directory, path: &'a Path, metadata: &Metadata) -> Option<&'a Path> {
    let name = file_name_str(path)?;
    if name == ZFS_DIRECTORY {
        return has_path(&*open_subdirectory(parent_dir, name)?, "snapshot").then_some(path);
    }

    let parent_path = path.parent()?;
    let parent_name = file_name_str(parent_path)?;
    if SNAPSHOT_DIRECTORIES.contains(&parent_name) {
        // A snapshot has a device number of its own, except that Snapper puts it one level further down.
        let is_snapshot =
            parent_dir.metadata().ok()?.device != metadata.device || is_snapper_snapshot(parent_dir, name, metadata)?;
        return is_snapshot.then_some(parent_path);
    }
    if parent_name != "snapshots" {
        return None;
    }
    let tool_dir = parent_path.parent()?;
    let is_of_timeshift = TIMESHIFT_DIRECTORIES.contains(&file_name_str(tool_dir)?)
        && has_path(&*open_subdirectory(parent_dir, name)?, "info.json");
    is_of_timeshift.then_some(tool_dir)
}

/// Snapper keeps each snapshot in `NUMBER/snapshot`, and describes it in `NUMBER/info.xml`.
fn is_snapper_snapshot(parent_dir: &dyn Directory, name: &str, metadata: &Metadata) -> Option<bool> {
    if !name.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(false);
    }
    let directory = open_subdirectory(parent_dir, name)?;
    let snapshot = directory.stat_cached(Name::new("snapshot").ok()?).ok()?;
    Some(snapshot.kind == Kind::Directory && (snapshot.device != metadata.device || has_path(&*directory, "info.xml")))
}

/// The container engine, if the directory `path` in `root` has its image layers or their index, which is useless
/// without them. The engine's other files in `root` must confirm the name.
pub(super) fn engine_of_layers(root: &dyn Directory, path: &Path) -> Option<ContainerEngine> {
    let name = file_name_str(path)?;
    let is_docker = |driver: &str| has_path(root, "volumes") && has_path(root, &format!("image/{driver}/layerdb"));
    let is_podman =
        |driver: &str| has_path(root, "storage.lock") && has_path(root, &format!("{driver}-layers/layers.lock"));

    if STORAGE_DRIVERS.contains(&name) {
        return if is_docker(name) {
            Some(ContainerEngine::Docker)
        } else {
            is_podman(name).then_some(ContainerEngine::Podman)
        };
    }
    if ["buildkit", "image"].contains(&name) {
        return (has_path(root, "volumes") && STORAGE_DRIVERS.into_iter().any(is_docker))
            .then_some(ContainerEngine::Docker);
    }
    if let Some((driver, "containers" | "images" | "layers")) = name.rsplit_once('-') {
        return (STORAGE_DRIVERS.contains(&driver) && is_podman(driver)).then_some(ContainerEngine::Podman);
    }
    let is_containerd = CONTAINERD_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        && has_path(root, "io.containerd.metadata.v1.bolt/meta.db");
    is_containerd.then_some(ContainerEngine::Docker)
}

/// Whether other users cannot write to a directory. Otherwise one of them could plant a tool's structure there to
/// exclude the files of another.
fn is_writable_only_by_owner(directory: &dyn Directory) -> bool {
    directory.metadata().is_ok_and(|metadata| !metadata.is_writable_by_others(|| directory.xattrs()))
}

fn file_name_str(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()
}

fn open_subdirectory(parent_dir: &dyn Directory, name: &str) -> Option<Arc<dyn Directory>> {
    parent_dir.directory(Name::new(name).ok()?).ok()
}

/// Whether a relative path exists below a directory.
pub(super) fn has_path(directory: &dyn Directory, relative: &str) -> bool {
    match relative.split_once('/') {
        Some((name, rest)) => {
            open_subdirectory(directory, name).is_some_and(|subdirectory| has_path(&*subdirectory, rest))
        }
        None => Name::new(relative).and_then(|name| directory.stat_cached(name)).is_ok(),
    }
}
