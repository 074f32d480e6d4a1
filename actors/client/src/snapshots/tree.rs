//! The state of a machine as one tree, which listings, comparisons, archives and the mount read like a snapshot.

use std::sync::Arc;

use control::snapshots::SnapshotCaution;
use protocol::replicated::SnapshotRecord;
use repo::{MergedNodes, RepoError, Snapshot, SnapshotView};

use super::{FolderState, SnapshotCatalog};
use crate::read::is_stored_later;

/// The merged layers of a state.
pub struct MachineTree {
    /// The layers.
    pub state: FolderState,
    /// The tree. It has the id of the first layer.
    pub snapshot: Snapshot,
    /// The reasons why it may lack files.
    pub cautions: Vec<SnapshotCaution>,
    nodes: Arc<MergedNodes>,
}

impl MachineTree {
    /// The tree of one snapshot.
    pub fn of_snapshot(record: SnapshotRecord, snapshot: Snapshot) -> Self {
        Self { state: FolderState::of_snapshot(record), snapshot, cautions: Vec::new(), nodes: Arc::default() }
    }

    /// Merges the layers of a state. Those in another storage or under other keys than the first are left out.
    #[env::boxed]
    pub async fn merge(catalog: &SnapshotCatalog, state: FolderState) -> Result<Self, RepoError> {
        let view = catalog.view(state.snapshot()).await?;
        let mut layers = Vec::new();
        let mut cautions = Vec::new();
        for layer in &state.layers {
            if state.layers.len() > 1
                && !catalog.lock_reader().await?.can_share_context(state.snapshot(), &layer.record)
            {
                cautions.push(SnapshotCaution::PartElsewhere(layer.record.id));
                continue;
            }
            let snapshot = match catalog.get(&layer.record.id).and_then(|listed| listed.contents.ok()) {
                Some(listed) => listed,
                None => view.open_snapshot(layer.record.commit.object).await?,
            };
            layers.push((snapshot, layer.region.clone()));
        }
        let (snapshot, nodes) =
            if layers.len() == 1 { (layers.remove(0).0, MergedNodes::new()) } else { view.merge(&layers).await? };
        Ok(Self { state, snapshot, cautions, nodes: Arc::new(nodes) })
    }

    /// The view that reads this tree for as long as the tree exists. See [`SnapshotCatalog::view`].
    pub async fn view(&self, catalog: &SnapshotCatalog) -> Result<Arc<SnapshotView>, RepoError> {
        let view = catalog.view(self.state.snapshot()).await?;
        view.trees.add_merged(&self.nodes);
        Ok(view)
    }

    /// The view that reads both trees.
    pub async fn view_with(&self, other: &Self, catalog: &SnapshotCatalog) -> Result<Arc<SnapshotView>, RepoError> {
        let is_later = is_stored_later(self.state.snapshot(), other.state.snapshot())?;
        let [earlier, later] = if is_later { [other, self] } else { [self, other] };
        let view = later.view(catalog).await?;
        view.trees.add_merged(&earlier.nodes);
        Ok(view)
    }
}
