//! Checks suspect objects again, and clears those that are back or intact so that backups can reuse them (I16).

use std::time::Duration;

use env::store::StoreError;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use protocol::{
    failure::{Code, Failure},
    names::{MARKER, ObjectKey, ObjectPrefix},
};

use super::inventory::CHECKS_IN_FLIGHT;
use crate::index::{
    repair,
    store::{DomainStore, retryable_failure},
};

/// The time limit for reading damaged objects again.
const REREAD_TIMEOUT: Duration = Duration::from_secs(600);
/// The smallest sample of missing objects. If one of them is back, others may be.
const SUSPECTS_CHECKED: usize = 4;
/// The number of turns that cover all missing objects. With only a sample, a client that names many objects which never
/// existed could hide those that come back.
const TURNS: usize = 16;

/// Clears the missing objects that are back. It first probes a random sample, or the share for this `turn`.
pub async fn clear_reappeared(store: &DomainStore, turn: Option<usize>) -> Result<(), Failure> {
    let missing: Vec<ObjectKey> =
        store.suspects().into_iter().filter(|suspect| suspect.is_missing).map(|suspect| suspect.key).collect();
    let (start, count) = match turn {
        Some(turn) => {
            let count = SUSPECTS_CHECKED.max(missing.len().div_ceil(TURNS));
            (turn.wrapping_mul(count), count)
        }
        None => (usize::from_le_bytes(store.env.rng.array()), SUSPECTS_CHECKED),
    };
    let Some(start) = start.checked_rem(missing.len()) else { return Ok(()) };
    let sample = missing.iter().cycle().skip(start).take(count.min(missing.len())).copied().collect();

    if present_objects(store, sample).await?.is_empty() {
        return Ok(());
    }
    store.clear_suspect(&present_objects(store, missing).await?).await
}

/// The damaged objects that are read again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RereadScope {
    /// A random one, and the others only if that one is intact.
    Sample,
    /// All, because somebody has probably put some of them back.
    All,
}

/// Clears the damaged or unreadable objects that are intact again.
pub async fn clear_intact(store: &DomainStore, reread: RereadScope) -> Result<(), Failure> {
    let mut damaged: Vec<ObjectKey> =
        store.suspects().into_iter().filter(|suspect| !suspect.is_missing).map(|suspect| suspect.key).collect();
    let Some(first) = usize::from_le_bytes(store.env.rng.array()).checked_rem(damaged.len()) else { return Ok(()) };
    damaged.rotate_left(first);

    let mut intact = Vec::new();
    let clock = &store.env.clock;
    let deadline = clock.monotonic() + REREAD_TIMEOUT;
    // Publishing waits for this, so leave the rest to the next hourly run.
    for key in damaged.into_iter().take_while(|_| clock.monotonic() < deadline) {
        match store.confirm_damage(key).await {
            Ok(None) => intact.push(key),
            // Only a failure of the first object ends the loop, so that one bad object cannot keep the rest suspect.
            Ok(Some(_)) | Err(_) if intact.is_empty() && reread == RereadScope::Sample => break,
            Ok(Some(_)) | Err(_) => {}
        }
    }
    store.clear_suspect(&intact).await
}

/// Returns the objects that exist and look intact, without reading them in full.
async fn present_objects(store: &DomainStore, keys: Vec<ObjectKey>) -> Result<Vec<ObjectKey>, Failure> {
    let checks = stream::iter(keys)
        .map(|key| async move { is_present(store, key).await.map(|is_present| is_present.then_some(key)) });
    let present: Vec<Option<ObjectKey>> = checks.buffer_unordered(CHECKS_IN_FLIGHT).try_collect().await?;
    Ok(present.into_iter().flatten().collect())
}

/// Whether a missing object is back: a pack must have an intact table, and any other object must not be empty.
async fn is_present(store: &DomainStore, key: ObjectKey) -> Result<bool, Failure> {
    let len = match store.objects.head(&key.to_string()).await {
        Ok(len) => len,
        Err(StoreError::NotFound { .. }) => return Ok(false),
        Err(error) => {
            // The failure concerns only this object if the storage otherwise responds.
            store.objects.head(MARKER).await.map_err(|_| retryable_failure(&error))?;
            return Ok(false);
        }
    };

    match (key.prefix, u32::try_from(len)) {
        (ObjectPrefix::Pack(_), Ok(len)) => has_intact_table(store, key, len).await,
        _ => Ok(len > 0),
    }
}

/// Whether a pack's table can be read. A pack that has come back damaged is marked as suspect for that reason.
async fn has_intact_table(store: &DomainStore, key: ObjectKey, len: u32) -> Result<bool, Failure> {
    match repair::table_locations(store, key, len).await {
        // Reading it may have shown that it came back damaged.
        Ok(Ok(rows)) => Ok(!rows.is_empty() && !store.is_damaged(&key)),
        Ok(Err(damaged)) => {
            store.mark_suspect(&[damaged]).await?;
            Ok(false)
        }
        // This program does not understand the pack's format, which is not damage.
        Err(failure) if failure.code == Code::Invalid => Ok(true),
        Err(failure) => Err(failure),
    }
}
