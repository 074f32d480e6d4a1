//! Applies the retention policy to one client: reads the dates that it signed, and proposes the marks that follow.

use std::time::Duration;

use control::retention::{History, SignedDates};
use env::store::StoreError;
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::commit::{CommitBody, CommitObject},
    ids::{ClientId, Sha256},
    limits,
    names::ObjectPrefix,
    replicated::{Command, SnapshotRecord},
};

use super::{
    context::Context,
    extents,
    index::store::{READS_IN_FLIGHT, unanswered},
};

/// Signed dates that are cached: about 100 MB.
const DATES_CACHED_MAX: usize = 2 << 20;
/// The time for measuring one client. The first snapshot of a series is read whole, as in an attestation.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(3600);

/// A client's snapshots and rules, as this node knows them.
pub fn history(context: &Context, client: &ClientId, overrides: &[(String, String)]) -> Result<History, Failure> {
    let now = context.now();
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    History::of((&records, &ledger), client, overrides, now)
}

/// The same, after measuring new snapshots for at most `timeout`. Those that remain unmeasured do not expire.
pub async fn measured_history(
    context: &Context,
    client: &ClientId,
    overrides: &[(String, String)],
    timeout: Duration,
) -> Result<History, Failure> {
    let known = history(context, client, overrides)?;
    if !known.needs_measuring() {
        return Ok(known);
    }
    let measured = tokio::time::timeout(timeout, Box::pin(extents::measure_new(context, client))).await;
    if let Err(failure) = measured.unwrap_or_else(|_| Err(Failure::retry("it takes too long"))) {
        tracing::warn!(client = client.short(), %failure, "cannot measure snapshots, so they do not expire yet");
    }
    context.log.sync().await?;
    history(context, client, overrides)
}

/// Brings a client's marks in line with its policy. Returns the history that was evaluated.
pub async fn apply(context: &Context, client: &ClientId) -> Result<History, Failure> {
    context.serve_committed().await?;
    let history = measured_history(context, client, &[], MEASURE_TIMEOUT).await?;
    for expiry in history.expiries(&judged_dates(context, &history).await?) {
        tracing::info!(
            client = client.short(),
            expired = expiry.expire.len(),
            restored = expiry.restore.len(),
            "applied retention"
        );
        context.log.propose(Command::ExpireSnapshots { expiry }).await?;
    }
    Ok(history)
}

/// The signed dates that an evaluation needs. Without rules it needs none.
pub async fn judged_dates(context: &Context, history: &History) -> Result<SignedDates, Failure> {
    let judged = history.judged().filter(|_| !history.keep.is_off());
    let snapshots: Vec<SnapshotRecord> = judged.map(|(snapshot, _)| snapshot.clone()).collect();
    signed_dates(context, snapshots).await
}

/// The dates in the commit objects of these snapshots. Fails if a storage does not answer.
pub async fn signed_dates(context: &Context, snapshots: Vec<SnapshotRecord>) -> Result<SignedDates, Failure> {
    let mut dates = SignedDates::new();
    let mut unread = Vec::new();
    for snapshot in snapshots {
        let cached = context.signed_dates.read().get(&snapshot.id).copied();
        match cached {
            Some(at) => _ = dates.insert(snapshot.id, at),
            None => unread.push(snapshot),
        }
    }
    let reads =
        stream::iter(unread).map(|snapshot| async move { (snapshot.id, read_commit(context, &snapshot).await) });
    let mut reads = reads.buffer_unordered(READS_IN_FLIGHT);
    while let Some((id, commit)) = reads.next().await {
        let Some(at) = commit?.map(|body| body.taken_at()) else { continue };
        dates.insert(id, at);
        context.signed_dates.write(|cache| {
            if cache.len() >= DATES_CACHED_MAX {
                cache.clear();
            }
            cache.insert(id, at);
        });
    }
    Ok(dates)
}

/// None if the commit is lost, damaged, or not the one that the ledger describes.
pub async fn read_commit(context: &Context, snapshot: &SnapshotRecord) -> Result<Option<CommitBody>, Failure> {
    let path = ObjectPrefix::Snapshot(snapshot.client).object(snapshot.commit.object).to_string();
    let bytes = match context.secrets.store(&snapshot.repository)?.get(&path, limits::COMMIT_BYTES_MAX).await {
        Ok(bytes) if Sha256::of(&bytes) == snapshot.commit.object.hash => bytes,
        Ok(_) | Err(StoreError::NotFound { .. } | StoreError::TooLong { .. }) => return Ok(None),
        Err(error) => return Err(unanswered(&error)),
    };
    let keys = context.log.ledger().read().commit_keys(&snapshot.client);
    let body = CommitObject::open(&bytes, &keys).ok();
    let body = body.filter(|body| body.imported() == snapshot.imported());
    Ok(body.filter(|body| body.facts(snapshot.commit.object) == snapshot.commit))
}
