//! Counts and times an orchestrator's calls to one location of a storage.
//!
//! Invariant: every method is forwarded, including those with a default, which the store may have replaced.

use std::{ops::Range, sync::Arc};

use actors_net::metrics::CallRecorder;
use bytes::Bytes;
use env::{
    ObjectStore,
    locks::{LockError, LockReport, LockTask},
    store::{DeleteEffect, ListVisitor, StoreError, StoreSpace},
};
use protocol::{
    ids::Sha256,
    time::UnixMillis,
    wire::{PutTicket, ReadTicket},
};

/// A store whose calls are measured.
pub struct MeasuredStore {
    pub store: Arc<dyn ObjectStore>,
    pub calls: CallRecorder,
}

impl MeasuredStore {
    async fn measure<T>(
        &self,
        operation: &'static str,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let timer = self.calls.start(operation);
        let result = call.await;
        timer.finish(result.as_ref().map_or_else(outcome_label, |_| "ok"));
        result
    }
}

fn outcome_label(error: &StoreError) -> &'static str {
    match error {
        StoreError::NotFound { .. } => "not_found",
        StoreError::Exists { .. } => "exists",
        StoreError::Refused { .. } => "refused",
        StoreError::Full { .. } => "full",
        StoreError::Unclear { .. } => "failed",
        StoreError::Archived { .. } => "archived",
        StoreError::TooLong { .. } | StoreError::Invalid { .. } => "invalid",
    }
}

#[env::boxed]
impl ObjectStore for MeasuredStore {
    fn mint_put(&self, path: &str, len: u64, hash: &Sha256, now: UnixMillis) -> Result<PutTicket, StoreError> {
        self.store.mint_put(path, len, hash, now)
    }

    fn mint_get(&self, path: &str, now: UnixMillis) -> Result<ReadTicket, StoreError> {
        self.store.mint_get(path, now)
    }

    async fn head(&self, path: &str) -> Result<u64, StoreError> {
        self.measure("head", self.store.head(path)).await
    }

    async fn get(&self, path: &str, len_max: usize) -> Result<Bytes, StoreError> {
        self.measure("get", self.store.get(path, len_max)).await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        self.measure("get", self.store.get_range(path, range)).await
    }

    async fn put_new(&self, path: &str, body: Bytes) -> Result<(), StoreError> {
        self.measure("put", self.store.put_new(path, body)).await
    }

    async fn put_hashed(&self, path: &str, body: Bytes, hash: &Sha256) -> Result<(), StoreError> {
        self.measure("put", self.store.put_hashed(path, body, hash)).await
    }

    async fn list(&self, path: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.measure("list", self.store.list(path)).await
    }

    async fn list_each(&self, path: &str, visit: &mut ListVisitor<'_>) -> Result<(), StoreError> {
        self.measure("list", self.store.list_each(path, visit)).await
    }

    async fn list_readable(&self, path: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.measure("list", self.store.list_readable(path)).await
    }

    async fn list_prefix(&self, start: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.measure("list", self.store.list_prefix(start)).await
    }

    async fn delete(&self, path: &str) -> Result<(), StoreError> {
        self.measure("delete", self.store.delete(path)).await
    }

    async fn is_full(&self) -> Result<bool, StoreError> {
        self.measure("head", self.store.is_full()).await
    }

    async fn space(&self) -> Result<StoreSpace, StoreError> {
        self.measure("head", self.store.space()).await
    }

    async fn deletion(&self) -> Result<DeleteEffect, StoreError> {
        self.measure("check", self.store.deletion()).await
    }

    async fn expiry(&self) -> Result<Option<String>, StoreError> {
        self.measure("check", self.store.expiry()).await
    }

    async fn locks(&self, task: LockTask) -> Result<LockReport, LockError> {
        // A pass takes minutes, which would distort the durations of single calls.
        self.store.locks(task).await
    }

    async fn certificate_validity(&self) -> Result<Option<Range<UnixMillis>>, StoreError> {
        self.measure("check", self.store.certificate_validity()).await
    }
}
