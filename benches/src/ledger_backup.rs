//! Reads the newest ledger backup from the storage, and builds a large synthetic one from it.
//!
//! Invariant: the result is encrypted, signed, split and named as an orchestrator would do it.

use std::{sync::Arc, time::Duration};

use actors_net::identity::NodeIdentity;
use control::ledger::PartKey;
use env::{Env, ObjectStore, store::StoreError};
use protocol::{
    codec::{self, blob::Blob},
    crypto::sign::Signer,
    format::ledger::{
        HEADS_PREFIX, LedgerBackupHead, VOLUMES_PREFIX, VolumeItem, decrypt_volume, encrypt_volume, encryption_key,
        name,
    },
    ids::{ClusterId, Sha256},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    record::{Domain, Payload, Record},
    replicated::{SnapshotRecord, ledger::Item},
    time::UnixMillis,
};

use crate::{error::BenchError, site::poll, synthetic::Fleet};

/// Added to the synthetic backup's log index, so that it is newer than any real one.
const ENTRIES_LATER: u64 = 1_000_000;

/// Access to a cluster's ledger backups with its root key.
pub struct Backups {
    store: Arc<dyn ObjectStore>,
    root: Signer,
}

/// The head and size of a backup.
pub struct Found {
    /// Its head.
    pub head: LedgerBackupHead,
    /// Bytes of all its volumes.
    pub bytes: u64,
}

impl Backups {
    /// Opens the backups in this storage.
    pub fn new(store: Arc<dyn ObjectStore>, root: Signer) -> Self {
        Self { store, root }
    }

    /// The cluster's root key.
    pub fn root(&self) -> &Signer {
        &self.root
    }

    fn cluster(&self) -> ClusterId {
        ClusterId::of_root(&self.root.public())
    }

    /// The newest head of an incarnation, if there is one.
    pub async fn newest(&self, incarnation: u32) -> Result<Option<Found>, BenchError> {
        let Some((path, _)) = self.list(HEADS_PREFIX).await?.pop() else { return Ok(None) };
        let bytes = self.store.get(&path, limits::OBJECT_BYTES_MAX).await.map_err(|error| trouble(&path, &error))?;
        let (_, head) = LedgerBackupHead::verify(&bytes, &self.cluster()).map_err(|error| trouble(&path, &error))?;
        if head.incarnation != incarnation {
            return Ok(None);
        }
        let named: std::collections::BTreeSet<String> =
            head.volumes.iter().map(|volume| format!("{VOLUMES_PREFIX}/{volume}")).collect();
        let volumes = self.list(VOLUMES_PREFIX).await?;
        let bytes = volumes.iter().filter(|(path, _)| named.contains(path)).map(|(_, len)| len).sum();
        Ok(Some(Found { head, bytes }))
    }

    async fn list(&self, path: &str) -> Result<Vec<(String, u64)>, BenchError> {
        self.store.list(path).await.map_err(|error| trouble(path, &error))
    }

    /// Everything in a backup of a small cluster.
    async fn read(&self, head: &LedgerBackupHead) -> Result<Vec<VolumeItem>, BenchError> {
        let mut kept = Vec::new();
        for volume in &head.volumes {
            let path = format!("{VOLUMES_PREFIX}/{volume}");
            let bytes = self.store.get(&path, limits::OBJECT_BYTES_MAX).await;
            let bytes = bytes.map_err(|error| trouble(&path, &error))?;
            kept.extend(decrypt_volume(&self.root.decryption_key(), &bytes).map_err(|error| trouble(&path, &error))?);
        }
        Ok(kept)
    }

    /// Waits for a backup of the first incarnation that contains a domain. Returns its head and the domain.
    pub async fn await_domain(&self, timeout: Duration) -> Result<(LedgerBackupHead, Domain), BenchError> {
        let domain = |kept: &VolumeItem| {
            let VolumeItem::Record(signed) = kept else { return None };
            match Record::verify(signed.clone(), &self.cluster()).ok()?.payload() {
                Payload::Domain(domain) => Some(domain.clone()),
                _ => None,
            }
        };
        let find = async || {
            let Some(Found { head, .. }) = self.newest(1).await? else { return Ok(None) };
            Ok(self.read(&head).await?.iter().find_map(domain).map(|domain| (head, domain)))
        };
        poll("a ledger backup of the new cluster", timeout, find).await
    }

    /// Waits for a backup of an incarnation that began after `since`.
    pub async fn await_later(
        &self,
        incarnation: u32,
        since: UnixMillis,
        timeout: Duration,
    ) -> Result<Found, BenchError> {
        let find = async || Ok(self.newest(incarnation).await?.filter(|found| found.head.at > since));
        poll("the next ledger backup", timeout, find).await
    }

    /// Writes a newer backup with the records and secrets of `before` and a synthetic fleet. Calls `stored` for each
    /// commit object.
    pub async fn inflate(
        &self,
        env: &Env,
        before: &LedgerBackupHead,
        author: &NodeIdentity,
        fleet: &Fleet,
        mut stored: impl FnMut(&ObjectKey) -> Result<(), BenchError>,
    ) -> Result<(), BenchError> {
        let mut head = LedgerBackupHead {
            applied: before.applied + ENTRIES_LATER,
            level: fleet.history.cluster_version(),
            at: env.clock.now(),
            clients: fleet.clients,
            snapshots: fleet.snapshots,
            volumes: Vec::new(),
            ..before.clone()
        };
        let mut volume = self.read(before).await?;
        volume.retain(|kept| !matches!(kept, VolumeItem::Part { .. }));
        let mut volume_bytes = 0;
        for number in 0..fleet.clients {
            let items = fleet.items(number);
            for item in &items {
                if let Item::Snapshot(SnapshotRecord { client, commit, .. }) = item {
                    stored(&ObjectKey { prefix: ObjectPrefix::Snapshot(*client), name: commit.object })?;
                }
            }
            let ledger = fleet.ledger(&self.root, &items)?;
            for (key, part) in ledger.parts().filter(|(key, _)| matches!(key, PartKey::Client(..))) {
                if volume_bytes >= limits::LEDGER_VOLUME_BYTES {
                    self.put_volume(env, &mut head, &std::mem::take(&mut volume)).await?;
                    volume_bytes = 0;
                }
                volume_bytes += part.len();
                volume.push(VolumeItem::Part { key: Blob(codec::encode(&key)), part: Some(Blob(part)) });
            }
        }
        self.put_volume(env, &mut head, &volume).await?;
        let sealed = head.sign(&author.signer());
        self.put(HEADS_PREFIX, &head, sealed).await.map(drop)
    }

    async fn put_volume(
        &self,
        env: &Env,
        head: &mut LedgerBackupHead,
        volume: &[VolumeItem],
    ) -> Result<(), BenchError> {
        let root = encryption_key(&self.root.public()).map_err(|error| trouble(VOLUMES_PREFIX, &error))?;
        let sealed = encrypt_volume(&root, volume, &mut |bytes: &mut [u8]| env.rng.fill(bytes));
        let sealed = sealed.map_err(|error| trouble(VOLUMES_PREFIX, &error))?;
        head.volumes.push(self.put(VOLUMES_PREFIX, head, sealed).await?);
        Ok(())
    }

    async fn put(&self, directory: &str, head: &LedgerBackupHead, bytes: Vec<u8>) -> Result<ObjectName, BenchError> {
        let hash = Sha256::of(&bytes);
        let named = name(head.incarnation, head.applied, hash);
        let path = format!("{directory}/{named}");
        match self.store.put_new(&path, bytes.into()).await {
            Ok(()) | Err(StoreError::Exists { .. }) => Ok(named),
            Err(error) => Err(trouble(&path, &error)),
        }
    }
}

fn trouble(path: &str, error: &dyn std::fmt::Display) -> BenchError {
    BenchError(format!("the ledger's backup, {path}: {error}"))
}
