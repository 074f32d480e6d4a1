//! Finds a client's forgotten snapshots: in the ledger, or in a storage's prune records.

use std::collections::BTreeSet;

use env::{ObjectStore, store::StoreError};
use protocol::{
    failure::Failure,
    format::pruned,
    ids::{ClientId, DomainId, SnapshotId},
    limits, wire,
};

use crate::net::Link;

/// All pages of a client's snapshots with their marks.
pub(crate) async fn review(
    link: &Link,
    client: ClientId,
    retention: Option<Vec<(String, String)>>,
) -> Result<wire::SnapshotReview, Failure> {
    let mut review = link.call(wire::ReviewSnapshots { client, after: None, retention: retention.clone() }).await?;
    while review.snapshots.more && review.snapshots.items.len() <= limits::LIST_ITEMS_MAX {
        let after = review.snapshots.items.last().map(|last| last.record.id);
        let page = link.call(wire::ReviewSnapshots { client, after, retention: retention.clone() }).await?.snapshots;
        review.snapshots.more = page.more && !page.items.is_empty();
        review.snapshots.items.extend(page.items);
    }
    Ok(review)
}

/// The snapshots that a domain's prune records name. None if there is no record. A damaged one names nothing.
pub(crate) async fn purged(
    store: &dyn ObjectStore,
    domain: &DomainId,
) -> Result<Option<BTreeSet<SnapshotId>>, StoreError> {
    let mut purged = None;
    for (path, _) in store.list(&pruned::directory(domain)).await? {
        let all: &mut BTreeSet<SnapshotId> = purged.get_or_insert_default();
        match store.get(&path, pruned::BYTES_MAX).await {
            Ok(bytes) => all.extend(pruned::decode(&bytes).unwrap_or_default()),
            Err(StoreError::NotFound { .. } | StoreError::TooLong { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(purged)
}
