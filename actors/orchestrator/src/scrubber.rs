//! Reads and checks an object that was reported as damaged.
//!
//! Invariant: an object is judged bad only from its content, from a definite "not found" (see `marker_check`), or from
//! repeated read failures before and after another object was read. An outage proves nothing.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use actors_net::unreadable::UnreadableObjects;
use bytes::Bytes;
use env::{Env, ObjectStore, run_blocking, store::StoreError};
use protocol::{
    codec::DecodeError,
    format::{keys::IndexKeys, pack},
    ids::Sha256,
    limits,
    names::{MARKER, ObjectKey, ObjectPrefix},
    replicated::Suspect,
};

/// The timeout for reading one object. A stalled transfer fails sooner.
pub const OBJECT_READ_TIMEOUT: Duration = Duration::from_secs(300);
const READ_ATTEMPTS: u32 = 3;
const NEXT_TO_LAST_ATTEMPT: u32 = READ_ATTEMPTS - 1;
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The time for which an archived object is reported. The leader tries a suspect object again every hour.
const ARCHIVED_REPORT_LIFETIME: Duration = Duration::from_secs(6 * 3600);

/// The result of a scrub.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScrubVerdict {
    /// The content matches the hash in its name.
    Sound,
    /// The object is damaged, unreadable or missing.
    Bad { suspect: Suspect, reason: String },
    /// The scrub was inconclusive. If `retry_after` is set, the caller should retry after that delay.
    Inconclusive { reason: String, retry_after: Option<Duration> },
}

/// Scrubs objects. Clones share the record of failures.
#[derive(Debug, Clone, Default)]
pub struct ObjectScrubber {
    unreadable: UnreadableObjects,
    /// The object that was last found in an archive class against the admin's will, and when, by the monotonic clock.
    archived: Arc<Mutex<Option<(ObjectKey, Duration)>>>,
}

impl ObjectScrubber {
    /// Reads a whole object and verifies it. A pack with the right hash is still bad if its table of contents lists
    /// chunks that it lacks. A refused read counts against the object only if one of the `controls` is readable.
    #[env::boxed]
    pub async fn scrub(
        &self,
        env: &Env,
        store: &dyn ObjectStore,
        key: &ObjectKey,
        index: &IndexKeys,
        controls: &[ObjectKey],
    ) -> ScrubVerdict {
        let bad = |is_missing, reason| ScrubVerdict::Bad { suspect: Suspect { key: *key, is_missing }, reason };
        match read_with_retries(env, store, key, controls).await {
            Ok(bytes) => {
                self.record_read(key);
                let key = *key;
                let index = index.clone();
                run_blocking(&*env.blocking, move || verify_content(&key, &bytes, &index)).await
            }
            Err(ScrubReadFailure::NotFound) => bad(true, "it is not in the storage".into()),
            Err(ScrubReadFailure::TooLong(reason)) => bad(false, reason),
            Err(ScrubReadFailure::Archived { is_intended: true }) => {
                self.record_read(key);
                ScrubVerdict::Sound
            }
            Err(ScrubReadFailure::Archived { is_intended: false }) => {
                *self.last_archived() = Some((*key, env.clock.monotonic()));
                bad(false, "it is in an archive storage class".into())
            }
            Err(ScrubReadFailure::Unclear(reason)) => ScrubVerdict::Inconclusive { reason, retry_after: None },
            Err(ScrubReadFailure::OnlyThisObject(reason)) => {
                match self.unreadable.record_failure(key, env.clock.monotonic()).time_left() {
                    None => bad(
                        false,
                        format!("the storage cannot read this object, although it can read others: {reason}"),
                    ),
                    retry_after => ScrubVerdict::Inconclusive { reason, retry_after },
                }
            }
        }
    }

    /// Clears the recorded failures of an object that was read.
    pub fn record_read(&self, key: &ObjectKey) {
        self.unreadable.record_success(key);
        self.last_archived().take_if(|(archived, _)| archived == key);
    }

    /// The time for which an object whose last read has failed must keep failing before it counts as damaged.
    pub fn time_until_damaged(&self, key: &ObjectKey) -> Option<Duration> {
        self.unreadable.failed_reads(key)?.time_left()
    }

    /// An object that was recently found in an archive class.
    pub fn recently_archived(&self, now: Duration) -> Option<ObjectKey> {
        self.last_archived().filter(|(_, at)| now.saturating_sub(*at) < ARCHIVED_REPORT_LIFETIME).map(|(key, _)| key)
    }

    fn last_archived(&self) -> MutexGuard<'_, Option<(ObjectKey, Duration)>> {
        self.archived.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A failure to read an object.
enum ScrubReadFailure {
    NotFound,
    TooLong(String),
    Archived {
        is_intended: bool,
    },
    /// Only this object is unreadable, as with a bad sector or a changed server-side encryption key.
    OnlyThisObject(String),
    Unclear(String),
}

/// Reads a whole object, with retries. It fails with `OnlyThisObject` if every attempt failed although the marker, or
/// after a refusal one of the `controls`, was readable.
async fn read_with_retries(
    env: &Env,
    store: &dyn ObjectStore,
    key: &ObjectKey,
    controls: &[ObjectKey],
) -> Result<Bytes, ScrubReadFailure> {
    let path = key.to_string();
    for attempt in 1.. {
        let read = tokio::time::timeout(OBJECT_READ_TIMEOUT, store.get(&path, limits::OBJECT_BYTES_MAX));
        let (reason, is_refused) = match read
            .await
            .map_err(|_| ScrubReadFailure::Unclear("the storage timed out".into()))?
        {
            Ok(bytes) => return Ok(bytes),
            Err(StoreError::NotFound { .. }) => return Err(ScrubReadFailure::NotFound),
            Err(StoreError::Archived { is_intended, .. }) => return Err(ScrubReadFailure::Archived { is_intended }),
            Err(error @ StoreError::TooLong { .. }) => return Err(ScrubReadFailure::TooLong(error.to_string())),
            Err(error @ StoreError::Unclear { .. }) => (error.to_string(), false),
            Err(error @ StoreError::Refused { .. }) => (error.to_string(), true),
            Err(error) => return Err(ScrubReadFailure::Unclear(error.to_string())),
        };

        match attempt {
            READ_ATTEMPTS => return Err(ScrubReadFailure::OnlyThisObject(reason)),
            // Probe before the last attempt, so that an outage that ends meanwhile is not blamed on the object.
            NEXT_TO_LAST_ATTEMPT => {
                let controls = if is_refused { controls } else { &[] };
                check_any_readable(store, controls)
                    .await
                    .map_err(|error| ScrubReadFailure::Unclear(error.to_string()))?;
            }
            _ => {}
        }
        env.clock.sleep(RETRY_DELAY).await;
    }
    Err(ScrubReadFailure::Unclear("no read was attempted".into()))
}

/// Checks that one of these objects is readable, or the marker if there are none. The marker is weaker evidence,
/// because access to a whole domain may be denied.
async fn check_any_readable(store: &dyn ObjectStore, controls: &[ObjectKey]) -> Result<(), StoreError> {
    let mut result = store.get(MARKER, limits::MARKER_BYTES_MAX).await.map(drop);
    for other in controls {
        result = store.get_range(&other.to_string(), 0..1).await.map(drop);
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Checks an object's bytes against the hash in its name, and a pack's chunks against its table of contents.
fn verify_content(key: &ObjectKey, bytes: &[u8], index: &IndexKeys) -> ScrubVerdict {
    let bad = |reason| ScrubVerdict::Bad { suspect: Suspect { key: *key, is_missing: false }, reason };
    if Sha256::of(bytes) != key.name.hash {
        return bad("its content does not match the hash in its name".into());
    }
    match key.prefix {
        ObjectPrefix::Pack(_) => match count_mismatched_chunks(bytes, index) {
            Ok(0) => ScrubVerdict::Sound,
            Ok(count) => bad(format!("{count} chunks listed in its table of contents are not in it")),
            // The hash matches, and a newer program may understand the format.
            Err(error) if error.is_reader_limitation() => ScrubVerdict::Sound,
            Err(error) => bad(error.to_string()),
        },
        _ => ScrubVerdict::Sound,
    }
}

/// Counts the chunks in a pack's table that do not hash to their ids.
fn count_mismatched_chunks(bytes: &[u8], index: &IndexKeys) -> Result<usize, DecodeError> {
    let (rows, _) = pack::decrypt_table(index, bytes)?;
    let is_mismatched = |row: &&pack::PackedChunk| {
        let encrypted = bytes.get(row.offset as usize..row.offset as usize + row.len as usize);
        encrypted.is_none_or(|encrypted| *blake3::hash(encrypted).as_bytes() != row.id.0)
    };
    Ok(rows.iter().filter(is_mismatched).count())
}
