//! Asks the orchestrators for the snapshots and index segments in the ledger. Every reader with a link shares this.

use std::sync::Arc;

use actors_net::ClusterLink;
use env::Clock;
use protocol::{
    failure::Failure,
    ids::ClientId,
    replicated::{Forgotten, SnapshotRecord},
    wire,
};
use repo::{IndexSegments, RepoError};

use crate::damage;

/// Asks the orchestrators for the snapshots that the caller may read, oldest first.
#[env::boxed]
pub(crate) async fn list_snapshots(link: &ClusterLink) -> Result<Vec<SnapshotRecord>, Failure> {
    let page = |last: Option<&SnapshotRecord>| wire::ListSnapshots { client: None, after: last.map(|last| last.id) };
    link.list_all_pages(page).await
}

/// Asks the orchestrators for a client's forgotten snapshots, oldest first.
pub(super) async fn list_forgotten(
    link: &ClusterLink,
    client: ClientId,
) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, Failure> {
    let reviewed = actors_net::listings::review_snapshots(link, client, None).await?.snapshots.items;
    Ok(reviewed.into_iter().filter_map(|item| Some((item.record, Some(*item.disposition?.forgotten()?)))).collect())
}

/// A client's forgotten snapshots whose ids begin with `prefix`. Filtering early saves a request for each other purged
/// snapshot if a copy is read.
pub(super) async fn list_forgotten_matching(
    link: &ClusterLink,
    client: ClientId,
    prefix: &str,
) -> Vec<(SnapshotRecord, Option<Forgotten>)> {
    // The caller only explains why a snapshot was not found, and has its own error for that.
    let mut forgotten = list_forgotten(link, client).await.unwrap_or_default();
    forgotten.retain(|(snapshot, _)| snapshot.id.to_string().starts_with(prefix));
    forgotten
}

/// Asks the orchestrators for a snapshot's index segments.
pub(super) async fn fetch_segments(
    link: &ClusterLink,
    clock: &Arc<dyn Clock>,
    snapshot: &SnapshotRecord,
) -> Result<IndexSegments, RepoError> {
    let view = link.call(wire::GetView { repository: snapshot.repository }).await?;
    let fallback_index = damage::LedgerFallbackIndex::new(link.clone(), clock.clone(), snapshot, &view);
    Ok(IndexSegments::of_view(&view).with_read_fallbacks(Arc::new(fallback_index)))
}
