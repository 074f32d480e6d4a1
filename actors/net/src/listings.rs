//! Listings that both clients and operators fetch: snapshots with their retention, attestations, and purged snapshots.

use std::collections::BTreeSet;

use env::{ObjectStore, store::StoreError};
use protocol::{
    failure::Failure,
    format::pruned,
    ids::{ClientId, DomainId, SnapshotId},
    limits,
    replicated::ClientAttest,
    wire,
};

use crate::Link;

/// All pages of a client's snapshots with their marks.
pub async fn review(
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
pub async fn purged(store: &dyn ObjectStore, domain: &DomainId) -> Result<Option<BTreeSet<SnapshotId>>, StoreError> {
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

/// Lists the caller's attestation results, or all clients' for an admin.
pub async fn attests(link: &Link, lacking: bool) -> Result<Vec<ClientAttest>, Failure> {
    let page = |last: Option<&ClientAttest>| {
        let after = last.map(|last| (last.client, last.repository));
        wire::ListAttests { after, lacking }
    };
    link.list(page).await
}
