//! Waits for the servers of AWS, which learn of a bucket's versioning and of a new key at different times.
//!
//! One good answer proves nothing about the next server, so a wait ends after a series of them on new connections.

use std::time::Duration;

use ::env::{ObjectStore as _, store::StoreError};
use bytes::Bytes;
use protocol::record::{Storage, StorageCredential};

use super::ReportNote;
use crate::client::{PROBE_DIRECTORY, S3Storages, tickets::upload_form, versioning::deletion::fresh_probe_path};

/// The length of that series. A delay that affects a fifth of the requests passes it once in a hundred times.
const GOOD_ANSWERS: u32 = 20;
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const TEST_BODY: &[u8] = b"Nuthatch tests whether this bucket finds its new objects.\n";

/// A change that takes time to reach all servers.
#[derive(Clone, Copy)]
enum Change<'a> {
    /// It shows in reads of the object at this path.
    Versioning(&'a str),
    Key,
}

/// Waits until the bucket finds a new object reliably. Any other fault is left to the probe of the cluster's key.
#[env::boxed]
pub async fn await_versioning(
    storages: &S3Storages,
    storage: &Storage,
    administrator: &StorageCredential,
    report: ReportNote<'_>,
) -> Result<(), StoreError> {
    let Ok(form) = upload_form::detect(storages, storage, administrator).await else { return Ok(()) };
    let mut storage = storage.clone();
    form.write_to(&mut storage);
    let store = storages.s3_store(&storage, administrator)?;
    let path = fresh_probe_path();
    if store.put_new(&path, Bytes::from_static(TEST_BODY)).await.is_err() {
        return Ok(());
    }

    let waited = await_change(storages, &storage, administrator, Change::Versioning(&path), report).await;
    let _ = store.delete(&path).await;
    waited
}

/// Waits until the storage accepts a new key reliably.
#[env::boxed]
pub async fn await_key(
    storages: &S3Storages,
    storage: &Storage,
    key: &StorageCredential,
    report: ReportNote<'_>,
) -> Result<(), StoreError> {
    await_change(storages, storage, key, Change::Key, report).await
}

async fn await_change(
    storages: &S3Storages,
    storage: &Storage,
    credential: &StorageCredential,
    change: Change<'_>,
    report: ReportNote<'_>,
) -> Result<(), StoreError> {
    // AWS documents the first period. A key usually takes ten seconds.
    let (minutes, symptom) = match change {
        Change::Versioning(_) => (15, "does not always find new objects, as happens after versioning is turned on"),
        Change::Key => (2, "does not always accept the new key"),
    };
    let deadline = storages.clock.monotonic() + Duration::from_secs(minutes * 60);
    let mut good_answers = 0;
    let mut has_reported = false;
    while good_answers < GOOD_ANSWERS {
        let store = storages.s3_store(storage, credential)?;
        let answer = match change {
            Change::Versioning(path) => store.get(path, TEST_BODY.len()).await.map(drop),
            Change::Key => store.list(PROBE_DIRECTORY).await.map(drop),
        };
        let error = match (change, answer) {
            (Change::Versioning(_), Err(error @ StoreError::NotFound { .. }))
            | (Change::Key, Err(error @ StoreError::Refused { .. })) => error,
            (_, Err(_)) => return Ok(()),
            (_, Ok(())) => {
                good_answers += 1;
                continue;
            }
        };

        if storages.clock.monotonic() >= deadline {
            let reason = format!("after {minutes} minutes, the storage still {symptom}: {error}");
            return Err(StoreError::Invalid { reason });
        }
        if !has_reported {
            report(&format!("The storage {symptom}. Waiting for up to {minutes} minutes."));
            has_reported = true;
        }
        good_answers = 0;
        storages.clock.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
