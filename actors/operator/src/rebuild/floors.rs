//! Lowers the floors of a ledger's backup, so that they hide no snapshot that a storage still has.
//!
//! A floor is the highest lease among the snapshot records of a client that the ledger has dropped.
//!
//! Invariant: a floor covers a commit without a record only if a prune record in the same location names it (I23). Any
//! other commit may be all that is left, or the newest backup, and must stop a prune as an unknown one. Two kinds exist.
//! A disk that was removed before a purge still has the snapshot, and a rolled-back log has granted old leases again.

use actors_net::listings::purged_snapshots;
use env::ObjectStore;
use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, LeaseId, RepositoryId, SnapshotId},
    names::ObjectName,
    replicated::ledger::Item,
};

use super::objects::storage_failure;

/// Lowers each floor below those of the `covered` commits that the location's prune records do not name.
pub async fn lower_below_unpurged(
    store: &dyn ObjectStore,
    repository: RepositoryId,
    domains: &[DomainId],
    mut covered: Vec<(ClientId, ObjectName)>,
    items: &mut [Item],
) -> Result<(), Failure> {
    for domain in domains {
        if !covered.is_empty() {
            let purged_ids = purged_snapshots(store, domain).await.map_err(storage_failure)?.unwrap_or_default();
            covered.retain(|(_, name)| !purged_ids.contains(&SnapshotId(name.hash.0)));
        }
    }

    // Keep only the commit with the lowest lease of each client.
    covered.sort_unstable_by_key(|(client, name)| (*client, name.lease));
    covered.dedup_by_key(|(client, _)| *client);
    for item in items {
        if let Item::Floor { client, repository: of, floor } = item
            && *of == repository
            && let Ok(index) = covered.binary_search_by_key(&*client, |(owner, _)| *owner)
        {
            let lowest = covered[index].1.lease;
            floor.lease = floor.lease.min(LeaseId { index: lowest.index.saturating_sub(1), ..lowest });
        }
    }
    Ok(())
}
