//! Assembles a machine's last state from its snapshots, by assigning each path to one of them.
//!
//! A snapshot covers its sources, except for its gaps (see `gaps`). A path that it covers and lacks had been deleted.
//!
//! Invariant: each path has its state from the newest snapshot that covers it. Older snapshots add nothing there, so
//! neither a deleted file nor an old journal of a database comes back. Only the current snapshot of another job adds
//! the names that it has excluded (see `omitted`).

mod damage;
mod gaps;
mod lookup;
mod omitted;

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    format::{manifest::Problem, tree::What},
    ids::{SeriesId, SnapshotId},
    path::PathBuf,
};

pub use self::gaps::{is_stream, journals};
use self::{
    gaps::{Gaps, NamedPaths},
    lookup::{Found, Lookup},
    omitted::{PartialDirectory, Takeover},
};
use crate::{
    error::RepoError,
    paths,
    region::Region,
    view::{View, snapshot::Snapshot},
};

/// The part of the last state that one snapshot supplies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layer {
    /// The position of the snapshot in the list that [`LastState::new`] got.
    pub index: usize,
    /// The paths to restore from it. No other layer has them.
    pub region: Region,
}

/// The search for the last state. The caller passes each snapshot that `next_needed` names to `add_snapshot`.
pub struct LastState<'a> {
    snapshots: &'a [Snapshot],
    named: NamedPaths,
    /// The position of the next snapshot to consider.
    next: usize,
    /// For each series, its snapshot that was considered last.
    successors: BTreeMap<SeriesId, &'a Snapshot>,
    scopes: BTreeMap<SeriesId, Scope>,
    /// The paths that a snapshot has covered so far.
    covered: Region,
    /// The gaps that are stored as directories without their files. They stay in their layer unless an older snapshot
    /// fills them.
    hollow: BTreeSet<PathBuf>,
    /// Whether damaged directories are gaps too. To find them, all directories of a snapshot's part are read.
    avoids_damage: bool,
    /// The snapshots that may supply what another job has excluded.
    current: BTreeSet<SnapshotId>,
    /// The directories that such a snapshot may complete, each with the position of its layer.
    partial: Vec<(usize, PartialDirectory)>,
    /// The positions of the snapshots in which damage has hindered that.
    damaged: Vec<usize>,
    layers: Vec<Layer>,
}

impl<'a> LastState<'a> {
    /// Starts the search in a machine's complete snapshots, the newest first.
    pub fn new(snapshots: &'a [Snapshot]) -> Self {
        Self {
            snapshots,
            named: NamedPaths::of(snapshots),
            next: 0,
            successors: BTreeMap::new(),
            scopes: BTreeMap::new(),
            covered: Region::default(),
            hollow: BTreeSet::new(),
            avoids_damage: false,
            current: BTreeSet::new(),
            partial: Vec::new(),
            damaged: Vec::new(),
            layers: Vec::new(),
        }
    }

    /// Limits the search to these paths.
    pub fn within(self, wanted: &Region) -> Self {
        Self { covered: Region::of([PathBuf::from("/")]).minus(wanted), ..self }
    }

    /// Lets the `current` snapshots supply the names that another job has excluded.
    pub fn completing_from(self, current: BTreeSet<SnapshotId>) -> Self {
        Self { current, ..self }
    }

    /// Starts a search for only the paths that a damaged snapshot has `lost`, in the snapshots before it.
    pub fn filling(snapshots: &'a [Snapshot], lost: &Region) -> Self {
        Self { avoids_damage: true, ..Self::new(snapshots).within(lost) }
    }

    /// The position of the next snapshot that may supply something.
    pub fn next_needed(&mut self) -> Option<usize> {
        loop {
            let snapshot_position = self.next;
            let snapshot = self.snapshots.get(snapshot_position)?;
            self.next += 1;
            let successor = self.successors.insert(snapshot.commit.series, snapshot);
            let scope = self.scopes.entry(snapshot.commit.series).or_insert_with(|| Scope::of(snapshot));
            if let Some(successor) = successor {
                scope.add_missing_sources(snapshot, successor);
            }
            // Manifests do not show damage.
            let adds_nothing =
                !self.avoids_damage && successor.is_some_and(|successor| has_same_gaps(snapshot, successor));
            let may_fill_gaps = !adds_nothing && !self.uncovered_in(snapshot).is_empty();
            if may_fill_gaps || !self.completable_by(snapshot).is_empty() {
                return Some(snapshot_position);
            }
        }
    }

    /// Assigns to a snapshot the paths that it covers and no newer one does. After an error, nothing has changed.
    #[env::boxed]
    pub async fn add(&mut self, snapshot_position: usize, view: &View) -> Result<(), RepoError> {
        let snapshot = &self.snapshots[snapshot_position];
        let mut lookup = Lookup::new(view, snapshot);
        let uncovered = self.uncovered_in(snapshot);
        // The limits that `within` sets for the first snapshot are not the gaps of a newer one.
        let follows_gaps = snapshot_position > 0 || self.avoids_damage;
        let gaps = Gaps::find(&mut lookup, &uncovered, follows_gaps, &self.named).await?;
        let mut covered = gaps.subtract_from(sources(snapshot)).intersection(&uncovered);
        if self.avoids_damage {
            covered = covered.minus(&view.unreadable_paths(snapshot, &covered).await?);
        }
        let supplied = self.without_absent(&mut lookup, covered.clone()).await?;
        // A file that is restored by itself may be a database, which no older journal must join.
        let mut journal_paths = Vec::new();
        for root in supplied.roots() {
            if lookup.find(root).await?.is_file() {
                journal_paths.extend(journals(root));
            }
        }

        // A hollow directory belongs to the newest snapshot that has it, even if it lies inside another one.
        let mut new_hollow = gaps.hollow;
        new_hollow.retain(|path| uncovered.contains(path) && !self.hollow.contains(path));
        let earlier_hollow_borders = self.hollow.iter().map(|path| (path.clone(), false));
        let borders = new_hollow.iter().map(|path| (path.clone(), true)).chain(earlier_hollow_borders).collect();
        let hollow_region = Region::of_borders(borders).intersection(&uncovered).minus(&covered);
        let mut region = hollow_region.union(&supplied);

        // Supply the names that the layers of other jobs have excluded.
        let mut takeovers = BTreeMap::<usize, Takeover>::new();
        for (layer_position, directory) in self.completable_by(snapshot) {
            let takeover = takeovers.entry(*layer_position).or_default();
            directory.complete_from(&mut lookup, &self.layers[*layer_position].region, takeover).await?;
        }
        let mut displaced = Vec::new();
        let mut has_damage = false;
        for (layer_position, takeover) in takeovers {
            // The source of a third job may lie inside a supplied directory.
            region = region.union(&Region::of(takeover.supplied).intersection(&self.layers[layer_position].region));
            displaced.extend(takeover.displaced);
            has_damage |= takeover.has_damage;
        }
        let overlap = region.intersection(&self.sources_of_other_jobs(snapshot_position));
        let partial_directories = PartialDirectory::find_all(view, snapshot, &overlap).await?;

        // Newer layers hand over what this snapshot fills in their hollow and partial directories.
        if !self.hollow.is_empty() || !self.partial.is_empty() {
            let taken_over = region.union(&Region::of(displaced));
            for layer in &mut self.layers {
                layer.region = layer.region.minus(&taken_over);
            }
        }
        if has_damage {
            self.damaged.push(snapshot_position);
        }
        let layer_position = self.layers.len();
        self.partial.extend(partial_directories.into_iter().map(|directory| (layer_position, directory)));
        self.covered = self.covered.union(&covered).union(&Region::of(journal_paths));
        self.hollow.retain(|path| !supplied.contains(path));
        self.hollow.extend(new_hollow);
        self.layers.push(Layer { index: snapshot_position, region });
        Ok(())
    }

    /// The snapshots whose damaged directories may hide files that another job has excluded, by their positions.
    pub fn take_damage(&mut self) -> Vec<(usize, RepoError)> {
        let error = RepoError::corrupt("a directory that may have files which another job excludes is damaged");
        self.damaged.drain(..).map(|snapshot_position| (snapshot_position, error.clone())).collect()
    }

    /// The layers that supply something, the newest first.
    pub fn layers(mut self) -> Vec<Layer> {
        self.layers.retain(|layer| !layer.region.is_empty());
        self.layers
    }

    /// The partial directories of other jobs that lie in the sources of a current snapshot.
    fn completable_by(&self, snapshot: &Snapshot) -> Vec<&(usize, PartialDirectory)> {
        if !self.current.contains(&snapshot.id) {
            return Vec::new();
        }
        let in_sources = Region::of(sources(snapshot));
        let is_completable = |(layer_position, directory): &&(usize, PartialDirectory)| {
            let omitting_snapshot = &self.snapshots[self.layers[*layer_position].index];
            !is_same_job(omitting_snapshot, snapshot) && in_sources.contains(&directory.path)
        };
        self.partial.iter().filter(is_completable).collect()
    }

    /// The sources of the current snapshots that follow the one at `snapshot_position`, and belong to other jobs.
    fn sources_of_other_jobs(&self, snapshot_position: usize) -> Region {
        let later = self.snapshots[snapshot_position + 1..].iter().filter(|later| self.current.contains(&later.id));
        Region::of(later.filter(|later| !is_same_job(later, &self.snapshots[snapshot_position])).flat_map(sources))
    }

    /// The part of a snapshot's sources that its series is still meant to back up, and that no newer snapshot covers.
    fn uncovered_in(&self, snapshot: &Snapshot) -> Region {
        let Some(scope) = self.scopes.get(&snapshot.commit.series) else { return Region::default() };
        Region::of(sources(snapshot)).intersection(&scope.region).minus(&self.covered)
    }

    /// Removes the roots that the snapshot lacks, and the hollow directories that it does not have as directories.
    async fn without_absent(&self, lookup: &mut Lookup<'_>, region: Region) -> Result<Region, RepoError> {
        let hollow = self.hollow.iter().map(PathBuf::as_path).filter(|path| region.contains(path));
        let mut absent = Vec::new();
        for path in region.roots().chain(hollow) {
            let is_present = match lookup.find(path).await? {
                Found::Entry(entry) => matches!(entry.what, What::Directory { .. }) || !self.hollow.contains(path),
                // The restore reports the damage.
                Found::Damaged => true,
                Found::Absent { .. } | Found::BelowFile => false,
            };
            if !is_present {
                absent.push(path.to_path_buf());
            }
        }
        Ok(region.minus(&Region::of(absent)))
    }
}

/// The paths that a series is meant to back up. A former match of a wildcard is not among them, because it was deleted.
struct Scope {
    region: Region,
    /// The digests of the sources that the newest snapshot lacks, until the snapshot that last had them is found.
    missing: BTreeSet<u64>,
}

impl Scope {
    fn of(newest: &Snapshot) -> Self {
        let lost = losses(newest).map(|problem| PathBuf::from(&problem.path));
        let missing = newest.commit.coverage().emptied.into_iter().collect();
        Self { region: Region::of(sources(newest).chain(lost)), missing }
    }

    /// Adds the paths that went missing between two snapshots. A manifest does not list a policy's missing source.
    fn add_missing_sources(&mut self, older: &Snapshot, successor: &Snapshot) {
        let missing_before = older.commit.coverage().emptied;
        let missing_count = self.missing.len();
        self.missing.retain(|digest| missing_before.contains(digest));
        if self.missing.len() < missing_count {
            let dropped_sources = Region::of(sources(older)).minus(&Region::of(sources(successor)));
            self.region = self.region.union(&dropped_sources);
        }
    }
}

/// The absolute paths that a snapshot was made from.
pub fn sources(snapshot: &Snapshot) -> impl Iterator<Item = PathBuf> + Clone {
    snapshot.manifest.paths.iter().map(|path| PathBuf::from(paths::os(path)))
}

fn is_same_job(one: &Snapshot, other: &Snapshot) -> bool {
    one.commit.series.job() == other.commit.series.job()
}

/// The problems that may have left something out of a snapshot.
fn losses(snapshot: &Snapshot) -> impl Iterator<Item = &Problem> {
    snapshot.manifest.problems.iter().filter(|problem| !problem.is_torn())
}

/// Whether the manifests show that `older` has every gap of its successor in the series. That is the usual case, and
/// spares reading the trees of a whole history for a source that has always been empty or unreadable.
fn has_same_gaps(older: &Snapshot, successor: &Snapshot) -> bool {
    // An import is not compared with its predecessor, so it reports no source as emptied.
    let unlisted_problems = |snapshot: &Snapshot| {
        let manifest = &snapshot.manifest;
        manifest.stats.problems.saturating_sub(manifest.problems.len() as u64)
    };
    let older_losses: BTreeSet<_> = losses(older).map(|problem| (&problem.path, &problem.reason)).collect();
    !older.is_foreign()
        && !successor.is_foreign()
        && older.manifest.paths == successor.manifest.paths
        && older.manifest.excludes == successor.manifest.excludes
        && unlisted_problems(older) >= unlisted_problems(successor)
        && losses(successor).all(|problem| older_losses.contains(&(&problem.path, &problem.reason)))
}
