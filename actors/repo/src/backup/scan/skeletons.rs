//! Stores the directories that a default exclusion empties, such as `/var/tmp`, with their owners and modes.
//!
//! A skeleton is what remains of such a directory: the directory itself and a few levels of subdirectories, without
//! files. Its shape may name subdirectories that are stored in full.

use std::io;

use env::files::{Directory, Kind, Metadata, Name, Names};
use protocol::path::{OsStr, Path, PathBuf};

use super::Scanner;
use crate::backup::built_in::Skeleton;

/// The excluded directory that the walk has entered last.
pub struct OpenSkeleton {
    root: PathBuf,
    shape: Skeleton,
    /// The reason why its contents are excluded.
    reason: String,
    /// The number of sources around it. A source inside it adds one, and is backed up in full.
    sources: usize,
}

impl Scanner {
    /// Starts a skeleton at an entry of `here`, if the default `pattern` that excludes it has one. Returns true if it
    /// did, so that the walk visits the entry after all.
    pub(super) fn enter_skeleton(&mut self, here: &dyn Directory, path: &Path, pattern: &str, reason: &str) -> bool {
        let shapes = self.matcher.rules_at(path).flat_map(|rules| &rules.built_in.skeletons);
        let Some(shape) = shapes.filter(|shape| shape.pattern == pattern).last().cloned() else { return false };
        let found = Name::last_of(path).and_then(|name| here.stat_cached(name));
        if !found.is_ok_and(|found| matches!(found.kind, Kind::Directory | Kind::Symlink)) {
            return false;
        }
        self.skeleton =
            Some(OpenSkeleton { root: path.into(), shape, reason: reason.into(), sources: self.within.len() });
        true
    }

    /// The skeleton that contains a path, and the path relative to its root.
    pub(super) fn skeleton_at<'a>(&self, path: &'a Path) -> Option<(&OpenSkeleton, &'a Path)> {
        let skeleton = self.skeleton.as_ref().filter(|skeleton| skeleton.sources == self.within.len())?;
        Some((skeleton, path.strip_prefix(&skeleton.root).ok()?))
    }

    /// Whether a mount point at this path is stored without being opened. Only a root with subdirectories is opened.
    pub(super) fn is_skeleton_end(&self, path: &Path) -> bool {
        self.skeleton_at(path).is_some_and(|(skeleton, _)| skeleton.shape.depth == 0 || skeleton.root != path)
    }

    /// Lists the sorted subdirectories to visit in a directory of a skeleton, and reports the other names to a dry run.
    /// Returns `None` if the directory needs an ordinary listing, because it is outside a skeleton or stored in full.
    pub(super) fn list_skeleton(
        &mut self,
        path: &Path,
        directory: &dyn Directory,
        metadata: &Metadata,
    ) -> Option<io::Result<Names>> {
        let (skeleton, below) = self.skeleton_at(path)?;
        // An excluded file system has no snapshot, so reading its files would violate `fs_snapshot=required`.
        if skeleton.shape.whole.iter().any(|name| below.starts_with(name)) && !self.is_other_device(metadata) {
            return None;
        }
        let is_last_level = below.iter().count() >= skeleton.shape.depth;
        let reason = skeleton.reason.clone();

        // Nothing is stored below the last level, so only a dry run lists it, to measure what is excluded.
        let mut names = if is_last_level && self.dry.is_none() {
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
        let is_kept = |name: &&OsStr| {
            let found = || Name::new(*name).and_then(|name| directory.stat_cached(name));
            !is_last_level && found().is_ok_and(|found| found.kind == Kind::Directory)
        };
        let subdirectories: Names = names.iter().filter(is_kept).collect();
        let excluded_names: Names = names.iter().filter(|name| !subdirectories.has(name)).collect();
        // The whole skeleton counts as one exclusion.
        let is_root = below.iter().next().is_none();
        if is_root {
            self.skipped.excluded += 1;
        }
        if !excluded_names.is_empty() {
            self.report_emptied(path, Some((directory, &excluded_names)), &reason);
        }
        Some(Ok(subdirectories))
    }
}
