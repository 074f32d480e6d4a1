//! Finds the current history's ledger backup after the orchestrators were rolled back to an image.
//!
//! A floor is the highest lease among the snapshot records of a client that the ledger has dropped.
//!
//! Backups are named after their position in the log. A rolled-back log repeats positions, so the backup with the last
//! name may belong to the abandoned history.
//!
//! Invariant: a later date alone never overrules the names, because clocks can be wrong. The later backup must also
//! lead to a snapshot or a client that the other neither has nor has dropped, which no earlier state of the same
//! history can.

use std::collections::{BTreeMap, BTreeSet};

use actors_net::listings::purged_snapshots;
use env::{Env, ObjectStore};
use futures_util::future::join_all;
use protocol::{
    crypto::sign::Signer,
    failure::{Code, Failure},
    format::ledger::LedgerBackupHead,
    ids::{ClientId, ClusterId, LeaseId, RepositoryId, SnapshotId},
    limits,
    names::ObjectName,
    replicated::ledger::Item,
    time::UnixMillis,
};

use super::{
    INCARNATIONS_LATER_MAX, RebuildExclusions, RecoveredCluster, backup, later_commits,
    objects::{object_name_of, storage_failure},
};

/// The most heads whose dates are read. They pile up in a storage that refuses deletions.
const HEADS_READ_MAX: usize = 256;
const READS_AT_ONCE: usize = 16;
/// The most backups that are read in full, in case the latest ones are damaged.
const BACKUPS_READ_MAX: usize = 4;
/// The time by which this machine's clock may be behind. A rescue system often has the wrong time zone.
const CLOCK_TOLERANCE_SECS: u64 = 86_400;

/// The ledger backups of one location.
pub struct LedgerBackups<'a> {
    pub store: &'a dyn ObjectStore,
    pub repository: RepositoryId,
    /// The listing of their heads.
    pub heads: &'a [(String, u64)],
}

/// Something that a rebuild recovers, and that leaves a ledger only by being dropped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum RecoveredItem {
    Client(ClientId),
    Snapshot { id: SnapshotId, client: ClientId, repository: RepositoryId, lease: LeaseId },
}

impl LedgerBackups<'_> {
    /// Looks for the backup of a history that replaced the history of `last`, the backup whose name sorts last. Returns
    /// `None` if there is no evidence of a rollback.
    pub async fn find_after_rollback(
        &self,
        env: &Env,
        last: &RecoveredCluster,
        (cluster, root): (&ClusterId, &Signer),
        exclusions: &RebuildExclusions,
    ) -> Result<Option<RecoveredCluster>, Failure> {
        let no_authors = BTreeSet::new();
        let mut unreadable = BTreeSet::new();
        for path in self.heads_dated_later(env, last, cluster, exclusions).await.into_iter().take(BACKUPS_READ_MAX) {
            let floor = last.keyset.0;
            match backup::read(self.store, path, &*env.clock, (cluster, root), floor, &no_authors, &mut unreadable)
                .await
            {
                Ok(Some((_, later))) => {
                    let only_later =
                        &self.recovered_items(env, &later).await? - &self.recovered_items(env, last).await?;
                    let is_fork = !self.has_dropped(last, &only_later).await?;
                    return Ok(is_fork.then_some(later));
                }
                Err(failure) if failure.code == Code::Retry => return Err(failure),
                Ok(None) | Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Whether the ledger in `recovered` lacks all of `absent` only because it dropped their records. A rolled-back log
    /// grants leases below the floor again, so for snapshots in this storage a prune record must name them too.
    async fn has_dropped(
        &self,
        recovered: &RecoveredCluster,
        absent: &BTreeSet<RecoveredItem>,
    ) -> Result<bool, Failure> {
        let Some(mut unconfirmed) = below_floors(&recovered.items, self.repository, absent) else { return Ok(false) };
        let domains: Vec<_> = recovered.records.domains().map(|domain| domain.id).collect();
        for domain in domains {
            if !unconfirmed.is_empty() {
                let purged_ids =
                    purged_snapshots(self.store, &domain).await.map_err(storage_failure)?.unwrap_or_default();
                unconfirmed.retain(|id| !purged_ids.contains(id));
            }
        }
        Ok(unconfirmed.is_empty())
    }

    /// The heads that have an earlier name than `last` and a later date, the latest first.
    async fn heads_dated_later(
        &self,
        env: &Env,
        last: &RecoveredCluster,
        cluster: &ClusterId,
        exclusions: &RebuildExclusions,
    ) -> Vec<&str> {
        let is_candidate = |name: ObjectName| {
            name.lease.incarnation == last.backup_name.lease.incarnation
                && name.lease < last.backup_name.lease
                && !exclusions.backups.contains(&name)
        };
        let paths = self.heads.iter().rev().map(|(path, _)| path.as_str());
        let paths: Vec<&str> =
            paths.filter(|path| object_name_of(path).is_some_and(is_candidate)).take(HEADS_READ_MAX).collect();
        let horizon = env.clock.now().plus_secs(CLOCK_TOLERANCE_SECS);

        let mut later = Vec::new();
        for batch in paths.chunks(READS_AT_ONCE) {
            let dates = join_all(batch.iter().map(|path| self.read_head_date(path, cluster))).await;
            for (path, date) in batch.iter().zip(dates) {
                if let Some(date) = date
                    && last.backed_up_at < date
                    && date <= horizon
                {
                    later.push((date, *path));
                }
            }
        }
        later.sort_unstable();
        later.into_iter().rev().map(|(_, path)| path).collect()
    }

    async fn read_head_date(&self, path: &str, cluster: &ClusterId) -> Option<UnixMillis> {
        let bytes = self.store.get(path, limits::OBJECT_BYTES_MAX).await.ok()?;
        LedgerBackupHead::verify(&bytes, cluster).ok().map(|(_, head)| head.at)
    }

    /// The clients and snapshots that a rebuild from this backup would have.
    async fn recovered_items(&self, env: &Env, remains: &RecoveredCluster) -> Result<BTreeSet<RecoveredItem>, Failure> {
        let incarnation_max = remains.incarnation.saturating_add(INCARNATIONS_LATER_MAX);
        let later_commits =
            later_commits::find(self.store, self.repository, &remains.items, &*env.clock, incarnation_max).await?;
        let recovered = remains.items.iter().chain(later_commits.items()).filter_map(|item| match item {
            Item::Client { enrollment, .. } => Some(RecoveredItem::Client(enrollment.client)),
            Item::Snapshot(snapshot) => Some(RecoveredItem::Snapshot {
                id: snapshot.id,
                client: snapshot.client,
                repository: snapshot.repository,
                lease: snapshot.commit.lease,
            }),
            _ => None,
        });
        Ok(recovered.collect())
    }
}

/// Returns the ids of the `absent` snapshots in the repository `wanted`. Returns `None` if `absent` has a client, or a
/// snapshot that no floor in `items` covers.
fn below_floors(items: &[Item], wanted: RepositoryId, absent: &BTreeSet<RecoveredItem>) -> Option<Vec<SnapshotId>> {
    let mut floors = BTreeMap::new();
    for item in items {
        if let Item::Floor { client, repository, floor } = item {
            floors.insert((*client, *repository), *floor);
        }
    }
    let mut ids = Vec::new();
    for recovered in absent {
        let RecoveredItem::Snapshot { id, client, repository, lease } = *recovered else { return None };
        if !floors.get(&(client, repository))?.covers(lease) {
            return None;
        }
        if repository == wanted {
            ids.push(id);
        }
    }
    Some(ids)
}

#[cfg(test)]
mod tests {
    use protocol::replicated::Floor;

    use super::*;

    #[test]
    fn only_snapshots_below_the_floor_of_their_own_chain_can_have_been_dropped() {
        let client = ClientId([1; 16]);
        let repository = RepositoryId([2; 16]);
        let id = SnapshotId([3; 32]);
        let lease = |index| LeaseId { incarnation: 1, index };
        let floor = Floor { lease: lease(5), at: UnixMillis(1), dropped: 1 };
        let items = [Item::Floor { client, repository, floor }];
        let below = |absent: RecoveredItem| below_floors(&items, repository, &[absent].into());

        assert_eq!(below(RecoveredItem::Snapshot { id, client, repository, lease: lease(5) }), Some(vec![id]));
        assert_eq!(below(RecoveredItem::Snapshot { id, client, repository, lease: lease(6) }), None);
        assert_eq!(below(RecoveredItem::Snapshot { id, client: ClientId([9; 16]), repository, lease: lease(5) }), None);
        assert_eq!(below(RecoveredItem::Client(client)), None);
    }
}
