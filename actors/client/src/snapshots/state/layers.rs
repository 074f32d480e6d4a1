//! Reads the snapshots that `repo::LastState` asks for.

use std::{collections::BTreeSet, sync::Arc};

use protocol::{ids::SeriesId, replicated::SnapshotRecord};
use repo::{LastState, RepoError, Snapshot, SnapshotLayer, SnapshotView};

use super::{StateLayer, is_outage};
use crate::{SnapshotReader, snapshots::job_of};

/// An older snapshot of a series, whose manifest has not been read.
pub(super) struct UnreadSnapshot {
    /// The number of the newer snapshots whose manifests were read.
    pub newer_count: usize,
    pub series: SeriesId,
}

/// The result of [`search_layers`].
pub(super) struct FoundLayers {
    pub layers: Vec<SnapshotLayer>,
    /// The errors, with the positions of their snapshots. An outage ends the search, and is then the last.
    pub failures: Vec<(usize, RepoError)>,
    /// The series whose unread snapshots may have paths that no newer snapshot covers.
    pub lacking_series: BTreeSet<SeriesId>,
}

/// Runs the search in `records`, which are the snapshots of `state`.
#[env::boxed]
pub(super) async fn search_layers(
    reader: &mut dyn SnapshotReader,
    mut state: LastState<'_>,
    records: &[SnapshotRecord],
    mut unread: &[UnreadSnapshot],
) -> FoundLayers {
    let mut failures = Vec::new();
    let mut lacking_series = BTreeSet::new();
    let mut open: Option<(&SnapshotRecord, SnapshotView)> = None;
    loop {
        let next = state.next_needed();
        while let [passed, older @ ..] = unread
            && next.is_none_or(|position| passed.newer_count <= position)
        {
            if state.lacks_part_of(&passed.series) {
                lacking_series.insert(passed.series);
            }
            unread = older;
        }

        let Some(position) = next else { break };
        let record = &records[position];
        let added = async {
            let (opened_for, view) = match open.take() {
                Some((newer, view)) if reader.can_share_context(newer, record) => (newer, view),
                _ => (record, view_of(reader, record).await?),
            };
            let added = state.add_snapshot(position, &view).await;
            open = Some((opened_for, view));
            added
        };
        if let Err(error) = Box::pin(added).await {
            let is_storage_down = is_outage(record, &records[0], &error);
            failures.push((position, error));
            if is_storage_down {
                break;
            }
        }
    }
    failures.splice(..0, state.take_damage());
    FoundLayers { layers: state.into_layers(), failures, lacking_series }
}

pub(in crate::snapshots) async fn view_of(
    reader: &mut dyn SnapshotReader,
    record: &SnapshotRecord,
) -> Result<SnapshotView, RepoError> {
    Ok(SnapshotView::new(reader.context_to_read(record).await?, reader.segments(record).await?))
}

pub(super) fn with_records(
    layers: Vec<SnapshotLayer>,
    records: &[SnapshotRecord],
    snapshots: &[Snapshot],
) -> Vec<StateLayer> {
    let with_record = |layer: SnapshotLayer| StateLayer {
        only_adds: false,
        record: records[layer.snapshot_position].clone(),
        region: Arc::new(layer.region),
        job: job_of(&snapshots[layer.snapshot_position]),
    };
    layers.into_iter().map(with_record).collect()
}
