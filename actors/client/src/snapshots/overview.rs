//! The meaning of `latest`, and the cautions, for a command or page that shows all snapshots.

use std::collections::BTreeSet;

use control::snapshots::{SnapshotCaution, SnapshotRef, in_time_order};
use protocol::{ids::SnapshotId, path::Path, replicated::SnapshotRecord};

use super::{SelectionScope, cautions, losses, select::resolve_reference};
use crate::SnapshotReader;

/// The newest series that are checked for lost data. Each check passes over all snapshots.
const SERIES_COMPARED_MAX: usize = 32;

/// The facts that accompany a list of snapshots.
#[derive(Debug, Clone)]
#[must_use]
pub struct SnapshotOverview {
    /// The snapshot that `latest` selects, unless that fails.
    pub latest: Option<SnapshotId>,
    /// The cautions of the newest snapshot of each series.
    pub cautions: Vec<SnapshotCaution>,
    /// Whether newer snapshots than the listed ones exist and cannot be read.
    pub is_outdated: bool,
}

/// Reviews the newest snapshots. With a path, only the losses count that can affect it.
pub(super) async fn overview(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    path: Option<&Path>,
) -> SnapshotOverview {
    let mut cautions = cautions::of_reader(reader);
    let filter = scope.filter.for_bare_latest(&scope.own_snapshots(reader));
    let latest = resolve_reference(reader, scope, &filter, &SnapshotRef::Latest, &[], &mut cautions).await.ok();

    let mut newest = in_time_order(scope.own_snapshots(reader));
    newest.reverse();
    let newest_of_all = newest.first().copied();
    // A listing has only the snapshots that match the filter.
    let matches_filter =
        |snapshot: &SnapshotRecord| scope.filter.is_empty() || scope.listed_manifest(snapshot).is_some();
    newest.retain(|snapshot| snapshot.commit.complete && matches_filter(snapshot));
    let mut series = BTreeSet::new();
    newest.retain(|snapshot| series.insert(snapshot.commit.series));
    newest.truncate(SERIES_COMPARED_MAX);

    let unreadable =
        cautions::of_unlisted(reader, scope, &scope.filter, newest.first().copied().or(newest_of_all), false);
    let is_outdated = !unreadable.is_empty();
    cautions.extend(unreadable);

    // A former storage may be offline, so only a listing that has already read its manifests covers it.
    let current_repository = newest.first().map(|snapshot| snapshot.repository);
    newest.retain(|snapshot| {
        Some(snapshot.repository) == current_repository || scope.listed_manifest(snapshot).is_some()
    });
    let mut reported_earlier = BTreeSet::new();
    for snapshot in newest {
        let mut loss_cautions = Box::pin(losses::find_cautions(reader, scope, snapshot, path)).await;
        loss_cautions.retain(|caution| caution.loss().is_none_or(|loss| reported_earlier.insert(loss.earlier_id())));
        cautions.extend(loss_cautions);
    }
    SnapshotOverview { latest: latest.map(|snapshot| snapshot.id), cautions, is_outdated }
}
