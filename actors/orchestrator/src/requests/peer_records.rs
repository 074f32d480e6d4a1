//! Fetches records that gossip may not have brought yet, for a request that cannot be undone.

use protocol::{failure::Failure, record::Subject, wire};

use crate::context::Context;

/// Waits for a quorum, and then fetches a revocation. Call it before a request gives new keys to the holder of old ones.
///
/// A request can wait here through a partition. Raft then recovers before gossip brings a revocation from the other side.
pub async fn fetch_revocation(context: &Context, revocation: &Subject) -> Result<(), Failure> {
    context.log.catch_up().await?;
    fetch_from_peers(context, revocation).await;
    Ok(())
}

/// Fetches a subject's record from the other orchestrators and saves it. Returns whether all of them answered.
pub async fn fetch_from_peers(context: &Context, subject: &Subject) -> bool {
    let pages = context.peers.broadcast(wire::GetRecords::about(vec![*subject])).await;
    let all_answered = pages.len() == context.peers.others().len();
    for page in pages {
        // Records that do not verify are left out: their sender is of no use to us.
        if let Ok(records) = context.records.verify(page.items)
            && let Err(failure) = context.records.insert(records).await
        {
            tracing::warn!(%failure, "cannot save a record fetched from another orchestrator");
        }
    }
    all_answered
}
