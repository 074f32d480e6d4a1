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
