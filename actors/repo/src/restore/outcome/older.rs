//! Collects the restored entries that are older than their snapshot, because its backup could not read them.

use protocol::{
    format::tree::{Entry, EntryContent},
    limits,
    path::{Path, PathBuf},
    time::UnixMillis,
};

/// The restored entries that the snapshot has taken over from an earlier one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OlderEntries {
    /// The number of regular files among them.
    pub files: u64,
    /// Their paths in the target, each with the start of the last backup that read it. A directory stands for its
    /// contents of the same age. The list is limited to `limits::PROBLEMS_NAMED_MAX`.
    pub listed: Vec<(PathBuf, UnixMillis)>,
}

impl OlderEntries {
    /// Adds an entry that is restored to `path`, if it is older. The limit applies when a batch's entries are merged.
    pub(in crate::restore) fn add_if_older(&mut self, entry: &Entry, path: &Path) {
        let Some(time) = entry.kept_from() else { return };
        self.files += u64::from(matches!(entry.what, EntryContent::File { .. }));
        if !self.listed.last().is_some_and(|last| already_covers(last, path, time)) {
            self.listed.push((path.into(), time));
        }
    }

    pub(in crate::restore) fn merge(&mut self, other: Self) {
        self.files += other.files;
        for (path, time) in other.listed {
            let has_space = self.listed.len() < limits::PROBLEMS_NAMED_MAX;
            if has_space && !self.listed.iter().rev().any(|listed| already_covers(listed, &path, time)) {
                self.listed.push((path, time));
            }
        }
    }
}

/// Whether a listed entry covers `path` already, because it is at or above it and has the same time.
fn already_covers((listed, listed_time): &(PathBuf, UnixMillis), path: &Path, time: UnixMillis) -> bool {
    *listed_time == time && path.starts_with(listed)
}
