//! Sends a backup to another orchestrator as soon as this one turns out to be cut off from the quorum or the storage.
//!
//! The requests to a silent storage would otherwise block the client until each of them has timed out.

use std::time::Duration;

use protocol::{failure::Failure, ids::RepositoryId};

use crate::{context::Context, health::status::PROBE_TIMEOUT};

/// The time after which a request is slow enough to justify another one to the storage.
const SLOW_REQUEST: Duration = Duration::from_secs(2);

/// Runs idempotent work that reads a storage and needs a quorum.
pub async fn unless_cut_off<T>(
    context: &Context,
    repository: RepositoryId,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        done = context.log.unless_cut_off(work) => done,
        failure = Box::pin(until_storage_silent(context, repository)) => Err(failure),
    }
}

/// Returns a failure if, after `SLOW_REQUEST`, a request for the storage's marker times out too. Otherwise it never
/// returns, and neither does it on an only orchestrator, since the client has no other to try.
async fn until_storage_silent(context: &Context, repository: RepositoryId) -> Failure {
    context.env.clock.sleep(SLOW_REQUEST).await;
    if !context.peers.others().is_empty()
        && let Ok(store) = context.secrets.verified_store(&repository)
        && tokio::time::timeout(PROBE_TIMEOUT, store.refresh_marker()).await.is_err()
    {
        return Failure::retry("the storage does not answer this orchestrator: try again, or try another orchestrator");
    }
    std::future::pending().await
}
