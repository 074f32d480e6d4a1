//! Brings back an overwritten object, by storing its original again as the newest version.
//!
//! The version that hides the original may be locked, so it stays. Invariant: only bytes that match the hash in their
//! name are stored. The marker has no such hash, and gets its newest valid version from before the given time.

use std::{cmp::Reverse, sync::Arc};

use ::env::{ObjectStore as _, run_blocking, store::StoreError};
use bytes::Bytes;
use hyper::Method;
use protocol::{
    format::marker,
    ids::Sha256,
    limits::OBJECT_BYTES_MAX,
    names::{MARKER, ObjectName},
    time::UnixMillis,
};

use super::{histories::ObjectHistory, versions::ObjectVersion};
use crate::client::{
    location::BucketLocation, stores::object_store::S3ObjectStore, tickets::upload_form::UploadForm,
    transport::body::read_body,
};

/// The result for one object.
pub enum RepairOutcome {
    /// Its current version is right, or it is not ours.
    Intact,
    /// Its original was stored again, or would be.
    Restored,
    /// No version has the original's bytes.
    Lost,
}

/// The name in a key, if it is that of one of our objects.
pub fn object_name(key: &str) -> Option<ObjectName> {
    key.rsplit_once('/')?.1.parse().ok()
}

/// Examines an object whose versions differ, and stores its original again if the current version is another. A dry run
/// stores nothing, and downloads old versions only of the marker.
pub async fn repair(
    store: &S3ObjectStore,
    mut history: ObjectHistory,
    since: UnixMillis,
    dry_run: bool,
) -> Result<RepairOutcome, StoreError> {
    let path = history.key.strip_prefix(&store.connection.location.key_prefix).unwrap_or_default();
    let hash = object_name(path).map(|name| name.hash);
    if hash.is_none() && path != MARKER {
        return Ok(RepairOutcome::Intact);
    }
    let current = match store.get(path, OBJECT_BYTES_MAX).await {
        Ok(bytes) => Some(bytes),
        // In a dry run, a delete marker may still hide it.
        Err(StoreError::NotFound { .. } | StoreError::TooLong { .. }) => None,
        Err(error) => return Err(error),
    };
    if let Some(hash) = hash {
        if let Some(current) = &current
            && sha256(store, current).await == hash
        {
            return Ok(RepairOutcome::Intact);
        }
        if dry_run {
            return Ok(RepairOutcome::Restored);
        }
    }

    history.versions.sort_by_key(|version| original_first_key(version, since));
    for version in &history.versions {
        let Some(bytes) = download_version(store, path, version).await? else { continue };
        let version_hash = sha256(store, &bytes).await;
        let is_original = hash.map_or_else(|| marker::decode(&bytes).is_ok(), |hash| hash == version_hash);
        if !is_original {
            continue;
        }
        if current.as_ref() == Some(&bytes) {
            return Ok(RepairOutcome::Intact);
        }
        if !dry_run {
            store_again(store, path, bytes, &version_hash).await?;
        }
        return Ok(RepairOutcome::Restored);
    }
    Ok(RepairOutcome::Lost)
}

/// Sorts the versions from before `since` first, from the newest, and then the others, from the oldest.
fn original_first_key(version: &ObjectVersion, since: UnixMillis) -> (Reverse<Option<UnixMillis>>, UnixMillis) {
    let written = version.last_modified;
    (Reverse((written < since).then_some(written)), written)
}

async fn sha256(store: &S3ObjectStore, bytes: &Bytes) -> Sha256 {
    let bytes = bytes.clone();
    run_blocking(&*store.blocking, move || Sha256::of(&bytes)).await
}

/// Downloads a version. None if it is gone, or longer than any object.
async fn download_version(
    store: &S3ObjectStore,
    path: &str,
    version: &ObjectVersion,
) -> Result<Option<Bytes>, StoreError> {
    let query = [("versionId", version.version_id.as_str())];
    let download = || async {
        let response = store.request(path, Method::GET, &version.key, &query, version.size).await?;
        read_body(&store.connection, path, store.require_success(path, response).await?, OBJECT_BYTES_MAX).await
    };
    match store.retry(|| Box::pin(download())).await {
        Ok(bytes) => Ok(Some(bytes)),
        Err(StoreError::NotFound { .. } | StoreError::TooLong { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Uploads over the current version. Without a cluster, nothing says whether the bucket demands or rejects a checksum.
async fn store_again(store: &S3ObjectStore, path: &str, bytes: Bytes, hash: &Sha256) -> Result<(), StoreError> {
    let mut result = Ok(());
    for checksum in [true, false] {
        let form = UploadForm { has_if_none_match: false, has_acl: false, has_checksum: checksum };
        let location =
            Arc::new(BucketLocation { upload_form: form, ..BucketLocation::clone(&store.connection.location) });
        let ticket = store.signers().await?.tickets.with_location(location).sign_put(
            path,
            bytes.len() as u64,
            hash,
            store.clock.now(),
        )?;
        result = store.retry(|| Box::pin(store.ticketed.upload_unchecked(path, &ticket, bytes.clone(), None))).await;
        if !matches!(result, Err(StoreError::Refused { .. })) {
            break;
        }
    }
    result
}
