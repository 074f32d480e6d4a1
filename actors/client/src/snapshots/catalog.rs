//! The catalog of a client's snapshots, through which every command and page reads them.
//!
//! Snapshots with the same keys and repository share one [`SnapshotView`], and so its caches. A view renews its read tickets
//! by itself, but its list of index segments goes out of date as backups add segments and prunes replace them. The
//! catalog therefore replaces a view when it is old, and when the listing gains a snapshot.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::{Deref, DerefMut},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use control::snapshots::{Moment, SnapshotAddress, SnapshotCaution, SnapshotFilter};
use env::Clock;
use protocol::{
    failure::Failure,
    ids::{RepositoryId, SnapshotId},
    names::ObjectKey,
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::{CancellationToken, DamagedObjects, RepoError, RepoErrorKind, RestoreOutcome, RunProgress, SnapshotView};
use tokio::sync::MappedMutexGuard;

use super::{
    FolderState, ListedSnapshot, MachineTree, SelectError, SelectedSnapshot, SelectionScope, SnapshotOverview,
    examined_snapshots, folder::FolderSearch, list, overview::overview, select, select_state,
};
use crate::{DownloadLimit, RestoreRequest, SnapshotReader, read::PreparedRestore};

/// The age at which a view is replaced. An older view still finds data that a prune has moved, but only after failed
/// requests. A new view costs two calls to an orchestrator, and reloads index pages from the local cache.
const VIEW_AGE_MAX: Duration = Duration::from_secs(600);
/// The trees that are kept. A comparison needs two, and a user goes back and forth between a few moments.
const TREES_KEPT_MAX: usize = 4;

/// The snapshots of a catalog at one moment, oldest first.
pub type SnapshotListing = Arc<[ListedSnapshot]>;

/// A client's snapshots, and the views that read them. All methods can be called concurrently.
pub struct SnapshotCatalog {
    /// `None` after [`SnapshotCatalog::close`]. A view reads trees and files without this lock.
    reader: tokio::sync::Mutex<Option<BoxedReader>>,
    filter: SnapshotFilter,
    /// The same filter with the moment that a person has chosen since.
    answered_filter: OnceLock<SnapshotFilter>,
    clock: Arc<dyn Clock>,
    state: Mutex<CatalogState>,
}

/// A catalog's reader. The compiler cannot prove a future `Send` that holds a mapped guard of a `Box<dyn Reader>`,
/// because of the trait object's lifetime, so this type hides it.
pub struct BoxedReader(Box<dyn SnapshotReader>);

impl Deref for BoxedReader {
    type Target = dyn SnapshotReader;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl DerefMut for BoxedReader {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut *self.0
    }
}

#[derive(Default)]
struct CatalogState {
    /// All snapshots, whatever the filter. They are fetched when they are first needed, and at each refresh.
    records: Option<Arc<[SnapshotRecord]>>,
    listing: SnapshotListing,
    /// One for each set of keys and repository that the client has used.
    groups: Vec<ViewGroup>,
    /// The position in `groups` of each listed snapshot whose view was requested.
    group_of: BTreeMap<SnapshotId, usize>,
    /// The damage that replaced views found.
    damaged: BTreeMap<RepositoryId, BTreeSet<ObjectKey>>,
    download_limit: Option<DownloadLimit>,
    /// The recent results of [`SnapshotCatalog::machine_after`] for the current records.
    trees: VecDeque<(SnapshotId, Arc<MachineTree>)>,
}

/// The snapshots that read alike.
struct ViewGroup {
    representative: SnapshotRecord,
    view: Arc<SnapshotView>,
    damaged: Arc<DamagedObjects>,
    /// By the monotonic clock.
    expires_at: Duration,
    /// Whether the view is older than one of the listed snapshots, and so may lack its segments.
    is_behind: bool,
}

impl CatalogState {
    fn current_view(&self, snapshot: &SnapshotId, now: Duration) -> Option<Arc<SnapshotView>> {
        let group = self.groups.get(*self.group_of.get(snapshot)?)?;
        (now < group.expires_at && !group.is_behind).then(|| group.view.clone())
    }

    /// Keeps the damage that a group's view has found, so that `close` can report it.
    fn keep_damage_of(&mut self, group: &ViewGroup) {
        self.damaged.entry(group.representative.repository).or_default().extend(group.damaged.found_by_this_run());
    }
}

impl SnapshotCatalog {
    /// A catalog of the snapshots that match `filter`. It is empty until the first [`SnapshotCatalog::refresh`].
    pub fn new(reader: Box<dyn SnapshotReader>, filter: SnapshotFilter, clock: Arc<dyn Clock>) -> Self {
        let reader = tokio::sync::Mutex::new(Some(BoxedReader(reader)));
        Self { reader, filter, answered_filter: OnceLock::new(), clock, state: Mutex::default() }
    }

    /// Lists the snapshots again. If that fails, the previous listing stays in use.
    ///
    /// A reader that works directly on a storage shows only the snapshots that existed when it was opened.
    #[env::boxed]
    pub async fn refresh(&self) -> Result<SnapshotListing, RepoError> {
        let mut reader = self.lock_reader().await?;
        let records = examined_snapshots(&mut **reader).await?;
        let uncommitted = reader.uncommitted();
        let listing: SnapshotListing = list(&mut **reader, &records, &uncommitted, self.filter()).await?.into();
        let ids = |listing: &SnapshotListing| listing.iter().map(|entry| entry.record.id).collect::<BTreeSet<_>>();
        let listed = ids(&listing);
        let mut state = self.state();
        if !listed.is_subset(&ids(&state.listing)) {
            for group in &mut state.groups {
                group.is_behind = true;
            }
        }
        state.group_of.retain(|id, _| listed.contains(id));
        if state.records.as_deref() != Some(&records) {
            state.trees.clear();
        }
        state.records = Some(records.into());
        state.listing = listing.clone();
        Ok(listing)
    }

    /// The snapshots as of the last refresh, oldest first. This includes partial snapshots and those of clones.
    pub fn snapshots(&self) -> SnapshotListing {
        self.state().listing.clone()
    }

    /// The listed snapshot with this id.
    pub fn get(&self, id: &SnapshotId) -> Option<ListedSnapshot> {
        self.snapshots().iter().find(|entry| entry.record.id == *id).cloned()
    }

    /// The conditions on the listed snapshots and on `latest`.
    pub fn filter(&self) -> &SnapshotFilter {
        self.answered_filter.get().unwrap_or(&self.filter)
    }

    /// Adds a moment to the filter. Only the first call counts.
    pub fn choose_moment(&self, moment: Moment) {
        self.answered_filter.get_or_init(|| SnapshotFilter { chosen_moment: Some(moment), ..self.filter.clone() });
    }

    /// The records of all snapshots, oldest first, whether they match the filter or not. No manifest is read.
    #[env::boxed]
    pub async fn records(&self) -> Result<Arc<[SnapshotRecord]>, RepoError> {
        let mut reader = self.lock_reader().await?;
        self.records_from(&mut **reader).await
    }

    async fn records_from(&self, reader: &mut dyn SnapshotReader) -> Result<Arc<[SnapshotRecord]>, RepoError> {
        let cached = self.state().records.clone();
        if let Some(records) = cached {
            return Ok(records);
        }
        let records = examined_snapshots(reader).await?;
        Ok(self.state().records.insert(records.into()).clone())
    }

    /// Selects the snapshot that an address names, as [`select()`] does.
    #[env::boxed]
    pub async fn select(&self, address: &SnapshotAddress, paths: &[PathBuf]) -> Result<SelectedSnapshot, SelectError> {
        let mut reader = self.lock_reader().await.map_err(SelectError::Access)?;
        let records = self.records_from(&mut **reader).await.map_err(SelectError::Access)?;
        let listing = self.snapshots();
        select(&mut **reader, &self.scope(&records, &listing), address, paths).await
    }

    /// Selects the state that an address means, as [`select_state`] does.
    #[env::boxed]
    pub async fn select_state(
        &self,
        address: &SnapshotAddress,
        paths: &[PathBuf],
    ) -> Result<(SelectedSnapshot, FolderState), SelectError> {
        let mut reader = self.lock_reader().await.map_err(SelectError::Access)?;
        let records = self.records_from(&mut **reader).await.map_err(SelectError::Access)?;
        let listing = self.snapshots();
        select_state(&mut **reader, &self.scope(&records, &listing), address, paths).await
    }

    /// The whole machine at the moment that ends with a snapshot. One that `latest` cannot mean stands alone.
    #[env::boxed]
    pub async fn machine_after(&self, last: &ListedSnapshot) -> Result<Arc<MachineTree>, RepoError> {
        let selected = &last.record;
        let kept = self.state().trees.iter().find(|(id, _)| *id == selected.id).map(|(_, tree)| tree.clone());
        if let Some(tree) = kept {
            return Ok(tree);
        }
        let alone = MachineTree::of_snapshot(selected.clone(), last.contents.clone()?);
        if !last.can_be_latest() {
            return Ok(Arc::new(alone));
        }

        let records = self.records().await?;
        let scope = &SelectionScope::of(&records);
        let moment = Moment::ending_with(&records, selected);
        let search = FolderSearch { scope, selected, folder: Path::new("/"), moment, is_bare: false };
        let mut cautions = Vec::new();
        let state = search.run(&mut **self.lock_reader().await?, &mut cautions).await;
        // Losses depend on the path that is read, and a job that began later is no news to somebody who chooses a day.
        cautions.retain(SnapshotCaution::is_incomplete);
        let is_settled = cautions.is_empty();
        let mut tree = MachineTree::merge(self, state).await?;
        tree.cautions.extend(cautions);

        let tree = Arc::new(tree);
        if is_settled {
            let trees = &mut self.state().trees;
            trees.push_front((selected.id, tree.clone()));
            trees.truncate(TREES_KEPT_MAX);
        }
        Ok(tree)
    }

    /// Finds `latest`, and the cautions of the newest snapshots. Only the losses count that can affect `focus`.
    #[env::boxed]
    pub async fn overview(&self, focus: Option<&Path>) -> Result<SnapshotOverview, RepoError> {
        let mut reader = self.lock_reader().await?;
        let records = self.records_from(&mut **reader).await?;
        let listing = self.snapshots();
        let scope = self.scope(&records, &listing);
        Ok(Box::pin(overview(&mut **reader, &scope, focus)).await)
    }

    fn scope<'a>(&self, records: &'a [SnapshotRecord], listing: &'a [ListedSnapshot]) -> SelectionScope<'a> {
        SelectionScope::of(records).with_filter(self.filter().clone()).with_listing(listing)
    }

    /// The view that reads a snapshot.
    ///
    /// This is usually a lookup in memory. Call it for each operation instead of keeping the result for hours.
    #[env::boxed]
    pub async fn view(&self, snapshot: &SnapshotRecord) -> Result<Arc<SnapshotView>, RepoError> {
        let current = self.state().current_view(&snapshot.id, self.clock.monotonic());
        match current {
            Some(view) => Ok(view),
            None => Box::pin(self.renew_view(snapshot)).await,
        }
    }

    /// Limits the downloads of each view that is opened from now on.
    pub fn limit_downloads(&self, limit: Option<DownloadLimit>) {
        self.state().download_limit = limit;
    }

    /// Finds the group of snapshots that read like this one, and opens a view for it unless it has a current one.
    async fn renew_view(&self, snapshot: &SnapshotRecord) -> Result<Arc<SnapshotView>, RepoError> {
        let mut reader = self.lock_reader().await?;
        let position = {
            let mut state = self.state();
            let position =
                state.groups.iter().position(|group| reader.can_share_context(&group.representative, snapshot));
            state.group_of.extend(position.map(|position| (snapshot.id, position)));
            if let Some(view) = state.current_view(&snapshot.id, self.clock.monotonic()) {
                return Ok(view);
            }
            position
        };
        let opened = self.open_group(&mut **reader, snapshot).await;
        let mut state = self.state();
        match (opened, position) {
            (Ok(group), None) => {
                let view = group.view.clone();
                let position = state.groups.len();
                state.groups.push(group);
                state.group_of.insert(snapshot.id, position);
                Ok(view)
            }
            (Ok(group), Some(position)) => {
                let view = group.view.clone();
                let replaced = std::mem::replace(&mut state.groups[position], group);
                state.keep_damage_of(&replaced);
                Ok(view)
            }
            // While the orchestrators are unreachable, the old view can still read from its caches and tickets.
            (Err(error), Some(position)) if error.kind == RepoErrorKind::Retry && !state.groups[position].is_behind => {
                tracing::warn!(
                    error = error.full_message(),
                    "cannot update the index; continuing with the previous one"
                );
                state.groups[position].expires_at = self.clock.monotonic() + VIEW_AGE_MAX;
                Ok(state.groups[position].view.clone())
            }
            (Err(error), _) => Err(error),
        }
    }

    async fn open_group(
        &self,
        reader: &mut dyn SnapshotReader,
        snapshot: &SnapshotRecord,
    ) -> Result<ViewGroup, RepoError> {
        let mut context = reader.context_to_read(snapshot).await?;
        let download_limit = self.state().download_limit;
        if let Some(limit) = download_limit {
            limit.apply(&mut context, reader.policy());
        }
        let segments = reader.segments(snapshot).await?;
        let damaged = context.damaged_objects.clone();
        for key in reader.known_damage(snapshot.repository) {
            damaged.add_from_earlier_run(key);
        }
        Ok(ViewGroup {
            representative: snapshot.clone(),
            view: Arc::new(SnapshotView::new(context, segments)),
            damaged,
            expires_at: self.clock.monotonic() + VIEW_AGE_MAX,
            is_behind: false,
        })
    }

    /// Restores as [`SnapshotReader::restore_all`] does, while the catalog stays usable.
    #[env::boxed]
    pub async fn restore(
        &self,
        requests: Vec<RestoreRequest>,
        progress: Arc<RunProgress>,
        cancel: CancellationToken,
    ) -> Result<RestoreOutcome, RepoError> {
        let mut outcome = RestoreOutcome::default();
        for request in requests {
            let repository = request.snapshot.repository;
            let prepared = {
                let mut reader = self.lock_reader().await?;
                PreparedRestore::new(&mut **reader, request, cancel.clone()).await?
            };
            let (result, damaged_keys) = Box::pin(prepared.run(progress.clone())).await;
            if let Ok(reader) = self.lock_reader().await {
                reader.report_damaged_objects(repository, &damaged_keys, &cancel).await;
            }
            outcome.merge(result?);
        }
        Ok(outcome)
    }

    /// The reader. Selections, refreshes and new views wait until the guard is dropped.
    #[env::boxed]
    pub async fn lock_reader(&self) -> Result<MappedMutexGuard<'_, BoxedReader>, RepoError> {
        tokio::sync::MutexGuard::try_map(self.reader.lock().await, Option::as_mut).map_err(|_| RepoError::cancelled())
    }

    /// Reports the damage that the views found, so that the next backup stores that data again, and closes the reader.
    #[env::boxed]
    pub async fn close(&self) -> Result<(), Failure> {
        let Some(BoxedReader(reader)) = self.reader.lock().await.take() else { return Ok(()) };
        let mut state = std::mem::take(&mut *self.state());
        for group in std::mem::take(&mut state.groups) {
            state.keep_damage_of(&group);
        }
        for (repository, damaged_keys) in state.damaged {
            if !damaged_keys.is_empty() {
                reader
                    .report_damaged_objects(repository, &Vec::from_iter(damaged_keys), &CancellationToken::new())
                    .await;
            }
        }
        reader.close().await
    }

    fn state(&self) -> MutexGuard<'_, CatalogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
