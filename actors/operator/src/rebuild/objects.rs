//! Reads and verifies the objects that the lost cluster stored.
//!
//! Invariant: the returned bytes match the hash in the object's name.

use std::time::Duration;

use actors_net::unreadable::GIVE_UP_AFTER;
use bytes::Bytes;
use env::{Clock, ObjectStore, store::StoreError};
use protocol::{
    failure::{Code, Failure},
    format::ledger::HEADS_PREFIX,
    ids::Sha256,
    limits,
    names::{MARKER, ObjectName},
};

/// The number of reads of a corrupt object, in case it was damaged in transit.
const READS_MAX: usize = 3;
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The number of other objects to try if the marker is unreadable too.
const OTHERS_READ: usize = 4;

/// Reads an object that is named after its bytes.
///
/// Fails with `Corrupt` if the storage has other bytes, or cannot read them, with `Retry` if it does not answer, and
/// with `Invalid` if it refuses.
pub async fn read_verified(store: &dyn ObjectStore, path: &str, clock: &dyn Clock) -> Result<Bytes, Failure> {
    let name = object_name_of(path).ok_or_else(|| Failure::corrupt("its name does not contain a content hash"))?;
    let began = clock.monotonic();
    let mut damaged = 0;
    while damaged < READS_MAX {
        match store.get(path, limits::OBJECT_BYTES_MAX).await {
            Ok(bytes) if Sha256::of(&bytes) == name.hash => return Ok(bytes),
            Ok(_) => damaged += 1,
            Err(error @ StoreError::Unclear { .. }) => {
                // A bad sector and a storage outage give the same error.
                if !can_read_other_object(store, path).await {
                    return Err(storage_failure(error));
                }
                if clock.monotonic().saturating_sub(began) >= GIVE_UP_AFTER {
                    return Err(Failure::corrupt(format!("the storage lists it but cannot read it: {error}")));
                }
                clock.sleep(RETRY_DELAY).await;
            }
            Err(error @ StoreError::TooLong { .. }) => return Err(Failure::corrupt(error.to_string())),
            Err(error) => return Err(storage_failure(error)),
        }
    }
    Err(Failure::corrupt("its content does not match its hash: it was damaged in the storage"))
}

/// Whether the storage gives a clear answer for its marker, or can read the head of a recent ledger backup. If so, the
/// failure to read `path` is not an outage.
async fn can_read_other_object(store: &dyn ObjectStore, path: &str) -> bool {
    if !matches!(store.get(MARKER, limits::MARKER_BYTES_MAX).await, Err(StoreError::Unclear { .. })) {
        return true;
    }
    let heads = store.list(HEADS_PREFIX).await.unwrap_or_default();
    for (other, _) in heads.iter().rev().filter(|(other, _)| other != path).take(OTHERS_READ) {
        if store.get_range(other, 0..1).await.is_ok() {
            return true;
        }
    }
    false
}

/// Parses the last component of a path as an object name.
pub fn object_name_of(path: &str) -> Option<ObjectName> {
    path.rsplit_once('/')?.1.parse().ok()
}

/// Converts a storage error. Only transient ones can be retried.
pub fn storage_failure(error: StoreError) -> Failure {
    let code = if matches!(error, StoreError::Unclear { .. }) { Code::Retry } else { Code::Invalid };
    Failure::new(code, error.to_string())
}
