//! Brings a ledger's backup in line with the prunes that came after it.
//!
//! Invariant: no index segment that pruning has deleted is handed to the new ledger. Clients cache segments, and would
//! otherwise deduplicate against deleted packs.

use std::collections::{BTreeMap, BTreeSet};

use actors_net::listings::purged;
use env::ObjectStore;
use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, RepositoryId, SnapshotId},
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{Disposition, Forgotten, ForgottenBy, NewSegment, ledger::Item},
    time::UnixMillis,
};

use super::objects::{named, unusable};

/// Reads the prune records of these domains in one repository, and adjusts the items.
pub async fn adjust(
    store: &dyn ObjectStore,
    repository: RepositoryId,
    domains: &[DomainId],
    items: &mut Vec<Item>,
) -> Result<(), Failure> {
    for domain in domains.iter().copied() {
        let recorded = purged(store, &domain).await.map_err(unusable)?;
        let is_pruned = |item: &Item| matches!(item, Item::Pruned { repository: of, domain: by, .. } if (*of, *by) == (repository, domain));
        if recorded.is_some() || items.iter().any(is_pruned) {
            let listed = store.list(&format!("domain/{domain}/index")).await.map_err(unusable)?;
            let segments = listed.iter().filter_map(|(path, _)| named(path)).collect();
            apply((repository, domain), &recorded.unwrap_or_default(), &segments, items);
        }
    }
    Ok(())
}

/// Drops the index segments that are not among `segments`, and forgets the `purged` snapshots.
pub(super) fn apply(
    (repository, domain): (RepositoryId, DomainId),
    purged: &BTreeSet<SnapshotId>,
    segments: &BTreeSet<ObjectName>,
    items: &mut Vec<Item>,
) {
    let mut deleted = BTreeSet::new();
    items.retain(|item| match item {
        Item::Own { repository: of, domain: by, name, .. }
        | Item::Published { repository: of, domain: by, segment: NewSegment { name, .. }, .. }
            if (*of, *by) == (repository, domain) && !segments.contains(name) =>
        {
            deleted.insert(ObjectPrefix::Index(domain).object(*name));
            false
        }
        _ => true,
    });
    let is_deleted = |key: &ObjectKey| deleted.contains(key);
    items.retain(|item| !matches!(item, Item::Suspect { repository: of, suspect, .. } if *of == repository && is_deleted(&suspect.key)));
    // A record may be false, so its snapshots get a new grace period, and a pin in the backup wins over it.
    let mut unmarked: BTreeMap<(ClientId, u64), UnixMillis> = BTreeMap::new();
    items.retain(|item| match item {
        Item::Snapshot(it) if it.repository == repository && purged.contains(&it.id) => {
            unmarked.insert((it.client, it.commit.sequence), it.at);
            true
        }
        Item::Disposition { client, repository: of, sequence, disposition } if *of == repository => {
            if *disposition == Disposition::Pinned || disposition.is_purged() {
                unmarked.remove(&(*client, *sequence));
            }
            !unmarked.contains_key(&(*client, *sequence))
        }
        _ => true,
    });
    items.extend(unmarked.into_iter().map(|((client, sequence), at)| {
        let disposition = Disposition::Forgotten(Forgotten { at, by: ForgottenBy::Rebuild, purged: None });
        Item::Disposition { client, repository, sequence, disposition }
    }));
    items.push(Item::Pruned { repository, domain, reindex: !deleted.is_empty() });
}
