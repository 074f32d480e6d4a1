//! Assembles a machine's last state from its snapshots, by assigning each path to one of them.
//!
//! A snapshot covers its sources, except for its gaps (see `gaps`). A path that it covers and lacks had been deleted.
//!
//! Invariant: each path has its state from the newest snapshot that covers it. Older snapshots add nothing there, so
//! neither a deleted file nor an old journal of a database comes back. Only the current snapshot of another job adds
//! the names that it has excluded (see `omitted`).

mod damage;
mod flaws;
mod gaps;
mod lookup;
mod omitted;

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    format::{manifest::PathProblem, tree::EntryContent},
    ids::{SeriesId, SnapshotId},
    path::PathBuf,
};

pub use self::gaps::{is_stream, journal_paths_of};
use self::{
    gaps::{IntendedPaths, SnapshotGaps},
    lookup::{PathLookup, PathState},
    omitted::{LayerTakeover, PartialDirectory},
};
use crate::{
    error::RepoError,
    paths,
    region::PathRegion,
    view::{SnapshotView, snapshot::Snapshot},
};

/// The part of the last state that one snapshot supplies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotLayer {
    /// The position of the snapshot in the list that [`LastState::new`] got.
    pub snapshot_position: usize,
    /// The paths to restore from it. No other layer has them.
    pub region: PathRegion,
}

/// The search for the last state. The caller passes each snapshot that `next_needed` names to `add_snapshot`.
pub struct LastState<'a> {
    snapshots: &'a [Snapshot],
    intended_paths: IntendedPaths,
    /// The folders that the user has asked for, unless the whole machine is meant.
    named_folders: Vec<PathBuf>,
    /// The position of the next snapshot to consider.
    next_position: usize,
    /// For each series, its snapshot that was considered last.
    successors: BTreeMap<SeriesId, &'a Snapshot>,
    scopes: BTreeMap<SeriesId, SeriesScope>,
    /// The paths that a snapshot has covered so far.
    covered: PathRegion,
    /// The gaps that are stored as directories without their files. They stay in their layer unless an older snapshot
    /// fills them.
    hollow_directories: BTreeSet<PathBuf>,
    /// Whether damaged directories are gaps too. To find them, all directories of a snapshot's part are read.
    treats_damage_as_gap: bool,
    /// The snapshots that may supply what another job has excluded.
    current_snapshots: BTreeSet<SnapshotId>,
    /// The directories that such a snapshot may complete, each with the position of its layer.
    partial_directories: Vec<(usize, PartialDirectory)>,
    /// The positions of the snapshots in which damage has hindered that.
    damaged_positions: Vec<usize>,
    layers: Vec<SnapshotLayer>,
}

impl<'a> LastState<'a> {
    /// Starts the search in a machine's complete snapshots, the newest first.
    pub fn new(snapshots: &'a [Snapshot]) -> Self {
        Self {
            snapshots,
            intended_paths: IntendedPaths::of(snapshots),
            named_folders: Vec::new(),
            next_position: 0,
            successors: BTreeMap::new(),
            scopes: BTreeMap::new(),
            covered: PathRegion::default(),
            hollow_directories: BTreeSet::new(),
            treats_damage_as_gap: false,
            current_snapshots: BTreeSet::new(),
            partial_directories: Vec::new(),
            damaged_positions: Vec::new(),
            layers: Vec::new(),
        }
    }

    /// Limits the search to these folders. One that was deleted has the state in which it was last seen.
    pub fn of_folders(self, folders: &[PathBuf]) -> Self {
        Self { named_folders: folders.to_vec(), ..self.within(&PathRegion::of(folders.to_vec())) }
    }

    fn within(self, wanted: &PathRegion) -> Self {
        Self { covered: PathRegion::of([PathBuf::from("/")]).minus(wanted), ..self }
    }

    /// Lets the `current` snapshots supply the names that another job has excluded.
    pub fn completing_from(self, current: BTreeSet<SnapshotId>) -> Self {
        Self { current_snapshots: current, ..self }
    }

    /// Starts a search for only the paths that a damaged snapshot has `lost`, in the snapshots before it.
    pub fn for_lost_paths(snapshots: &'a [Snapshot], lost: &PathRegion) -> Self {
        Self { treats_damage_as_gap: true, ..Self::new(snapshots).within(lost) }
    }

    /// Advances to the next older snapshot that may supply a path which the newer ones have not, and returns its
    /// position. It decides by the manifests alone, so that the trees of the skipped snapshots are never read.
    pub fn next_needed(&mut self) -> Option<usize> {
        loop {
            let snapshot_position = self.next_position;
            let snapshot = self.snapshots.get(snapshot_position)?;
            self.next_position += 1;
            let successor = self.successors.insert(snapshot.commit.series, snapshot);
            let scope = self.scopes.entry(snapshot.commit.series).or_insert_with(|| SeriesScope::of(snapshot));
            if let Some(successor) = successor {
                scope.add_missing_sources(snapshot, successor);
            }
            // A snapshot with the gaps of its successor cannot fill them. Manifests do not show gaps due to damage.
            let adds_nothing =
                !self.treats_damage_as_gap && successor.is_some_and(|successor| has_same_gaps(snapshot, successor));
            let may_fill_gaps = !adds_nothing && !self.uncovered_in(snapshot).is_empty();
            if may_fill_gaps || !self.completable_by(snapshot).is_empty() {
                return Some(snapshot_position);
            }
        }
    }

    /// Assigns to a snapshot the paths that it covers and no newer one does. After an error, nothing has changed.
    #[env::boxed]
    pub async fn add_snapshot(&mut self, snapshot_position: usize, view: &SnapshotView) -> Result<(), RepoError> {
        let snapshot = &self.snapshots[snapshot_position];
        let mut lookup = PathLookup::new(view, snapshot);
        let uncovered = self.uncovered_in(snapshot);
        let gaps = SnapshotGaps::find(&mut lookup, &uncovered, &self.named_folders, &self.intended_paths).await?;
        let mut covered = gaps.subtract_from(sources(snapshot)).intersection(&uncovered);
        if self.treats_damage_as_gap {
            covered = covered.minus(&view.unreadable_paths(snapshot, &covered).await?);
        }
        let supplied = self.without_absent_roots(&mut lookup, covered.clone()).await?;
        // A file that is restored by itself may be a database, which no older journal must join.
        let mut journal_paths = Vec::new();
        for root in supplied.roots() {
            if lookup.find(root).await?.is_file() {
                journal_paths.extend(journal_paths_of(root));
            }
        }

        // A hollow directory belongs to the newest snapshot that has it, even if it lies inside another one.
        let mut new_hollow = gaps.hollow_directories;
        new_hollow.retain(|path| uncovered.contains(path) && !self.hollow_directories.contains(path));
        let earlier_hollow_borders = self.hollow_directories.iter().map(|path| (path.clone(), false));
        let borders = new_hollow.iter().map(|path| (path.clone(), true)).chain(earlier_hollow_borders).collect();
        let hollow_region = PathRegion::of_borders(borders).intersection(&uncovered).minus(&covered);
        let mut region = hollow_region.union(&supplied);

        // Supply the names that the layers of other jobs have excluded.
        let mut takeovers = BTreeMap::<usize, LayerTakeover>::new();
        for (layer_position, directory) in self.completable_by(snapshot) {
            let takeover = takeovers.entry(*layer_position).or_default();
            directory.complete_from(&mut lookup, &self.layers[*layer_position].region, takeover).await?;
        }
        let mut displaced = Vec::new();
        let mut has_damage = false;
        for (layer_position, takeover) in takeovers {
            // The source of a third job may lie inside a supplied directory.
            region = region.union(&PathRegion::of(takeover.supplied).intersection(&self.layers[layer_position].region));
            displaced.extend(takeover.displaced_journals);
            has_damage |= takeover.has_damage;
        }
        let overlap = region.intersection(&self.sources_of_other_jobs(snapshot_position));
        let partial_directories = PartialDirectory::find_all(view, snapshot, &overlap).await?;

        // Newer layers hand over what this snapshot fills in their hollow and partial directories.
        if !self.hollow_directories.is_empty() || !self.partial_directories.is_empty() {
            let taken_over = region.union(&PathRegion::of(displaced));
            for layer in &mut self.layers {
                layer.region = layer.region.minus(&taken_over);
            }
        }
        if has_damage {
            self.damaged_positions.push(snapshot_position);
        }
        let layer_position = self.layers.len();
        self.partial_directories.extend(partial_directories.into_iter().map(|directory| (layer_position, directory)));
        self.covered = self.covered.union(&covered).union(&PathRegion::of(journal_paths));
        self.hollow_directories.retain(|path| !supplied.contains(path));
        self.hollow_directories.extend(new_hollow);
        self.layers.push(SnapshotLayer { snapshot_position, region });
        Ok(())
    }

    /// Whether older snapshots of a series than those considered so far may supply a path. A caller that has passed
    /// only the newest of each series needs no others unless this holds.
    pub fn lacks_part_of(&self, series: &SeriesId) -> bool {
        let uncovered = PathRegion::of([PathBuf::from("/")]).minus(&self.covered);
        // A missing source may be anywhere.
        let scope = self.scopes.get(series).filter(|scope| scope.missing_source_digests.is_empty());
        !scope.map_or_else(|| uncovered.clone(), |scope| scope.region.intersection(&uncovered)).is_empty()
    }

    /// The snapshots whose damaged directories may hide files that another job has excluded, by their positions.
    pub fn take_damage(&mut self) -> Vec<(usize, RepoError)> {
        let error = RepoError::corrupt("a directory that may have files which another job excludes is damaged");
        self.damaged_positions.drain(..).map(|snapshot_position| (snapshot_position, error.clone())).collect()
    }

    /// The layers that supply something, the newest first.
    pub fn into_layers(mut self) -> Vec<SnapshotLayer> {
        self.layers.retain(|layer| !layer.region.is_empty());
        self.layers
    }

    /// The partial directories of other jobs that lie in the sources of a current snapshot.
    fn completable_by(&self, snapshot: &Snapshot) -> Vec<&(usize, PartialDirectory)> {
        if !self.current_snapshots.contains(&snapshot.id) {
            return Vec::new();
        }
        let in_sources = PathRegion::of(sources(snapshot));
        let is_completable = |(layer_position, directory): &&(usize, PartialDirectory)| {
            let omitting_snapshot = &self.snapshots[self.layers[*layer_position].snapshot_position];
            !is_same_job(omitting_snapshot, snapshot) && in_sources.contains(&directory.path)
        };
        self.partial_directories.iter().filter(is_completable).collect()
    }

    /// The sources of the current snapshots that follow the one at `snapshot_position`, and belong to other jobs.
    fn sources_of_other_jobs(&self, snapshot_position: usize) -> PathRegion {
        let later =
            self.snapshots[snapshot_position + 1..].iter().filter(|later| self.current_snapshots.contains(&later.id));
        PathRegion::of(later.filter(|later| !is_same_job(later, &self.snapshots[snapshot_position])).flat_map(sources))
    }

    /// The part of a snapshot's sources that its series is still meant to back up, and that no newer snapshot covers.
    fn uncovered_in(&self, snapshot: &Snapshot) -> PathRegion {
        let Some(scope) = self.scopes.get(&snapshot.commit.series) else { return PathRegion::default() };
        PathRegion::of(sources(snapshot)).intersection(&scope.region).minus(&self.covered)
    }

    /// Reduces `region` to what the snapshot can restore, by removing the roots that it lacks. A hollow directory,
    /// which a newer snapshot has without its files, is removed too unless this one has a directory there.
    async fn without_absent_roots(
        &self,
        lookup: &mut PathLookup<'_>,
        region: PathRegion,
    ) -> Result<PathRegion, RepoError> {
        let hollow = self.hollow_directories.iter().map(PathBuf::as_path).filter(|path| region.contains(path));
        let mut absent = Vec::new();
        for path in region.roots().chain(hollow) {
            let is_present = match lookup.find(path).await? {
                PathState::Entry(entry) => {
                    matches!(entry.what, EntryContent::Directory { .. }) || !self.hollow_directories.contains(path)
                }
                // The restore reports the damage.
                PathState::Damaged => true,
                PathState::Absent { .. } | PathState::BelowFile => false,
            };
            if !is_present {
                absent.push(path.to_path_buf());
            }
        }
        Ok(region.minus(&PathRegion::of(absent)))
    }
}

/// The paths that a series is meant to back up. A former match of a wildcard is not among them, because it was deleted.
struct SeriesScope {
    region: PathRegion,
    /// The digests of the sources that the newest snapshot lacks, until the snapshot that last had them is found.
    missing_source_digests: BTreeSet<u64>,
}

impl SeriesScope {
    fn of(newest: &Snapshot) -> Self {
        let lost = omitting_problems(newest).map(|problem| PathBuf::from(&problem.path));
        let missing = newest.commit.coverage.emptied.clone().into_iter().collect();
        Self { region: PathRegion::of(sources(newest).chain(lost)), missing_source_digests: missing }
    }

    /// Adds the paths that went missing between two snapshots. A manifest does not list a policy's missing source.
    fn add_missing_sources(&mut self, older: &Snapshot, successor: &Snapshot) {
        // `emptied` has the digests of the sources that a backup found missing, unreadable or newly empty.
        let missing_before = older.commit.coverage.emptied.clone();
        let missing_count = self.missing_source_digests.len();
        self.missing_source_digests.retain(|digest| missing_before.contains(digest));
        // `older` still had a source that is missing now, so the paths that only it lists are still wanted.
        if self.missing_source_digests.len() < missing_count {
            let dropped_sources = PathRegion::of(sources(older)).minus(&PathRegion::of(sources(successor)));
            self.region = self.region.union(&dropped_sources);
        }
    }
}

/// The absolute paths that a snapshot was made from.
pub fn sources(snapshot: &Snapshot) -> impl Iterator<Item = PathBuf> + Clone {
    snapshot.manifest.paths.iter().map(|path| PathBuf::from(paths::to_os_string(path)))
}

fn is_same_job(one: &Snapshot, other: &Snapshot) -> bool {
    one.commit.series.job() == other.commit.series.job()
}

/// The problems that may have left something out of a snapshot.
fn omitting_problems(snapshot: &Snapshot) -> impl Iterator<Item = &PathProblem> {
    snapshot.manifest.problems.iter().filter(|problem| !problem.is_torn() && !problem.is_about_attributes())
}

/// Whether the manifests show that `older` has every gap of its successor in the series. That is the usual case, and
/// spares reading the trees of a whole history for a source that has always been empty or unreadable.
fn has_same_gaps(older: &Snapshot, successor: &Snapshot) -> bool {
    let older_losses: BTreeSet<_> = omitting_problems(older).map(|problem| (&problem.path, &problem.reason)).collect();
    // An import is not compared with its predecessor, so it reports no source as emptied.
    !older.is_foreign()
        && !successor.is_foreign()
        && older.manifest.paths == successor.manifest.paths
        && older.manifest.excludes == successor.manifest.excludes
        && older.unnamed_problem_count() >= successor.unnamed_problem_count()
        && omitting_problems(successor).all(|problem| older_losses.contains(&(&problem.path, &problem.reason)))
}
