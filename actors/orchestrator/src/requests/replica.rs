//! Answers the reads of a restore, from this node's own replica of the ledger if there is no quorum.
//!
//! Invariant: an answer that no read barrier has preceded says so. The caller is authorized like any other, by every
//! revocation and key replacement that this node has.

use std::time::Duration;

use protocol::{
    failure::Failure,
    ids::{ClientId, RepositoryId, SnapshotId},
    replicated::View,
    wire::{ReadReplica, ReplicaAnswer, ReplicaData, ReplicaQuery},
};

use super::{
    AuthorizedCaller, check_repository, damage_reports::refuse_lost_repository, not_caught_up, retention, snapshots,
};
use crate::context::Context;

/// The time to wait for a quorum. It outlasts an election, so that the loss of a leader causes no stale answer.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(4);
/// The time for which an isolated node checks a storage. The partition may have cut it off from that, too.
const ISOLATED_STORAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Answers one query of a restore. Without a quorum, the answer carries the log position that this node has applied,
/// and the call fails if this node lacks the snapshot that it needs.
pub async fn read(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: ReadReplica,
) -> Result<ReplicaAnswer, Failure> {
    let client = caller.client()?;
    let is_isolated = !catch_up(context).await;
    let isolated_at = is_isolated.then(|| context.log.status().applied);
    // The previous page of a listing may have come from an orchestrator that knows more.
    let needs = if let ReplicaQuery::Snapshots(listing) = &call.query { listing.after } else { call.needs };
    if is_isolated && needs.is_some_and(|snapshot| !has_snapshot(context, &client, &snapshot)) {
        return Err(not_caught_up());
    }

    let data = match call.query {
        ReplicaQuery::Snapshots(call) => ReplicaData::Snapshots(snapshots::replica_snapshots(context, caller, &call)?),
        ReplicaQuery::View(call) => {
            ReplicaData::View(read_view(context, &client, &call.repository, is_isolated).await?)
        }
        ReplicaQuery::Attests(call) => ReplicaData::Attests(snapshots::replica_attests(context, caller, call)),
        ReplicaQuery::Review(call) => ReplicaData::Review(Box::pin(retention::replica_review(context, call)).await?),
    };
    Ok(ReplicaAnswer { isolated_at, data })
}

/// Applies everything that a quorum has committed, and returns whether that has succeeded.
async fn catch_up(context: &Context) -> bool {
    if context.log.is_cut_off() {
        return false;
    }
    matches!(tokio::time::timeout(ELECTION_TIMEOUT, context.log.catch_up()).await, Ok(Ok(())))
}

fn has_snapshot(context: &Context, client: &ClientId, id: &SnapshotId) -> bool {
    context.log.ledger().read().readable_snapshots(client).iter().any(|snapshot| snapshot.id == *id)
}

/// Returns a client's view of a repository for reading, unless the repository is lost. An isolated node skips that
/// check if it times out.
async fn read_view(
    context: &Context,
    client: &ClientId,
    repository: &RepositoryId,
    is_isolated: bool,
) -> Result<View, Failure> {
    check_repository(context, client, repository)?;
    let check = refuse_lost_repository(context, repository);
    if is_isolated {
        tokio::time::timeout(ISOLATED_STORAGE_TIMEOUT, check).await.unwrap_or(Ok(()))?;
    } else {
        check.await?;
    }
    context.log.ledger().read().read_view(client, repository).ok_or_else(not_caught_up)
}
