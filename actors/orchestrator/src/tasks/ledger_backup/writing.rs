//! Writes a ledger backup to one storage, uploading only the parts that it does not have yet.
//!
//! A backup consists of a head, which is signed, and the encrypted volumes that the head lists.
//!
//! Invariant: a head is written after its volumes, so every head describes a complete backup. Earlier volumes are
//! checked periodically, and a missing one causes a full backup.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use control::{
    Ledger, RecordSet,
    ledger::backup::{BackupChain, LedgerFingerprint},
};
use env::{Env, ObjectStore, run_blocking, store::StoreError};
use futures_util::{StreamExt as _, stream};
use probe::Point;
use protocol::{
    codec::{self, blob::Blob},
    crypto::sign::Signer,
    format::ledger::{HEADS_PREFIX, LedgerBackupHead, VOLUMES_PREFIX, VolumeItem, encrypt_volume, name},
    ids::{EncryptionKey, Hash, RepositoryId, Sha256},
    limits,
    names::ObjectName,
    record::{Committed, Payload, Record, SecretId, Subject},
};

/// The timeout for a request on a small object.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The lowest expected throughput, which extends the timeout for large objects.
const BYTES_PER_SEC_MIN: usize = 16 << 10;
/// The number of attempts for an upload whose outcome is unclear.
const PUT_ATTEMPTS_MAX: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The interval between checks that the earlier volumes still exist.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
const CHECKS_AT_ONCE: usize = 16;
/// The number of attempts for a check whose outcome is unclear.
const CHECK_ATTEMPTS_MAX: usize = 3;
/// A full backup is made when the chain comes this close to the limit on volumes.
const VOLUMES_MARGIN: usize = 16;

const NO_ANSWER: &str = "the request timed out";

/// The content of one backup.
pub struct LedgerBackupContent {
    pub fingerprint: LedgerFingerprint,
    /// Its head, without volumes.
    pub head: LedgerBackupHead,
    pub ledger: Ledger,
    pub records: RecordSet,
    pub secrets: BTreeMap<SecretId, Committed>,
    /// The key that the volumes are encrypted to.
    pub root_key: EncryptionKey,
    pub author: Signer,
}

/// The chain that this node has written to a storage: a full backup and the incremental ones after it.
pub struct WrittenBackupChain {
    /// The base for the next increment. `None` once the next backup must be a full one.
    ledger: Option<Ledger>,
    /// The hash of the storage's record. A changed record may point to another bucket.
    storage_record: Option<Hash>,
    keyset: Hash,
    records: BTreeSet<Hash>,
    /// The commitment hash of each secret written.
    secrets: BTreeMap<SecretId, Hash>,
    /// The name and length of each volume.
    volumes: Vec<(ObjectName, u64)>,
    /// The monotonic time of the full backup.
    began: Duration,
    /// The number of volumes in the full backup.
    pub full_volumes: usize,
    full_bytes: u64,
    /// The size in bytes up to which every backup is a full one.
    always_full_up_to: u64,
    checks: VolumeChecks,
    /// The name of the head.
    pub head: ObjectName,
    /// The bytes that the last backup wrote.
    pub last_bytes: u64,
}

/// The checks that all volumes of a chain still exist.
#[derive(Clone, Copy)]
struct VolumeChecks {
    /// The monotonic time of the last one, or else of the full backup.
    last_at: Duration,
    count: usize,
}

impl VolumeChecks {
    fn none(now: Duration) -> Self {
        Self { last_at: now, count: 0 }
    }
}

/// A backup that was not written.
pub struct FailedLedgerBackup {
    pub reason: WriteFailureReason,
    /// The bytes uploaded before the failure.
    pub bytes_uploaded: u64,
}

/// The cause of a failed write.
pub struct WriteFailureReason {
    /// A message for the operator.
    pub text: String,
    /// Whether the storage is full, which also blocks the clients' backups.
    pub is_full: bool,
}

impl From<String> for WriteFailureReason {
    fn from(text: String) -> Self {
        Self { text, is_full: false }
    }
}

impl From<StoreError> for WriteFailureReason {
    fn from(error: StoreError) -> Self {
        Self { text: error.to_string(), is_full: matches!(error, StoreError::Full { .. }) }
    }
}

impl From<String> for FailedLedgerBackup {
    fn from(reason: String) -> Self {
        Self { reason: reason.into(), bytes_uploaded: 0 }
    }
}

/// The timeout for transferring an object of this length.
fn transfer_timeout(len: usize) -> Duration {
    REQUEST_TIMEOUT + Duration::from_secs((len / BYTES_PER_SEC_MIN) as u64)
}

impl WrittenBackupChain {
    /// Whether the next backup must be a full one.
    fn has_ended(&self, now: Duration) -> bool {
        let chain = BackupChain {
            age: now.saturating_sub(self.began),
            full_bytes: self.full_bytes,
            incremental_bytes: total_len(&self.volumes).saturating_sub(self.full_bytes),
            incremental_volumes: self.volumes.len().saturating_sub(self.full_volumes),
        };
        chain.needs_full_backup(self.always_full_up_to)
            || self.volumes.len() >= limits::LEDGER_VOLUMES_MAX - VOLUMES_MARGIN
    }

    /// The bytes that count toward the delay before the next backup. A large full backup counts as 0, because
    /// `BackupChain::needs_full_backup` already limits how often those happen.
    pub fn bytes_for_delay(&self) -> u64 {
        let is_full = self.volumes.len() == self.full_volumes;
        if is_full && self.full_bytes > self.always_full_up_to { 0 } else { self.last_bytes }
    }

    /// Frees the copy of the ledger once the chain has ended, since a storage may be offline for long.
    pub fn free_ledger_if_ended(&mut self, now: Duration) {
        if self.ledger.is_some() && self.has_ended(now) {
            self.ledger = None;
        }
    }

    /// Whether a backup can extend this chain. After a change of keyset or secrets it cannot, because a rebuild would
    /// bring back what is no longer valid.
    fn can_extend(&self, content: &LedgerBackupContent, storage: Option<Hash>) -> bool {
        let is_still_valid = |(id, hash): (&SecretId, &Hash)| {
            content.secrets.contains_key(id) || content.records.secret_commitment(id) == Some(*hash)
        };
        self.storage_record == storage
            && self.keyset == content.head.keyset.hash()
            && self.secrets.iter().all(is_still_valid)
    }

    /// Whether the storage still has this chain. It checks the newest volume, and all volumes if that is due.
    async fn is_intact(
        &self,
        env: &Env,
        store: &dyn ObjectStore,
        now: Duration,
        checks: &mut VolumeChecks,
    ) -> Result<bool, FailedLedgerBackup> {
        // A rolled-back storage lacks the newest volume.
        let Some((name, len)) = self.volumes.last() else { return Ok(false) };
        let has_newest =
            has_object(env, store, VOLUMES_PREFIX, name, *len).await.ok_or_else(|| NO_ANSWER.to_owned())?;
        let is_check_due = now.saturating_sub(checks.last_at) >= CHECK_INTERVAL;
        if !has_newest || !is_check_due {
            return Ok(has_newest);
        }
        *checks = VolumeChecks { last_at: now, count: checks.count + 1 };
        Ok(self.has_all_volumes(env, store).await)
    }

    /// Whether the storage, which may have been rolled back or damaged, still has all volumes. A volume that cannot be
    /// checked counts as missing.
    async fn has_all_volumes(&self, env: &Env, store: &dyn ObjectStore) -> bool {
        let checks = self.volumes.clone().into_iter();
        let checks = checks.map(|(name, len)| async move { has_object(env, store, VOLUMES_PREFIX, &name, len).await });
        let mut checks = stream::iter(checks).buffer_unordered(CHECKS_AT_ONCE);
        while let Some(is_there) = checks.next().await {
            if is_there != Some(true) {
                return false;
            }
        }
        // Each check also reads and hashes one volume, in rotation.
        let Some((name, len)) = self.volumes.get(self.checks.count % self.volumes.len().max(1)) else { return false };
        let path = format!("{VOLUMES_PREFIX}/{name}");
        let len = usize::try_from(*len).unwrap_or(usize::MAX);
        for _ in 0..CHECK_ATTEMPTS_MAX {
            match tokio::time::timeout(transfer_timeout(len), store.get(&path, len)).await {
                Ok(Ok(bytes)) => return Sha256::of(&bytes) == name.hash,
                _ => env.clock.sleep(RETRY_DELAY).await,
            }
        }
        false
    }
}

/// Whether the storage has this object with the expected length. `None` if it gives no clear answer.
async fn has_object(env: &Env, store: &dyn ObjectStore, directory: &str, name: &ObjectName, len: u64) -> Option<bool> {
    for _ in 0..CHECK_ATTEMPTS_MAX {
        match tokio::time::timeout(REQUEST_TIMEOUT, store.head(&format!("{directory}/{name}"))).await {
            Ok(Ok(stored_len)) => return Some(stored_len == len),
            Ok(Err(StoreError::NotFound { .. })) => return Some(false),
            _ => env.clock.sleep(RETRY_DELAY).await,
        }
    }
    None
}

/// Writes a backup, as an increment to `before` if possible.
pub async fn write(
    env: &Env,
    store: &dyn ObjectStore,
    storage: &RepositoryId,
    content: &LedgerBackupContent,
    before: Option<&WrittenBackupChain>,
) -> Result<WrittenBackupChain, FailedLedgerBackup> {
    let storage = content.records.winner(&Subject::Storage(*storage)).map(|record| *record.hash());
    let now = env.clock.monotonic();
    let mut checks = before.map_or(VolumeChecks::none(now), |before| before.checks);
    let mut base = before
        .filter(|before| before.ledger.is_some() && !before.has_ended(now) && before.can_extend(content, storage));
    if let Some(chain) = base
        && !chain.is_intact(env, store, now, &mut checks).await?
    {
        base = None;
    }
    if base.is_some() {
        probe::sometimes("a backup of the ledger writes what has changed");
    }

    let mut volumes = base.map(|before| before.volumes.clone()).unwrap_or_default();
    let old_count = volumes.len();
    if let Err(reason) = put_changes(env, store, content, base, &mut volumes).await {
        // No head references the new volumes, so cleanup would never find them.
        delete_volumes(store, &volumes[old_count..]).await;
        return Err(FailedLedgerBackup { reason, bytes_uploaded: total_len(&volumes[old_count..]) });
    }
    let new_volumes = &volumes[old_count..];
    let bytes = total_len(new_volumes);

    let head = LedgerBackupHead { volumes: volumes.iter().map(|(name, _)| *name).collect(), ..content.head.clone() };
    let encrypted = Bytes::from(head.sign(&content.author));
    // Keep the volumes if this fails, because the head may have been stored anyway.
    let head = put_object(env, store, HEADS_PREFIX, &head, &encrypted)
        .await
        .map_err(|reason| FailedLedgerBackup { reason, bytes_uploaded: bytes })?;

    if !has_backup(env, store, &head, encrypted.len() as u64, new_volumes).await {
        let reason = "it accepted a ledger backup, but parts of it could not be found afterwards: the storage loses \
                   objects, or was too busy to respond";
        return Err(FailedLedgerBackup { reason: reason.to_owned().into(), bytes_uploaded: bytes });
    }

    // The secrets in earlier volumes remain part of the backup.
    let mut secrets = base.map(|before| before.secrets.clone()).unwrap_or_default();
    secrets.extend(content.secrets.iter().map(|(id, secret)| (*id, secret.hash(id))));
    Ok(WrittenBackupChain {
        ledger: Some(content.ledger.clone()),
        storage_record: storage,
        keyset: content.head.keyset.hash(),
        records: records_for_rebuild(&content.records).map(|record| *record.hash()).collect(),
        secrets,
        began: base.map_or(now, |before| before.began),
        full_volumes: base.map_or(volumes.len(), |before| before.full_volumes),
        full_bytes: base.map_or(bytes, |before| before.full_bytes),
        always_full_up_to: base.map_or_else(small_backup_bytes, |before| before.always_full_up_to),
        volumes,
        checks: if base.is_some() { checks } else { VolumeChecks::none(now) },
        head,
        last_bytes: bytes,
    })
}

fn total_len(volumes: &[(ObjectName, u64)]) -> u64 {
    volumes.iter().map(|(_, len)| len).sum()
}

/// Tries to delete the volumes of a backup that has failed.
async fn delete_volumes(store: &dyn ObjectStore, volumes: &[(ObjectName, u64)]) {
    let mut deletions = Vec::new();
    for (name, _) in volumes {
        let path = format!("{VOLUMES_PREFIX}/{name}");
        deletions.push(async move {
            let _ = store.delete(&path).await;
        });
    }
    let _ = tokio::time::timeout(REQUEST_TIMEOUT, futures_util::future::join_all(deletions)).await;
}

/// Whether a backup's head and new volumes exist. A storage may acknowledge an upload and lose it.
async fn has_backup(
    env: &Env,
    store: &dyn ObjectStore,
    head: &ObjectName,
    head_len: u64,
    volumes: &[(ObjectName, u64)],
) -> bool {
    if has_object(env, store, HEADS_PREFIX, head, head_len).await != Some(true) {
        return false;
    }
    for (name, len) in volumes {
        if has_object(env, store, VOLUMES_PREFIX, name, *len).await != Some(true) {
            return false;
        }
    }
    true
}

fn small_backup_bytes() -> u64 {
    if probe::buggify(Point::BackupOfChanges) { 0 } else { limits::LEDGER_VOLUME_BYTES as u64 }
}

/// Uploads the changes since `before`, and appends their volumes to `volumes`.
async fn put_changes(
    env: &Env,
    store: &dyn ObjectStore,
    content: &LedgerBackupContent,
    before: Option<&WrittenBackupChain>,
    volumes: &mut Vec<(ObjectName, u64)>,
) -> Result<(), WriteFailureReason> {
    let mut volume = Vec::new();
    let mut bytes = 0;
    let mut changes = changed_items(content, before).peekable();
    while let Some((item, len)) = changes.next() {
        volume.push(item);
        bytes += len;
        if bytes < limits::LEDGER_VOLUME_BYTES && changes.peek().is_some() {
            continue;
        }
        if volumes.len() >= limits::LEDGER_VOLUMES_MAX {
            return Err(WriteFailureReason::from(format!(
                "the ledger backup needs more than the limit of {} volumes: prune every storage, keep fewer \
                 snapshots, or divide the fleet between two clusters",
                limits::LEDGER_VOLUMES_MAX
            )));
        }
        let encrypted = encrypt(env, content.root_key, std::mem::take(&mut volume)).await?;
        bytes = 0;
        // List it before the upload, so that it is cleaned up even if the outcome is unknown.
        volumes.push((object_name(&content.head, &encrypted), encrypted.len() as u64));
        put_object(env, store, VOLUMES_PREFIX, &content.head, &encrypted).await?;
    }
    Ok(())
}

/// The items that changed since `before`, each with its approximate size.
fn changed_items<'a>(
    content: &'a LedgerBackupContent,
    before: Option<&'a WrittenBackupChain>,
) -> impl Iterator<Item = (VolumeItem, usize)> + 'a {
    let records = records_for_rebuild(&content.records)
        .filter(move |record| before.is_none_or(|before| !before.records.contains(record.hash())))
        .map(|record| with_size(VolumeItem::Record(record.signed().clone())));

    let secrets = content
        .secrets
        .iter()
        .filter(move |&(id, secret)| before.is_none_or(|before| before.secrets.get(id) != Some(&secret.hash(id))))
        .map(|(id, secret)| with_size(VolumeItem::Secret { id: *id, secret: secret.to_bytes().to_vec() }));

    let earlier_ledger = before.and_then(|before| before.ledger.as_ref());
    let parts = content.ledger.parts_changed_since(earlier_ledger).map(|(key, part)| {
        let key = codec::encode(&key);
        let len = key.len() + part.as_ref().map_or(0, Vec::len);
        (VolumeItem::Part { key: Blob(key), part: part.map(Blob) }, len)
    });

    records.chain(secrets).chain(parts)
}

fn with_size(item: VolumeItem) -> (VolumeItem, usize) {
    let len = codec::encode(&item).len();
    (item, len)
}

/// The records that a rebuild needs. Tokens do not survive it, and secrets are encrypted to lost orchestrator keys.
fn records_for_rebuild(records: &RecordSet) -> impl Iterator<Item = &Record> {
    records.iter().filter(|record| !matches!(record.payload(), Payload::Secret(_) | Payload::Token(_)))
}

async fn encrypt(env: &Env, root: EncryptionKey, volume: Vec<VolumeItem>) -> Result<Bytes, String> {
    let rng = env.rng.clone();
    let work = move || encrypt_volume(&root, &volume, &mut |bytes| rng.fill(bytes));
    let encrypted = run_blocking(&*env.blocking, work).await;
    encrypted.map(Bytes::from).map_err(|error| error.to_string())
}

/// The name of an object of a backup.
fn object_name(head: &LedgerBackupHead, bytes: &[u8]) -> ObjectName {
    name(head.incarnation, head.applied, Sha256::of(bytes))
}

/// Uploads an object of a backup, and returns its name.
async fn put_object(
    env: &Env,
    store: &dyn ObjectStore,
    directory: &str,
    head: &LedgerBackupHead,
    bytes: &Bytes,
) -> Result<ObjectName, WriteFailureReason> {
    let object = object_name(head, bytes);
    let path = format!("{directory}/{object}");
    let put = async {
        for _ in 1..PUT_ATTEMPTS_MAX {
            match store.put_new(&path, bytes.clone()).await {
                Err(StoreError::Unclear { .. }) => env.clock.sleep(RETRY_DELAY).await,
                put => return put,
            }
        }
        store.put_new(&path, bytes.clone()).await
    };
    match tokio::time::timeout(transfer_timeout(bytes.len()), put).await {
        // The name contains the hash, so an existing object is identical.
        Ok(Ok(()) | Err(StoreError::Exists { .. })) => Ok(object),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(NO_ANSWER.to_owned().into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_grows_with_object_size() {
        assert_eq!(transfer_timeout(100), REQUEST_TIMEOUT);
        assert_eq!(transfer_timeout(10 * BYTES_PER_SEC_MIN), REQUEST_TIMEOUT + Duration::from_secs(10));
    }
}
