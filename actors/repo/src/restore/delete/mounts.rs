//! Checks that a file system which is mounted now was also mounted during the backup.
//!
//! A backup of an unmounted mount point stores the directory that the mount hides, which is empty or has a few stray
//! files. Deleting what that directory lacks would empty the disk.

use env::{Files, files::Kind};
use protocol::{
    format::{
        manifest::Manifest,
        tree::{Entry, EntryContent},
    },
    path::{Path, PathBuf},
};

use crate::{error::RepoError, paths};

/// The reason why nothing is deleted at or below a mount point.
pub const MAYBE_UNMOUNTED: &str = "it is a mount point, and may not have been mounted during the backup";

/// The mount points that a snapshot records, by volume number.
pub struct StoredMounts(Vec<Option<PathBuf>>);

impl StoredMounts {
    /// Reads them from a manifest, which has the first directory that the backup visited on each file system.
    pub fn of(manifest: &Manifest) -> Self {
        // Unless the backup visited the root, a directory directly below it may be on the root file system.
        let has_root = manifest.paths.iter().any(|source| source.0 == b"/");
        let is_certain =
            |path: &PathBuf| has_root || protocol::path::is_windows(path) || path.parent() != Some(Path::new("/"));
        Self(
            manifest
                .volumes
                .iter()
                .map(|path| Some(PathBuf::from(paths::to_os_string(path))).filter(is_certain))
                .collect(),
        )
    }

    /// Whether the directory `stored` at `path` shows the contents of a mount, given the inode of the present mount.
    pub fn was_mounted(&self, path: &Path, stored: &Entry, inode: u64) -> bool {
        let mount_point = self.0.get(stored.attributes.volume as usize).and_then(Option::as_deref);
        // The inode identifies a bind mount, which has no volume of its own.
        !is_empty_directory(stored) && (mount_point == Some(path) || stored.attributes.inode == inode)
    }

    /// Refuses a target that is at or below a mount point which the snapshot does not show as mounted. Blocks.
    ///
    /// `stored` is the result of [`stored_counterparts`]. `is_in_mount_table` tells whether the mount table has the target
    /// itself.
    pub fn check_target(
        &self,
        files: &dyn Files,
        target: &Path,
        is_in_mount_table: bool,
        stored: &[(PathBuf, Entry)],
    ) -> Result<(), RepoError> {
        for (target_ancestor, (path, entry)) in target.ancestors().zip(stored) {
            let mount = if target_ancestor == target && is_in_mount_table {
                files.directory(target_ancestor).and_then(|directory| directory.metadata()).ok()
            } else {
                // A directory on another device than its parent is a mount point.
                files.stat(target_ancestor).ok().filter(|mount| {
                    let parent = files.open_parent(target_ancestor).and_then(|(parent, _)| parent.metadata());
                    mount.kind == Kind::Directory && parent.is_ok_and(|parent| parent.device != mount.device)
                })
            };

            // The snapshot may have only the empty mount point, so deleting what it lacks would empty the disk.
            if mount.is_some_and(|mount| !self.was_mounted(path, entry, mount.inode)) {
                return Err(RepoError::invalid(format!(
                    "--delete cannot be used in {}: {MAYBE_UNMOUNTED}. Nothing was changed. Choose a snapshot that \
                     has the files of this file system, or restore without --delete",
                    target_ancestor.display()
                )));
            }
        }
        Ok(())
    }
}

/// The paths of the snapshot that the target and its parents stand for, innermost first.
///
/// Only a restore in place has any. A destination elsewhere may be on any file system, unless it would be emptied.
pub fn stored_counterparts(start: &Path, stored: &Entry, target: &Path) -> Vec<PathBuf> {
    let is_in_place = target.ends_with(start.strip_prefix("/").unwrap_or(start));
    let count = if is_in_place { usize::MAX } else { usize::from(is_empty_directory(stored)) };
    start.ancestors().filter(|path| path.parent().is_some()).take(count).map(Path::to_path_buf).collect()
}

fn is_empty_directory(stored: &Entry) -> bool {
    matches!(&stored.what, EntryContent::Directory { content } if content.is_empty())
}
