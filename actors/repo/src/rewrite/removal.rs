//! Finds and measures the entries that a rewrite removes from a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    codec::blob::Blob,
    format::{
        manifest::{BackupStats, PathProblem},
        tree::{Directory, Entry, EntryContent},
    },
    path::{Path, PathBuf},
};

use super::{locate::locate_paths, matching::PatternExpander, other_names::RemovedFiles};
use crate::{
    error::RepoError,
    paths,
    view::{
        SnapshotView,
        snapshot::Snapshot,
        walk::{SnapshotWalk, WalkEvent},
    },
};

/// The removed directories whose totals are remembered. Further ones are read for each snapshot.
const MEASURED_MAX: usize = 100_000;

/// The volume and inode of a file.
type VolumeInode = (u32, u64);

/// The entries that a rewrite removes from one snapshot.
#[derive(Debug, Clone, Default)]
pub struct SnapshotRemoval {
    /// The requested paths that the snapshot has.
    pub found: Vec<PathBuf>,
    /// The requested paths that an earlier rewrite has removed from it.
    pub removed_before: Vec<PathBuf>,
    /// The paths that the patterns match in it.
    pub matched: Vec<PathBuf>,
    /// The found and matched paths as the snapshot spells them, without those that lie below another.
    paths: BTreeSet<PathBuf>,
    totals: EntryTotals,
}

/// The totals of some entries.
#[derive(Debug, Clone, Default)]
struct EntryTotals {
    files: u64,
    directories: u64,
    others: u64,
    /// The length of the files that have one name.
    bytes: u64,
    hard_linked: BTreeMap<VolumeInode, HardLinkedFile>,
}

/// A file with several names.
#[derive(Debug, Clone, Copy)]
struct HardLinkedFile {
    len: u64,
    links: u64,
    /// Its names among the entries.
    names_seen: u64,
}

impl EntryTotals {
    fn add_entry(&mut self, entry: &Entry) {
        let attributes = &entry.attributes;
        match entry.what {
            EntryContent::File { len, .. } if attributes.links > 1 => {
                self.files += 1;
                self.add_linked(
                    (attributes.volume, attributes.inode),
                    HardLinkedFile { len, links: attributes.links, names_seen: 1 },
                );
            }
            EntryContent::File { len, .. } => {
                self.files += 1;
                self.bytes = self.bytes.saturating_add(len);
            }
            EntryContent::Directory { .. } => self.directories += 1,
            _ => self.others += 1,
        }
    }

    fn add_linked(&mut self, inode: VolumeInode, file: HardLinkedFile) {
        self.hard_linked.entry(inode).or_insert(HardLinkedFile { names_seen: 0, ..file }).names_seen += file.names_seen;
    }

    fn add(&mut self, other: &Self) {
        self.files += other.files;
        self.directories += other.directories;
        self.others += other.others;
        self.bytes = self.bytes.saturating_add(other.bytes);
        for (inode, file) in &other.hard_linked {
            self.add_linked(*inode, *file);
        }
    }
}

impl SnapshotRemoval {
    /// Whether the snapshot has none of the paths.
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// The number of regular files.
    pub fn files(&self) -> u64 {
        self.totals.files
    }

    /// Their length, with hard links counted once.
    pub fn bytes(&self) -> u64 {
        self.totals.hard_linked.values().map(|file| file.len).fold(self.totals.bytes, u64::saturating_add)
    }

    /// Whether every source of the snapshot is removed.
    pub fn removes_all_sources(&self, snapshot: &Snapshot) -> bool {
        let sources = &snapshot.manifest.paths;
        !sources.is_empty() && sources.iter().all(|source| self.covers(Path::new(&paths::to_os_string(source))))
    }

    pub(super) fn covers(&self, path: &Path) -> bool {
        is_at_or_below(&self.paths, path)
    }

    /// Drops the problems of the removed entries. Their paths are text in which invalid UTF-8 was replaced.
    pub(super) fn drop_problems(&self, problems: &mut Vec<PathProblem>) {
        let as_text: BTreeSet<PathBuf> =
            self.paths.iter().map(|path| Path::new(&*path.to_string_lossy()).to_path_buf()).collect();
        problems.retain(|problem| !is_at_or_below(&as_text, Path::new(&problem.path)));
    }

    /// The components of each path, in ascending order.
    pub(super) fn path_components(&self) -> Result<Vec<Vec<Blob>>, RepoError> {
        self.paths.iter().map(|path| paths::components(path)).collect()
    }

    /// Subtracts the removed entries from a snapshot's statistics. The bytes of a file with hard links are subtracted
    /// only if all its names are removed.
    pub(super) fn subtract_from(&self, stats: &mut BackupStats) {
        let totals = &self.totals;
        let fully_removed = totals.hard_linked.values().filter(|file| file.names_seen >= file.links);
        let bytes = fully_removed.map(|file| file.len).fold(totals.bytes, u64::saturating_add);
        stats.bytes_source = stats.bytes_source.saturating_sub(bytes);
        stats.files = stats.files.saturating_sub(totals.files);
        stats.files_unchanged = stats.files_unchanged.min(stats.files);
        stats.directories = stats.directories.saturating_sub(totals.directories);
        stats.others = stats.others.saturating_sub(totals.others);
    }
}

/// Whether a path is one of `paths`, or lies below one.
pub(super) fn is_at_or_below(paths: &BTreeSet<PathBuf>, path: &Path) -> bool {
    path.ancestors().any(|ancestor| paths.contains(ancestor))
}

/// The paths and patterns to remove, with the results that snapshots can share.
pub(super) struct RemovalFinder {
    typed_paths: Vec<PathBuf>,
    pub pattern_expander: PatternExpander,
    /// The last version of each removed directory, with the totals of its contents.
    measured_directories: BTreeMap<PathBuf, (Directory, EntryTotals)>,
    pub removed_files: RemovedFiles,
}

impl RemovalFinder {
    pub fn new(paths: &[PathBuf], patterns: &[String]) -> Result<Self, RepoError> {
        let matching = PatternExpander::new(patterns)?;
        Ok(Self {
            typed_paths: paths.to_vec(),
            pattern_expander: matching,
            measured_directories: BTreeMap::new(),
            removed_files: RemovedFiles::default(),
        })
    }

    /// Finds the paths and the matches of the patterns in a snapshot, and adds up the entries at and below them.
    pub async fn find_removal(
        &mut self,
        view: &SnapshotView,
        snapshot: &Snapshot,
    ) -> Result<SnapshotRemoval, RepoError> {
        let located = Box::pin(locate_paths(&view.trees, &snapshot.manifest.root, &self.typed_paths)).await?;
        let mut entries = Box::pin(self.pattern_expander.expand(&view.trees, snapshot)).await?;
        // In a snapshot that was never rewritten, an omitted name was left out by the backup itself.
        let is_replacement = snapshot.manifest.original.is_some();
        let mut removal = SnapshotRemoval {
            found: located.found,
            removed_before: if is_replacement { located.omitted } else { Vec::new() },
            matched: entries.keys().cloned().collect(),
            ..SnapshotRemoval::default()
        };
        entries.extend(located.entries);

        // A directory sorts before its contents, so a path inside a removed one is skipped and not counted twice.
        for (path, entry) in entries {
            if removal.covers(&path) {
                continue;
            }
            removal.totals.add_entry(&entry);
            self.removed_files.add_path(&path);
            self.removed_files.add_entry(&entry);
            if let EntryContent::Directory { content } = entry.what {
                let totals_below = self.total_below(view, &path, content).await?;
                removal.totals.add(&totals_below);
            }
            removal.paths.insert(path);
        }
        Ok(removal)
    }

    /// Adds up the entries below a removed directory, and records its files for the search for their other names. The
    /// last result for `path` is reused if the directory has not changed.
    async fn total_below(
        &mut self,
        view: &SnapshotView,
        path: &Path,
        directory: Directory,
    ) -> Result<EntryTotals, RepoError> {
        if let Some((last_version, totals)) = self.measured_directories.get(path)
            && *last_version == directory
        {
            return Ok(totals.clone());
        }

        let mut totals = EntryTotals::default();
        let mut walk = SnapshotWalk::new(path.to_path_buf(), directory.clone());
        while let Some(event) = walk.next(&view.trees).await? {
            match event {
                WalkEvent::Enter(_, entry) | WalkEvent::NonDirectory(_, entry) => {
                    totals.add_entry(&entry);
                    self.removed_files.add_entry(&entry);
                }
                WalkEvent::Damaged(_, error) => return Err(error),
                WalkEvent::Leave(_) | WalkEvent::Withheld(_) => {}
            }
        }
        if self.measured_directories.len() < MEASURED_MAX || self.measured_directories.contains_key(path) {
            self.measured_directories.insert(path.to_path_buf(), (directory, totals.clone()));
        }
        Ok(totals)
    }
}
