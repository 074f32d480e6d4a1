//! Finds the few paths that account for most of a snapshot's new data.
//!
//! A changed file and a new directory each count as one addition. Additions that are too small to name count towards
//! the nearest directory in which they add up, so that a cache of many small files is found too. Data that
//! has only moved is not new.

use std::cmp::Reverse;

use patterns::escape_pattern;
use protocol::path::{Path, PathBuf};

use super::{MoveFinder, Moves, PathChange, compare_snapshots};
use crate::{
    error::RepoError,
    paths,
    sizes::LargestItems,
    view::{SnapshotView, snapshot::Snapshot},
};

/// An addition is named if it has at least one part in this many of the new data.
const NAMED_SHARE_DIVISOR: u64 = 20;
/// The largest additions with their parent directories: enough for `NAMED_SHARE_DIVISOR` paths that are 200 directories
/// deep.
const CANDIDATES_MAX: usize = 4096;

/// The new data of a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddedData {
    /// The bytes that the earlier snapshot does not have at the same path, without those of moved files.
    pub bytes: u64,
    /// The paths with the most of them, largest first.
    pub largest: Vec<AddedPath>,
}

/// A path with new data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddedPath {
    /// The absolute path.
    pub path: PathBuf,
    /// The new data at and below it, without that of the other additions.
    pub bytes: u64,
    /// Whether it is a directory.
    pub is_directory: bool,
    /// Whether the earlier snapshot lacks the path. Otherwise excluding it also drops older data.
    pub is_new: bool,
}

impl AddedPath {
    /// The pattern that excludes exactly this path, unless a pattern cannot spell it.
    pub fn exclude_pattern(&self) -> Option<String> {
        let path = self.path.to_str().filter(|path| !path.contains(char::is_control))?;
        Some(escape_pattern(path) + if self.is_directory { "/" } else { "" })
    }
}

/// Compares two snapshots that `view` reads, and returns what the second one adds.
#[env::boxed]
pub async fn find_added_data(view: &SnapshotView, before: &Snapshot, after: &Snapshot) -> Result<AddedData, RepoError> {
    let mut finder = MoveFinder::default();
    let mut record = |change: &PathChange<'_>| {
        finder.record(change);
        true
    };
    Box::pin(compare_snapshots(view, before, after, Path::new("/"), &mut record)).await?;
    let moves = finder.finish();

    let mut collector =
        AddedDataCollector::new(after.manifest.paths.iter().map(|path| paths::to_os_string(path).into()).collect());
    // The visitor returns true to continue, because every change counts.
    let mut visit = |change: &PathChange<'_>| {
        collector.record_change(change, &moves);
        true
    };
    Box::pin(compare_snapshots(view, before, after, Path::new("/"), &mut visit)).await?;
    Ok(collector.finish())
}

struct AddedDataCollector {
    sources: Vec<PathBuf>,
    /// The directories above the last addition, from the root down, with the bytes so far.
    open_parents: Vec<AddedPath>,
    /// The last new directory, whose contents have been counted with it.
    counted_directory: Option<PathBuf>,
    candidates: LargestItems<AddedPath>,
    bytes: u64,
}

impl AddedDataCollector {
    fn new(sources: Vec<PathBuf>) -> Self {
        Self {
            sources,
            open_parents: Vec::new(),
            counted_directory: None,
            candidates: LargestItems::new(CANDIDATES_MAX),
            bytes: 0,
        }
    }

    fn record_change(&mut self, change: &PathChange<'_>, moves: &Moves) {
        if self.counted_directory.as_ref().is_some_and(|directory| change.path.starts_with(directory)) {
            return;
        }
        // Of a directory with moved files, only the other entries count, one by one.
        if moves.moved_bytes(change) > 0 {
            return;
        }
        let path = change.path.to_path_buf();
        if let Some(size) = change.directory_added
            && self.can_exclude(&path)
        {
            // A new directory counts as one addition, so the changes below it are skipped.
            self.counted_directory = Some(path.clone());
            self.add(AddedPath { path, bytes: size.bytes, is_directory: true, is_new: true });
        } else if change.bytes_added > 0 {
            self.add(AddedPath {
                path,
                bytes: change.bytes_added,
                is_directory: false,
                is_new: change.before.is_none() && moves.other_end(change).is_none(),
            });
        }
    }

    /// Whether a rule can exclude this path. A source is always backed up, and so are the directories above it.
    fn can_exclude(&self, path: &Path) -> bool {
        !self.sources.iter().any(|source| source.starts_with(path))
    }

    /// Offers an addition as a candidate, and adds its bytes to the directories above it. Additions must come in the
    /// order of a walk, so that a directory's total is final once an addition lies outside it.
    fn add(&mut self, addition: AddedPath) {
        while let Some(finished) = self.open_parents.pop_if(|parent| !addition.path.starts_with(&parent.path)) {
            self.candidates.offer(finished.bytes, finished);
        }
        let ancestors: Vec<&Path> = addition.path.ancestors().skip(1).collect();
        for path in ancestors.into_iter().rev().skip(self.open_parents.len()) {
            self.open_parents.push(AddedPath { path: path.into(), bytes: 0, is_directory: true, is_new: false });
        }
        for parent in &mut self.open_parents {
            parent.bytes = parent.bytes.saturating_add(addition.bytes);
        }
        self.bytes = self.bytes.saturating_add(addition.bytes);
        self.candidates.offer(addition.bytes, addition);
    }

    /// Selects the paths with a large enough share of the new data. The deepest are chosen first, and their bytes do
    /// not count again for the directories above them.
    fn finish(mut self) -> AddedData {
        while let Some(parent) = self.open_parents.pop() {
            self.candidates.offer(parent.bytes, parent);
        }
        let bytes_min = self.bytes.div_ceil(NAMED_SHARE_DIVISOR).max(1);
        let mut candidates = std::mem::replace(&mut self.candidates, LargestItems::new(0)).into_sorted();
        candidates.retain(|candidate| candidate.bytes >= bytes_min && self.can_exclude(&candidate.path));
        candidates.sort_by_key(|candidate| Reverse(candidate.path.components().count()));

        let mut largest: Vec<AddedPath> = Vec::new();
        for mut candidate in candidates {
            let named_below = largest.iter().filter(|named| named.path.starts_with(&candidate.path));
            candidate.bytes = named_below.fold(candidate.bytes, |rest, named| rest.saturating_sub(named.bytes));
            if candidate.bytes >= bytes_min {
                largest.push(candidate);
            }
        }
        largest.sort_by_key(|addition| Reverse(addition.bytes));
        AddedData { bytes: self.bytes, largest }
    }
}
