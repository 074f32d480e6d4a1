//! Checks the first backup of a series that began under the former default exclusions.
//!
//! Today's exclusions can remove most of a series, which retention would take for a loss. This backup therefore counts
//! the files that they newly exclude. If those and the stored files add up to about the previous backup, nothing was
//! lost, and the commit says so with `Coverage::CORRECTED_DEFAULTS`. Every later commit of the series repeats that.

use std::collections::BTreeSet;

use env::files::{Directory, Kind, Name};
use protocol::{
    format::manifest::BackupStats,
    path::{Path, PathBuf},
};
use tokio_util::sync::CancellationToken;

use crate::progress::RunProgress;

/// Deeper levels are not counted, because each level takes a stack frame.
const DEPTH_MAX: usize = 64;

/// The part of the previous backup that this one has not accounted for yet.
pub struct UnexplainedLoss {
    files: u64,
    bytes: u64,
    pub(super) mounts: BTreeSet<PathBuf>,
}

impl UnexplainedLoss {
    /// A quarter of the previous backup may be gone, which is well short of the half that causes a hold.
    pub(super) fn new(previous_stats: &BackupStats, mount_points: BTreeSet<PathBuf>) -> Self {
        let three_quarters = |total: u64| total - total / 4;
        Self {
            files: three_quarters(previous_stats.files),
            bytes: three_quarters(previous_stats.bytes_source),
            mounts: mount_points,
        }
    }

    /// Whether a backup that has stored this much accounts for the rest.
    pub(super) fn is_explained_by(&self, files: u64, bytes: u64) -> bool {
        files >= self.files && bytes >= self.bytes && self.mounts.is_empty()
    }

    /// Subtracts the readable files at and below a newly excluded path from the data that seems lost since the previous
    /// backup, and stops once none is left. The result has no meaning; it only allows `?`.
    pub(super) fn subtract_files(
        &mut self,
        parent_dir: &dyn Directory,
        path: &Path,
        depth: usize,
        progress: &RunProgress,
        end_part: &CancellationToken,
    ) -> Option<()> {
        if self.files == 0 && self.bytes == 0 {
            return None;
        }
        progress.record_access(Some(path));
        let name = Name::last_of(path).ok()?;
        let metadata = parent_dir.stat(name).ok()?;
        if metadata.kind == Kind::File {
            self.files = self.files.saturating_sub(1);
            // A backup counts the length of a file with several links once.
            self.bytes = self.bytes.saturating_sub(metadata.len / metadata.links.max(1));
        } else if metadata.kind == Kind::Directory && depth < DEPTH_MAX && !end_part.is_cancelled() {
            let directory = parent_dir.directory(name).ok().filter(|opened| !opened.is_virtual().unwrap_or(true))?;
            let mut names = directory.names().ok()?;
            // Sorting drops the names that a changing directory has listed twice.
            names.sort();
            for name in names.iter() {
                self.subtract_files(&*directory, &path.join(name), depth + 1, progress, end_part);
            }
        }
        Some(())
    }
}
