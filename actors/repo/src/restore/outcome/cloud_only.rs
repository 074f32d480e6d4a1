//! Counts the cloud-only files and directories that a restore cannot bring back, because the backup left them out.

use protocol::{
    format::{manifest::Manifest, tree::Entry},
    path::{Path, PathBuf},
};

use crate::restore::plan::select::RestoreSelector;

/// The cloud-only items in the restored directories.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CloudOnlyItems {
    /// Their number.
    pub count: u64,
    /// A restored directory that lacks some. If there is none, the snapshot records only the count for all its paths.
    pub example: Option<PathBuf>,
}

impl CloudOnlyItems {
    /// Counts the cloud-only items that the backup left out directly in `start`, the entry that is restored to
    /// `target`. The walk adds those of the subdirectories.
    pub(in crate::restore) fn at_start(
        manifest: &Manifest,
        start: Option<&Entry>,
        target: &Path,
        selector: &RestoreSelector,
    ) -> Self {
        // Such a snapshot has only one count for all its paths.
        if manifest.cloud_kept.is_none() {
            return Self { count: manifest.not_stored().cloud_only, example: None };
        }
        let mut items = Self::default();
        if selector.is_within_paths(Path::new("")) {
            items.add(start.unwrap_or(&manifest.root), target);
        }
        items
    }

    /// Adds the items of a directory that is restored to `path`.
    pub(in crate::restore) fn add(&mut self, directory: &Entry, path: &Path) {
        if let count @ 1.. = directory.cloud_only_count() {
            self.merge(Self { count, example: Some(path.into()) });
        }
    }

    pub(in crate::restore) fn merge(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.example = self.example.take().or(other.example);
    }
}
