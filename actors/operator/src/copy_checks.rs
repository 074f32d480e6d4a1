//! Checks that a location can be a copy: it is empty or holds this repository, and it is not an alias of another one.

use bytes::Bytes;
use env::{Env, store::StoreError};
use protocol::{
    failure::Failure,
    format::{ledger::HEADS_PREFIX, marker},
    ids::Hash,
    limits,
    names::MARKER,
    record::{Location, Storage, StorageCredential},
};

use super::{
    RETRY_DELAY,
    storages_and_tokens::{refuse_nested_repository, unusable_storage_error},
};

/// The number of attempts at a request that gets no clear answer.
const ATTEMPTS_MAX: u32 = 3;
const TEST_BODY: &[u8] = b"Nuthatch tests whether two addresses lead to the same location.\n";

/// Fails if a location holds another repository. Returns whether it has this repository's marker.
///
/// Objects without a marker are accepted only at the address of a known copy, because rounds send them to the primary.
#[env::boxed]
pub async fn check_contents(
    env: &Env,
    copy: &Storage,
    credential: &StorageCredential,
    is_known_copy: bool,
) -> Result<bool, Failure> {
    let store = env.storages.store(copy, credential).map_err(unusable_storage_error)?;
    match with_retries(env, || store.get(MARKER, limits::MARKER_BYTES_MAX)).await {
        Ok(bytes) if marker::decode(&bytes).is_ok_and(|repository| repository == copy.repository) => return Ok(true),
        Ok(_) | Err(StoreError::TooLong { .. }) => {
            return Err(Failure::invalid(format!(
                "{} holds another repository, or its object `{MARKER}` is damaged: choose an empty bucket or prefix",
                copy.url()
            )));
        }
        Err(StoreError::NotFound { .. }) if is_known_copy => return Ok(false),
        Err(StoreError::NotFound { .. }) => {}
        Err(error) => return Err(unusable_storage_error(error)),
    }
    refuse_nested_repository(&*store, copy).await?;
    for directory in [HEADS_PREFIX, "client", "domain"] {
        if !with_retries(env, || store.list(directory)).await.map_err(unusable_storage_error)?.is_empty() {
            return Err(Failure::invalid(format!(
                "{} holds objects of an unknown repository: choose an empty bucket or prefix. If you have copied \
                 them from the primary, copy its object `{MARKER}` too",
                copy.url()
            )));
        }
    }
    Ok(false)
}

/// Fails if an object that is written to `copy` appears in another location of the storage. An alias of the primary
/// would look like a perfect copy.
///
/// Only orchestrators have the other locations' credentials, but a credential for an alias opens the original too.
pub async fn refuse_alias(
    env: &Env,
    storage: &Storage,
    copy: &Location,
    credential: &StorageCredential,
) -> Result<(), Failure> {
    let store = env.storages.store(&copy.storage, credential).map_err(unusable_storage_error)?;
    // An alias shows the original's marker, so an empty location needs no test.
    if let Err(StoreError::NotFound { .. }) = with_retries(env, || store.head(MARKER)).await {
        return Ok(());
    }
    let path = format!("cluster/probe/{}", Hash(env.rng.array()));
    match with_retries(env, || store.put_new(&path, Bytes::from_static(TEST_BODY))).await {
        Ok(()) | Err(StoreError::Exists { .. }) => {}
        Err(error) => return Err(unusable_storage_error(error)),
    }
    let mut original = None;
    for other in storage.locations() {
        if other.slot == copy.slot {
            continue;
        }
        let Ok(other_store) = env.storages.store(&other.storage, credential) else { continue };
        match with_retries(env, || other_store.head(&path)).await {
            Ok(_) => original = Some(other.storage),
            Err(StoreError::Unclear { .. }) if !other.settings.is_removable => tracing::warn!(
                "{} does not answer this machine; make sure that the copy is not another address of it",
                other.storage.url()
            ),
            Err(_) => {}
        }
    }
    // The credential may not be allowed to delete, and the object does no harm.
    let _ = store.delete(&path).await;
    let Some(original) = original else { return Ok(()) };
    Err(Failure::invalid(format!(
        "{} is another address of {:?} ({}), so it would not be a second copy: choose another bucket or disk",
        copy.storage.url(),
        original.name,
        original.url()
    )))
}

async fn with_retries<T, F>(env: &Env, request: impl Fn() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    for _ in 1..ATTEMPTS_MAX {
        match request().await {
            Err(StoreError::Unclear { .. }) => env.clock.sleep(RETRY_DELAY).await,
            done => return done,
        }
    }
    request().await
}
