//! Checks the first backup of a series under the default exclusions of release 0.4.0.
//!
//! Those exclusions can remove most of a series, which retention would take for a loss. This backup therefore counts
//! the files that they newly exclude. If those and the stored files add up to about the previous backup, nothing was
//! lost, and the commit says so with `Coverage::CORRECTED_DEFAULTS`. Every later commit of the series repeats that.

use std::collections::BTreeSet;

use env::files::{Directory, Kind, Name};
use protocol::{
    format::manifest::Stats,
    path::{Path, PathBuf},
};

use super::Scanner;

/// Deeper levels are not counted, because each level takes a stack frame.
const DEPTH_MAX: usize = 64;

/// The part of the previous backup that this one has not accounted for yet.
pub struct Correction {
    files: u64,
    bytes: u64,
    pub(super) mounts: BTreeSet<PathBuf>,
}

impl Correction {
    /// A quarter of the previous backup may be gone, which is well short of the half that causes a hold.
    pub(super) fn new(previous: &Stats, mounts: BTreeSet<PathBuf>) -> Self {
        let most = |total: u64| total - total / 4;
        Self { files: most(previous.files), bytes: most(previous.bytes_source), mounts }
    }

    /// Whether a backup that has stored this much accounts for the rest.
    pub(super) fn is_explained(&self, files: u64, bytes: u64) -> bool {
        files >= self.files && bytes >= self.bytes && self.mounts.is_empty()
    }
}

impl Scanner {
    /// Accounts for an entry of `here` that a built-in rule excludes, and that the previous release would have stored.
    pub(super) fn record_newly_excluded(&mut self, here: &dyn Directory, path: &Path) {
        self.disks.stop_expecting(path);
        let Some(mut correction) = self.disks.correction.take() else { return };
        correction.mounts.retain(|mount| !mount.starts_with(path));
        if self.dry.is_none() {
            self.count_excluded(&mut correction, here, path, 0);
        }
        self.disks.correction = Some(correction);
    }

    /// Subtracts the readable files at and below `path` from `rest`, and stops once nothing is left. The result has no
    /// meaning; it only allows `?`.
    fn count_excluded(&self, rest: &mut Correction, here: &dyn Directory, path: &Path, depth: usize) -> Option<()> {
        if rest.files == 0 && rest.bytes == 0 {
            return None;
        }
        self.progress.access(Some(path));
        let name = Name::last_of(path).ok()?;
        let found = here.stat(name).ok()?;
        if found.kind == Kind::File {
            rest.files = rest.files.saturating_sub(1);
            // A backup counts the length of a file with several links once.
            rest.bytes = rest.bytes.saturating_sub(found.len / found.links.max(1));
        } else if found.kind == Kind::Directory && depth < DEPTH_MAX && !self.wind_up.is_cancelled() {
            let directory = here.directory(name).ok().filter(|opened| !opened.is_virtual().unwrap_or(true))?;
            let mut names = directory.names().ok()?;
            // Sorting drops the names that a changing directory has listed twice.
            names.sort();
            for name in names.iter() {
                self.count_excluded(rest, &*directory, &path.join(name), depth + 1);
            }
        }
        Some(())
    }
}
