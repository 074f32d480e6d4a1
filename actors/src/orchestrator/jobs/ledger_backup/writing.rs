//! Writes a ledger backup to one storage, uploading only the parts that it does not have yet.
//!
//! Invariant: a head is written after the volumes that it names, so that whoever finds it finds
//! everything. Those of earlier backups are looked at now and then, and written anew if one is missing.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use control::{
    Ledger, RecordSet,
    ledger::backup::{Fingerprint, Series},
};
use env::{Env, ObjectStore, run_blocking, store::StoreError};
use futures_util::{StreamExt as _, stream};
use probe::Point;
use protocol::{
    codec::{self, blob::Blob},
    crypto::sign::Signer,
    format::ledger::{HEADS, Head, Kept, VOLUMES, encrypt_volume, name},
    ids::{EncryptionKey, Hash, RepositoryId, Sha256},
    limits,
    names::ObjectName,
    record::{Committed, Payload, Record, SecretId, Subject},
};

/// How long a storage may take for one small object.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// What a line carries at least, in bytes a second: a volume takes longer than a head.
const LINE_BYTES_PER_SEC: usize = 16 << 10;
/// How often it is asked to take one that gives no clear answer, and how long to wait in between.
const PUTS_MAX: u32 = 5;
const PAUSE: Duration = Duration::from_secs(1);
/// How often it is looked whether a storage still has what earlier backups wrote, and at how much at once.
const SEEN_EACH: Duration = Duration::from_secs(600);
const CHECKS_AT_ONCE: usize = 16;
/// How often it is asked that gives no clear answer.
const CHECK_ATTEMPTS_MAX: usize = 3;
/// Volumes that must be left for the next backup's changes: with fewer, it writes everything anew.
const WHOLE_MARGIN: usize = 16;

const NO_ANSWER: &str = "the request timed out";

/// Everything that a backup is to have.
pub struct Content {
    pub of: Fingerprint,
    /// Its head, without volumes.
    pub head: Head,
    pub ledger: Ledger,
    pub records: RecordSet,
    pub secrets: BTreeMap<SecretId, Committed>,
    /// To whom it is sealed.
    pub root: EncryptionKey,
    pub author: Signer,
}

/// What a storage has, as this node wrote it.
pub struct Written {
    /// None once the next backup writes everything anew.
    ledger: Option<Ledger>,
    /// The record of the storage: with another, it may be another storage.
    storage: Option<Hash>,
    keyset: Hash,
    records: BTreeSet<Hash>,
    /// By the admins' commitments.
    secrets: BTreeMap<SecretId, Hash>,
    /// With their lengths.
    volumes: Vec<(ObjectName, u64)>,
    /// When it began with everything, by the monotonic clock, in how many volumes, and how large it was.
    began: Duration,
    whole: (usize, u64),
    /// Up to how many bytes everything is written anew each time.
    small: u64,
    /// When the storage was last seen to have all of it, and how often.
    seen: (Duration, usize),
    /// The name of the head.
    pub head: ObjectName,
    /// How much the last backup wrote.
    pub bytes: u64,
}

/// A backup that was not written.
pub struct Failed {
    /// Why.
    pub why: Reason,
    /// How much was sent in vain.
    pub bytes: u64,
}

/// Why something cannot be written.
pub struct Reason {
    /// For a person.
    pub text: String,
    /// Whether the storage has no room: then it takes nobody's backups.
    pub is_full: bool,
}

impl From<String> for Reason {
    fn from(text: String) -> Self {
        Self { text, is_full: false }
    }
}

impl From<StoreError> for Reason {
    fn from(error: StoreError) -> Self {
        Self { text: error.to_string(), is_full: matches!(error, StoreError::Full { .. }) }
    }
}

impl From<String> for Failed {
    fn from(why: String) -> Self {
        Self { why: why.into(), bytes: 0 }
    }
}

/// How long a storage may take for an object of this length.
fn timeout(len: usize) -> Duration {
    TIMEOUT + Duration::from_secs((len / LINE_BYTES_PER_SEC) as u64)
}

impl Written {
    /// Whether the next backup writes everything anew.
    fn ends(&self, now: Duration) -> bool {
        let (volumes, whole) = self.whole;
        let all: u64 = self.volumes.iter().map(|(_, len)| len).sum();
        let chain = Series {
            age: now.saturating_sub(self.began),
            whole,
            changes: all.saturating_sub(whole),
            volumes: self.volumes.len().saturating_sub(volumes),
        };
        chain.ends(self.small) || self.volumes.len() >= limits::LEDGER_VOLUMES_MAX - WHOLE_MARGIN
    }

    /// For how many bytes the next backup waits. None after a large whole: `Series::ends` holds the next whole back.
    pub fn bytes_awaited(&self) -> u64 {
        let is_whole = self.volumes.len() == self.whole.0;
        if is_whole && self.whole.1 > self.small { 0 } else { self.bytes }
    }

    /// Lets go of what is not needed any more: a storage may be away for long.
    pub fn forget(&mut self, now: Duration) {
        if self.ledger.is_some() && self.ends(now) {
            self.ledger = None;
        }
    }

    /// Whether a backup can name these volumes again. What does not count any more must not come back: a new keyset
    /// may have left it out.
    fn fits(&self, content: &Content, storage: Option<Hash>) -> bool {
        let counts = |(id, hash): (&SecretId, &Hash)| {
            content.secrets.contains_key(id) || content.records.commitment(id) == Some(hash)
        };
        self.storage == storage && self.keyset == content.head.keyset.hash() && self.secrets.iter().all(counts)
    }

    /// Whether the storage still has all volumes: it may have been put back, or fail. One of which it says nothing
    /// for long counts as gone.
    async fn is_there(&self, env: &Env, store: &dyn ObjectStore) -> bool {
        let looks = self.volumes.clone().into_iter();
        let looks = looks.map(|(name, len)| async move { has(env, store, VOLUMES, &name, len).await });
        let mut looks = stream::iter(looks).buffer_unordered(CHECKS_AT_ONCE);
        while let Some(is_there) = looks.next().await {
            if is_there != Some(true) {
                return false;
            }
        }
        // One is read each time.
        let Some((name, len)) = self.volumes.get(self.seen.1 % self.volumes.len().max(1)) else { return false };
        let (path, len) = (format!("{VOLUMES}/{name}"), usize::try_from(*len).unwrap_or(usize::MAX));
        for _ in 0..CHECK_ATTEMPTS_MAX {
            match tokio::time::timeout(timeout(len), store.get(&path, len)).await {
                Ok(Ok(bytes)) => return Sha256::of(&bytes) == name.hash,
                _ => env.clock.sleep(PAUSE).await,
            }
        }
        false
    }
}

/// Whether the storage has this object of a backup, as long as it is. None if it does not say.
async fn has(env: &Env, store: &dyn ObjectStore, place: &str, name: &ObjectName, len: u64) -> Option<bool> {
    for _ in 0..CHECK_ATTEMPTS_MAX {
        match tokio::time::timeout(TIMEOUT, store.head(&format!("{place}/{name}"))).await {
            Ok(Ok(found)) => return Some(found == len),
            Ok(Err(StoreError::NotFound { .. })) => return Some(false),
            _ => env.clock.sleep(PAUSE).await,
        }
    }
    None
}

/// Writes a backup after the one `before`.
pub async fn write(
    env: &Env,
    store: &dyn ObjectStore,
    storage: &RepositoryId,
    content: &Content,
    before: Option<&Written>,
) -> Result<Written, Failed> {
    let storage = content.records.winner(&Subject::Storage(*storage)).map(|record| *record.hash());
    let now = env.clock.monotonic();
    let mut seen = before.map_or((now, 0), |before| before.seen);
    let mut going_on =
        before.filter(|before| before.ledger.is_some() && !before.ends(now) && before.fits(content, storage));
    if let Some(before) = going_on {
        // A storage that was put back lacks what is newest.
        let mut is_there = match before.volumes.last() {
            Some((name, len)) => has(env, store, VOLUMES, name, *len).await.ok_or_else(|| NO_ANSWER.to_owned())?,
            None => false,
        };
        if is_there && now.saturating_sub(seen.0) >= SEEN_EACH {
            seen = (now, seen.1 + 1);
            is_there = before.is_there(env, store).await;
        }
        going_on = is_there.then_some(before);
    }
    if going_on.is_some() {
        probe::sometimes("a backup of the ledger writes what has changed");
    }
    let mut volumes = going_on.map(|before| before.volumes.clone()).unwrap_or_default();
    let known = volumes.len();
    if let Err(why) = put_changes(env, store, content, going_on, &mut volumes).await {
        // Nobody names them, so nobody would ever remove them.
        let in_vain = volumes.split_off(known);
        let bytes = in_vain.iter().map(|(_, len)| len).sum();
        let removed = in_vain.into_iter().map(|(name, _)| async move {
            let _ = store.delete(&format!("{VOLUMES}/{name}")).await;
        });
        let _ = tokio::time::timeout(TIMEOUT, futures_util::future::join_all(removed)).await;
        return Err(Failed { why, bytes });
    }
    let head = Head { volumes: volumes.iter().map(|(name, _)| *name).collect(), ..content.head.clone() };
    // If there is no clear answer, it may be there, and needs them.
    let sealed = Bytes::from(head.seal(&content.author));
    let bytes = volumes.iter().skip(known).map(|(_, len)| len).sum();
    let head = put(env, store, HEADS, &head, &sealed).await.map_err(|why| Failed { why, bytes })?;
    // What a storage says that it took, or that it has already, it may not have.
    let mut is_kept = has(env, store, HEADS, &head, sealed.len() as u64).await == Some(true);
    for (name, len) in volumes.iter().skip(known) {
        is_kept = is_kept && has(env, store, VOLUMES, name, *len).await == Some(true);
    }
    if !is_kept {
        let why = "it accepted a ledger backup, but parts of it could not be found afterwards: the storage loses \
                   objects, or was too busy to respond";
        return Err(Failed { why: why.to_owned().into(), bytes });
    }
    // Those of earlier volumes are still there for whoever reads them.
    let mut secrets = going_on.map(|before| before.secrets.clone()).unwrap_or_default();
    secrets.extend(content.secrets.iter().map(|(id, secret)| (*id, secret.hash(id))));
    Ok(Written {
        ledger: Some(content.ledger.clone()),
        storage,
        keyset: content.head.keyset.hash(),
        records: lasting(&content.records).map(|record| *record.hash()).collect(),
        secrets,
        began: going_on.map_or(now, |before| before.began),
        whole: going_on.map_or((volumes.len(), bytes), |before| before.whole),
        small: going_on.map_or_else(small, |before| before.small),
        volumes,
        seen: if going_on.is_some() { seen } else { (now, 0) },
        head,
        bytes,
    })
}

fn small() -> u64 {
    if probe::buggify(Point::BackupOfChanges) { 0 } else { limits::LEDGER_VOLUME_BYTES as u64 }
}

/// Writes what the storage lacks, and appends it to the volumes.
async fn put_changes(
    env: &Env,
    store: &dyn ObjectStore,
    content: &Content,
    before: Option<&Written>,
    volumes: &mut Vec<(ObjectName, u64)>,
) -> Result<(), Reason> {
    let (mut volume, mut bytes) = (Vec::new(), 0);
    let mut changes = changes(content, before).peekable();
    while let Some((one, len)) = changes.next() {
        volume.push(one);
        bytes += len;
        if bytes < limits::LEDGER_VOLUME_BYTES && changes.peek().is_some() {
            continue;
        }
        if volumes.len() >= limits::LEDGER_VOLUMES_MAX {
            return Err(Reason::from(format!(
                "the ledger backup needs more than the limit of {} volumes: please report this as a bug",
                limits::LEDGER_VOLUMES_MAX
            )));
        }
        let sealed = seal(env, content.root, std::mem::take(&mut volume)).await?;
        bytes = 0;
        // Also if it is not heard whether the storage took it.
        volumes.push((named(&content.head, &sealed), sealed.len() as u64));
        put(env, store, VOLUMES, &content.head, &sealed).await?;
    }
    Ok(())
}

/// What a storage lacks that has what was written `before`, each with about how long it is.
fn changes<'a>(content: &'a Content, before: Option<&'a Written>) -> impl Iterator<Item = (Kept, usize)> + 'a {
    let is_new = move |record: &&Record| before.is_none_or(|before| !before.records.contains(record.hash()));
    let records = lasting(&content.records).filter(is_new).map(|record| Kept::Record(record.signed().clone()));
    let is_new = move |(id, secret): &(&SecretId, &Committed)| {
        before.is_none_or(|before| before.secrets.get(id) != Some(&secret.hash(id)))
    };
    let secrets = content.secrets.iter().filter(is_new);
    let secrets = secrets.map(|(id, secret)| Kept::Secret { id: *id, secret: secret.to_bytes().to_vec() });
    let parts = content.ledger.changed_since(before.and_then(|before| before.ledger.as_ref()));
    let parts = parts.map(|(key, part)| {
        let key = codec::encode(&key);
        let len = key.len() + part.as_ref().map_or(0, Vec::len);
        (Kept::Part { key: Blob(key), part: part.map(Blob) }, len)
    });
    let measured = |kept: Kept| {
        let len = codec::encode(&kept).len();
        (kept, len)
    };
    records.chain(secrets).map(measured).chain(parts)
}

/// The records that outlive their orchestrators. Tokens do not, and what is sealed to keys
/// that are lost is of no use.
fn lasting(records: &RecordSet) -> impl Iterator<Item = &Record> {
    records.iter().filter(|record| !matches!(record.payload(), Payload::Secret(_) | Payload::Token(_)))
}

async fn seal(env: &Env, root: EncryptionKey, volume: Vec<Kept>) -> Result<Bytes, String> {
    let rng = env.rng.clone();
    let seal = move || encrypt_volume(&root, &volume, &mut |bytes| rng.fill(bytes));
    let sealed = run_blocking(&*env.blocking, seal).await;
    sealed.map(Bytes::from).map_err(|error| error.to_string())
}

/// The name of an object of a backup.
fn named(head: &Head, bytes: &[u8]) -> ObjectName {
    name(head.incarnation, head.applied, Sha256::of(bytes))
}

/// Writes an object of a backup. Its name.
async fn put(
    env: &Env,
    store: &dyn ObjectStore,
    place: &str,
    head: &Head,
    bytes: &Bytes,
) -> Result<ObjectName, Reason> {
    let named = named(head, bytes);
    let path = format!("{place}/{named}");
    let put = async {
        for _ in 1..PUTS_MAX {
            match store.put_new(&path, bytes.clone()).await {
                Err(StoreError::Unclear { .. }) => env.clock.sleep(PAUSE).await,
                put => return put,
            }
        }
        store.put_new(&path, bytes.clone()).await
    };
    match tokio::time::timeout(timeout(bytes.len()), put).await {
        // The same name has the same bytes.
        Ok(Ok(()) | Err(StoreError::Exists { .. })) => Ok(named),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(NO_ANSWER.to_owned().into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_volume_may_take_as_long_as_a_slow_line_does() {
        assert_eq!(timeout(100), TIMEOUT);
        assert_eq!(timeout(10 * LINE_BYTES_PER_SEC), TIMEOUT + Duration::from_secs(10));
    }
}
