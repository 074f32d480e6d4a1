//! Brings a ledger's backup in line with a location whose data is older, as a copy's is.
//!
//! Invariant: the new ledger lists no snapshot whose commit is absent, and offers no absent index segment. Otherwise
//! `restore latest` would fail, pruning would stop, and clients would deduplicate against packs that never arrived.

use std::collections::BTreeSet;

use actors_net::listings::purged;
use env::ObjectStore;
use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, RepositoryId, SnapshotId},
    names::{ObjectKey, ObjectName},
    replicated::{Disposition, Forgotten, ForgottenBy, SnapshotRecord, ledger::Item},
};

use super::{
    objects::{named, unusable},
    pruned,
};

/// Adjusts the items to what the location holds. Returns the listed snapshots that it lacks, which are now forgotten.
pub async fn adjust(
    store: &dyn ObjectStore,
    repository: RepositoryId,
    domains: &[DomainId],
    items: &mut Vec<Item>,
) -> Result<Vec<SnapshotRecord>, Failure> {
    let listed = store.list("client").await.map_err(unusable)?;
    let commits =
        listed.into_iter().filter_map(|(path, _)| path.parse::<ObjectKey>().ok()).map(|key| key.name).collect();
    let mut recorded = BTreeSet::new();
    for domain in domains {
        recorded.extend(purged(store, domain).await.map_err(unusable)?.unwrap_or_default());
    }
    let absent = change_dispositions(repository, &commits, &recorded, items);
    for domain in domains.iter().copied() {
        let segments = names(store, &format!("domain/{domain}/index")).await?;
        let indexed = indexed(items, (repository, domain));
        // Snapshots that are listed again may need packs that a prune had taken out of the index.
        if !indexed.is_subset(&segments) || !indexed.is_empty() && !absent.is_empty() {
            pruned::apply((repository, domain), &BTreeSet::new(), &segments, items);
            items.push(Item::Pruned { repository, domain, reindex: true });
        }
    }
    Ok(absent)
}

/// The names of the objects below a directory.
pub(super) async fn names(store: &dyn ObjectStore, directory: &str) -> Result<BTreeSet<ObjectName>, Failure> {
    Ok(store.list(directory).await.map_err(unusable)?.iter().filter_map(|(path, _)| named(path)).collect())
}

/// The number of snapshots that the new ledger will list. Absent and purged snapshots are forgotten, and do not count.
pub(super) fn count_listed(items: &[Item]) -> usize {
    let mut listed = BTreeSet::new();
    let mut forgotten = BTreeSet::new();
    for item in items {
        match item {
            Item::Snapshot(snapshot) => {
                listed.insert((snapshot.client, snapshot.repository, snapshot.commit.sequence));
            }
            Item::Disposition { client, repository, sequence, disposition } if disposition.forgotten().is_some() => {
                forgotten.insert((*client, *repository, *sequence));
            }
            _ => {}
        }
    }
    listed.difference(&forgotten).count()
}

/// The index segments that the items name for a domain in a repository.
fn indexed(items: &[Item], scope: (RepositoryId, DomainId)) -> BTreeSet<ObjectName> {
    let segment = |item: &Item| match item {
        Item::Own { repository, domain, name, .. } if (*repository, *domain) == scope => Some(*name),
        Item::Published { repository, domain, segment, .. } if (*repository, *domain) == scope => Some(segment.name),
        _ => None,
    };
    items.iter().filter_map(segment).collect()
}

/// Forgets the snapshots whose commits are absent, and returns those of them that were listed.
///
/// Older snapshots expired because of those, and may be all that an old disk has. They are listed again, unless the
/// location's own prune records name them.
fn change_dispositions(
    repository: RepositoryId,
    commits: &BTreeSet<ObjectName>,
    recorded: &BTreeSet<SnapshotId>,
    items: &mut Vec<Item>,
) -> Vec<SnapshotRecord> {
    let position = |snapshot: &SnapshotRecord| (snapshot.client, snapshot.commit.sequence);
    let mut absent = Vec::new();
    let mut restorable = BTreeSet::new();
    let mut forgotten = BTreeSet::new();
    let mut purged = BTreeSet::new();
    for item in items.iter() {
        match item {
            Item::Snapshot(snapshot) if snapshot.repository == repository => {
                if !commits.contains(&snapshot.commit.object) {
                    absent.push(snapshot.clone());
                } else if !recorded.contains(&snapshot.id) {
                    restorable.insert(position(snapshot));
                }
            }
            Item::Disposition { client, repository: of, sequence, disposition } if *of == repository => {
                forgotten.extend(disposition.forgotten().map(|_| (*client, *sequence)));
                if disposition.is_purged() {
                    purged.insert((*client, *sequence));
                }
            }
            _ => {}
        }
    }
    absent.retain(|snapshot| !purged.contains(&position(snapshot)));
    let absent_positions: BTreeSet<(ClientId, u64)> = absent.iter().map(position).collect();
    let lagging_clients: BTreeSet<ClientId> =
        absent_positions.difference(&forgotten).map(|(client, _)| *client).collect();
    items.retain(|item| match item {
        Item::Disposition { client, repository: of, sequence, disposition } if *of == repository => {
            let is_expired = disposition.forgotten().is_some_and(|it| matches!(it.by, ForgottenBy::Policy(_)));
            let is_listed_again =
                is_expired && lagging_clients.contains(client) && restorable.contains(&(*client, *sequence));
            !is_listed_again && !absent_positions.contains(&(*client, *sequence))
        }
        _ => true,
    });
    items.extend(absent.iter().map(|snapshot| {
        let disposition = Disposition::Forgotten(Forgotten { at: snapshot.at, by: ForgottenBy::Rebuild, purged: None });
        Item::Disposition { client: snapshot.client, repository, sequence: snapshot.commit.sequence, disposition }
    }));
    absent.retain(|snapshot| !forgotten.contains(&position(snapshot)));
    absent
}

#[cfg(test)]
mod tests {
    use protocol::{
        format::commit::CommitFacts,
        ids::{LeaseId, SeriesId, Sha256},
        time::UnixMillis,
    };

    use super::*;

    const REPOSITORY: RepositoryId = RepositoryId([1; 16]);
    const CLIENT: ClientId = ClientId([2; 16]);
    const LEASE: LeaseId = LeaseId { incarnation: 1, index: 1 };

    fn snapshot(number: u8) -> SnapshotRecord {
        let commit = CommitFacts {
            lease: LEASE,
            object: ObjectName { lease: LEASE, hash: Sha256([number; 32]) },
            sequence: number.into(),
            previous: None,
            series: SeriesId([1; 16]),
            complete: true,
            segments: Vec::new(),
            bytes_stored: 0,
        };
        let id = SnapshotId([number; 32]);
        let (at, adopted, more) = Default::default();
        SnapshotRecord { id, client: CLIENT, repository: REPOSITORY, at, epoch: 0, commit, adopted, more }
    }

    #[test]
    fn an_old_disk_keeps_the_snapshots_that_expired_after_its_last_round() {
        let disposition =
            |sequence, disposition| Item::Disposition { client: CLIENT, repository: REPOSITORY, sequence, disposition };
        let forgotten = |by, purged| Disposition::Forgotten(Forgotten { at: UnixMillis(0), by, purged });
        let expired = forgotten(ForgottenBy::Policy(1), Some(LEASE));
        let by_admin = forgotten(ForgottenBy::Admin, None);
        let mut items: Vec<Item> = (1..=5).map(snapshot).map(Item::Snapshot).collect();
        items.extend([
            disposition(1, expired),
            disposition(2, by_admin),
            disposition(3, expired),
            disposition(4, expired),
            disposition(5, Disposition::Pinned),
        ]);
        let through = |last: u8| (1..=last).map(|number| snapshot(number).commit.object).collect::<BTreeSet<_>>();
        let recorded = BTreeSet::from([snapshot(1).id]);
        let before = items.clone();

        assert!(change_dispositions(REPOSITORY, &through(5), &recorded, &mut items).is_empty());
        assert_eq!(items, before, "a complete copy changes nothing");
        assert_eq!(count_listed(&items), 1, "only the pinned snapshot is listed");
        assert_eq!(change_dispositions(REPOSITORY, &through(3), &recorded, &mut items), [snapshot(5)]);
        let lost = forgotten(ForgottenBy::Rebuild, None);
        assert_eq!(
            items[5..],
            [disposition(1, expired), disposition(2, by_admin), disposition(4, expired), disposition(5, lost)]
        );
        assert_eq!(count_listed(&items), 1, "only the third is listed again");
    }
}
