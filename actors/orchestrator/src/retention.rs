//! Applies the retention policy to one client: reads the commits that it signed, and proposes the marks that follow.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use control::retention::{RetentionHistory, SignedCommits, SignedFacts};
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    ids::{ClientId, SnapshotId},
    replicated::{Command, SnapshotRecord},
};

use crate::{commits::read_commit, context::Context, extents, index::store::READS_IN_FLIGHT, reads::ClientReads};

/// The time for measuring one client. The first snapshot of a series is read whole, as in an attestation.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(3600);

/// A client's snapshots and rules, as this node knows them.
pub fn current_history(
    context: &Context,
    client: &ClientId,
    overrides: &[(String, String)],
) -> Result<RetentionHistory, Failure> {
    let now = context.now();
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    RetentionHistory::of((&records, &ledger), client, overrides, now)
}

/// Returns a client's snapshots and retention rules, after measuring its new snapshots for at most `timeout`. Snapshots
/// that remain unmeasured do not expire.
pub async fn measured_history(
    context: &Context,
    client: &ClientId,
    overrides: &[(String, String)],
    timeout: Duration,
    reads: &ClientReads,
) -> Result<RetentionHistory, Failure> {
    let current = current_history(context, client, overrides)?;
    if !current.needs_measuring() && !current.has_unmeasured_by_hand(&judged_facts(context, &current, reads).await?) {
        return Ok(current);
    }
    let measured = tokio::time::timeout(timeout, Box::pin(extents::measure_new(context, client, reads))).await;
    if let Err(failure) = measured.unwrap_or_else(|_| Err(Failure::retry("it takes too long"))) {
        if reads.is_share_exceeded() {
            return Err(failure);
        }
        tracing::warn!(client = client.short(), %failure, "cannot measure snapshots, so they do not expire yet");
    }
    context.log.catch_up().await?;
    current_history(context, client, overrides)
}

/// The result of applying the policy.
pub struct RetentionEvaluation {
    /// The history that was evaluated.
    pub history: RetentionHistory,
    /// The number of snapshots that were proposed to expire.
    pub expired: usize,
}

/// Brings a client's marks in line with its policy.
pub async fn apply(context: &Context, client: &ClientId, reads: &ClientReads) -> Result<RetentionEvaluation, Failure> {
    context.adopt_committed_policies().await?;
    let history = measured_history(context, client, &[], MEASURE_TIMEOUT, reads).await?;
    let mut expired = 0;
    for expiry in history.expiries(&judged_facts(context, &history, reads).await?) {
        tracing::info!(
            client = client.short(),
            expired = expiry.expire.len(),
            restored = expiry.restore.len(),
            "applied retention"
        );
        expired += expiry.expire.len();
        context.log.propose(Command::ExpireSnapshots { expiry }).await?;
    }
    Ok(RetentionEvaluation { history, expired })
}

/// The signed facts that an evaluation needs. Without rules it needs none.
pub async fn judged_facts(
    context: &Context,
    history: &RetentionHistory,
    reads: &ClientReads,
) -> Result<SignedCommits, Failure> {
    let mut snapshots = Vec::new();
    if !history.rules.is_off() {
        snapshots.extend(history.judged_snapshots().map(|(snapshot, _)| snapshot.clone()));
    }
    signed_facts(context, &history.client, snapshots, reads).await
}

/// The complete imports that wait for acceptance, and whose originals were pinned.
pub async fn pin_requests(
    context: &Context,
    history: &RetentionHistory,
    reads: &ClientReads,
) -> Result<BTreeSet<SnapshotId>, Failure> {
    let accepted = context.records.set().read().accepted_imports(&history.client);
    let mut waiting = Vec::new();
    for (snapshot, _) in history.judged_snapshots() {
        if snapshot.original_time().is_some() && snapshot.commit.complete && Some(snapshot.commit.lease) > accepted {
            waiting.push(snapshot.clone());
        }
    }
    let facts = signed_facts(context, &history.client, waiting, reads).await?;
    Ok(facts.into_iter().filter(|(_, facts)| facts.requests_pin).map(|(id, _)| id).collect())
}

/// The facts of these snapshots of one client, from the cache or the storage. A lost or damaged commit has none.
/// Fails if a storage does not answer.
#[env::boxed]
pub async fn signed_facts(
    context: &Context,
    client: &ClientId,
    snapshots: Vec<SnapshotRecord>,
    reads: &ClientReads,
) -> Result<SignedCommits, Failure> {
    forget_dropped_facts(context, client);
    let mut facts_by_snapshot = BTreeMap::new();
    let mut unread = Vec::new();
    // A replacement is dated by the commit of its original, so the cache goes by commits.
    let commit_id = |snapshot: &SnapshotRecord| SnapshotId(snapshot.commit.object.hash.0);
    for snapshot in snapshots {
        let cached =
            context.signed_facts.read().get(client).and_then(|of_client| of_client.get(&commit_id(&snapshot))).cloned();
        match cached {
            Some(facts) => _ = facts_by_snapshot.insert(snapshot.id, facts),
            None => unread.push(snapshot),
        }
    }
    let commits =
        stream::iter(unread).map(|snapshot| async move { (read_commit(context, &snapshot, reads).await, snapshot) });
    let mut commits = commits.buffer_unordered(READS_IN_FLIGHT);
    while let Some((commit, snapshot)) = commits.next().await {
        let Some(body) = commit? else { continue };
        let facts = SignedFacts::of(&body);
        facts_by_snapshot.insert(snapshot.id, facts.clone());
        context.signed_facts.write(|cache| cache.entry(*client).or_default().insert(commit_id(&snapshot), facts));
    }
    Ok(facts_by_snapshot)
}

/// Drops the cached facts of records that have left the ledger. Those of one record have a bounded size, so the
/// cache needs no other limit.
fn forget_dropped_facts(context: &Context, client: &ClientId) {
    let recorded: BTreeSet<SnapshotId> =
        context.log.ledger().read().history(client).into_iter().map(|snapshot| snapshot.id).collect();
    context.signed_facts.write(|cache| {
        if let Some(of_client) = cache.get_mut(client) {
            of_client.retain(|id, _| recorded.contains(id));
        }
    });
}
