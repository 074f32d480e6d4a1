//! Checks that single objects exist and have the expected length.

use env::store::StoreError;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::index::PackRow,
    names::{MARKER, ObjectKey},
    replicated::Suspect,
};

use super::CHECKS_IN_FLIGHT;
use crate::index::store::{DomainStore, retryable_failure};

/// An object that should be in the storage.
#[derive(Clone, Copy)]
pub struct ExpectedObject {
    pub key: ObjectKey,
    /// Its expected length, if known.
    pub len: Option<u32>,
    /// Whether this check has read a part of it, which proves more than asking for its length.
    pub was_read: bool,
}

impl From<ObjectKey> for ExpectedObject {
    fn from(key: ObjectKey) -> Self {
        Self { key, len: None, was_read: false }
    }
}

impl ExpectedObject {
    pub fn pack(store: &DomainStore, pack: &PackRow) -> Self {
        Self { key: store.pack_key(pack.name), len: Some(pack.len), was_read: false }
    }

    /// Whether `len` is plausible. A power loss can leave an object truncated or empty.
    pub fn is_plausible_len(&self, len: u64) -> bool {
        self.len.map_or(len > 0, |expected| u64::from(expected) == len)
    }
}

pub struct ObjectCheck {
    /// The objects that are missing, damaged or unreadable.
    pub bad: Vec<Suspect>,
    /// The error of an inconclusive check, if there was one.
    pub inconclusive: Option<Failure>,
}

/// Scrubs an object. Fails if the result is inconclusive.
pub async fn scrub(store: &DomainStore, key: ObjectKey) -> Result<Option<Suspect>, Failure> {
    store.confirm_damage(key).await.map(|judged| judged.map(|(suspect, _)| suspect))
}

/// Checks that these objects exist with the expected lengths.
pub async fn check_objects(store: &DomainStore, objects: Vec<ExpectedObject>) -> Result<ObjectCheck, Failure> {
    // The outer error ends all checks. The inner one means that only this object's check was inconclusive.
    let checks = stream::iter(objects).map(|expected| async move {
        let key = expected.key;
        match store.objects.head(&key.to_string()).await {
            Ok(len) if expected.is_plausible_len(len) => Ok(Ok(None)),
            // The expected length may be wrong, so let the content decide.
            Ok(_) => Ok(scrub(store, key).await),
            Err(StoreError::NotFound { .. }) => Ok(Ok(Some(Suspect { key, is_missing: true }))),
            // Scrub it if the storage otherwise responds, so that one failing object cannot block backups forever.
            Err(error) => match store.objects.head(MARKER).await {
                Ok(_) => Ok(scrub(store, key).await),
                Err(_) => Err(retryable_failure(&error)),
            },
        }
    });
    let results: Vec<Result<Option<Suspect>, Failure>> =
        checks.buffer_unordered(CHECKS_IN_FLIGHT).try_collect().await?;

    let mut checked = ObjectCheck { bad: Vec::new(), inconclusive: None };
    for result in results {
        match result {
            Ok(suspect) => checked.bad.extend(suspect),
            Err(failure) => checked.inconclusive = Some(failure),
        }
    }
    Ok(checked)
}
