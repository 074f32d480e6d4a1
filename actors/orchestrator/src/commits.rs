//! Reads the commit object of a snapshot, for retention and for measuring.

use std::sync::Arc;

use control::copies::commit_key;
use env::store::StoreError;
use protocol::{
    failure::Failure,
    format::commit::{CommitBody, CommitObject},
    ids::Sha256,
    limits,
    replicated::SnapshotRecord,
};

use crate::{context::Context, index::store::retryable_failure, reads::ClientReads};

/// Reads a snapshot's commit from the cache or the storage. Returns `None` if it is lost, damaged, or not the one that
/// the ledger describes.
pub async fn read_commit(
    context: &Context,
    snapshot: &SnapshotRecord,
    reads: &ClientReads,
) -> Result<Option<Arc<CommitBody>>, Failure> {
    let body = match reads.cached_commit(context, snapshot).await {
        Some(body) => Some(body),
        None => read_stored_commit(context, snapshot).await?.map(Arc::new),
    };
    let body = body.filter(|body| body.original_time == snapshot.original_time());
    Ok(body.filter(|body| body.facts(snapshot.commit.object) == snapshot.commit))
}

/// Downloads a snapshot's commit, and verifies its hash and signature. Returns `None` if it is lost or damaged.
async fn read_stored_commit(context: &Context, snapshot: &SnapshotRecord) -> Result<Option<CommitBody>, Failure> {
    let path = commit_key(snapshot).to_string();
    let bytes = match context.secrets.primary_store(&snapshot.repository)?.get(&path, limits::COMMIT_BYTES_MAX).await {
        Ok(bytes) if Sha256::of(&bytes) == snapshot.commit.object.hash => bytes,
        Ok(_) | Err(StoreError::NotFound { .. } | StoreError::TooLong { .. }) => return Ok(None),
        Err(error) => return Err(retryable_failure(&error)),
    };
    let keys = context.log.ledger().read().commit_keys(&snapshot.client);
    Ok(CommitObject::verify(&bytes, &keys).ok())
}
