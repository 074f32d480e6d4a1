//! Removes the oldest ledger backups from a storage that lets orchestrators delete.
//!
//! Invariant: no volume is deleted that a remaining backup references.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use control::ledger::backup::kept;
use env::{Env, ObjectStore, store::StoreError};
use probe::Point;
use protocol::{
    format::ledger::{HEADS, Head, VOLUMES, name},
    ids::{ClusterId, Sha256},
    limits,
    names::ObjectName,
};

use super::writing::TIMEOUT;

/// Old backups that are removed in one round.
const REMOVED_MAX: usize = 4;
/// The number of rounds in which an unreadable head is tried before it is ignored.
const READS_MAX: usize = 3;
/// A lower number of backups to keep, for the simulator.
const FEW: usize = 2;
/// The pause after a storage refuses a deletion, which is normal with a restricted credential.
const REFUSED: Duration = Duration::from_secs(24 * 3600);

/// The backups in one storage.
#[derive(Default)]
pub struct Heads {
    /// The volumes that each head references. `None` for a damaged head or one of another cluster.
    known: BTreeMap<String, Option<Vec<ObjectName>>>,
    /// The number of failed reads of each head.
    unread: BTreeMap<String, usize>,
    /// The monotonic time until which no deletion is tried.
    refused_until: Duration,
}

impl Heads {
    /// Deletes the oldest backups. Failures are retried after the next backup.
    pub async fn tidy(&mut self, env: &Env, store: &dyn ObjectStore, cluster: &ClusterId, newest: &ObjectName) {
        let now = env.clock.monotonic();
        if now < self.refused_until {
            return;
        }
        let most = if probe::buggify(Point::FewBackupsKept) { FEW } else { limits::LEDGER_BACKUPS_KEPT };
        let Some(own) = self.own(store, cluster, newest, most).await else {
            self.refused_until = now + REFUSED;
            return;
        };
        let volumes: Vec<Vec<ObjectName>> = own.iter().map(|(_, volumes)| volumes.clone()).collect();
        let mut old = Vec::new();
        let mut rest = Vec::new();
        for (one, stays) in own.into_iter().zip(kept(&volumes, most)) {
            if stays || old.len() >= REMOVED_MAX { rest.push(one) } else { old.push(one) }
        }
        let needed: BTreeSet<ObjectName> = rest.into_iter().flat_map(|(_, volumes)| volumes).collect();
        for (path, volumes) in old {
            let volumes = volumes.iter().filter(|volume| !needed.contains(volume));
            // Delete the head last: it is the only reference to the volumes.
            for path in volumes.map(|volume| format!("{VOLUMES}/{volume}")).chain([path]) {
                match tokio::time::timeout(TIMEOUT, store.delete(&path)).await {
                    Ok(Ok(())) => probe::sometimes("an old backup of the ledger is removed"),
                    // The storage may have a retention lock on recent objects.
                    Ok(Err(StoreError::Refused { .. })) => return self.refused_until = now + REFUSED,
                    _ => return,
                }
            }
        }
    }

    /// This cluster's heads, oldest first, if there are more than `most`. `None` if the storage refuses deletions.
    async fn own(
        &mut self,
        store: &dyn ObjectStore,
        cluster: &ClusterId,
        newest: &ObjectName,
        most: usize,
    ) -> Option<Vec<(String, Vec<ObjectName>)>> {
        let Ok(Ok(listed)) = tokio::time::timeout(TIMEOUT, store.list(HEADS)).await else { return Some(Vec::new()) };
        // Ignore names that sort after the newest backup: they must not displace real backups.
        let named = |path: &str| path.rsplit_once('/').and_then(|(_, name)| name.parse::<ObjectName>().ok());
        let listed: Vec<(String, u64)> =
            listed.into_iter().filter(|(path, _)| named(path).is_some_and(|name| name <= *newest)).collect();
        self.known.retain(|path, _| listed.iter().any(|(listed, _)| listed == path));
        self.unread.retain(|path, _| listed.iter().any(|(listed, _)| listed == path));
        if listed.len() <= most {
            return Some(Vec::new());
        }
        // Test deletion on a nonexistent object first. Where it is refused, heads pile up and reading them is wasted.
        let nothing = name(newest.lease.incarnation, newest.lease.index, Sha256([0; 32]));
        let tried = tokio::time::timeout(TIMEOUT, store.delete(&format!("{VOLUMES}/{nothing}"))).await;
        if matches!(tried, Ok(Err(StoreError::Refused { .. }))) {
            return None;
        }
        let mut own = Vec::new();
        for (path, len) in listed {
            if !self.known.contains_key(&path) {
                let len = usize::try_from(len).unwrap_or(usize::MAX).min(limits::OBJECT_BYTES_MAX);
                // Skip another cluster's heads, and damaged ones, whose volumes are unknown.
                let volumes = match tokio::time::timeout(TIMEOUT, store.get(&path, len)).await {
                    Ok(Ok(bytes)) => Head::open(&bytes, cluster).ok().map(|(_, head)| head.volumes),
                    _ => {
                        let reads = self.unread.entry(path.clone()).or_default();
                        *reads += 1;
                        // Delete nothing yet: the failure may be temporary, and this head's volumes must survive.
                        if *reads < READS_MAX {
                            return Some(Vec::new());
                        }
                        None
                    }
                };
                self.known.insert(path.clone(), volumes);
            }
            let volumes = self.known.get(&path).cloned().flatten();
            own.extend(volumes.map(|volumes| (path, volumes)));
        }
        Some(own)
    }
}
