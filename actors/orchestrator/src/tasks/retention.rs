//! The leader's task that measures and expires snapshots. It evaluates a client when its snapshots or the policies have changed, and
//! once a day.

use std::{collections::BTreeMap, time::Duration};

use control::{Ledger, RecordSet, ledger::ClientStamp, retention};
use protocol::{
    ids::{ClientId, Hash, LeaseId, RepositoryId},
    record::{Lockout, Subject},
};

use super::turns::ClientTurns;
use crate::{
    context::Context,
    reads::{ClientReads, ReadCache},
    retention::apply,
    rounds,
};

/// The delay between two rounds: about this long, or this many times as long as a round took if that is longer.
const INTERVAL: Duration = Duration::from_secs(2);
const DELAY_FACTOR: u32 = 10;
/// The time after which a client is evaluated again although nothing has changed, and after a failure.
const REEVALUATE_INTERVAL: Duration = Duration::from_secs(86_400);
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// A retry waits this many times as long as the failed attempt took, because measuring can read much.
const RETRY_FACTOR: u32 = 20;
/// Clients that are compared without letting the log go on.
const CLIENTS_PER_LOCK: usize = 500;

/// The inputs of an evaluation that take a pass over a client's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SnapshotCounts {
    visible: usize,
    expired: usize,
}

impl SnapshotCounts {
    fn of(ledger: &Ledger, client: &ClientId) -> Self {
        let expired = ledger.forgotten_snapshots(client).filter(|forgotten| retention::is_expired(forgotten)).count();
        Self { visible: ledger.snapshots_count(client), expired }
    }

    fn after_expiry(self, snapshots: usize) -> Self {
        Self { visible: self.visible.saturating_sub(snapshots), expired: self.expired + snapshots }
    }
}

/// The inputs of an evaluation, as far as is needed to see that they changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RetentionInputs {
    policies: Option<Hash>,
    accepted_imports: Option<LeaseId>,
    released_holds: Option<Hash>,
    lockout: Option<Lockout>,
    counts: SnapshotCounts,
    statements: u64,
    missing_data: usize,
    /// The number of snapshots that an unfinished recovery keeps.
    recovering: usize,
}

impl RetentionInputs {
    fn of((records, ledger): (&RecordSet, &Ledger), client: &ClientId, counts: SnapshotCounts) -> Self {
        Self {
            policies: records.winner(&Subject::Policies).map(|record| *record.hash()),
            accepted_imports: records.accepted_imports(client),
            released_holds: records.winner(&Subject::ReleasedHolds(*client)).map(|record| *record.hash()),
            lockout: records.lockout(client),
            counts,
            statements: ledger.statement_count(client),
            missing_data: ledger.incomplete_snapshots(client).len(),
            recovering: ledger
                .last_report(client)
                .and_then(|reported| reported.report.unfinished_recovery())
                .map_or(0, |ids| ids.len()),
        }
    }

    fn read(context: &Context, client: &ClientId) -> Self {
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        Self::of((&records, &ledger), client, SnapshotCounts::of(&ledger, client))
    }
}

/// A client's last evaluation.
struct LastEvaluation {
    inputs: RetentionInputs,
    /// The time of the next one, if nothing changes.
    next_at: Duration,
}

/// The task's in-memory state, which is safe to lose.
#[derive(Default)]
struct RetentionMemory {
    evaluated: BTreeMap<ClientId, LastEvaluation>,
    /// Each client's counts, with the state of the client for which they are valid.
    counts: BTreeMap<ClientId, (Option<ClientStamp>, SnapshotCounts)>,
}

/// Runs for as long as the orchestrator does.
pub async fn run(context: Context, cache: ReadCache) {
    let clock = context.env.clock.clone();
    let for_turns = context.clone();
    let mut turns = ClientTurns::new(cache, move |client, reads| Box::pin(evaluate(for_turns.clone(), client, reads)));
    let mut memory = RetentionMemory::default();
    let mut last = None;
    loop {
        let began = clock.monotonic();
        let mut round_delay = INTERVAL;
        let state = {
            let ledger = context.log.ledger().read();
            (!ledger.is_importing()).then(|| (ledger.applied_index(), began.as_secs() / RETRY_DELAY.as_secs()))
        };
        // Look for due clients only after the ledger has changed, or once in each `RETRY_DELAY` period.
        if state.is_some() && state != last && context.log.is_leader() {
            last = state;
            for (client, storage) in memory.due_clients(&context).await {
                turns.push(client, storage);
            }
            round_delay = round_delay.max((clock.monotonic() - began) * DELAY_FACTOR);
        }
        for (client, evaluated) in turns.run_during(rounds::wait(&*clock, round_delay)).await {
            memory.evaluated.extend(evaluated.map(|evaluated| (client, evaluated)));
            // The client may have changed during its turn, when it could not be queued.
            last = None;
        }
    }
}

/// Applies a client's policy. None if this node no longer leads, or the turn has to be repeated.
async fn evaluate(context: Context, client: ClientId, reads: ClientReads) -> Option<LastEvaluation> {
    if !context.log.is_leader() {
        return None;
    }
    let clock = &context.env.clock;
    let began = clock.monotonic();
    let mut inputs = RetentionInputs::read(&context, &client);
    let applied = Box::pin(apply(&context, &client, &reads)).await;
    match &applied {
        // Its own expiries are no reason to evaluate the client again.
        Ok(evaluation) if evaluation.expired > 0 => {
            let expected = RetentionInputs { counts: inputs.counts.after_expiry(evaluation.expired), ..inputs };
            if RetentionInputs::read(&context, &client) == expected {
                inputs = expected;
            }
        }
        Ok(_) => {}
        Err(_) if reads.is_share_exceeded() => return None,
        Err(failure) => tracing::warn!(client = client.short(), %failure, "cannot apply retention; will retry"),
    }
    let is_final = applied.is_ok_and(|evaluation| !evaluation.history.needs_measuring());
    let delay = if is_final { REEVALUATE_INTERVAL } else { RETRY_DELAY + (clock.monotonic() - began) * RETRY_FACTOR };
    Some(LastEvaluation { inputs, next_at: clock.monotonic() + delay.min(REEVALUATE_INTERVAL) })
}

impl RetentionMemory {
    /// The clients that have to be evaluated, each with the storage of its newest snapshot.
    async fn due_clients(&mut self, context: &Context) -> Vec<(ClientId, Option<RepositoryId>)> {
        let now = context.env.clock.monotonic();
        let mut due = Vec::new();
        let mut after = None;
        loop {
            let before = after;
            {
                let records = context.records.set().read();
                let ledger = context.log.ledger().read();
                for client in
                    ledger.enrollments_after(before).take(CLIENTS_PER_LOCK).map(|enrollment| enrollment.client)
                {
                    after = Some(client);
                    let counts = self.cached_counts(&ledger, client);
                    let inputs = RetentionInputs::of((&records, &ledger), &client, counts);
                    let last = self.evaluated.get(&client);
                    let is_current = last.is_some_and(|last| last.inputs == inputs && now < last.next_at);
                    let has_work = counts.visible > 1 || counts.expired > 0;
                    if !is_current && has_work {
                        due.push((client, ledger.newest_complete_backup(&client).map(|snapshot| snapshot.repository)));
                    }
                }
            }
            if after == before {
                return due;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Counts a client's records only if it has changed.
    fn cached_counts(&mut self, ledger: &Ledger, client: ClientId) -> SnapshotCounts {
        let stamp = ledger.client_stamp(&client);
        if let Some((_, counts)) = self.counts.get(&client).filter(|(counted, _)| *counted == stamp) {
            return *counts;
        }
        let counts = SnapshotCounts::of(ledger, &client);
        self.counts.insert(client, (stamp, counts));
        counts
    }
}
