//! Stores the directories that a default exclusion empties, such as `/var/tmp`, with their owners and modes.
//!
//! A skeleton is what remains of such a directory: the directory itself and a few levels of subdirectories, without
//! files. Its shape may name subdirectories that are stored in full.

use std::io;

use env::files::{Directory, Kind, Metadata, Name, Names};
use protocol::path::{OsStr, Path, PathBuf};

use super::WalkRules;
use crate::backup::{rules::built_in::SkeletonShape, scan::output::report::WalkReport};

/// The excluded directory that the walk has entered last.
pub struct OpenSkeleton {
    root: PathBuf,
    shape: SkeletonShape,
    /// The reason why its contents are excluded.
    reason: String,
    /// The number of sources around it. A source inside it adds one, and is backed up in full.
    enclosing_source_count: usize,
}

impl WalkRules {
    /// Some default exclusions, such as that of `/var/tmp`, keep a skeleton: the directories without their files. If
    /// `pattern` is one, this starts the skeleton at `path` and returns true, so that the walk visits it after all.
    pub(super) fn enter_skeleton(
        &mut self,
        parent_dir: &dyn Directory,
        path: &Path,
        pattern: &str,
        reason: &str,
    ) -> bool {
        let shapes = self.matcher.rules_at(path).flat_map(|rules| &rules.defaults.skeletons);
        let Some(shape) = shapes.filter(|shape| shape.pattern == pattern).last().cloned() else { return false };
        let stat_result = Name::last_of(path).and_then(|name| parent_dir.stat_cached(name));
        if !stat_result.is_ok_and(|metadata| matches!(metadata.kind, Kind::Directory | Kind::Symlink)) {
            return false;
        }
        self.skeleton = Some(OpenSkeleton {
            root: path.into(),
            shape,
            reason: reason.into(),
            enclosing_source_count: self.open_sources.len(),
        });
        true
    }

    /// Whether a path is in a directory of which a default exclusion keeps only the subdirectories.
    pub fn is_in_skeleton(&self, path: &Path) -> bool {
        self.skeleton_at(path).is_some()
    }

    /// The skeleton that contains a path, and the path relative to its root.
    fn skeleton_at<'a>(&self, path: &'a Path) -> Option<(&OpenSkeleton, &'a Path)> {
        // A source inside the skeleton is backed up in full.
        let skeleton =
            self.skeleton.as_ref().filter(|skeleton| skeleton.enclosing_source_count == self.open_sources.len())?;
        Some((skeleton, path.strip_prefix(&skeleton.root).ok()?))
    }

    /// Whether a mount point at this path is stored without being opened. Only a root with subdirectories is opened.
    pub(super) fn skeleton_excludes_mount_at(&self, path: &Path) -> bool {
        self.skeleton_at(path).is_some_and(|(skeleton, _)| skeleton.shape.depth == 0 || skeleton.root != path)
    }

    /// Lists the sorted subdirectories to visit in a skeleton, which is an excluded tree whose directories are stored
    /// without their files. Returns `None` if the directory needs an ordinary listing, because it is outside a skeleton
    /// or stored in full.
    pub(super) fn list_skeleton(
        &self,
        path: &Path,
        directory: &dyn Directory,
        metadata: &Metadata,
        report: &mut WalkReport,
    ) -> Option<io::Result<Names>> {
        let (skeleton, relative_path) = self.skeleton_at(path)?;
        let is_stored_in_full = skeleton.shape.stored_in_full.iter().any(|name| relative_path.starts_with(name));
        // An excluded file system has no snapshot, so reading its files would violate `fs_snapshot=required`.
        if is_stored_in_full && !self.is_on_other_file_system(metadata) {
            return None;
        }
        let is_last_level = relative_path.iter().count() >= skeleton.shape.depth;

        // Nothing is stored below the last level, so only a dry run lists it, to measure what is excluded.
        let mut names = if is_last_level && !report.is_dry_run() {
            Names::default()
        } else {
            match directory.names() {
                Ok(names) => names,
                // Only excluded data is lost, so this is not worth a problem in every backup.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied || is_last_level => Names::default(),
                Err(error) => return Some(Err(error)),
            }
        };
        names.sort();
        let is_stored_subdirectory = |name: &&OsStr| {
            let stat_entry = || Name::new(*name).and_then(|name| directory.stat_cached(name));
            !is_last_level && stat_entry().is_ok_and(|metadata| metadata.kind == Kind::Directory)
        };
        let subdirectories: Names = names.iter().filter(is_stored_subdirectory).collect();
        let excluded_names: Names = names.iter().filter(|name| !subdirectories.contains(name)).collect();
        // The whole skeleton counts as one exclusion.
        let is_root = relative_path.iter().next().is_none();
        if is_root {
            report.count_excluded(1);
        }
        if !excluded_names.is_empty()
            && let Some(dry_run) = report.dry_run()
        {
            dry_run.list_excluded_contents(path, Some((directory, &excluded_names)), &skeleton.reason);
        }
        Some(Ok(subdirectories))
    }
}
