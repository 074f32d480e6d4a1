//! Finds the gaps of a snapshot: the paths in its sources about which it says nothing.
//!
//! A gap is a source that is missing or empty, a path that could not be read, or a disk that was not mounted. An
//! excluded path is a gap only if another series has it as a source. Otherwise an old copy of a cache or a journal
//! would be mixed into a newer directory. `omitted` handles the exclusions of jobs that overlap.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    format::{
        manifest::Omissions,
        tree::{Entry, What},
    },
    path::{Path, PathBuf},
};

use super::{
    lookup::{Found, Lookup, omissions},
    losses, sources,
};
use crate::{error::RepoError, paths, region::Region, sqlite_names, view::snapshot::Snapshot};

/// The paths that the journals of a database would have.
pub fn journals(database: &Path) -> [PathBuf; 3] {
    sqlite_names::ALL.map(|suffix| {
        let mut name = database.file_name().unwrap_or_default().to_os_string();
        name.push(suffix);
        database.with_file_name(name)
    })
}

/// The reason to examine a path. If there are several, the last one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    /// Another series has it as a source, or a newer snapshot has a gap there.
    Wanted,
    /// The backup reported a problem with it.
    Reported,
    /// It lies apart from its parent directory: a disk that holds a source, or the file of a stream.
    Apart,
    /// The snapshot has it as a source.
    Source,
}

/// The paths that some series backs up on purpose.
pub struct NamedPaths(BTreeMap<PathBuf, Role>);

impl NamedPaths {
    /// Collects them from the newest snapshot of each series.
    pub fn of(newest_first: &[Snapshot]) -> Self {
        let mut seen_series = BTreeSet::new();
        let mut intended = BTreeMap::new();
        for snapshot in newest_first.iter().filter(|snapshot| seen_series.insert(snapshot.commit.series)) {
            let reason = if is_stream(snapshot) { Role::Apart } else { Role::Wanted };
            for source in sources(snapshot) {
                assign(&mut intended, source, reason);
            }

            let region = Region::of(sources(snapshot));
            let disks = snapshot.manifest.volumes.iter().map(|path| PathBuf::from(paths::os(path)));
            let contains_source =
                |disk: &PathBuf| region.has_border_below(disk) || region.roots().any(|root| root == disk);
            for disk in disks.filter(|disk| disk.parent().is_some() && contains_source(disk)) {
                assign(&mut intended, disk, Role::Apart);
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

fn assign(candidates: &mut BTreeMap<PathBuf, Role>, path: PathBuf, reason: Role) {
    let assigned = candidates.entry(path).or_insert(reason);
    *assigned = reason.max(*assigned);
}

/// The gaps of one snapshot.
#[derive(Default)]
pub struct Gaps {
    /// The gaps that have no entry.
    absent: Vec<PathBuf>,
    /// The gaps that are stored as a directory without its files.
    pub hollow: Vec<PathBuf>,
}

impl Gaps {
    /// Finds the gaps that matter for `uncovered`, the part of the sources that no newer snapshot covers.
    /// `follows_gaps` says whether that part may begin at the gap of a newer snapshot.
    #[env::boxed]
    pub async fn find(
        lookup: &mut Lookup<'_>,
        uncovered: &Region,
        follows_gaps: bool,
        intended: &NamedPaths,
    ) -> Result<Self, RepoError> {
        let snapshot = lookup.snapshot;
        let mut candidates = intended.0.clone();
        if follows_gaps {
            for root in uncovered.roots() {
                assign(&mut candidates, root.into(), Role::Wanted);
            }
        }
        for problem in losses(snapshot) {
            assign(&mut candidates, problem.path.as_str().into(), Role::Reported);
        }
        for source in sources(snapshot) {
            assign(&mut candidates, source, Role::Source);
        }
        let in_sources = Region::of(sources(snapshot));
        candidates.retain(|path, _| in_sources.contains(path) && uncovered.overlaps(path));

        let mut gaps = Self::default();
        for (path, reason) in candidates {
            match lookup.find(&path).await? {
                Found::Entry(entry) if is_hollow(lookup, &entry, reason).await => gaps.hollow.push(path),
                // A path that only others want, and that the backup did not omit, had been deleted. That is no gap.
                Found::Absent { is_omitted } if is_omitted || reason != Role::Wanted => {
                    gaps.add_absent(lookup, path).await?;
                }
                _ => {}
            }
        }
        Ok(gaps)
    }

    /// Adds a path that has no entry. A database and its journals are a gap together or not at all.
    async fn add_absent(&mut self, lookup: &mut Lookup<'_>, path: PathBuf) -> Result<(), RepoError> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let database_name = sqlite_names::ALL.iter().find_map(|suffix| name.strip_suffix(suffix));
        let database = database_name.map_or_else(|| path.clone(), |database_name| path.with_file_name(database_name));
        if lookup.find(&database).await?.is_file() {
            return Ok(());
        }
        for journal in journals(&database) {
            // A stored `diary-journal` may be a document, but a WAL is useless without its database.
            let is_useless = !journal.to_string_lossy().ends_with(sqlite_names::ROLLBACK_JOURNAL);
            let state = lookup.find(&journal).await?;
            if matches!(state, Found::Absent { .. }) || state.is_file() && is_useless {
                self.absent.push(journal);
            }
        }
        self.absent.push(path);
        Ok(())
    }

    /// The paths that a snapshot with these sources covers. A source may lie inside a gap.
    pub fn subtract_from(&self, sources: impl Iterator<Item = PathBuf>) -> Region {
        let gaps = self.absent.iter().chain(&self.hollow).map(|gap| (gap.clone(), false));
        let mut borders: BTreeMap<PathBuf, bool> = sources.map(|source| (source, true)).collect();
        borders.extend(gaps);
        Region::of_borders(borders)
    }
}

/// Whether an entry is a directory whose files the backup did not see.
async fn is_hollow(lookup: &Lookup<'_>, entry: &Entry, reason: Role) -> bool {
    let What::Directory { content } = &entry.what else { return false };
    match (omissions(entry), reason) {
        (Some(Omissions::Unknown), _) if content.is_empty() => true,
        // A marker such as CACHEDIR.TAG is stored without the files beside it.
        (Some(Omissions::Unknown), Role::Wanted | Role::Apart) => {
            lookup.view.list(content.clone(), None, 1).await.is_ok_and(|page| !page.has_more)
        }
        (Some(Omissions::Names(_)), Role::Wanted | Role::Apart) => content.is_empty(),
        (Some(_), Role::Reported | Role::Source) | (None, Role::Reported) => false,
        (None, Role::Wanted) => content.is_empty() && !lookup.records_omissions(),
        (None, Role::Apart | Role::Source) => content.is_empty(),
    }
}
