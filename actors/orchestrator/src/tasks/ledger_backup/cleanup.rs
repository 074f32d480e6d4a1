//! Removes the oldest ledger backups from a storage that lets orchestrators delete.
//!
//! A backup consists of a head, which is signed, and the encrypted volumes that the head lists.
//!
//! Invariant: no volume is deleted that a remaining backup references.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use control::ledger::backup::backups_to_keep;
use env::{Env, ObjectStore, store::StoreError};
use probe::Point;
use protocol::{
    format::ledger::{HEADS_PREFIX, LedgerBackupHead, VOLUMES_PREFIX, name},
    ids::{ClusterId, Sha256},
    limits,
    names::ObjectName,
};

use super::writing::REQUEST_TIMEOUT;

/// Old backups that are removed in one round.
const REMOVED_MAX: usize = 4;
/// The number of rounds in which an unreadable head is tried before it is ignored.
const HEAD_READS_MAX: usize = 3;
/// A lower number of backups to keep, for the simulator.
const KEPT_IN_SIMULATION: usize = 2;
/// The delay after a storage refuses a deletion, which is normal with a restricted credential.
const DELAY_AFTER_REFUSAL: Duration = Duration::from_secs(24 * 3600);

/// The backups in one storage.
#[derive(Default)]
pub struct BackupHeads {
    /// The volumes that each head references. `None` for a damaged head or one of another cluster.
    volumes_by_head: BTreeMap<String, Option<Vec<ObjectName>>>,
    /// The number of failed reads of each head.
    failed_reads: BTreeMap<String, usize>,
    /// The monotonic time until which no deletion is tried.
    refused_until: Duration,
}

impl BackupHeads {
    /// Deletes the oldest backups. Failures are retried after the next backup.
    pub async fn delete_old(&mut self, env: &Env, store: &dyn ObjectStore, cluster: &ClusterId, newest: &ObjectName) {
        let now = env.clock.monotonic();
        if now < self.refused_until {
            return;
        }
        let keep = if probe::buggify(Point::FewBackupsKept) { KEPT_IN_SIMULATION } else { limits::LEDGER_BACKUPS_KEPT };
        let Some(heads) = self.list(store, newest).await else { return };
        if heads.len() <= keep {
            return;
        }
        // Where deletion is refused, heads pile up and reading them is wasted.
        if refuses_deletion(store, newest).await {
            self.refused_until = now + DELAY_AFTER_REFUSAL;
            return;
        }
        let Some(backups) = self.read_backups(store, cluster, heads).await else { return };

        for path in paths_to_delete(backups, keep) {
            match tokio::time::timeout(REQUEST_TIMEOUT, store.delete(&path)).await {
                Ok(Ok(())) => probe::sometimes("an old backup of the ledger is removed"),
                // The storage may have a retention lock on recent objects.
                Ok(Err(StoreError::Refused { .. })) => {
                    self.refused_until = now + DELAY_AFTER_REFUSAL;
                    return;
                }
                _ => return,
            }
        }
    }

    /// Lists the paths and lengths of the heads, oldest first, and forgets the heads that are gone.
    async fn list(&mut self, store: &dyn ObjectStore, newest: &ObjectName) -> Option<Vec<(String, u64)>> {
        let Ok(Ok(mut heads)) = tokio::time::timeout(REQUEST_TIMEOUT, store.list(HEADS_PREFIX)).await else {
            return None;
        };
        // Ignore names that sort after the newest backup: they must not displace real backups.
        heads.retain(|(path, _)| object_name(path).is_some_and(|name| name <= *newest));

        let is_listed = |path: &String| heads.iter().any(|(listed, _)| listed == path);
        self.volumes_by_head.retain(|path, _| is_listed(path));
        self.failed_reads.retain(|path, _| is_listed(path));
        Some(heads)
    }

    /// The backups that these heads describe, without damaged heads and those of other clusters. Returns `None` while a
    /// failed read may be temporary, because the volumes of that head must survive.
    async fn read_backups(
        &mut self,
        store: &dyn ObjectStore,
        cluster: &ClusterId,
        heads: Vec<(String, u64)>,
    ) -> Option<Vec<StoredLedgerBackup>> {
        let mut backups = Vec::new();
        for (path, len) in heads {
            if !self.volumes_by_head.contains_key(&path) {
                let len = usize::try_from(len).unwrap_or(usize::MAX).min(limits::OBJECT_BYTES_MAX);
                let volumes = match tokio::time::timeout(REQUEST_TIMEOUT, store.get(&path, len)).await {
                    Ok(Ok(bytes)) => LedgerBackupHead::verify(&bytes, cluster).ok().map(|(_, head)| head.volumes),
                    _ => {
                        let failed_reads = self.failed_reads.entry(path.clone()).or_default();
                        *failed_reads += 1;
                        if *failed_reads < HEAD_READS_MAX {
                            return None;
                        }
                        None
                    }
                };
                self.volumes_by_head.insert(path.clone(), volumes);
            }
            if let Some(Some(volumes)) = self.volumes_by_head.get(&path) {
                backups.push(StoredLedgerBackup { head_path: path, volumes: volumes.clone() });
            }
        }
        Some(backups)
    }
}

/// The objects of one backup.
struct StoredLedgerBackup {
    head_path: String,
    volumes: Vec<ObjectName>,
}

fn object_name(path: &str) -> Option<ObjectName> {
    let (_, name) = path.rsplit_once('/')?;
    name.parse().ok()
}

/// Tests the credential by deleting an object that does not exist.
async fn refuses_deletion(store: &dyn ObjectStore, newest: &ObjectName) -> bool {
    let nonexistent = name(newest.lease.incarnation, newest.lease.index, Sha256([0; 32]));
    let deleted = tokio::time::timeout(REQUEST_TIMEOUT, store.delete(&format!("{VOLUMES_PREFIX}/{nonexistent}"))).await;
    matches!(deleted, Ok(Err(StoreError::Refused { .. })))
}

/// The objects that only the oldest backups need, in the order of their deletion.
fn paths_to_delete(backups: Vec<StoredLedgerBackup>, keep: usize) -> Vec<String> {
    let volumes: Vec<Vec<ObjectName>> = backups.iter().map(|backup| backup.volumes.clone()).collect();
    let mut expired = Vec::new();
    let mut needed = BTreeSet::new();
    for (backup, is_kept) in backups.into_iter().zip(backups_to_keep(&volumes, keep)) {
        if is_kept || expired.len() >= REMOVED_MAX {
            needed.extend(backup.volumes);
        } else {
            expired.push(backup);
        }
    }

    let mut paths = Vec::new();
    for backup in expired {
        for volume in backup.volumes {
            if !needed.contains(&volume) {
                paths.push(format!("{VOLUMES_PREFIX}/{volume}"));
            }
        }
        // Delete the head last: it is the only reference to the volumes.
        paths.push(backup.head_path);
    }
    paths
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::marker_check::tests::Bucket;

    const KEPT: u64 = limits::LEDGER_BACKUPS_KEPT as u64;
    /// The volume with which every backup begins.
    const FULL: u64 = 1000;

    fn object(number: u64) -> ObjectName {
        name(1, number, Sha256([1; 32]))
    }

    fn head(number: u64) -> String {
        format!("{HEADS_PREFIX}/{}", object(number))
    }

    fn volume(number: u64) -> String {
        format!("{VOLUMES_PREFIX}/{}", object(number))
    }

    /// A storage with the backups from 1 to `count`, whose heads have been read. Each has a volume of its own too.
    fn with_backups(count: u64) -> (Bucket, BackupHeads) {
        let bucket = Bucket::default();
        let mut heads = BackupHeads::default();
        bucket.set(&volume(FULL), "volume");
        for number in 1..=count {
            bucket.set(&head(number), "head");
            bucket.set(&volume(number), "volume");
            heads.volumes_by_head.insert(head(number), Some(vec![object(FULL), object(number)]));
        }
        (bucket, heads)
    }

    /// Cleans up once, and returns the deleted paths in the order of their names.
    async fn clean_up(bucket: &Bucket, heads: &mut BackupHeads, newest: u64) -> Vec<String> {
        let mut deleted: Vec<String> = bucket.objects.lock().unwrap().keys().cloned().collect();
        heads.delete_old(&testkit::env(Arc::default()), bucket, &ClusterId([1; 32]), &object(newest)).await;
        deleted.retain(|path| !bucket.objects.lock().unwrap().contains_key(path));
        deleted
    }

    #[tokio::test]
    async fn only_the_oldest_backups_lose_their_heads_and_their_own_volumes() {
        let (bucket, mut heads) = with_backups(KEPT + 2);
        assert!(clean_up(&bucket, &mut heads, KEPT).await.is_empty(), "later names displace no backup");

        let (bucket, mut heads) = with_backups(KEPT + 2);
        assert_eq!(clean_up(&bucket, &mut heads, KEPT + 2).await, [head(1), head(2), volume(1), volume(2)]);

        let (bucket, mut heads) = with_backups(KEPT + 2);
        heads.volumes_by_head.remove(&head(KEPT));
        assert_eq!(clean_up(&bucket, &mut heads, KEPT + 2).await, [head(1), volume(1)], "a damaged head is no backup");
    }

    #[tokio::test]
    async fn backup_that_waits_for_the_next_round_keeps_its_volumes() {
        let waiting = REMOVED_MAX as u64 + 1;
        let (bucket, mut heads) = with_backups(KEPT + waiting);
        heads.volumes_by_head.insert(head(waiting), Some(vec![object(FULL), object(1), object(waiting)]));
        let deleted = clean_up(&bucket, &mut heads, KEPT + waiting).await;
        assert!(deleted.contains(&head(1)) && !deleted.contains(&volume(1)) && !deleted.contains(&head(waiting)));
    }

    #[tokio::test]
    async fn head_outlasts_a_volume_that_cannot_be_deleted() {
        let refusal = StoreError::Refused { what: volume(2), answer: "locked".into() };
        for (error, is_retried_at_once) in [(StoreError::unclear(volume(2), "no answer"), true), (refusal, false)] {
            let (bucket, mut heads) = with_backups(KEPT + 2);
            bucket.failing_deletes.lock().unwrap().insert(volume(2), error);
            assert_eq!(clean_up(&bucket, &mut heads, KEPT + 2).await, [head(1), volume(1)]);
            bucket.failing_deletes.lock().unwrap().clear();
            assert_eq!(clean_up(&bucket, &mut heads, KEPT + 2).await.contains(&head(2)), is_retried_at_once);
        }
    }

    #[tokio::test]
    async fn nothing_is_judged_while_a_head_may_be_unreadable_only_for_now() {
        let (bucket, mut heads) = with_backups(1);
        let listing = vec![(head(1), 4), (head(2), 4)];
        for attempt in 1..=HEAD_READS_MAX {
            let backups = heads.read_backups(&bucket, &ClusterId([1; 32]), listing.clone()).await;
            assert_eq!(backups.map(|backups| backups.len()), (attempt == HEAD_READS_MAX).then_some(1));
        }
    }
}
