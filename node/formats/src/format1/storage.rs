//! Read-only requests to the old storage, with retries.

use std::{ops::Range, sync::Arc, time::Duration};

use ::env::{Clock, ObjectStore, store::StoreError};
use bytes::Bytes;
use repo::RepoError;

use super::object::OBJECT_BYTES_MAX;

/// The delays between attempts, in seconds. They outlast a restart of the storage, and an import can be resumed after a
/// longer outage.
const RETRY_DELAYS_SECS: [u64; 4] = [1, 2, 4, 8];

/// The storage that holds a repository of format 1.
#[derive(Clone)]
pub struct V1Storage {
    store: Arc<dyn ObjectStore>,
    clock: Arc<dyn Clock>,
}

impl V1Storage {
    /// Reads from `store`, and waits between attempts by `clock`.
    pub fn new(store: Arc<dyn ObjectStore>, clock: Arc<dyn Clock>) -> Self {
        Self { store, clock }
    }

    /// The paths and lengths of the objects below `path`.
    pub(super) async fn list(&self, path: &str) -> Result<Vec<(String, u64)>, RepoError> {
        self.retry(|| self.store.list(path)).await
    }

    pub(super) async fn get(&self, path: &str) -> Result<Bytes, RepoError> {
        self.retry(|| self.store.get(path, OBJECT_BYTES_MAX)).await
    }

    /// Exactly the bytes `range` of an object.
    pub(super) async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, RepoError> {
        let bytes = self.retry(|| self.store.get_range(path, range.clone())).await?;
        if bytes.len() as u64 == range.end - range.start {
            Ok(bytes)
        } else {
            Err(RepoError::corrupt(format!("{path} is truncated")))
        }
    }

    async fn retry<T, F>(&self, request: impl Fn() -> F) -> Result<T, RepoError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        for secs in RETRY_DELAYS_SECS {
            match request().await {
                Err(StoreError::Unclear { .. }) => {}
                result => return Ok(result?),
            }
            self.clock.sleep(Duration::from_secs(secs)).await;
        }
        Ok(request().await?)
    }
}

/// Whether an error concerns one object, so that others may still be readable.
pub(super) fn is_damage(error: &RepoError) -> bool {
    matches!(error.kind, repo::RepoErrorKind::Corrupt | repo::RepoErrorKind::NotFound)
}
