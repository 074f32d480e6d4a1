//! Prune records, which tell readers without a ledger that a commit has lost its data, and deletion records, which
//! tell copies that an object was deleted on purpose.
//!
//! Invariant: before a run deletes, the records in the storage name every commit whose data it does not keep. The run
//! reads them instead of remembering what it wrote, because the storage may have been put back to an earlier day.

use std::collections::BTreeSet;

use control::ledger::StrayCommits;
use env::store::StoreError;
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::{
        deleted::{self, DeletionRecord},
        pruned,
    },
    ids::{Sha256, SnapshotId},
    limits,
    names::ObjectName,
};

use super::PruneRun;
use crate::index::store::{DomainStore, READS_IN_FLIGHT, retryable_failure, with_retries};

/// Those of these commits that the domain's records do not name. A record that cannot be read names none, so they are
/// recorded again. The records name every backup that was ever purged, so only a few are in memory at once.
pub async fn without_prune_record(
    store: &DomainStore,
    mut ids: BTreeSet<SnapshotId>,
) -> Result<BTreeSet<SnapshotId>, Failure> {
    let directory = pruned::directory(&store.domain);
    let list = || async { store.objects.list(&directory).await.map_err(|error| retryable_failure(&error)) };
    let reads = stream::iter(with_retries(&store.env, list).await?).map(|(path, _)| async move {
        let get =
            || async { store.objects.get(&path, pruned::BYTES_MAX).await.map_err(|error| retryable_failure(&error)) };
        with_retries(&store.env, get).await.ok().and_then(|bytes| pruned::decode(&bytes).ok())
    });
    let mut reads = reads.buffered(READS_IN_FLIGHT);
    while !ids.is_empty()
        && let Some(named) = reads.next().await
    {
        for id in named.unwrap_or_default() {
            ids.remove(&id);
        }
    }
    Ok(ids)
}

impl PruneRun<'_> {
    /// Records the purged snapshots and the stray commits that no record names. With `always`, it writes a record even
    /// if there are none: a rebuild learns from it that something was deleted.
    pub(super) async fn write_prune_records(&self, strays: &StrayCommits, always: bool) -> Result<(), Failure> {
        let DomainStore { repository, domain, .. } = &self.store;
        let mut purged = self.context.log.ledger().read().purged_snapshots(repository, domain);
        purged.extend(strays.names().map(|name| SnapshotId(name.hash.0)));
        purged.extend(strays.abandoned.iter().map(|key| SnapshotId(key.name.hash.0)));
        let purged = Vec::from_iter(without_prune_record(&self.store, purged.into_iter().collect()).await?);
        let mut records: Vec<Vec<u8>> = purged.chunks(limits::PRUNE_BATCH_MAX).map(pruned::encode).collect();
        if always && purged.is_empty() {
            records.push(pruned::encode(&[]));
        }
        self.store_records(&pruned::directory(domain), records).await
    }

    /// Records the objects that are about to be deleted. Without the records, a copy would send them back.
    pub(super) async fn write_deletion_records(
        &self,
        segments: &[ObjectName],
        packs: &[ObjectName],
    ) -> Result<(), Failure> {
        let context = self.context;
        let DomainStore { repository, domain, .. } = &self.store;
        // Without a majority of clocks, the local one may be behind, which would shorten the delay of the copies.
        let latest = context.log.ledger().read().cluster_time().max(context.env.clock.now());
        let at = context.log.agreed_time().unwrap_or(latest);
        let records = DeletionRecord::for_objects(at, segments, packs).iter().map(DeletionRecord::encode).collect();
        let stored = self.store_records(&deleted::directory(domain), records).await;
        // Without copies the records only serve one that is being seeded, so a full storage is pruned without them.
        let has_copies =
            context.records.set().read().storage(repository).is_some_and(|storage| !storage.copies().is_empty());
        if has_copies { stored } else { Ok(()) }
    }

    pub(super) async fn store_records(&self, directory: &str, records: Vec<Vec<u8>>) -> Result<(), Failure> {
        let DomainStore { objects, env, .. } = &self.store;
        for record in records.into_iter().map(bytes::Bytes::from) {
            let path = format!("{directory}/{}", ObjectName { lease: self.claim, hash: Sha256::of(&record) });
            let put = || async {
                match objects.put_new(&path, record.clone()).await {
                    Ok(()) | Err(StoreError::Exists { .. }) => Ok(()),
                    Err(error) => Err(retryable_failure(&error)),
                }
            };
            with_retries(env, put).await?;
        }
        Ok(())
    }
}
