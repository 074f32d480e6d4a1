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

use crate::ClusterLink;

/// All pages of a client's snapshots with their marks.
#[env::boxed]
pub async fn review_snapshots(
    link: &ClusterLink,
    client: ClientId,
    retention: Option<Vec<(String, String)>>,
) -> Result<wire::SnapshotReview, Failure> {
    let page = |after| link.call(wire::ReviewSnapshots { client, after, retention: retention.clone() });
    join_review_pages(page, limits::LIST_ITEMS_MAX).await
}

/// Joins the pages of a review. It fails beyond `items_max`, because a part would lack the newest snapshots.
async fn join_review_pages<F: Future<Output = Result<wire::SnapshotReview, Failure>>>(
    page: impl Fn(Option<SnapshotId>) -> F,
    items_max: usize,
) -> Result<wire::SnapshotReview, Failure> {
    let mut review = page(None).await?;
    let mut seen_ids: BTreeSet<SnapshotId> = review.snapshots.items.iter().map(|item| item.record.id).collect();
    let mut after = review.snapshots.items.last().map(|last| last.record.id);
    let mut received = review.snapshots.items.len();
    while review.snapshots.more {
        if received >= items_max {
            return Err(Failure::invalid(format!(
                "the cluster has records of more than {items_max} snapshots of this client, which is too many to \
                 review. `nuthatch storage prune` removes the records of snapshots that were purged long ago"
            )));
        }
        let next = page(after).await?.snapshots;
        review.snapshots.more = next.more && !next.items.is_empty();
        after = next.items.last().map(|last| last.record.id);
        received += next.items.len();
        // The pages begin again if a prune has dropped the record after which they should continue.
        review.snapshots.items.extend(next.items.into_iter().filter(|item| seen_ids.insert(item.record.id)));
    }
    Ok(review)
}

/// The snapshots that a domain's prune records name. None if there is no record. A damaged one names nothing.
#[env::boxed]
pub async fn purged_snapshots(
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

/// Lists the caller's attestation results, or all clients' for an admin.
#[env::boxed]
pub async fn list_attests(link: &ClusterLink, lacking: bool) -> Result<Vec<ClientAttest>, Failure> {
    let page = |last: Option<&ClientAttest>| {
        let after = last.map(|last| (last.client, last.repository));
        wire::ListAttests { after, lacking }
    };
    link.list_all_pages(page).await
}

#[cfg(test)]
mod tests {
    use protocol::{
        format::commit::CommitFacts,
        ids::{LeaseId, RepositoryId, SeriesId, Sha256},
        names::ObjectName,
        replicated::SnapshotRecord,
        time::UnixMillis,
    };

    use super::*;

    fn item(number: u8) -> wire::ReviewedSnapshot {
        let lease = LeaseId { incarnation: 1, index: number.into() };
        let commit = CommitFacts {
            lease,
            object: ObjectName { lease, hash: Sha256([number; 32]) },
            sequence: number.into(),
            previous: None,
            series: SeriesId([1; 16]),
            complete: true,
            segments: Vec::new(),
            bytes_stored: 0,
        };
        let record = SnapshotRecord {
            id: SnapshotId([number; 32]),
            client: ClientId([1; 16]),
            repository: RepositoryId([1; 16]),
            at: UnixMillis(0),
            epoch: 0,
            commit,
            adopted: Vec::new(),
            more: Default::default(),
        };
        wire::ReviewedSnapshot { record, disposition: None, keep: None }
    }

    /// Reviews snapshots 1 to 5 in pages of two. From the second page on, the ledger has only the `later` ones.
    async fn review_of(later: &[u8], items_max: usize) -> Result<Vec<u8>, Failure> {
        let page = |after: Option<SnapshotId>| async move {
            let all: &[u8] = if after.is_some() { later } else { &[1, 2, 3, 4, 5] };
            let known = after.and_then(|after| all.iter().position(|number| *number == after.0[0]));
            let rest = &all[known.map_or(0, |position| position + 1)..];
            Ok(wire::SnapshotReview {
                incarnation: 1,
                statements: 0,
                rules: Vec::new(),
                hold: None,
                shares: 0,
                separated: Vec::new(),
                snapshots: wire::Page { items: rest.iter().copied().take(2).map(item).collect(), more: rest.len() > 2 },
            })
        };
        let review = join_review_pages(page, items_max).await?;
        Ok(review.snapshots.items.iter().map(|item| item.record.id.0[0]).collect())
    }

    #[tokio::test]
    async fn review_that_is_too_long_fails_instead_of_omitting_the_newest() {
        assert_eq!(review_of(&[1, 2, 3, 4, 5], 5).await.unwrap(), [1, 2, 3, 4, 5]);
        let failure = review_of(&[1, 2, 3, 4, 5], 3).await.unwrap_err();
        assert!(failure.message.contains("more than 3 snapshots"), "{failure}");
    }

    #[tokio::test]
    async fn review_has_each_snapshot_once_if_a_record_is_dropped_between_pages() {
        assert_eq!(review_of(&[1, 3, 4, 5], 100).await.unwrap(), [1, 2, 3, 4, 5]);
    }
}
