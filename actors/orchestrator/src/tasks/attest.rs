//! The attestation task: checks, with only keeper keys, that the storage has every chunk of a snapshot, and commits
//! the result.
//!
//! It runs on the leader. Pending work is in the ledger, so the next leader resumes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use control::ledger::AttestationWork;
use env::store::StoreError;
use protocol::{
    failure::Failure,
    format::commit::CommitObject,
    ids::{ChunkId, ClientId, RepositoryId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{Applied, Attest, Command, IncompleteSnapshot, SnapshotRecord},
};

use super::turns::ClientTurns;
use crate::{
    consensus::unexpected_result,
    context::Context,
    damage::{
        missing_chunks::{MissingChunkFinder, MissingChunks},
        rescue,
    },
    index::store::{DomainStore, retryable_failure},
    reads::{ClientReads, ReadCache},
    rounds,
};

const INTERVAL: Duration = Duration::from_secs(2);
/// The minimum delay before a client's failed attestation is retried.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// The timeout for one client's attestation.
const ATTEST_TIMEOUT: Duration = Duration::from_secs(3600);
/// After this time, results are committed and the remaining snapshots wait for another turn.
const TURN_MAX: Duration = Duration::from_secs(600);
/// Rechecking stops after this many snapshots that still have missing chunks, unless one has become complete.
const FAILED_RECHECKS_MAX: u32 = 2;
/// The age up to which a reading of the storage's marker serves. The absence of an object is confirmed by a new one.
const MARKER_AGE_MAX: Duration = Duration::from_secs(2);

type ClientStorage = (ClientId, RepositoryId);

/// Runs the task.
pub async fn run(context: Context, cache: ReadCache) {
    let clock = context.env.clock.clone();
    let for_turns = context.clone();
    let mut turns = ClientTurns::new(cache, move |key: ClientStorage, reads| {
        Box::pin(AttestTurn { context: for_turns.clone(), reads }.run(key))
    });
    // The earliest time of each client's next attestation.
    let mut next_turn_at: BTreeMap<ClientStorage, Duration> = BTreeMap::new();
    // The last log entry, if nobody was due after it. There may be 100,000 clients, so an idle task does not scan them.
    let mut idle_at = None;
    loop {
        let now = clock.monotonic();
        next_turn_at.retain(|_, until| *until > now);
        let applied = context.log.ledger().read().applied_index();
        if context.log.is_leader() && idle_at != Some(applied) {
            let due = due_clients(&context);
            idle_at = due.is_empty().then_some(applied);
            for key in due.into_iter().filter(|key| !next_turn_at.contains_key(key)) {
                turns.push(key, Some(key.1));
            }
        }
        next_turn_at.extend(turns.run_during(rounds::wait(&*clock, INTERVAL)).await);
    }
}

/// The clients with snapshots to attest. A revoked one causes work only after a loss, which must be noticed because
/// its snapshots may be all that is left of a machine.
fn due_clients(context: &Context) -> Vec<ClientStorage> {
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let is_served = |(client, repository): &ClientStorage| {
        !records.is_client_revoked(client) || ledger.may_have_lost_data(client, repository)
    };
    ledger.due_for_attestation(None).filter(is_served).collect()
}

/// One turn of one client.
struct AttestTurn {
    context: Context,
    reads: ClientReads,
}

/// The state of one client's attestation.
struct AttestCheck<'a> {
    store: &'a DomainStore,
    finder: MissingChunkFinder<'a>,
    /// Whether the index was settled when the check began.
    is_settled: bool,
    /// The root nodes of the newest complete snapshot. Trees that it shares need no check.
    complete_nodes: Vec<ChunkId>,
    result: Attest,
}

impl AttestTurn {
    /// Attests a client, and returns the earliest time of its next turn.
    async fn run(self, (client, repository): ClientStorage) -> Duration {
        let clock = &self.context.env.clock;
        let began = clock.monotonic();
        if !self.context.log.is_leader() {
            return began;
        }
        let done = tokio::time::timeout(ATTEST_TIMEOUT, Box::pin(self.attest(&client, &repository))).await;
        // Leave at least half of the time to other clients.
        let mut delay = clock.monotonic().saturating_sub(began);
        if let Err(failure) = done.unwrap_or_else(|_| Err(Failure::retry("the check timed out")))
            && !self.reads.is_share_exceeded()
        {
            tracing::warn!(client = client.short(), %failure, "cannot check snapshots for missing data; will retry");
            delay = delay.max(RETRY_DELAY);
        }
        clock.monotonic() + delay
    }

    /// Attests a client's pending snapshots, and commits the result.
    async fn attest(&self, client: &ClientId, repository: &RepositoryId) -> Result<(), Failure> {
        let due = self.context.log.ledger().read().attestation_work(client, repository);
        let Some(AttestationWork {
            domain,
            keeper_keys: keepers,
            result_so_far: earlier_result,
            last_intact: base,
            unattested: fresh,
            rechecks: again,
            mut forgotten,
        }) = due
        else {
            return Ok(());
        };
        // Until a damaged pack is rescued, its intact chunks would count as missing.
        let awaits_rescue = || rescue::is_pending(&self.context, (*repository, domain));
        if awaits_rescue() {
            return Ok(());
        }
        let began = self.context.env.clock.monotonic();
        let storage = self.context.secrets.verified_store(repository)?;
        storage.check_marker(MARKER_AGE_MAX).await.map_err(|error| retryable_failure(&error))?;

        let store = DomainStore::open(&self.context, *repository, domain)?;
        // Read in this order, so that a publication in between is detected and causes a recheck.
        let index_before = index_state(&store);
        let is_settled = store.is_fully_published();
        let prune_state = || {
            store.with_reuse(|reuse| {
                let pruning = reuse.pruning();
                (pruning.batch().map(|batch| (batch.id, batch.phase)), pruning.totals())
            })
        };
        let prune_before = prune_state();

        let finder = MissingChunkFinder::new(&store, *client, keepers, &self.reads);
        let complete_nodes = match &base {
            Some(base) => self.root_nodes(&store, base).await?.unwrap_or_default(),
            None => Vec::new(),
        };
        let mut check = AttestCheck { store: &store, finder, is_settled, complete_nodes, result: earlier_result };
        self.check_new(&mut check, &fresh, began).await?;
        if !again.is_empty() {
            check.result.again = self.recheck(&mut check, repository, &again).await?;
        }

        // A concurrent publication may have the missing chunks, and only a settled index shows that a chunk was never
        // stored.
        let has_index_changed = || index_state(&store) != index_before || (!is_settled && store.is_fully_published());
        self.check_returned(&mut check, (client, repository), &mut forgotten).await?;
        loop {
            // A prune may have deleted the segments that this began with, or a pack may have just been found damaged.
            // Neither is a reason for an alarm yet.
            if !check.result.lacking.is_empty() && (prune_state() != prune_before || awaits_rescue()) {
                return Ok(());
            }
            self.commit_result(client, repository, &mut check.result, &has_index_changed).await?;
            // A snapshot can also come back while the result is on its way into the log.
            if !self.check_returned(&mut check, (client, repository), &mut forgotten).await? {
                return Ok(());
            }
        }
    }

    /// Checks the `forgotten` snapshots that have come back, and removes them from that set. Returns whether any has.
    async fn check_returned(
        &self,
        check: &mut AttestCheck<'_>,
        chain: (&ClientId, &RepositoryId),
        forgotten: &mut BTreeSet<u64>,
    ) -> Result<bool, Failure> {
        let returned = self.context.log.ledger().read().undeleted_snapshots(chain, forgotten, check.result.through);
        for snapshot in &returned {
            forgotten.remove(&snapshot.commit.sequence);
            // The other orchestrators cannot decode a longer list.
            let can_list_more = check.result.lacking.len() < limits::INCOMPLETE_SNAPSHOTS_MAX;
            if can_list_more && let (Some(missing), _) = self.find_missing(check, snapshot).await? {
                check.result.lacking.push(report_incomplete(snapshot, missing, check.is_settled));
            }
        }
        Ok(!returned.is_empty())
    }

    /// Checks the snapshots that have no result yet, oldest first, until the turn that `began` is over.
    async fn check_new(
        &self,
        check: &mut AttestCheck<'_>,
        snapshots: &[SnapshotRecord],
        began: Duration,
    ) -> Result<(), Failure> {
        for snapshot in snapshots {
            let (missing, nodes) = self.find_missing(check, snapshot).await?;
            match missing {
                None => check.complete_nodes = nodes,
                Some(missing) => check.result.lacking.push(report_incomplete(snapshot, missing, check.is_settled)),
            }
            check.result.through = snapshot.commit.sequence;
            // Commit the results so far, before a timeout can discard them.
            if self.context.env.clock.monotonic().saturating_sub(began) > TURN_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Checks incomplete snapshots again, and returns whether any has become complete.
    async fn recheck(
        &self,
        check: &mut AttestCheck<'_>,
        repository: &RepositoryId,
        snapshots: &[SnapshotRecord],
    ) -> Result<bool, Failure> {
        // A copy or the rescue of a damaged pack may return the data of old snapshots only. In those cases, no snapshot
        // stands for the others.
        let has_copies =
            self.context.records.set().read().storage(repository).is_some_and(|storage| !storage.copies().is_empty());
        let checks_all = has_copies || check.store.suspects().iter().any(|suspect| !suspect.is_missing);

        let mut has_any_recovered = false;
        let mut still_incomplete = 0;
        for snapshot in snapshots {
            let (missing, _) = self.find_missing(check, snapshot).await?;
            check.result.lacking.retain(|incomplete| incomplete.snapshot != snapshot.id);
            match missing {
                None => has_any_recovered = true,
                Some(missing) => {
                    check.result.lacking.push(report_incomplete(snapshot, missing, check.is_settled));
                    still_incomplete += 1;
                }
            }
            // The others probably miss the same chunks. They are rechecked when more is published.
            if !has_any_recovered && still_incomplete == FAILED_RECHECKS_MAX && !checks_all {
                break;
            }
        }
        Ok(has_any_recovered)
    }

    /// Commits a result. It asks for a recheck of incomplete snapshots if the index has changed meanwhile.
    async fn commit_result(
        &self,
        client: &ClientId,
        repository: &RepositoryId,
        result: &mut Attest,
        has_index_changed: impl Fn() -> bool,
    ) -> Result<(), Failure> {
        let has_incomplete = !result.lacking.is_empty();
        loop {
            result.again = (result.again || has_index_changed()) && has_incomplete;
            let command = Command::RecordAttest { client: *client, repository: *repository, attest: result.clone() };
            match self.context.log.propose(command).await? {
                Applied::Attested => {}
                other => return Err(unexpected_result(&other)),
            }
            // The ledger schedules no recheck for publications that preceded this commit, so test again.
            if result.again || !has_incomplete || !has_index_changed() {
                return Ok(());
            }
        }
    }

    /// Returns a snapshot's missing chunks, if any, and its root nodes.
    async fn find_missing(
        &self,
        check: &AttestCheck<'_>,
        snapshot: &SnapshotRecord,
    ) -> Result<(Option<MissingChunks>, Vec<ChunkId>), Failure> {
        self.reads.renew_share();
        check.finder.begin_snapshot(snapshot);
        let Some(nodes) = self.root_nodes(check.store, snapshot).await? else {
            return Ok((Some(MissingChunks { chunks: 1, never_stored: false }), Vec::new()));
        };
        let missing = check.finder.find_missing(&nodes, &check.complete_nodes).await?;
        Ok(((missing.chunks > 0).then_some(missing), nodes))
    }

    /// The nodes of a snapshot's root directory, and its `held` nodes. None if its commit is missing or damaged.
    async fn root_nodes(
        &self,
        store: &DomainStore,
        snapshot: &SnapshotRecord,
    ) -> Result<Option<Vec<ChunkId>>, Failure> {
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
            Err(error) => return Err(retryable_failure(&error)),
        };
        match CommitObject::verify(&bytes, &store.commit_keys(&snapshot.client)) {
            Ok(body) => Ok(Some([body.nodes, body.held].concat())),
            // A newer program wrote it: nothing is lost.
            Err(error) if error.is_reader_limitation() => Err(Failure::invalid(error.to_string())),
            Err(_) => Ok(None),
        }
    }
}

/// The suspect objects and the published segments, which together determine the chunks that can be found.
fn index_state(store: &DomainStore) -> (BTreeSet<ObjectKey>, Vec<ObjectName>) {
    let suspects = store.suspect_keys();
    let segments = store.published_segments(|_| true).into_iter().map(|(name, _)| name).collect();
    (suspects, segments)
}

/// Marks a commit that was not found as suspect. Only the return of a suspect object has its snapshot attested again.
async fn mark_missing(store: &DomainStore, commit: ObjectKey) -> Result<(), Failure> {
    if store.suspect_since(&commit).is_some() {
        return Ok(());
    }
    match store.confirm_damage(commit).await? {
        Some((suspect, _)) => store.mark_suspect(&[suspect]).await,
        None => Err(Failure::retry("a commit was missing, and is back")),
    }
}

fn report_incomplete(snapshot: &SnapshotRecord, missing: MissingChunks, is_settled: bool) -> IncompleteSnapshot {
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
