//! Brings a ledger's backup in line with a location whose data is older, as a copy's is.
//!
//! Invariant: the new ledger lists no snapshot whose commit is absent, and offers no absent index segment. Otherwise
//! `restore latest` would fail, pruning would stop, and clients would deduplicate against packs that never arrived.

use std::collections::{BTreeMap, BTreeSet};

use actors_net::listings::purged_snapshots;
use control::snapshots::{self, MarkedSnapshot, SnapshotsToRelist};
use env::ObjectStore;
use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, RepositoryId, SnapshotId},
    names::{ObjectKey, ObjectName},
    replicated::{Disposition, Forgotten, ForgottenBy, SnapshotRecord, ledger::Item},
};

use super::{
    objects::{object_name_of, storage_failure},
    pruned,
};

/// Adjusts the items to what the location holds. Returns the listed snapshots that it lacks, which are now forgotten.
pub async fn match_location(
    store: &dyn ObjectStore,
    repository: RepositoryId,
    domains: &[DomainId],
    items: &mut Vec<Item>,
) -> Result<Vec<SnapshotRecord>, Failure> {
    let listed = store.list("client").await.map_err(storage_failure)?;
    let commits =
        listed.into_iter().filter_map(|(path, _)| path.parse::<ObjectKey>().ok()).map(|key| key.name).collect();
    let mut purged_ids = BTreeSet::new();
    for domain in domains {
        purged_ids.extend(purged_snapshots(store, domain).await.map_err(storage_failure)?.unwrap_or_default());
    }
    relist_stand_ins(repository, &commits, &purged_ids, items);
    let absent = forget_absent_snapshots(repository, &commits, items);
    for domain in domains.iter().copied() {
        let segments = list_object_names(store, &format!("domain/{domain}/index")).await?;
        let indexed = indexed_segments(items, (repository, domain));
        // Snapshots that are listed again may need packs that a prune had taken out of the index.
        let may_need_pruned_packs = !indexed.is_empty() && !absent.is_empty();
        let lacks_segments = !indexed.is_subset(&segments);
        if lacks_segments || may_need_pruned_packs {
            pruned::apply_prune((repository, domain), &BTreeSet::new(), &segments, items);
            items.push(Item::Pruned { repository, domain, reindex: true });
        }
    }
    Ok(absent)
}

/// The names of the objects below a directory.
pub(super) async fn list_object_names(
    store: &dyn ObjectStore,
    directory: &str,
) -> Result<BTreeSet<ObjectName>, Failure> {
    Ok(store
        .list(directory)
        .await
        .map_err(storage_failure)?
        .iter()
        .filter_map(|(path, _)| object_name_of(path))
        .collect())
}

/// The client, the repository and the sequence number by which a disposition names its snapshot.
type SnapshotPosition = (ClientId, RepositoryId, u64);

fn position_of(snapshot: &SnapshotRecord) -> SnapshotPosition {
    (snapshot.client, snapshot.repository, snapshot.commit.sequence)
}

/// The snapshots among some items, with their dispositions.
fn marked_snapshots(items: &[Item]) -> Vec<MarkedSnapshot<'_>> {
    let mut records = Vec::new();
    let mut dispositions = BTreeMap::new();
    for item in items {
        match item {
            Item::Snapshot(snapshot) => records.push(snapshot),
            Item::Disposition { client, repository, sequence, disposition } => {
                dispositions.insert((*client, *repository, *sequence), *disposition);
            }
            _ => {}
        }
    }
    let marked = |record| MarkedSnapshot { record, disposition: dispositions.get(&position_of(record)).copied() };
    records.into_iter().map(marked).collect()
}

/// The number of snapshots that the new ledger will list. Absent and purged snapshots are forgotten, and do not count.
pub(super) fn count_listed(items: &[Item]) -> usize {
    marked_snapshots(items).into_iter().filter(MarkedSnapshot::is_listed).count()
}

/// The snapshots that the new ledger will list although a rewrite has removed files from them.
pub(super) fn listed_originals(items: &[Item]) -> Vec<SnapshotRecord> {
    snapshots::listed_originals(&marked_snapshots(items))
}

/// Lists the snapshots again that must stand in for those which the location lacks. It has a snapshot if it has the
/// commit, and its own prune records do not name it.
fn relist_stand_ins(
    repository: RepositoryId,
    commits: &BTreeSet<ObjectName>,
    purged_ids: &BTreeSet<SnapshotId>,
    items: &mut Vec<Item>,
) {
    let mut history = marked_snapshots(items);
    history.retain(|snapshot| snapshot.record.repository == repository);
    let is_stored = |snapshot: &MarkedSnapshot<'_>| {
        commits.contains(&snapshot.record.commit.object) && !purged_ids.contains(&snapshot.record.id)
    };
    let SnapshotsToRelist { rewritten, expired } = SnapshotsToRelist::find(&history, &is_stored);
    let mut pins: BTreeMap<SnapshotPosition, Option<Disposition>> =
        expired.iter().map(|snapshot| (position_of(snapshot.record), None)).collect();
    pins.extend(rewritten.iter().map(|pair| (position_of(pair.original.record), pair.replacement.disposition)));

    items.retain_mut(|item| {
        let Item::Disposition { client, repository, sequence, disposition } = item else { return true };
        match pins.get(&(*client, *repository, *sequence)) {
            Some(Some(pin)) => *disposition = *pin,
            // A snapshot without a disposition is listed.
            Some(None) => return false,
            None => {}
        }
        true
    });
}

/// The index segments that the items name for a domain in a repository.
fn indexed_segments(items: &[Item], scope: (RepositoryId, DomainId)) -> BTreeSet<ObjectName> {
    let segment = |item: &Item| match item {
        Item::Own { repository, domain, name, .. } if (*repository, *domain) == scope => Some(*name),
        Item::Published { repository, domain, segment, .. } if (*repository, *domain) == scope => Some(segment.name),
        _ => None,
    };
    items.iter().filter_map(segment).collect()
}

/// Forgets the unpurged snapshots whose commits are absent, and returns those of them that were listed.
fn forget_absent_snapshots(
    repository: RepositoryId,
    commits: &BTreeSet<ObjectName>,
    items: &mut Vec<Item>,
) -> Vec<SnapshotRecord> {
    let mut were_listed = Vec::new();
    let mut absent = BTreeMap::new();
    for snapshot in marked_snapshots(items) {
        let record = snapshot.record;
        let is_absent = record.repository == repository && !commits.contains(&record.commit.object);
        if is_absent && snapshot.purged_at().is_none() {
            absent.insert(position_of(record), record.at);
            if snapshot.is_listed() {
                were_listed.push(record.clone());
            }
        }
    }

    items.retain(|item| match item {
        Item::Disposition { client, repository, sequence, .. } => {
            !absent.contains_key(&(*client, *repository, *sequence))
        }
        _ => true,
    });
    for ((client, repository, sequence), at) in absent {
        let disposition = Disposition::Forgotten(Forgotten { at, by: ForgottenBy::Rebuild, purged: None });
        items.push(Item::Disposition { client, repository, sequence, disposition });
    }
    were_listed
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
    fn a_purged_original_stands_in_for_a_replacement_that_the_location_lacks() {
        let day = |day: u64| UnixMillis(day * 86_400_000);
        let backup = |number: u8| SnapshotRecord { at: day(number.into()), ..snapshot(number) };
        let rewrite = |number: u8, of: u64| backup(number).with_imported(Some(day(of)));
        let mark =
            |sequence, disposition| Item::Disposition { client: CLIENT, repository: REPOSITORY, sequence, disposition };
        let purged = Disposition::Forgotten(Forgotten { at: day(9), by: ForgottenBy::AdminNow, purged: Some(LEASE) });
        // An admin has forgotten the third for good. The fifth was rewritten once more.
        let records = [backup(1), backup(2), backup(3), rewrite(4, 1), rewrite(5, 2), rewrite(6, 2)];
        let mut all: Vec<Item> = records.iter().cloned().map(Item::Snapshot).collect();
        all.extend([1, 2, 3, 5].map(|sequence| mark(sequence, purged)));
        all.push(mark(6, Disposition::Pinned));

        for (copied, listed, with_erased_file) in
            [(3, [1, 2], vec![1, 2]), (4, [2, 4], vec![2]), (5, [4, 5], vec![5]), (6, [4, 6], vec![])]
        {
            let commits = records[..copied].iter().map(|record| record.commit.object).collect();
            let mut items = all.clone();
            relist_stand_ins(REPOSITORY, &commits, &BTreeSet::new(), &mut items);
            forget_absent_snapshots(REPOSITORY, &commits, &mut items);

            let sequence = |record: &SnapshotRecord| record.commit.sequence;
            let snapshots = marked_snapshots(&items);
            let found: Vec<u64> = snapshots.iter().filter(|it| it.is_listed()).map(|it| sequence(it.record)).collect();
            assert_eq!(found, listed, "the copy has {copied} commits");
            let pins = snapshots.iter().filter(|it| it.disposition == Some(Disposition::Pinned));
            let pinned_days: Vec<_> = pins.map(|it| it.record.taken_at()).collect();
            assert_eq!(pinned_days, [day(2)]);
            assert_eq!(listed_originals(&items).iter().map(sequence).collect::<Vec<_>>(), with_erased_file);
        }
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
        let match_through = |last: u8, items: &mut Vec<Item>| {
            relist_stand_ins(REPOSITORY, &through(last), &recorded, items);
            forget_absent_snapshots(REPOSITORY, &through(last), items)
        };

        assert!(match_through(5, &mut items).is_empty());
        assert_eq!(items, before, "a complete copy changes nothing");
        assert_eq!(count_listed(&items), 1, "only the pinned snapshot is listed");
        assert_eq!(match_through(3, &mut items), [snapshot(5)]);
        let lost = forgotten(ForgottenBy::Rebuild, None);
        assert_eq!(
            items[5..],
            [disposition(1, expired), disposition(2, by_admin), disposition(4, expired), disposition(5, lost)]
        );
        assert_eq!(count_listed(&items), 1, "only the third is listed again");
    }
}
