//! Reads and checks an object that was reported as damaged.
//!
//! Invariant: an object is judged bad only by bytes that the storage gave, by its
//! plain word that there is no such object (`marker_check` says what that takes), or if it
//! does not give this one again and again, before and after it gives another; a storage that
//! gives nothing proves nothing.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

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

use super::unreadable::UnreadableObjects;

/// How long reading one object may take. What does not move at all ends sooner.
pub const TIMEOUT: Duration = Duration::from_secs(300);
/// How often it is tried, and how long to wait in between.
const ATTEMPTS: u32 = 3;
const BEFORE_LAST: u32 = ATTEMPTS - 1;
const PAUSE: Duration = Duration::from_secs(2);
/// The time for which an archived object is reported. The leader tries a suspect object again every hour.
const ARCHIVED_REPORT: Duration = Duration::from_secs(6 * 3600);

/// What was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// It is what its name says.
    Sound,
    /// It is not, or is not there: why.
    Bad { doubt: Suspect, reason: String },
    /// Nothing was found out: why. Some if whoever looked is to look again, after that long.
    Unknown { reason: String, again: Option<Duration> },
}

/// Looks at objects. Clones share what it remembers.
#[derive(Debug, Clone, Default)]
pub struct Scrubber {
    /// What cannot be read for now, and is not given up yet.
    unread: UnreadableObjects,
    /// The object that was last found in an archive class against the admin's will, and when, by the monotonic clock.
    archived: Arc<Mutex<Option<(ObjectKey, Duration)>>>,
}

impl Scrubber {
    /// Reads an object whole and judges it. A pack is bad as well if its table of contents
    /// promises chunks that are not there: its bytes are those of its name, but whoever
    /// wrote it lied. If it is refused, one of the `others` must not be.
    pub async fn scrub(
        &self,
        env: &Env,
        store: &dyn ObjectStore,
        key: &ObjectKey,
        index: &IndexKeys,
        others: &[ObjectKey],
    ) -> Verdict {
        let bad = |is_missing, reason| Verdict::Bad { doubt: Suspect { key: *key, is_missing }, reason };
        match read(env, store, key, others).await {
            Ok(bytes) => {
                self.was_read(key);
                let (key, index) = (*key, index.clone());
                run_blocking(&*env.blocking, move || judge_bytes(&key, &bytes, &index)).await
            }
            Err(Failed::NotFound) => bad(true, "it is not in the storage".into()),
            Err(Failed::TooLong(reason)) => bad(false, reason),
            Err(Failed::Archived { is_intended: true }) => {
                self.was_read(key);
                Verdict::Sound
            }
            Err(Failed::Archived { is_intended: false }) => {
                *self.last_archived() = Some((*key, env.clock.monotonic()));
                bad(false, "it is in an archive storage class".into())
            }
            Err(Failed::Unclear(reason)) => Verdict::Unknown { reason, again: None },
            Err(Failed::Alone(reason)) => match self.unread.note(key, env.clock.monotonic()).left() {
                None => {
                    bad(false, format!("the storage cannot read this object, although it can read others: {reason}"))
                }
                again => Verdict::Unknown { reason, again },
            },
        }
    }

    /// An object can be read.
    pub fn was_read(&self, key: &ObjectKey) {
        self.unread.was_read(key);
        self.last_archived().take_if(|(archived, _)| archived == key);
    }

    /// An object that was recently found in an archive class.
    pub fn archived(&self, now: Duration) -> Option<ObjectKey> {
        self.last_archived().filter(|(_, at)| now.saturating_sub(*at) < ARCHIVED_REPORT).map(|(key, _)| key)
    }

    fn last_archived(&self) -> MutexGuard<'_, Option<(ObjectKey, Duration)>> {
        self.archived.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why there are no bytes.
enum Failed {
    NotFound,
    TooLong(String),
    Archived {
        is_intended: bool,
    },
    /// Only this one cannot be read: it lies on a bad sector, or was encrypted anew.
    Alone(String),
    Unclear(String),
}

async fn read(env: &Env, store: &dyn ObjectStore, key: &ObjectKey, others: &[ObjectKey]) -> Result<Bytes, Failed> {
    let path = key.to_string();
    for attempt in 1.. {
        let read = tokio::time::timeout(TIMEOUT, store.get(&path, limits::OBJECT_BYTES_MAX));
        let (reason, is_refused) = match read.await.map_err(|_| Failed::Unclear("the storage timed out".into()))? {
            Ok(bytes) => return Ok(bytes),
            Err(StoreError::NotFound { .. }) => return Err(Failed::NotFound),
            Err(StoreError::Archived { is_intended, .. }) => return Err(Failed::Archived { is_intended }),
            Err(error @ StoreError::TooLong { .. }) => return Err(Failed::TooLong(error.to_string())),
            Err(error @ StoreError::Unclear { .. }) => (error.to_string(), false),
            Err(error @ StoreError::Refused { .. }) => (error.to_string(), true),
            Err(error) => return Err(Failed::Unclear(error.to_string())),
        };
        match attempt {
            ATTEMPTS => return Err(Failed::Alone(reason)),
            // Before the last attempt, so that what ends meanwhile is no reason.
            BEFORE_LAST => {
                let others = if is_refused { others } else { &[] };
                gives_any(store, others).await.map_err(|error| Failed::Unclear(error.to_string()))?;
            }
            _ => {}
        }
        env.clock.sleep(PAUSE).await;
    }
    Err(Failed::Unclear("no read was attempted".into()))
}

/// Whether the storage gives one of these, or its marker if there are none. Who may read the marker
/// may still be refused all of a domain.
async fn gives_any(store: &dyn ObjectStore, others: &[ObjectKey]) -> Result<(), StoreError> {
    let mut given = store.get(MARKER, limits::MARKER_BYTES_MAX).await.map(drop);
    for other in others {
        given = store.get_range(&other.to_string(), 0..1).await.map(drop);
        if given.is_ok() {
            break;
        }
    }
    given
}

fn judge_bytes(key: &ObjectKey, bytes: &[u8], index: &IndexKeys) -> Verdict {
    let bad = |reason| Verdict::Bad { doubt: Suspect { key: *key, is_missing: false }, reason };
    if Sha256::of(bytes) != key.name.hash {
        return bad("its content does not match the hash in its name".into());
    }
    match key.place {
        ObjectPrefix::Pack(_) => match false_chunks(bytes, index) {
            Ok(0) => Verdict::Sound,
            Ok(count) => bad(format!("{count} chunks listed in its table of contents are not in it")),
            // Its bytes are those of its name, and another program may read them.
            Err(error) if error.is_ours() => Verdict::Sound,
            Err(error) => bad(error.to_string()),
        },
        _ => Verdict::Sound,
    }
}

/// How many chunks of a pack's table do not hash to their ids.
fn false_chunks(bytes: &[u8], index: &IndexKeys) -> Result<usize, DecodeError> {
    let (rows, _) = pack::open(index, bytes)?;
    let is_false = |row: &&pack::Row| {
        let sealed = bytes.get(row.offset as usize..row.offset as usize + row.len as usize);
        sealed.is_none_or(|sealed| *blake3::hash(sealed).as_bytes() != row.id.0)
    };
    Ok(rows.iter().filter(is_false).count())
}
