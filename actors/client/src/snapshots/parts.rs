//! Finds the parts of a restored folder that its snapshot has left out and other jobs hold.
//!
//! The rules are those of `recover`, so a path that was deleted before the snapshot does not come back. Only the
//! current snapshots of the other jobs are read, and not the whole history.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use control::{
    policy::PolicyLayers,
    series::SeriesNote,
    snapshots::{SnapshotFilter, in_time_order, is_same_job},
};
use protocol::{
    ids::SnapshotId,
    job::JobName,
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
    time::UnixMillis,
};
use repo::{LastState, OverwritePolicy, PathRegion, RepoError, Snapshot, SnapshotView};

use super::job_of;
use crate::{RestoreRequest, SnapshotReader};

/// The series of one job whose manifests are read. A job of dated dumps has hundreds.
const SERIES_OF_JOB_MAX: usize = 8;

/// The folders to complete.
pub struct FolderPartSearch<'a> {
    /// All snapshots of the reader, oldest first.
    pub records: &'a [SnapshotRecord],
    /// The time after which snapshots are ignored.
    pub until: Option<UnixMillis>,
    /// The snapshot that is restored.
    pub selected: &'a SnapshotRecord,
    /// Absolute paths that it contains.
    pub folders: &'a [PathBuf],
    /// Whether only the paths in its sources count, because the user has chosen this snapshot and not just a folder.
    pub is_within_sources: bool,
}

/// The paths that another job supplies.
#[derive(Debug, Clone)]
pub struct FolderPart {
    /// The snapshot that has them.
    pub snapshot: SnapshotRecord,
    /// Its job, if the manifest names it.
    pub job: Option<JobName>,
    /// The paths. It is not empty.
    pub region: Arc<PathRegion>,
    /// Whether it is restored only on request, because its job waits for a disk or is no longer in the policy.
    pub is_on_request: bool,
}

/// The result of a [`FolderPartSearch`].
#[derive(Debug, Clone, Default)]
pub struct FolderParts {
    /// The parts. No two have the same path.
    pub found: Vec<FolderPart>,
    /// The reason why there may be more.
    pub error: Option<RepoError>,
    /// The searched folders, as the snapshots spell them.
    folders: Vec<PathBuf>,
    /// The paths that the selected snapshot must leave to the parts.
    left_to_parts: PathRegion,
}

impl FolderPartSearch<'_> {
    /// Runs the search. It reads the directories of the folders in which the sources of jobs overlap.
    #[env::boxed]
    pub async fn run(&self, reader: &mut dyn SnapshotReader) -> FolderParts {
        self.try_run(reader).await.unwrap_or_else(|error| FolderParts { error: Some(error), ..FolderParts::default() })
    }

    async fn try_run(&self, reader: &mut dyn SnapshotReader) -> Result<FolderParts, RepoError> {
        let candidates = self.candidates(reader);
        if candidates.iter().all(Vec::is_empty) {
            return Ok(FolderParts::default());
        }
        let selected = reader.show(self.selected).await?;
        let view = view_of(reader, self.selected).await?;
        let policy = reader.policy();

        let mut parts = FolderParts::default();
        for folder in self.folders {
            parts.folders.push(Box::pin(repo::stored_spelling(&view, &selected, folder)).await?);
        }
        let sources = PathRegion::of(repo::sources(&selected));
        let mut wanted = PathRegion::of(parts.folders.clone());
        if self.is_within_sources {
            wanted = wanted.intersection(&sources);
        }

        // The selected snapshot comes first, so the others supply only its gaps.
        let mut records = vec![self.selected];
        let mut snapshots = vec![selected];
        let mut current_ids = BTreeSet::new();
        for newest_first in candidates {
            let readable = read_manifests(reader, &newest_first, policy.as_ref(), &mut parts.error).await;
            current_ids.extend(current_snapshots(readable.iter().map(|(_, snapshot)| snapshot), policy.as_ref()));
            let mut seen_jobs = BTreeSet::new();
            for (record, snapshot) in readable {
                let is_newest_of_job = seen_jobs.insert(record.commit.series.job());
                let is_usable = (is_newest_of_job || current_ids.contains(&record.id)) && !repo::is_stream(&snapshot);
                let overlaps = repo::sources(&snapshot).any(|source| wanted.overlaps(&source));
                if is_usable && overlaps && !records.contains(&record) {
                    records.push(record);
                    snapshots.push(snapshot);
                }
            }
        }
        if snapshots.len() == 1 {
            return Ok(parts);
        }

        let mut state = LastState::new(&snapshots).within(&wanted).completing_from(current_ids);
        while let Some(index) = state.next_needed() {
            if reader.can_share_context(self.selected, records[index]) {
                state.add_snapshot(index, &view).await?;
            } else {
                state.add_snapshot(index, &view_of(reader, records[index]).await?).await?;
            }
        }
        parts.error = parts.error.or(state.take_damage().pop().map(|(_, error)| error));

        parts.left_to_parts = sources.intersection(&wanted);
        for layer in state.into_layers() {
            let snapshot = records[layer.snapshot_position].clone();
            let is_on_request = is_on_request(&snapshot, policy.as_ref());
            let is_selected = layer.snapshot_position == 0;
            if is_selected || is_on_request {
                parts.left_to_parts = parts.left_to_parts.minus(&layer.region);
            }
            if !is_selected {
                let job = job_of(&snapshots[layer.snapshot_position]);
                parts.found.push(FolderPart { snapshot, job, region: Arc::new(layer.region), is_on_request });
            }
        }
        Ok(parts)
    }

    /// The newest snapshots of the other jobs now, and at the time of the selected one, which may have a folder that
    /// was deleted since. If the selected one is from the past, only its own time counts.
    fn candidates(&self, reader: &dyn SnapshotReader) -> [Vec<&SnapshotRecord>; 2] {
        let is_shared = reader.has_clone();
        let by_time = SnapshotFilter { until: self.until, ..SnapshotFilter::default() };
        let mut own = in_time_order(self.records);
        own.retain(|record| {
            let is_usable = record.commit.complete && by_time.accepts_record(record);
            let is_own = || !is_shared || reader.is_own_snapshot(record);
            record.id == self.selected.id || (is_usable && is_own())
        });
        let Some(position) = own.iter().position(|record| record.id == self.selected.id) else {
            return Default::default();
        };

        let is_newest = own[position + 1..].iter().all(|later| later.commit.series != self.selected.commit.series);
        let now = if is_newest { &own[..] } else { &[] };
        [now, &own[..position]].map(|oldest_first| newest_of_series(oldest_first, self.selected))
    }
}

/// The newest snapshot of each series that is not of the job of `selected`, the newest first.
fn newest_of_series<'a>(oldest_first: &[&'a SnapshotRecord], selected: &SnapshotRecord) -> Vec<&'a SnapshotRecord> {
    let mut series_by_job = BTreeMap::<_, BTreeSet<_>>::new();
    let mut newest = Vec::new();
    for record in oldest_first.iter().rev().filter(|record| !is_same_job(record, selected)) {
        let seen = series_by_job.entry(record.commit.series.job()).or_default();
        if seen.len() < SERIES_OF_JOB_MAX && seen.insert(record.commit.series) {
            newest.push(*record);
        }
    }
    newest
}

/// Reads the manifests that can be read. A failure goes to `error`, unless its job would supply nothing anyway.
async fn read_manifests<'a>(
    reader: &mut dyn SnapshotReader,
    records: &[&'a SnapshotRecord],
    policy: Option<&PolicyLayers>,
    error: &mut Option<RepoError>,
) -> Vec<(&'a SnapshotRecord, Snapshot)> {
    let mut readable = Vec::new();
    for record in records {
        match reader.show(record).await {
            Ok(snapshot) => readable.push((*record, snapshot)),
            Err(_) if is_on_request(record, policy) => {}
            Err(cause) => *error = Some(cause),
        }
    }
    readable
}

async fn view_of(reader: &mut dyn SnapshotReader, record: &SnapshotRecord) -> Result<SnapshotView, RepoError> {
    Ok(SnapshotView::new(reader.context_to_read(record).await?, reader.segments(record).await?))
}

/// Whether the policy is known, and a snapshot's named job waits for a disk or is no longer in it.
fn is_on_request(snapshot: &SnapshotRecord, policy: Option<&PolicyLayers>) -> bool {
    let (Some(id), Some(policy)) = (snapshot.commit.series.job(), policy) else { return false };
    let job = policy.named_jobs().into_iter().find(|job| job.name.id() == Some(id));
    job.is_none_or(|job| job.values.wait_for.is_some())
}

/// The snapshots that show what a machine's jobs back up now, and so may supply what another job excludes.
///
/// For each job in the policy, that is its newest backup of the policy's sources, and the newest of each series of
/// named paths since. Anything older would mix old caches into a newer directory.
pub fn current_snapshots<'a>(
    newest_first: impl IntoIterator<Item = &'a Snapshot>,
    policy: Option<&PolicyLayers>,
) -> BTreeSet<SnapshotId> {
    let jobs: Option<BTreeSet<_>> = policy.map(|policy| policy.jobs().iter().map(|job| job.name.id()).collect());
    let mut finished_jobs = BTreeSet::new();
    let mut seen_series = BTreeSet::new();
    let mut current = BTreeSet::new();
    for snapshot in newest_first.into_iter().filter(|snapshot| !snapshot.is_foreign()) {
        let series = snapshot.commit.series;
        let is_in_policy = jobs.as_ref().is_none_or(|jobs| jobs.contains(&series.job()));
        if !is_in_policy || finished_jobs.contains(&series.job()) || !seen_series.insert(series) {
            continue;
        }
        current.insert(snapshot.id);
        let is_of_policy =
            SeriesNote::of(&snapshot.manifest).is_none_or(|note| note.is_of_policy && !note.has_own_exclusions);
        if is_of_policy {
            finished_jobs.insert(series.job());
        }
    }
    current
}

impl FolderParts {
    /// The parts that [`Self::split_request`] restores.
    pub fn supplied(&self) -> impl Iterator<Item = &FolderPart> {
        self.found.iter().filter(|part| !part.is_on_request)
    }

    /// Whether [`Self::split_request`] restores all that the jobs have of the folders.
    pub fn is_complete(&self) -> bool {
        self.error.is_none() && self.found.iter().all(|part| !part.is_on_request)
    }

    /// The searched folders that a part overlaps, relative to `start`. It is empty if one of them is `start` itself.
    pub fn folders_of(&self, part: &FolderPart, start: &Path) -> Vec<PathBuf> {
        let depth = start.components().count();
        let overlapped = self.folders.iter().filter(|folder| part.region.overlaps(folder));
        let below: Vec<PathBuf> = overlapped.map(|folder| folder.components().skip(depth).collect()).collect();
        if below.contains(&PathBuf::new()) { Vec::new() } else { below }
    }

    /// Divides the restore of the selected snapshot into one for each snapshot. The selected one comes first, so that
    /// the directories get its attributes.
    pub fn split_request(&self, mut first: RestoreRequest) -> Vec<RestoreRequest> {
        let start = first.path.clone().unwrap_or_else(|| "/".into());
        let mut requests = Vec::new();
        for part in self.supplied() {
            let mut request = RestoreRequest { snapshot: part.snapshot.clone(), ..first.clone() };
            request.options.selection.paths = self.folders_of(part, &start);
            request.options.selection.region = Some(part.region.clone());
            // Another job's live files may be newer than its snapshot, and nobody has chosen that one.
            request.options.overwrite = OverwritePolicy::Never;
            requests.push(request);
        }
        if !requests.is_empty() {
            first.options.selection.region = Some(Arc::new(PathRegion::of(["/".into()]).minus(&self.left_to_parts)));
        }
        requests.insert(0, first);
        requests
    }
}

#[cfg(test)]
#[path = "parts_tests.rs"]
mod tests;
