//! Finds the gaps of a snapshot: the paths in its sources about which it says nothing.
//!
//! A gap is a source that is missing or empty, a path that could not be read, or a disk that was not mounted. An
//! excluded path is a gap only if another series has it as a source. Otherwise an old copy of a cache or a journal
//! would be mixed into a newer directory. `omitted` handles the exclusions of jobs that overlap.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    format::{
        manifest::Omissions,
        tree::{Entry, EntryContent},
    },
    path::{Path, PathBuf},
};

use super::{
    lookup::{PathLookup, PathState, omitted_names_of},
    omitting_problems, sources,
};
use crate::{error::RepoError, paths, region::PathRegion, sqlite_names, view::snapshot::Snapshot};

/// The paths that the journals of a database would have.
pub fn journal_paths_of(database: &Path) -> [PathBuf; 3] {
    sqlite_names::ALL.map(|suffix| {
        let mut name = database.file_name().unwrap_or_default().to_os_string();
        name.push(suffix);
        database.with_file_name(name)
    })
}

/// The reason to examine a path. If there are several, the last one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum GapCandidate {
    /// Another series has it as a source, or a newer snapshot has a gap there.
    WantedElsewhere,
    /// The backup reported a problem with it.
    ReportedProblem,
    /// It lies apart from its parent directory: a disk that holds a source, or the file of a stream.
    DiskOrStream,
    /// The snapshot has it as a source.
    Source,
}

/// The paths that some series backs up on purpose.
pub struct IntendedPaths(BTreeMap<PathBuf, GapCandidate>);

impl IntendedPaths {
    /// Collects the sources of the newest snapshot of each series, and the mount points of the disks that hold them.
    pub fn of(newest_first: &[Snapshot]) -> Self {
        let mut seen_series = BTreeSet::new();
        let mut intended = BTreeMap::new();
        for snapshot in newest_first.iter().filter(|snapshot| seen_series.insert(snapshot.commit.series)) {
            let reason = if is_stream(snapshot) { GapCandidate::DiskOrStream } else { GapCandidate::WantedElsewhere };
            for source in sources(snapshot) {
                keep_strongest_reason(&mut intended, source, reason);
            }

            let region = PathRegion::of(sources(snapshot));
            let disks = snapshot.manifest.volumes.iter().map(|path| PathBuf::from(paths::to_os_string(path)));
            let contains_source =
                |disk: &PathBuf| region.has_border_below(disk) || region.roots().any(|root| root == disk);
            for disk in disks.filter(|disk| disk.parent().is_some() && contains_source(disk)) {
                keep_strongest_reason(&mut intended, disk, GapCandidate::DiskOrStream);
            }
        }
        Self(intended)
    }
}

/// Whether a snapshot is one file in the root directory, as the backup of a stream is.
pub fn is_stream(snapshot: &Snapshot) -> bool {
    let stats = snapshot.manifest.stats;
    stats.directories == 0 && stats.files == 1
}

fn keep_strongest_reason(candidates: &mut BTreeMap<PathBuf, GapCandidate>, path: PathBuf, reason: GapCandidate) {
    let assigned = candidates.entry(path).or_insert(reason);
    *assigned = reason.max(*assigned);
}

/// The gaps of one snapshot.
#[derive(Default)]
pub struct SnapshotGaps {
    /// The gaps that have no entry.
    absent_paths: Vec<PathBuf>,
    /// The gaps that are stored as a directory without its files.
    pub hollow_directories: Vec<PathBuf>,
}

impl SnapshotGaps {
    /// Finds the gaps of a snapshot: the paths in its sources that it did not see, so that an older one must supply
    /// them. Only `uncovered` is searched, the part that no newer snapshot covers. It begins at the gaps of newer
    /// snapshots, and at the `named_folders`. One of those is a gap if it was deleted.
    #[env::boxed]
    pub async fn find(
        lookup: &mut PathLookup<'_>,
        uncovered: &PathRegion,
        named_folders: &[PathBuf],
        intended: &IntendedPaths,
    ) -> Result<Self, RepoError> {
        let snapshot = lookup.snapshot;
        let mut candidates = intended.0.clone();
        for root in uncovered.roots().filter(|root| named_folders.iter().all(|folder| folder != root)) {
            keep_strongest_reason(&mut candidates, root.into(), GapCandidate::WantedElsewhere);
        }
        for problem in omitting_problems(snapshot) {
            keep_strongest_reason(&mut candidates, problem.path.as_str().into(), GapCandidate::ReportedProblem);
        }
        for source in sources(snapshot) {
            keep_strongest_reason(&mut candidates, source, GapCandidate::Source);
        }
        let in_sources = PathRegion::of(sources(snapshot));
        candidates.retain(|path, _| in_sources.contains(path) && uncovered.overlaps(path));

        let mut gaps = Self::default();
        for folder in named_folders.iter().filter(|folder| uncovered.contains(folder)) {
            if matches!(lookup.find(folder).await?, PathState::Absent { .. } | PathState::BelowFile) {
                gaps.absent_paths.push(folder.clone());
            }
        }
        for (path, reason) in candidates {
            match lookup.find(&path).await? {
                PathState::Entry(entry) if is_hollow_directory(lookup, &entry, reason).await => {
                    gaps.hollow_directories.push(path)
                }
                // A path that only others want, and that the backup did not omit, had been deleted. That is no gap.
                PathState::Absent { is_omitted } if is_omitted || reason != GapCandidate::WantedElsewhere => {
                    gaps.add_absent(lookup, path).await?;
                }
                _ => {}
            }
        }
        Ok(gaps)
    }

    /// Records a path that has no entry as a gap, which an older snapshot may fill. A SQLite database and its journals
    /// are a gap together or not at all, because a journal of another time would corrupt the database.
    async fn add_absent(&mut self, lookup: &mut PathLookup<'_>, path: PathBuf) -> Result<(), RepoError> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let database_name = sqlite_names::ALL.iter().find_map(|suffix| name.strip_suffix(suffix));
        let database = database_name.map_or_else(|| path.clone(), |database_name| path.with_file_name(database_name));
        // The path is a journal whose database is stored, so no older snapshot may supply it.
        if lookup.find(&database).await?.is_file() {
            return Ok(());
        }
        for journal in journal_paths_of(&database) {
            // A stored `diary-journal` may be a document, but a WAL is useless without its database.
            let is_useless = !journal.to_string_lossy().ends_with(sqlite_names::ROLLBACK_JOURNAL);
            let state = lookup.find(&journal).await?;
            if matches!(state, PathState::Absent { .. }) || state.is_file() && is_useless {
                self.absent_paths.push(journal);
            }
        }
        self.absent_paths.push(path);
        Ok(())
    }

    /// The paths that a snapshot with these sources covers: its sources without its gaps. A source may lie inside a
    /// gap.
    pub fn subtract_from(&self, sources: impl Iterator<Item = PathBuf>) -> PathRegion {
        let gaps = self.absent_paths.iter().chain(&self.hollow_directories).map(|gap| (gap.clone(), false));
        let mut borders: BTreeMap<PathBuf, bool> = sources.map(|source| (source, true)).collect();
        borders.extend(gaps);
        PathRegion::of_borders(borders)
    }
}

/// Whether an entry is a directory whose files the backup did not see, such as the mount point of an unmounted disk. An
/// older snapshot may then supply them. `reason` says why the path is examined.
async fn is_hollow_directory(lookup: &PathLookup<'_>, entry: &Entry, reason: GapCandidate) -> bool {
    let EntryContent::Directory { content } = &entry.what else { return false };
    match (omitted_names_of(entry), reason) {
        (Some(Omissions::Unknown), _) if content.is_empty() => true,
        // A marker such as CACHEDIR.TAG is stored without the files beside it.
        (Some(Omissions::Unknown), GapCandidate::WantedElsewhere | GapCandidate::DiskOrStream) => {
            lookup.view.list_page(content.clone(), None, 1).await.is_ok_and(|page| !page.has_more)
        }
        (Some(Omissions::Names(_)), GapCandidate::WantedElsewhere | GapCandidate::DiskOrStream) => content.is_empty(),
        // The backup has listed this directory, so it is no gap as a whole.
        (Some(_), GapCandidate::ReportedProblem | GapCandidate::Source) | (None, GapCandidate::ReportedProblem) => {
            false
        }
        // If the snapshot records omissions and has none here, the directory was really empty.
        (None, GapCandidate::WantedElsewhere) => content.is_empty() && !lookup.records_omissions(),
        // An empty source or mount point may be a disk that was not mounted.
        (None, GapCandidate::DiskOrStream | GapCandidate::Source) => content.is_empty(),
    }
}
