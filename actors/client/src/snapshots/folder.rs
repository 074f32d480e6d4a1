//! Resolves an address to the state of its folders, and divides a restore by the layers of that state.
//!
//! `latest` and a time mean all jobs together. An id, a job, a tag or a source means one snapshot. The *selected*
//! snapshot is the one that the address has resolved to by itself.

use std::sync::Arc;

use control::{
    series::SeriesNote,
    snapshots::{Moment, OlderForPath, SnapshotAddress, SnapshotCaution, SnapshotFilter, SnapshotRef, is_same_job},
};
use protocol::{
    format::tree::EntryContent,
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::{OverwritePolicy, PathRegion, RepoError, Snapshot};

use super::{
    SelectError, SelectedSnapshot, SelectionScope, StateLayer, StateSearch, jobs_without_snapshot, losses, select,
    state::view_of,
};
use crate::{RestoreRequest, SnapshotReader};

/// The snapshots that supply some folders.
#[derive(Debug, Clone)]
pub struct FolderState {
    /// The moment of the state.
    pub moment: Moment,
    /// There is at least one. That of the selected snapshot comes first, if it supplies anything.
    pub layers: Vec<StateLayer>,
}

/// Finds the state that an address means. `paths` are as in [`select()`]. The selection names the first layer.
#[env::boxed]
pub async fn select_state(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    address: &SnapshotAddress,
    paths: &[PathBuf],
) -> Result<(SelectedSnapshot, FolderState), SelectError> {
    if matches!(address.snapshot, SnapshotRef::IdPrefix(_)) || scope.filter.names_snapshots() {
        let selection = select(reader, scope, address, paths).await?;
        let state = FolderState::of_snapshot(selection.snapshot.clone());
        return Ok((selection, state));
    }

    let paths = if paths.is_empty() { address.path.as_slice() } else { paths };
    let named = PathRegion::of(paths.to_vec());
    let mut folders = named.roots();
    let first = folders.next().unwrap_or(Path::new("/"));
    let (mut selection, mut state) = select_folder(reader, scope, address, first, paths).await?;
    for folder in folders {
        let (further, further_state) = select_folder(reader, scope, address, folder, paths).await?;
        selection.cautions.extend(further.cautions);
        selection.is_outdated |= further.is_outdated;
        for layer in further_state.layers {
            let is_same =
                |known: &&mut StateLayer| (known.record.id, known.only_adds) == (layer.record.id, layer.only_adds);
            match state.layers.iter_mut().find(is_same) {
                Some(known) => known.region = Arc::new(known.region.union(&layer.region)),
                None => state.layers.push(layer),
            }
        }
    }
    Ok((selection, state))
}

async fn select_folder(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    address: &SnapshotAddress,
    folder: &Path,
    paths: &[PathBuf],
) -> Result<(SelectedSnapshot, FolderState), SelectError> {
    let inside: Vec<PathBuf> = paths.iter().filter(|path| path.starts_with(folder)).cloned().collect();
    let mut selection = select(reader, scope, address, &inside).await?;
    let selected = selection.snapshot.clone();
    let mut moment = scope.filter.moment();
    let mut is_bare = address.path.is_none() && folder.parent().is_none() && moment != Moment::LastGood;
    // A backup by hand, or an import, stands alone until the machine makes another backup.
    if is_bare
        && scope.own_snapshots(reader).iter().any(|other| other.commit.series != selected.commit.series)
        && let Ok(shown) = reader.show(&selected).await
        && (shown.is_foreign() || SeriesNote::of(&shown.manifest).is_some_and(|note| !note.is_of_policy))
    {
        let newest = moment.newest_of_each_series(scope.own_snapshots(reader));
        if (moment == Moment::Now || shown.is_foreign())
            && newest.first().is_some_and(|newest| newest.commit.series == selected.commit.series)
        {
            return Ok((selection, FolderState::of_snapshot(selected)));
        }
        is_bare = false;
    }
    if address.snapshot != SnapshotRef::Latest {
        let of_selected = Moment::of_snapshot(&moment.snapshots(scope.own_snapshots(reader)), &selected);
        moment = if of_selected == Moment::Now { moment } else { of_selected };
    }
    let search = FolderSearch { scope, selected: &selected, folder, moment, is_bare };
    let state = search.run(reader, &mut selection.cautions).await;

    selection.snapshot = state.snapshot().clone();
    if selection.snapshot.id != selected.id && is_same_job(&selection.snapshot, &selected) {
        let (newer, at) = (selected.id, selection.snapshot.taken_at());
        let older = OlderForPath { path: folder.into(), newer, selected: selection.snapshot.id, at };
        selection.cautions.push(SnapshotCaution::FilledFromOlder(older));
    }
    Ok((selection, state))
}

/// The search for the state of one folder.
pub(super) struct FolderSearch<'a, 'scope> {
    pub scope: &'a SelectionScope<'scope>,
    /// A snapshot that has the folder.
    pub selected: &'a SnapshotRecord,
    pub folder: &'a Path,
    pub moment: Moment,
    /// Whether the user has named no path. Then `main` has no other series than that of the selected snapshot.
    pub is_bare: bool,
}

impl FolderSearch<'_, '_> {
    /// Runs the search, and adds its cautions. It reads the directories in which the sources of jobs overlap.
    #[env::boxed]
    pub async fn run(&self, reader: &mut dyn SnapshotReader, cautions: &mut Vec<SnapshotCaution>) -> FolderState {
        // A cloned machine must not get the files of its clone.
        let own = self.scope.own_snapshots(reader).into_iter().filter(|record| record.commit.complete);
        let is_meant = |record: &&SnapshotRecord| {
            !self.is_bare || record.commit.series.job().is_some() || self.is_of_selected_series(record)
        };
        let own: Vec<SnapshotRecord> = own.filter(is_meant).cloned().collect();

        let mut layers = Vec::new();
        if own.len() > 1 {
            match Box::pin(self.find_layers(reader, &own, cautions)).await {
                Ok(found) => layers = found,
                // The reader itself reports the selected snapshot's damage, and waits for its storage.
                Err(_) if own.iter().all(|record| self.is_of_selected_series(record)) => {}
                Err(error) => cautions.push(SnapshotCaution::PartUnreadable(error.full_message())),
            }
        }
        if layers.is_empty() {
            let spelled = async {
                let view = view_of(reader, self.selected).await?;
                repo::stored_spelling(&view, &view.open_snapshot(self.selected.commit.object).await?, self.folder).await
            };
            let may_differ =
                protocol::path::is_windows(self.folder) || !self.folder.as_os_str().as_encoded_bytes().is_ascii();
            let spelled = if may_differ { Box::pin(spelled).await.ok() } else { None };
            layers.push(StateLayer::of_folder(self.selected.clone(), spelled.as_deref().unwrap_or(self.folder)));
        }
        layers.sort_by_key(|layer| layer.record.id != self.selected.id);

        // A newer snapshot that has become a layer is not passed over.
        cautions.retain(|caution| match caution {
            SnapshotCaution::PathPartlyInNewer(older) => layers.iter().all(|layer| layer.record.id != older.newer),
            _ => true,
        });
        // The cautions of the selected snapshot cover its series, except for an attack that it has got over.
        let others = layers.iter().map(|layer| &layer.record).filter(|record| record.id != self.selected.id);
        for other in others.filter(|record| !self.is_of_selected_series(record) || record.is_after_loss()) {
            cautions.extend(Box::pin(losses::find_cautions(reader, self.scope, other, Some(self.folder))).await);
        }
        FolderState { moment: self.moment, layers }
    }

    fn is_of_selected_series(&self, record: &SnapshotRecord) -> bool {
        record.commit.series == self.selected.commit.series
    }

    /// The snapshots of the moment, in the order in which they win.
    fn candidates(&self, own: &[SnapshotRecord]) -> Vec<SnapshotRecord> {
        let by_time = SnapshotFilter { since: self.scope.filter.since, ..SnapshotFilter::default() };
        let mut has_passed_selected = false;
        let mut candidates = Vec::new();
        for record in self.moment.snapshots(own).into_iter().rev().filter(|record| by_time.accepts_record(record)) {
            has_passed_selected |= record.id == self.selected.id;
            // The newer snapshots of its series lack the folder, or the user has passed over them.
            if has_passed_selected || !self.is_of_selected_series(record) {
                candidates.push(record.clone());
            }
        }
        if has_passed_selected { candidates } else { Vec::new() }
    }

    /// Returns no layer if the selected snapshot is all there is to read.
    async fn find_layers(
        &self,
        reader: &mut dyn SnapshotReader,
        own: &[SnapshotRecord],
        cautions: &mut Vec<SnapshotCaution>,
    ) -> Result<Vec<StateLayer>, RepoError> {
        let mut candidates = self.candidates(own);
        let selected = reader.show(self.selected).await?;
        let folder = self.stored_folder(reader, self.selected, &selected).await?;
        let Some(folder) = folder.filter(|_| !candidates.is_empty()) else { return Ok(Vec::new()) };
        let wanted = PathRegion::of([folder.clone()]);
        let absent_jobs = jobs_without_snapshot(reader, own, &candidates, &wanted).await;
        cautions.extend(absent_jobs.into_iter().map(SnapshotCaution::JobAbsent));

        // A folder that was deleted has the state in which it was last seen, so later snapshots without it do not count.
        let is_newer = |record: &SnapshotRecord| record.taken_at() > self.selected.taken_at();
        for newest in self.moment.newest_of_each_series(own).into_iter().filter(|newest| is_newer(newest)) {
            if let Ok(shown) = reader.show(newest).await
                && let Ok(None) = self.stored_folder(reader, newest, &shown).await
            {
                candidates.retain(|record| record.commit.series != newest.commit.series || !is_newer(record));
            }
        }

        // Older snapshots can then only fill gaps. That is no reason to wait for a former storage, which may be gone.
        let covers_all = wanted.minus(&PathRegion::of(repo::sources(&selected))).is_empty();
        let is_older = |record: &SnapshotRecord| record.taken_at() < self.selected.taken_at();
        let only_fills =
            |record: &SnapshotRecord| is_older(record) && (covers_all || self.is_of_selected_series(record));
        candidates.retain(|record| !only_fills(record) || record.repository == self.selected.repository);

        let requested_jobs = candidates.iter().filter_map(|record| record.commit.series.job()).collect();
        let search = StateSearch { newest_first: &candidates, requested_jobs, folders: Some(&[folder]) };
        let found = search.run(reader).await?;
        let mut unreadable = found.unreadable.iter();
        let needed = unreadable.find(|(record, _)| !only_fills(record) || !is_same_job(record, self.selected));
        cautions.extend(needed.map(|(_, error)| SnapshotCaution::PartUnreadable(error.full_message())));
        let mut layers = found.layers;
        let is_current = |layer: &StateLayer| found.current_snapshots.contains(&layer.record.id);
        // A folder that no job backs up any more is what the user has asked for.
        if layers.iter().any(is_current) {
            layers.iter_mut().for_each(|layer| layer.only_adds = !is_current(layer));
        }
        Ok(layers)
    }

    /// The folder as a snapshot spells it, unless that has no directory there.
    async fn stored_folder(
        &self,
        reader: &mut dyn SnapshotReader,
        record: &SnapshotRecord,
        snapshot: &Snapshot,
    ) -> Result<Option<PathBuf>, RepoError> {
        if self.folder.parent().is_none() {
            return Ok(Some(self.folder.into()));
        }
        let view = view_of(reader, record).await?;
        let folder = Box::pin(repo::stored_spelling(&view, snapshot, self.folder)).await?;
        let entry = view.find_entry(snapshot, &folder).await?;
        Ok(entry.is_some_and(|entry| matches!(entry.what, EntryContent::Directory { .. })).then_some(folder))
    }
}

impl StateLayer {
    fn of_folder(record: SnapshotRecord, folder: &Path) -> Self {
        Self { record, region: Arc::new(PathRegion::of([folder.into()])), job: None, only_adds: false }
    }

    /// The paths that any of these layers supplies.
    pub fn supplied_by(layers: &[Self]) -> PathRegion {
        layers.iter().fold(PathRegion::default(), |all, layer| all.union(&layer.region))
    }
}

impl FolderState {
    /// The state that is all of one snapshot.
    pub fn of_snapshot(record: SnapshotRecord) -> Self {
        Self { moment: Moment::At(record.taken_at()), layers: vec![StateLayer::of_folder(record, Path::new("/"))] }
    }

    /// The snapshot of the first layer, by which results name the state.
    pub fn snapshot(&self) -> &SnapshotRecord {
        &self.layers[0].record
    }

    /// The snapshot that was taken last.
    pub fn newest(&self) -> &SnapshotRecord {
        self.layers.iter().map(|layer| &layer.record).max_by_key(|record| record.taken_at()).unwrap_or(self.snapshot())
    }

    /// Divides a restore into one for each layer.
    pub fn split_request(&self, whole: RestoreRequest) -> Vec<RestoreRequest> {
        if self.layers.len() == 1 {
            return vec![RestoreRequest { snapshot: self.snapshot().clone(), ..whole }];
        }
        let start = whole.path.clone().unwrap_or_else(|| "/".into());
        let supplied = Arc::new(StateLayer::supplied_by(&self.layers));
        let mut requests = Vec::new();
        for StateLayer { record, region, only_adds, .. } in &self.layers {
            let mut request = RestoreRequest { snapshot: record.clone(), ..whole.clone() };
            request.options.selection.supplied = supplied.clone();
            request.options.selection.region = Some(region.clone());
            if requests.is_empty() {
                // The first layer also has the directories above the sources, which no layer supplies.
                let taken = supplied.union(&PathRegion::of(region.roots().map(PathBuf::from)));
                let above = PathRegion::of(["/".into()]).minus(&taken);
                request.options.selection.region = Some(Arc::new(region.union(&above)));
            }
            if *only_adds {
                request.options.overwrite = OverwritePolicy::Never;
                request.options.is_followed_by_deletion = false;
            }
            requests.push(request);
        }

        // Only an empty target gets the attributes of the start, and the list of accounts decides all later owners.
        let accounts = Path::new(repo::PASSWD_PATH);
        let first = if accounts.starts_with(&start) && supplied.contains(accounts) { accounts } else { &start };
        requests.sort_by_key(|request| {
            request.options.selection.region.as_ref().is_some_and(|region| !region.contains(first))
        });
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
