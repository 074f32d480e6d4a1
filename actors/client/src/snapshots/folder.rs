//! Finds the state of the folders that a restore, an archive or an order names, and divides the restore by its layers.
//!
//! The *selected* snapshot is the one that the address has resolved to. It fixes the moment, and a *part* is a layer of
//! any other snapshot.

use std::sync::Arc;

use control::snapshots::{Moment, SnapshotCaution, SnapshotFilter, is_same_job};
use protocol::{
    format::tree::EntryContent,
    job::JobName,
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::{OverwritePolicy, PathRegion, RepoError, RepoErrorKind, Snapshot};

use super::{
    SelectionScope, StateLayer, StateSearch, jobs_without_snapshot, losses, path_search::newest_with_paths,
    state::view_of,
};
use crate::{RestoreRequest, SnapshotReader};

/// The relation of the selected snapshot to the wanted state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FolderReach {
    /// It is `latest`, so the state is that of the filter's moment.
    Latest,
    /// The state is that of the moment for which it stands (see [`Moment::of_snapshot`]).
    ItsMoment,
    /// The user has chosen its version of every file. Other jobs add only what it has left out of its sources.
    Completed,
}

/// The folders whose state is wanted.
pub struct FolderSearch<'a> {
    /// All snapshots of the reader, oldest first.
    pub records: &'a [SnapshotRecord],
    /// Its times limit the snapshots. Its job, tags and sources have no effect.
    pub filter: &'a SnapshotFilter,
    /// The snapshot that the address has resolved to.
    pub selected: &'a SnapshotRecord,
    /// Absolute paths that it contains.
    pub folders: &'a [PathBuf],
    /// The relation of that snapshot to the state.
    pub reach: FolderReach,
}

/// The result of a [`FolderSearch`]. The default stands for the selected snapshot alone.
#[derive(Debug, Clone, Default)]
pub struct FolderState {
    /// The moment of the state.
    pub moment: Moment,
    /// The parts that are restored with the selected snapshot, the newest first.
    pub parts: Vec<StateLayer>,
    /// The parts that are restored only on request, because their job waits for a disk or is no longer in the policy.
    pub left_out: Vec<StateLayer>,
    /// The jobs that back up a part of the folders, and have no snapshot at that moment.
    pub absent_jobs: Vec<JobName>,
    /// The losses before the parts.
    pub cautions: Vec<SnapshotCaution>,
    /// The reason why there may be more parts.
    pub error: Option<RepoError>,
    /// The paths that the selected snapshot still supplies, if there are parts.
    pub selected_region: Option<Arc<PathRegion>>,
    /// The searched folders, as the snapshots spell them.
    folders: Vec<PathBuf>,
    /// Whether the parts keep existing files, because nobody has chosen their snapshots.
    keeps_existing: bool,
}

impl FolderSearch<'_> {
    /// Runs the search. It reads the directories of the folders in which the sources of jobs overlap.
    #[env::boxed]
    pub async fn run(&self, reader: &mut dyn SnapshotReader) -> FolderState {
        let own = self.own_snapshots(reader);
        let (moment, candidates) = self.candidates(&own);
        let has_other_series = own.iter().any(|other| other.commit.series != self.selected.commit.series);
        if !candidates.contains(self.selected) || candidates.len() == 1 && !has_other_series {
            return FolderState::default();
        }

        let mut state = FolderState { moment, ..FolderState::default() };
        state.keeps_existing = self.reach == FolderReach::Completed;
        if let Err(error) = Box::pin(self.find_parts(reader, &own, candidates, &mut state)).await {
            // The restore itself reports the selected snapshot's damage, and waits for its storage.
            state.error = has_other_series.then_some(error);
        }
        state
    }

    /// The moment of the state. It reads nothing.
    pub fn moment(&self, reader: &dyn SnapshotReader) -> Moment {
        self.candidates(&self.own_snapshots(reader)).0
    }

    /// The reach of a snapshot that a page shows. If no newer one has all of `folder`, it stands for the newest state.
    #[env::boxed]
    pub async fn reach_on_page(&self, reader: &mut dyn SnapshotReader, folder: &Path) -> FolderReach {
        let own = self.own_snapshots(reader);
        let (_, candidates) = FolderSearch { reach: FolderReach::ItsMoment, ..*self }.candidates(&own);
        let newest_first: Vec<_> = candidates.iter().collect();
        let is_latest = match newest_first.iter().position(|record| record.id == self.selected.id) {
            None => false,
            Some(_) if folder.parent().is_none() => self.selected.commit.series.job().is_none(),
            Some(position) => {
                let newest = newest_with_paths(reader, &newest_first, &[folder.into()]).await;
                newest.is_ok_and(|(newest, _)| newest == position)
            }
        };
        if is_latest { FolderReach::ItsMoment } else { FolderReach::Completed }
    }

    /// The complete snapshots of this machine, oldest first. A cloned machine must not get the files of its clone.
    fn own_snapshots(&self, reader: &dyn SnapshotReader) -> Vec<SnapshotRecord> {
        let own = SelectionScope::of(self.records).own_snapshots(reader);
        own.into_iter().filter(|record| record.commit.complete).cloned().collect()
    }

    /// The moment, and its snapshots in the order in which they win.
    fn candidates(&self, own: &[SnapshotRecord]) -> (Moment, Vec<SnapshotRecord>) {
        let by_time = SnapshotFilter { since: self.filter.since, ..SnapshotFilter::default() };
        let mut moment = self.filter.moment();
        let mut snapshots = moment.snapshots(own);
        snapshots.retain(|record| by_time.accepts_record(record));
        if self.reach != FolderReach::Latest {
            let of_selected = Moment::of_snapshot(&snapshots, self.selected);
            snapshots = of_selected.snapshots(snapshots);
            if of_selected != Moment::Now {
                moment = of_selected;
            }
        }

        let mut candidates: Vec<SnapshotRecord> = snapshots.into_iter().rev().cloned().collect();
        let Some(position) = candidates.iter().position(|record| record.id == self.selected.id) else {
            return (moment, Vec::new());
        };
        let from_selected = candidates.split_off(position);
        // The newer snapshots of its series lack the folders, or the user has passed over them.
        candidates.retain(|newer| newer.commit.series != self.selected.commit.series);
        candidates.extend(from_selected);
        if self.reach == FolderReach::Completed {
            candidates.retain(|other| !is_same_job(other, self.selected));
            candidates.insert(0, self.selected.clone());
        }
        (moment, candidates)
    }

    async fn find_parts(
        &self,
        reader: &mut dyn SnapshotReader,
        own: &[SnapshotRecord],
        mut candidates: Vec<SnapshotRecord>,
        state: &mut FolderState,
    ) -> Result<(), RepoError> {
        let selected = reader.show(self.selected).await?;
        state.folders = self.stored_folders(reader, &selected).await?;
        let sources = PathRegion::of(repo::sources(&selected));
        let mut wanted = PathRegion::of(state.folders.clone());
        if self.reach == FolderReach::Completed {
            wanted = wanted.intersection(&sources);
        }
        if wanted.is_empty() {
            return Ok(());
        }
        state.absent_jobs = jobs_without_snapshot(reader, own, &candidates, &wanted).await;

        // Older snapshots can then only fill gaps. That is no reason to wait for a former storage, which may be gone.
        let covers_all = wanted.minus(&sources).is_empty();
        let is_older = |record: &SnapshotRecord| record.taken_at() < self.selected.taken_at();
        candidates.retain(|record| !covers_all || !is_older(record) || record.repository == self.selected.repository);

        let roots: Vec<PathBuf> = wanted.roots().map(PathBuf::from).collect();
        // The advice for a hold promises the held job's files, also if that job waits for a disk.
        let held = candidates
            .iter()
            .filter(|record| state.moment == Moment::LastGood && record.is_before_loss() && !record.is_before_gap());
        let requested_jobs = held.chain([self.selected]).filter_map(|record| record.commit.series.job()).collect();
        let search = StateSearch { newest_first: &candidates, requested_jobs, folders: Some(&roots) };
        let found = search.run(reader).await?;
        for (record, error) in found.unreadable {
            let is_superseded = covers_all && is_older(&record) && is_same_job(&record, self.selected);
            if !is_superseded && found.job_choice.reason_to_leave_out(&record).is_none() {
                state.error = Some(error);
            }
        }
        state.left_out = found.left_out.into_iter().map(|(layer, _)| layer).collect();

        let mut left_to_parts = sources.intersection(&wanted);
        for layer in found.layers {
            if layer.record.id == self.selected.id {
                left_to_parts = left_to_parts.minus(&layer.region);
            } else {
                left_to_parts = left_to_parts.union(&layer.region);
                state.parts.push(layer);
            }
        }
        if !state.parts.is_empty() {
            state.selected_region = Some(Arc::new(PathRegion::of(["/".into()]).minus(&left_to_parts)));
        }
        state.cautions = self.losses_before(reader, &state.parts).await;
        Ok(())
    }

    /// The folders as the selected snapshot spells them. A single file needs no search.
    async fn stored_folders(
        &self,
        reader: &mut dyn SnapshotReader,
        selected: &Snapshot,
    ) -> Result<Vec<PathBuf>, RepoError> {
        let view = view_of(reader, self.selected).await?;
        let mut folders = Vec::new();
        for folder in self.folders {
            folders.push(Box::pin(repo::stored_spelling(&view, selected, folder)).await?);
        }
        if let [only] = &folders[..] {
            match view.require_entry(selected, only).await {
                Ok(entry) if matches!(entry.what, EntryContent::Directory { .. }) => {}
                Err(error) if error.kind == RepoErrorKind::Retry => return Err(error),
                // The restore reports a path that is absent or damaged.
                Ok(_) | Err(_) => folders.clear(),
            }
        }
        Ok(folders)
    }

    /// The losses that can affect the parts. An attack may have reached only the job of a part.
    async fn losses_before(&self, reader: &mut dyn SnapshotReader, parts: &[StateLayer]) -> Vec<SnapshotCaution> {
        let scope = SelectionScope::of(self.records);
        let focus = if let [only] = self.folders { Some(only.as_path()) } else { None };
        let mut cautions = Vec::new();
        // The cautions of the selected snapshot cover its series, except for an attack that it has got over.
        let is_checked = |part: &&StateLayer| {
            part.record.commit.series != self.selected.commit.series || part.record.is_after_loss()
        };
        for part in parts.iter().filter(is_checked) {
            cautions.extend(Box::pin(losses::find_cautions(reader, &scope, &part.record, focus)).await);
        }
        cautions
    }
}

impl FolderState {
    /// Whether [`Self::split_request`] restores all that the jobs have of the folders.
    pub fn is_complete(&self) -> bool {
        self.error.is_none() && self.left_out.is_empty()
    }

    /// Leaves the paths of the other series alone, and lists their parts as left out. The selected snapshot supplies
    /// its own version of everything else.
    pub fn leave_out_parts(&mut self, selected: &SnapshotRecord) {
        let of_other_series = self.parts.drain(..).filter(|part| part.record.commit.series != selected.commit.series);
        self.left_out.extend(of_other_series);
        let all = PathRegion::of(["/".into()]);
        let rest = self.left_out.iter().fold(all, |rest, part| rest.minus(&part.region));
        self.selected_region = (!self.left_out.is_empty()).then(|| Arc::new(rest));
    }

    /// Returns the snapshot of the only part if that has all of the folders, and makes it the selected one.
    pub fn take_only_part(&mut self) -> Option<SnapshotRecord> {
        if self.parts.len() != 1 || !self.is_selected_unused() {
            return None;
        }
        self.selected_region = None;
        self.parts.pop().map(|part| part.record)
    }

    fn is_selected_unused(&self) -> bool {
        let is_unused = |region: &Arc<PathRegion>| !self.folders.iter().any(|folder| region.overlaps(folder));
        !self.parts.is_empty() && self.selected_region.as_ref().is_some_and(is_unused)
    }

    /// The searched folders that a part overlaps, relative to `start`. It is empty if one of them is `start` itself.
    pub fn folders_of(&self, part: &StateLayer, start: &Path) -> Vec<PathBuf> {
        let depth = start.components().count();
        let overlapped = self.folders.iter().filter(|folder| part.region.overlaps(folder));
        let below: Vec<PathBuf> = overlapped.map(|folder| folder.components().skip(depth).collect()).collect();
        if below.contains(&PathBuf::new()) { Vec::new() } else { below }
    }

    /// Divides the restore of the selected snapshot into one for each snapshot.
    pub fn split_request(&self, mut whole: RestoreRequest) -> Vec<RestoreRequest> {
        let start = whole.path.clone().unwrap_or_else(|| "/".into());
        let mut requests = Vec::new();
        for part in &self.parts {
            let mut request = RestoreRequest { snapshot: part.record.clone(), ..whole.clone() };
            request.options.selection.paths = self.folders_of(part, &start);
            request.options.selection.region = Some(part.region.clone());
            // The job's own backup could not read that path, so the live file is its only newer version.
            let fills_gap = is_same_job(&part.record, &whole.snapshot) && part.record.at < whole.snapshot.at;
            if self.keeps_existing || fills_gap {
                request.options.overwrite = OverwritePolicy::Never;
            }
            requests.push(request);
        }
        whole.options.selection.region = self.selected_region.clone();
        if !self.is_selected_unused() {
            requests.insert(0, whole);
        }

        // Only an empty target gets the attributes of the start, and the list of accounts decides all later owners.
        let lacks = |request: &RestoreRequest, path: &Path| {
            request.options.selection.region.as_ref().is_some_and(|region| !region.contains(path))
        };
        let accounts = Path::new(repo::PASSWD_PATH);
        let is_in_other_part = self.parts.iter().any(|part| part.region.contains(accounts));
        let first = if is_in_other_part { accounts } else { start.as_path() };
        requests.sort_by_key(|request| lacks(request, first));
        // The target is empty only for the first.
        for request in
            requests.iter_mut().skip(1).filter(|request| request.options.overwrite == OverwritePolicy::Refuse)
        {
            request.options.overwrite = OverwritePolicy::Never;
        }
        requests
    }
}

#[cfg(test)]
#[path = "folder_tests.rs"]
mod tests;
