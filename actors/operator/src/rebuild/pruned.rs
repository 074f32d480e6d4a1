//! Brings a ledger's backup in line with the prunes that came after it.
//!
//! Invariant: no index segment that pruning has deleted is handed to the new ledger. Clients cache segments, and would
//! otherwise deduplicate against deleted packs.

use std::collections::{BTreeMap, BTreeSet};

use actors_net::listings::purged_snapshots;
use env::ObjectStore;
use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, RepositoryId, SnapshotId},
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{Disposition, Forgotten, ForgottenBy, NewSegment, ledger::Item},
    time::UnixMillis,
};

use super::objects::{object_name_of, storage_failure};

/// Reads the prune records of these domains in one repository, and adjusts the items.
pub async fn apply_prune_records(
    store: &dyn ObjectStore,
    repository: RepositoryId,
    domains: &[DomainId],
    items: &mut Vec<Item>,
) -> Result<(), Failure> {
    for domain in domains.iter().copied() {
        let recorded = purged_snapshots(store, &domain).await.map_err(storage_failure)?;
        let is_pruned = |item: &Item| match item {
            Item::Pruned { repository: stored_in, domain: owner, .. } => *stored_in == repository && *owner == domain,
            _ => false,
        };
        if recorded.is_some() || items.iter().any(is_pruned) {
            let listed = store.list(&format!("domain/{domain}/index")).await.map_err(storage_failure)?;
            let segments = listed.iter().filter_map(|(path, _)| object_name_of(path)).collect();
            apply_prune((repository, domain), &recorded.unwrap_or_default(), &segments, items);
        }
    }
    Ok(())
}

/// Drops the index segments that are not among `segments`, and forgets the `purged` snapshots.
pub(super) fn apply_prune(
    (repository, domain): (RepositoryId, DomainId),
    purged: &BTreeSet<SnapshotId>,
    segments: &BTreeSet<ObjectName>,
    items: &mut Vec<Item>,
) {
    let has_dropped = drop_deleted_segments(repository, domain, segments, items);
    forget_purged(repository, purged, items);
    items.push(Item::Pruned { repository, domain, reindex: has_dropped });
}

/// Removes the items about index segments that are not among `segments`. Returns whether there were any.
fn drop_deleted_segments(
    repository: RepositoryId,
    domain: DomainId,
    segments: &BTreeSet<ObjectName>,
    items: &mut Vec<Item>,
) -> bool {
    let mut deleted = BTreeSet::<ObjectKey>::new();
    items.retain(|item| match item {
        Item::Own { repository: stored_in, domain: owner, name, .. }
        | Item::Published { repository: stored_in, domain: owner, segment: NewSegment { name, .. }, .. }
            if (*stored_in, *owner) == (repository, domain) && !segments.contains(name) =>
        {
            deleted.insert(ObjectPrefix::Index(domain).object(*name));
            false
        }
        _ => true,
    });
    items.retain(|item| match item {
        Item::Suspect { repository: stored_in, suspect, .. } if *stored_in == repository => {
            !deleted.contains(&suspect.key)
        }
        _ => true,
    });
    !deleted.is_empty()
}

/// Gives the `purged` snapshots a disposition that forgets them.
fn forget_purged(repository: RepositoryId, purged: &BTreeSet<SnapshotId>, items: &mut Vec<Item>) {
    // A record may be false, so its snapshots get a new grace period, and a pin in the backup wins over it.
    let mut unmarked: BTreeMap<(ClientId, u64), UnixMillis> = BTreeMap::new();
    items.retain(|item| match item {
        Item::Snapshot(snapshot) if snapshot.repository == repository && purged.contains(&snapshot.id) => {
            unmarked.insert((snapshot.client, snapshot.commit.sequence), snapshot.at);
            true
        }
        Item::Disposition { client, repository: stored_in, sequence, disposition } if *stored_in == repository => {
            if *disposition == Disposition::Pinned || disposition.is_purged() {
                unmarked.remove(&(*client, *sequence));
            }
            !unmarked.contains_key(&(*client, *sequence))
        }
        _ => true,
    });
    for ((client, sequence), at) in unmarked {
        let disposition = Disposition::Forgotten(Forgotten { at, by: ForgottenBy::Rebuild, purged: None });
        items.push(Item::Disposition { client, repository, sequence, disposition });
    }
}
