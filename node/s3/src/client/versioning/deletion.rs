//! The probe for delayed deletion, which deletes one small object.
//!
//! The verdict comes from the answers to the deletes, because the credential may not be allowed to read the
//! bucket's settings. Only a success or a denial of permission counts as evidence; any other answer is an error.
//! Settings that can be read never improve the verdict, but a lifecycle rule can make the delay too short.

use ::env::{
    ObjectStore as _, Rng,
    store::{DeleteEffect, StoreError},
};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use hyper::{HeaderMap, Method};
use node_host::OsRandom;

use super::lifecycle::LifecycleRules;
use crate::client::{
    built_in::TRASH_HEADER,
    location::region,
    probe::bucket::read_bucket_setting,
    stores::object_store::S3ObjectStore,
    transport::{
        body::read_error_body,
        response::{failure_in, is_transient, xml_element},
    },
};

/// The directory of all probe objects in a repository.
pub const PROBE_DIRECTORY: &str = "cluster/probe";

const PROBE_BODY: &[u8] = b"Nuthatch tests whether this storage delays deletion.\n";

const MAY_NOT_DELETE: &str = "The storage's credential may not delete objects. \
    Turn on bucket versioning and allow it s3:DeleteObject, but not s3:DeleteObjectVersion.";
const NOT_VERSIONED: &str = "The storage does not keep deleted objects. Turn on bucket versioning, with a lifecycle \
    rule that expires old versions after at least 14 days, or upgrade the built-in storage if you use that. If the \
    provider has no versioning, keep another copy in a bucket that has, or on a disk that you unplug.";
/// The same for a provider at which versioning cannot be turned on.
pub const R2_HAS_NO_VERSIONING: &str = "Cloudflare R2 has no versioning, so a delete there cannot be undone, and pruning \
    needs --irreversible. Keep another copy in a versioned bucket, or on a disk that you unplug.";
const NO_MARKERS: &str = "The bucket is versioned, but makes no delete markers, as at Google Cloud Storage. Nothing shows \
    that old versions are out of the credential's reach, and only the provider's tools can restore them. Protect them \
    for at least 14 days, for example with the provider's soft delete.";
const VERSIONING_UNKNOWN: &str = "A delete leaves no delete marker, and the credential may not read the versioning \
    setting. If versioning is off, turn it on. If the provider keeps versions without markers, protect them for at \
    least 14 days, for example with its soft delete.";
const MAY_DELETE_VERSIONS: &str = "The bucket is versioned, but the storage's credential may delete old versions. \
    Use a credential that has s3:DeleteObject, but not s3:DeleteObjectVersion.";

/// A path that no other probe uses.
pub fn fresh_probe_path() -> String {
    format!("{PROBE_DIRECTORY}/{}", HEXLOWER.encode(&(&OsRandom as &dyn Rng).array::<16>()))
}

/// Writes an object at `path`, deletes it, and tries to delete what the storage keeps of it.
#[env::boxed]
pub async fn probe(store: &S3ObjectStore, path: &str) -> Result<DeleteEffect, StoreError> {
    // A full storage is the one that most needs pruning. Deleting a name that does not exist shows enough there.
    let (version, full_error) = match store.put_new(path, Bytes::from_static(PROBE_BODY)).await {
        Ok(()) => {
            let response = store.request(path, Method::HEAD, &store.connection.location.key_of(path)?, &[], 0).await?;
            (version_id(store.require_success(path, response).await?.headers()), None)
        }
        Err(full_error @ StoreError::Full { .. }) => (None, Some(full_error)),
        Err(error) => return Err(error),
    };
    let Some(headers) = try_delete(store, path, None).await? else {
        return Ok(DeleteEffect::Refused(MAY_NOT_DELETE.into()));
    };
    if headers.contains_key(TRASH_HEADER) {
        return Ok(DeleteEffect::Delayed);
    }
    let is_marker = headers.get("x-amz-delete-marker").is_some_and(|value| value == "true");
    let marker = if is_marker { version_id(&headers) } else { None };
    let Some(marker) = marker else {
        // Some servers make no marker for a name that does not exist, even in a versioned bucket.
        return match full_error {
            Some(full_error) => Err(full_error),
            None => Ok(DeleteEffect::Immediate(explain_missing_marker(store).await?.into())),
        };
    };
    // An object lock may protect the young probe object but no old pack. It never protects a marker.
    if try_delete(store, path, Some(&marker)).await?.is_some() {
        // The object is visible again. The verdict stands even if it cannot be removed.
        if version.is_some() && !matches!(try_delete(store, path, version.as_deref()).await, Ok(Some(_))) {
            let _ = store.delete(path).await;
        }
        return Ok(DeleteEffect::Immediate(MAY_DELETE_VERSIONS.into()));
    }
    if version.is_some() && try_delete(store, path, version.as_deref()).await?.is_some() {
        return Ok(DeleteEffect::Immediate(MAY_DELETE_VERSIONS.into()));
    }
    Ok(match LifecycleRules::read(store).await?.and_then(|rules| rules.describe_short_undo()) {
        Some(rule) => DeleteEffect::Immediate(format!("{rule} Keep them for at least 14 days.")),
        None => DeleteEffect::Delayed,
    })
}

/// Explains a delete that left no marker.
async fn explain_missing_marker(store: &S3ObjectStore) -> Result<&'static str, StoreError> {
    if region::is_r2(&store.connection.location.endpoint) {
        return Ok(R2_HAS_NO_VERSIONING);
    }
    Ok(match read_bucket_setting(store, "versioning").await? {
        (200, _, document) if xml_element(&document, "Status").as_deref() == Some("Enabled") => NO_MARKERS,
        (status, ..) if status == 403 || is_transient(status) => VERSIONING_UNKNOWN,
        _ => NOT_VERSIONED,
    })
}

/// Deletes an object or one of its versions. Returns the answer's headers, or None if permission was denied.
async fn try_delete(store: &S3ObjectStore, path: &str, version: Option<&str>) -> Result<Option<HeaderMap>, StoreError> {
    let query = version.map(|version| ("versionId", version));
    let response =
        store.request(path, Method::DELETE, &store.connection.location.key_of(path)?, query.as_slice(), 0).await?;
    let status = response.status();
    // The built-in storage shows that it has a trash even if its disk is too full to move the probe there.
    if status.is_success() || (status == 507 && response.headers().contains_key(TRASH_HEADER)) {
        return Ok(Some(response.headers().clone()));
    }
    let body = read_error_body(&store.connection, path, response).await;
    // An expired token, a wrong clock or a cap is answered with 403 too, and says nothing about permissions.
    let is_denied =
        status == 403 && xml_element(&String::from_utf8_lossy(&body), "Code").as_deref() == Some("AccessDenied");
    match failure_in(path, status.as_u16(), &body) {
        StoreError::Refused { .. } if is_denied => Ok(None),
        error => Err(error),
    }
}

/// The version that an answer names. The version `null` does not count: a bucket whose versioning is suspended
/// replaces it on every write and delete.
fn version_id(headers: &HeaderMap) -> Option<String> {
    let id = headers.get("x-amz-version-id")?.to_str().ok()?;
    (!matches!(id, "" | "null")).then(|| id.to_owned())
}
