//! The attestation job: checks, with only keeper keys, that the storage has every chunk of a snapshot, and commits
//! the result.
//!
//! It runs on the leader. Pending work is in the ledger, so the next leader resumes it.

use std::{collections::BTreeMap, time::Duration};

use control::ledger::Unattested;
use env::store::StoreError;
use protocol::{
    failure::Failure,
    format::commit::CommitObject,
    ids::{ChunkId, ClientId, RepositoryId},
    limits,
    names::{ObjectKey, ObjectPrefix},
    replicated::{Applied, Command, IncompleteSnapshot, SnapshotRecord},
};

use super::turns::Turns;
use crate::{
    consensus::unexpected,
    context::Context,
    damage::missing_chunks::{Missing, MissingChunkFinder},
    index::store::{DomainStore, unanswered},
    reads::{ReadCache, Reads},
    rounds,
};

const INTERVAL: Duration = Duration::from_secs(2);
/// The minimum delay before a client's failed attestation is retried.
const REST: Duration = Duration::from_secs(60);
/// The timeout for one client's attestation.
const TIMEOUT: Duration = Duration::from_secs(3600);
/// After this time, results are committed and the remaining snapshots wait for another turn.
const TURN: Duration = Duration::from_secs(600);
/// Rechecking stops after this many snapshots that still have missing chunks, unless one has become complete.
const AGAIN_IN_VAIN: u32 = 2;
/// The age up to which a reading of the storage's marker serves. The absence of an object is confirmed by a new one.
const MARKER_AGE: Duration = Duration::from_secs(2);

type Whose = (ClientId, RepositoryId);

/// Runs the job.
pub async fn run(context: Context, cache: ReadCache) {
    let clock = context.env.clock.clone();
    let for_turns = context.clone();
    let mut turns =
        Turns::new(cache, move |whose: Whose, reads| Box::pin(Work { context: for_turns.clone(), reads }.turn(whose)));
    // The earliest time of each client's next attestation.
    let mut rests: BTreeMap<Whose, Duration> = BTreeMap::new();
    // The last log entry, if nobody was due after it. There may be 100,000 clients, so an idle job does not scan them.
    let mut idle_at = None;
    loop {
        let now = clock.monotonic();
        rests.retain(|_, until| *until > now);
        let applied = context.log.ledger().read().applied();
        if context.log.leads() && idle_at != Some(applied) {
            let due = due(&context);
            idle_at = due.is_empty().then_some(applied);
            for whose in due.into_iter().filter(|whose| !rests.contains_key(whose)) {
                turns.push(whose, Some(whose.1));
            }
        }
        rests.extend(turns.run_during(rounds::wait(&*clock, INTERVAL)).await);
    }
}

/// The clients with snapshots to attest. A revoked one causes work only after a loss, which must be noticed because
/// its snapshots may be all that is left of a machine.
fn due(context: &Context) -> Vec<Whose> {
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let is_served =
        |(client, repository): &Whose| !records.client_revoked(client) || ledger.may_have_lost_data(client, repository);
    ledger.unattested(None).filter(is_served).collect()
}

/// One turn of one client.
struct Work {
    context: Context,
    reads: Reads,
}

impl Work {
    /// Attests a client, and returns the earliest time of its next turn.
    async fn turn(self, (client, repository): Whose) -> Duration {
        let clock = &self.context.env.clock;
        let began = clock.monotonic();
        if !self.context.log.leads() {
            return began;
        }
        let done = tokio::time::timeout(TIMEOUT, Box::pin(self.attest(&client, &repository))).await;
        // Leave at least half of the time to other clients.
        let mut rest = clock.monotonic().saturating_sub(began);
        if let Err(failure) = done.unwrap_or_else(|_| Err(Failure::retry("the check timed out")))
            && !self.reads.is_exceeded()
        {
            tracing::warn!(client = client.short(), %failure, "cannot check snapshots for missing data; will retry");
            rest = rest.max(REST);
        }
        clock.monotonic() + rest
    }

    /// Attests a client's pending snapshots, and commits the result.
    async fn attest(&self, client: &ClientId, repository: &RepositoryId) -> Result<(), Failure> {
        let due = self.context.log.ledger().read().to_attest(client, repository);
        let Some(Unattested { domain, keepers, mut found, base, fresh, again }) = due else {
            return Ok(());
        };
        // Until then, the intact chunks of a damaged pack would count as missing.
        let awaits_rescue = || self.context.rescues.is_awaited(&self.context, (*repository, domain));
        if awaits_rescue() {
            return Ok(());
        }
        let clock = &self.context.env.clock;
        let began = clock.monotonic();
        let storage = self.context.secrets.verified_store(repository)?;
        storage.check_marker(MARKER_AGE).await.map_err(|error| unanswered(&error))?;
        let store = DomainStore::open(&self.context, *repository, domain)?;
        let indexed =
            || (store.suspect_keys(), store.published(|_| true).into_iter().map(|(name, _)| name).collect::<Vec<_>>());
        // Read in this order, so that a publication in between is detected and causes a recheck.
        let before = indexed();
        let is_settled = store.is_settled();
        let batch = || {
            store
                .reuse(|reuse| (reuse.pruning().batch().map(|batch| (batch.id, batch.phase)), reuse.pruning().totals()))
        };
        let batch_before = batch();
        let finder = MissingChunkFinder::new(&store, *client, keepers, &self.reads);
        let mut whole = match &base {
            Some(base) => self.nodes(&store, base).await?.unwrap_or_default(),
            None => Vec::new(),
        };
        for snapshot in &fresh {
            match self.missing(&store, &finder, snapshot, &whole).await? {
                (None, nodes) => whole = nodes,
                (Some(missing), _) => found.lacking.push(lacking(snapshot, missing, is_settled)),
            }
            found.through = snapshot.commit.sequence;
            // Commit the results so far, before a timeout can discard them.
            if clock.monotonic().saturating_sub(began) > TURN {
                break;
            }
        }
        let mut whole_again = 0;
        let mut lack = 0;
        // A copy may return the data of old snapshots only, so no snapshot stands for the others.
        let has_copies =
            self.context.records.set().read().storage(repository).is_some_and(|it| !it.copies().is_empty());
        // The same goes for the rescue of a damaged pack.
        let checks_all = has_copies || store.suspects().iter().any(|suspect| !suspect.is_missing);
        for snapshot in &again {
            let (missing, _) = self.missing(&store, &finder, snapshot, &whole).await?;
            found.lacking.retain(|lacking| lacking.snapshot != snapshot.id);
            match missing {
                None => whole_again += 1,
                Some(missing) => {
                    found.lacking.push(lacking(snapshot, missing, is_settled));
                    lack += 1;
                }
            }
            // The others probably miss the same chunks. They are rechecked when more is published.
            if whole_again == 0 && lack == AGAIN_IN_VAIN && !checks_all {
                break;
            }
        }
        // A prune may have deleted the segments that this began with, or a pack may have just been found damaged.
        // Neither is a reason for an alarm yet.
        if !found.lacking.is_empty() && (batch() != batch_before || awaits_rescue()) {
            return Ok(());
        }
        if !again.is_empty() {
            found.again = whole_again > 0;
        }
        // A concurrent publication may have the missing chunks, and only a settled index shows that a chunk was never
        // stored.
        let came = || indexed() != before || !is_settled && store.is_settled();
        loop {
            found.again = (found.again || came()) && !found.lacking.is_empty();
            let attest = Command::RecordAttest { client: *client, repository: *repository, attest: found.clone() };
            match self.context.log.propose(attest).await? {
                Applied::Attested => {}
                other => return Err(unexpected(&other)),
            }
            // The ledger schedules no recheck for publications that preceded this commit, so test again.
            if found.again || found.lacking.is_empty() || !came() {
                return Ok(());
            }
        }
    }

    /// Returns a snapshot's missing chunks, if any, and the result of `nodes`.
    async fn missing(
        &self,
        store: &DomainStore,
        finder: &MissingChunkFinder<'_>,
        snapshot: &SnapshotRecord,
        whole: &[ChunkId],
    ) -> Result<(Option<Missing>, Vec<ChunkId>), Failure> {
        self.reads.begin_snapshot();
        let Some(nodes) = self.nodes(store, snapshot).await? else {
            return Ok((Some(Missing { chunks: 1, never_stored: false }), Vec::new()));
        };
        let missing = finder.missing(&nodes, whole).await?;
        Ok(((missing.chunks > 0).then_some(missing), nodes))
    }

    /// The nodes of a snapshot's root directory, and its `held` nodes. None if its commit is missing or damaged.
    async fn nodes(&self, store: &DomainStore, snapshot: &SnapshotRecord) -> Result<Option<Vec<ChunkId>>, Failure> {
        let key = ObjectPrefix::Snapshot(snapshot.client).object(snapshot.commit.object);
        // One unreadable commit must not keep the client's other snapshots from being attested.
        if store.is_damaged(&key) {
            return Ok(None);
        }
        if let Some(body) = self.reads.cached_commit(&self.context, snapshot).await {
            return Ok(Some([body.nodes.as_slice(), body.held.as_slice()].concat()));
        }
        let bytes = match store.objects.get(&key.to_string(), limits::COMMIT_BYTES_MAX).await {
            Ok(bytes) => bytes,
            Err(StoreError::NotFound { .. }) => return mark_missing(store, key).await.map(|()| None),
            Err(StoreError::TooLong { .. }) => return Ok(None),
            Err(error) => return Err(unanswered(&error)),
        };
        match CommitObject::open(&bytes, &store.commit_keys(&snapshot.client)) {
            Ok(body) => Ok(Some([body.nodes, body.held].concat())),
            // A newer program wrote it: nothing is lost.
            Err(error) if error.is_ours() => Err(Failure::invalid(error.to_string())),
            Err(_) => Ok(None),
        }
    }
}

/// Marks a commit that was not found as suspect. Only the return of a suspect object has its snapshot attested again.
async fn mark_missing(store: &DomainStore, commit: ObjectKey) -> Result<(), Failure> {
    if store.suspects_since(&commit).is_some() {
        return Ok(());
    }
    match store.judge(commit).await? {
        Some((suspect, _)) => store.mark_suspect(&[suspect]).await,
        None => Err(Failure::retry("a commit was missing, and is back")),
    }
}

fn lacking(snapshot: &SnapshotRecord, missing: Missing, is_settled: bool) -> IncompleteSnapshot {
    let never_stored = missing.never_stored && is_settled;
    tracing::warn!(
        client = snapshot.client.short(),
        snapshot = snapshot.id.short(),
        chunks = missing.chunks,
        never_stored,
        "a snapshot has missing chunks"
    );
    IncompleteSnapshot { snapshot: snapshot.id, chunks: missing.chunks, never_stored }
}
