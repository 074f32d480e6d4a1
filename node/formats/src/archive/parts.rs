//! The further snapshots of an archive whose folder several snapshots supply.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use protocol::path::{Path, PathBuf};
use repo::{PathRegion, Snapshot, SnapshotView};

/// The paths that an archive takes from a further snapshot.
pub struct ExportPart {
    /// The view that reads the snapshot.
    pub view: Arc<SnapshotView>,
    /// The snapshot.
    pub snapshot: Snapshot,
    /// The directory that is exported.
    pub start: PathBuf,
    /// The paths, which are at or below that directory.
    pub region: Arc<PathRegion>,
}

#[derive(Default)]
pub(super) struct ArchiveParts {
    /// The regions of all snapshots, that of the first one first. It is empty if there is only one.
    regions: Vec<Arc<PathRegion>>,
    remaining: VecDeque<ExportPart>,
    /// The directories that several snapshots lead through, and that the archive has already.
    shared_directories: BTreeSet<PathBuf>,
}

impl ArchiveParts {
    pub fn new(first_region: Option<Arc<PathRegion>>, parts: Vec<ExportPart>) -> Self {
        let regions = first_region.into_iter().chain(parts.iter().map(|part| part.region.clone())).collect();
        Self { regions, remaining: parts.into(), shared_directories: BTreeSet::new() }
    }

    pub fn first_region(&self) -> Option<Arc<PathRegion>> {
        self.regions.first().cloned()
    }

    pub fn next_part(&mut self) -> Option<ExportPart> {
        self.remaining.pop_front()
    }

    /// Records an entry, and returns whether the archive has it already. A zip archive refuses a second one.
    pub fn is_repeated(&mut self, path: &Path) -> bool {
        let is_shared = self.regions.iter().any(|region| region.has_border_below(path));
        is_shared && !self.shared_directories.insert(path.into())
    }
}
