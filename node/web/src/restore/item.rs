//! Finds the entry that an address means.
//!
//! The snapshot of an address names a moment: the whole machine as it was when that backup had been made.

use std::sync::Arc;

use actors_client::snapshots::{FolderState, ListedSnapshot, MachineTree, StateLayer};
use node_host::human;
use protocol::{
    format::tree::Entry,
    ids::SnapshotId,
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::{FileProblems, PathProblem, RepoError, RepoErrorKind, SnapshotView};

use super::{
    RestoreFrame, RestorePagesState,
    address::EntryAddress,
    display::{self, EntryRow},
    picks::TickedPaths,
};
use crate::error::PageError;

/// An entry of the machine at a moment, with the view that reads it.
pub(super) struct SnapshotItem {
    /// The snapshot that names the moment.
    pub(super) moment: SnapshotId,
    /// The newest snapshot that supplies the entry.
    pub(super) snapshot: SnapshotRecord,
    pub(super) tree: Arc<MachineTree>,
    /// The layers that have a part of the entry.
    pub(super) state: FolderState,
    pub(super) path: PathBuf,
    pub(super) entry: Entry,
    pub(super) view: Arc<SnapshotView>,
    /// The ticked entries below a folder, with their absolute paths. If there are none, all of the entry is meant.
    pub(super) picked: Vec<(PathBuf, Entry)>,
}

impl SnapshotItem {
    /// Describes the entry, or its ticked part.
    pub(super) fn row(&self) -> EntryRow {
        let row = EntryRow::new(&self.moment, &self.path, &self.entry);
        if self.picked.is_empty() {
            return row;
        }
        EntryRow { name: format!("{} of {}", human::counted(self.picked.len() as u64, "item"), row.name), ..row }
    }

    /// The paths of the ticked entries, relative to the folder.
    pub(super) fn picked_paths(&self) -> Vec<PathBuf> {
        self.picked.iter().filter_map(|(path, _)| path.strip_prefix(&self.path).ok()).map(Path::to_path_buf).collect()
    }

    /// The files of the entry, or of its ticked part, that are torn or could never be read.
    pub(super) async fn flaws(&self) -> Result<FileProblems, RepoError> {
        let is_picked = |flaw: &PathProblem, _| {
            self.picked.is_empty() || self.picked.iter().any(|(path, _)| Path::new(&flaw.path).starts_with(path))
        };
        self.view.flaws(&self.tree.snapshot, &self.path, &is_picked).await
    }
}

impl RestorePagesState {
    /// The entry that an address names.
    pub(super) async fn item(&self, address: &EntryAddress) -> Result<SnapshotItem, PageError> {
        self.item_with_picks(address, &TickedPaths::default()).await
    }

    /// The entry that an address names, with the entries that are ticked below it.
    #[env::boxed]
    pub(super) async fn item_with_picks(
        &self,
        address: &EntryAddress,
        picks: &TickedPaths,
    ) -> Result<SnapshotItem, PageError> {
        let path = address.path()?;
        let listed = self.snapshot(address).await?;
        // A link to a version of a file names the snapshot that has it.
        let tree = match self.stored_entry(&listed, &path).await {
            Ok(entry) if !display::is_folder(&entry) && entry.kept_from().is_none() => {
                Arc::new(MachineTree::of_snapshot(listed.record.clone(), listed.contents?))
            }
            // A merged tree is held in memory, and must not outlast the right to read its files.
            Err(error) if !matches!(error.kind, RepoErrorKind::NotFound | RepoErrorKind::Corrupt) => {
                return Err(error.into());
            }
            _ => self.catalog.machine_after(&listed).await?,
        };
        let view = tree.view(&self.catalog).await?;
        let entry = view.require_entry(&tree.snapshot, &path).await?;
        let mut picked = Vec::new();
        for relative in &picks.0 {
            let path = path.join(relative);
            let entry = view.require_entry(&tree.snapshot, &path).await?;
            picked.push((path, entry));
        }

        let wanted: Vec<&Path> =
            if picked.is_empty() { vec![&path] } else { picked.iter().map(|(path, _)| &**path).collect() };
        let state = self.layers_with(&tree.state, &wanted).await;
        let snapshot = state.newest().clone();
        Ok(SnapshotItem { moment: listed.record.id, snapshot, tree, state, path, entry, view, picked })
    }

    /// The frame of a page about an entry. It also names the entry's flaws.
    pub(super) async fn frame_of_item(&self, item: &SnapshotItem) -> Result<RestoreFrame, PageError> {
        let mut frame = self.frame_of(&item.tree, Some(&item.path)).await?;
        frame.notices.extend(display::flaw_notice(&item.flaws().await?));
        Ok(frame)
    }

    /// The machine at its newest moment, unless that cannot be read or comes after an alarm.
    pub(super) async fn current_machine(&self) -> Option<Arc<MachineTree>> {
        let listing = self.catalog.snapshots();
        let tree = self.catalog.machine_after(listing.iter().rfind(|listed| listed.can_be_latest())?).await.ok()?;
        (!tree.state.layers.iter().any(|layer| layer.record.is_after_loss())).then_some(tree)
    }

    /// Narrows a state to the layers that supply any of these paths.
    async fn layers_with(&self, state: &FolderState, paths: &[&Path]) -> FolderState {
        let mut layers = Vec::new();
        for layer in state.layers.iter().filter(|_| state.layers.len() > 1) {
            let Some(listed) = self.catalog.get(&layer.record.id) else { return state.clone() };
            for path in paths.iter().filter(|path| layer.region.overlaps(path)) {
                if !self.stored_entry(&listed, path).await.is_err_and(|error| error.kind == RepoErrorKind::NotFound) {
                    layers.push(layer.clone());
                    break;
                }
            }
        }
        if layers.is_empty() { state.clone() } else { FolderState { moment: state.moment, layers } }
    }

    async fn stored_entry(&self, listed: &ListedSnapshot, path: &Path) -> Result<Entry, RepoError> {
        let snapshot = listed.contents.as_ref().map_err(Clone::clone)?;
        self.catalog.view(&listed.record).await?.require_entry(snapshot, path).await
    }
}

/// The current moment if what `source` has at `path` is still a part of it, and else that of `source`. From there, the
/// user does not reach older files of other folders by going up.
pub(super) fn last_moment_with(current: Option<&MachineTree>, source: SnapshotId, path: &Path) -> SnapshotId {
    let supplies = |layer: &StateLayer| layer.record.id == source && layer.region.overlaps(path);
    current.filter(|tree| tree.state.layers.iter().any(supplies)).map_or(source, |tree| tree.state.newest().id)
}
