//! The leader's work of keeping copies complete, and of scrubbing and repairing every location.
//!
//! A round is one comparison of a copy with the primary, which sends each side the objects that it lacks.
//!
//! Invariant: each location has a task of its own, so a slow or offline copy delays no other work. A task ends when this
//! node stops leading, or when the storage's record changes.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use actors_net::tasks::TaskGroup;
use control::copies::{CopyScheduleInputs, DueCopyWork, is_just_promoted};
use protocol::{
    backoff::Backoff,
    failure::{Code, Failure},
    ids::RepositoryId,
    names::ObjectKey,
    record::{Slot, Storage},
    replicated::{CopyRequest, CopyStep, LocationState},
};
use tokio::task::AbortHandle;

use crate::{
    context::Context,
    copy::{LastRound, LocationMemory, LocationTask},
    health::storages::{self, RefreshScope},
    rounds,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a first failure. Each further one doubles it.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
/// The longest delay after a run that failed, and may have cost many requests.
const BACKOFF_MAX: Duration = Duration::from_secs(3600);
/// The longest delay while a location is offline, so that a disk is noticed soon after it is plugged in.
const OFFLINE_BACKOFF_MAX: Duration = Duration::from_secs(60);

type LocationKey = (RepositoryId, Slot);

/// The last delay after a failure, and its end by the monotonic clock.
#[derive(Default)]
struct RetryState {
    delay: Duration,
    until: Duration,
}

impl RetryState {
    fn back_off(&mut self, now: Duration, delay_max: Duration) {
        self.delay = Backoff::new(BACKOFF_MIN, delay_max).after(self.delay);
        self.until = now + self.delay;
    }
}

/// Runs for as long as the orchestrator does.
pub async fn run(context: Context) {
    let tasks = TaskGroup::new();
    let mut running = BTreeMap::<LocationKey, (Storage, AbortHandle)>::new();
    loop {
        wait_for_tick_or_request(&context).await;
        let wanted = locations_to_maintain(&context);
        running.retain(|key, (storage, task)| {
            if wanted.get(key) != Some(&*storage) {
                task.abort();
                return false;
            }
            !task.is_finished()
        });
        for (key, storage) in wanted {
            let (_, slot) = key;
            let start = || (storage.clone(), tasks.spawn(Box::pin(maintain_location(context.clone(), storage, slot))));
            running.entry(key).or_insert_with(start);
        }
    }
}

/// Waits for the next second, or for a request through any orchestrator.
async fn wait_for_tick_or_request(context: &Context) {
    let requests = context.log.ledger().read().copy_request_count();
    tokio::select! {
        biased;
        () = context.log.wait_until(|ledger| ledger.copy_request_count() != requests) => {}
        () = rounds::wait(&*context.env.clock, INTERVAL) => {}
    }
}

/// The locations that need a task, each with the record of its storage.
fn locations_to_maintain(context: &Context) -> BTreeMap<LocationKey, Storage> {
    let mut wanted = BTreeMap::new();
    let leads = context.log.is_leader();
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let is_rebuilding = ledger.is_importing() || context.awaits_rebuild(&ledger);
    if !leads || is_rebuilding {
        return wanted;
    }
    for storage in records.storages() {
        // A person can have a storage read that has no locations.
        if storage.has_locations() || ledger.location_state(&storage.repository, 0).requested > 0 {
            for location in storage.locations() {
                wanted.insert((storage.repository, location.slot), storage.clone());
            }
        }
    }
    wanted
}

/// Works on one location until its claim ends.
async fn maintain_location(context: Context, storage: Storage, slot: Slot) {
    let failure = match LocationTask::claim_location(&context, &storage, slot).await {
        Err(failure) => failure,
        Ok(task) => tokio::select! {
            biased;
            Err(failure) = Box::pin(run_when_due(&task)) => failure,
            never = Box::pin(repair_suspects(&task)), if task.target.is_primary => match never {},
        },
    };
    tracing::warn!(%failure, storage = storage.name, slot, "the work on a location has stopped, and will start again");
    context.env.clock.sleep(BACKOFF_MIN).await;
}

/// Runs a location's work whenever it is due or requested, backs off after failures, and records the outcome in the
/// ledger. Returns only with an error, such as the loss of its claim.
async fn run_when_due(task: &LocationTask) -> Result<Infallible, Failure> {
    let clock = &task.context.env.clock;
    let mut memory = LocationMemory::default();
    let mut backoff = RetryState::default();
    loop {
        let state = task.location_state()?;
        let due = due_work(task, &state, &memory);
        let is_requested = state.requested > state.answered;
        let has_work = due != DueCopyWork::default() || state.error.is_some() || state.progress.is_some();
        let may_run = is_requested || (has_work && backoff.until <= clock.monotonic());
        if !may_run {
            wait_for_tick_or_request(&task.context).await;
            continue;
        }
        if is_requested || state.error.is_some() {
            // Another disk may have returned the directories that lead to this copy's packs.
            memory.unsalvaged_damage = None;
        }

        let error = match run_if_online(task, due, state.request, &mut memory).await {
            Ok(()) => {
                backoff = RetryState { until: clock.monotonic() + INTERVAL, ..RetryState::default() };
                None
            }
            Err((failure, _)) if failure.code == Code::Fenced => return Err(failure),
            Err((failure, delay_max)) => {
                backoff.back_off(clock.monotonic(), delay_max);
                Some(failure.message)
            }
        };

        // A disk that stays unplugged for weeks must not fill the logs.
        let has_error_changed = error.as_ref() != state.error.as_ref().map(|error| &error.message);
        if has_error_changed && error.is_some() {
            tracing::warn!(location = task.target.name(), error, "copying or scrubbing failed");
        }
        if has_error_changed || is_requested || task.location_state()?.progress.is_some() {
            // A disk may be served only until its run has ended.
            let location = RefreshScope::Location(task.repository(), task.target.location.slot);
            Box::pin(storages::refresh(&task.context, location)).await;
            task.commit_step(CopyStep::Finish { request: state.requested, error }).await?;
            task.context.log.catch_up().await?;
        }
    }
}

/// Does the work that is due. The error includes the longest delay before the next attempt.
async fn run_if_online(
    task: &LocationTask,
    due: DueCopyWork,
    request: CopyRequest,
    memory: &mut LocationMemory,
) -> Result<(), (Failure, Duration)> {
    task.check_online().await.map_err(|offline| (offline, OFFLINE_BACKOFF_MAX))?;
    let Err(failure) = task.run(due, request, memory).await else { return Ok(()) };
    // A disk that was unplugged during the run explains the failure better than the request that noticed it.
    task.check_online().await.map_err(|offline| (offline, OFFLINE_BACKOFF_MAX))?;
    Err((failure, BACKOFF_MAX))
}

/// Gathers the facts from which `DueCopyWork::of` decides whether a round, a scrub or a sweep is due.
fn due_work(task: &LocationTask, state: &LocationState, memory: &LocationMemory) -> DueCopyWork {
    let last_commit = task.context.log.ledger().read().last_commit_at(&task.repository());
    let began = state.round.map(|round| round.began);
    let has_changed = last_commit >= began;
    let last = memory.last_round.as_ref();
    let has_unchecked_damage = state.damage.as_ref().is_some_and(|damage| !damage.unchecked.is_empty());
    let facts = CopyScheduleInputs {
        now: task.context.now(),
        is_primary: task.target.is_primary,
        has_new_commit: has_changed,
        has_first_backup: has_changed
            && task.context.log.ledger().read().latest_first_backup_at(&task.repository()) >= began,
        is_urgent: has_unchecked_damage || last.is_some_and(|round| has_damage_changed(task, round)),
        listing_duration: last.map(|round| round.listing_time),
    };
    DueCopyWork::of(&task.target.location, state, facts)
}

/// Whether the primary has damage that a round did not try to repair, or has regained data that the round lacked.
fn has_damage_changed(task: &LocationTask, round: &LastRound) -> bool {
    let have_suspects_changed = !task.suspect_epochs().keys().eq(&round.damage.suspects);
    have_suspects_changed || (!round.damage.is_harmless() && task.primary_damage() != round.damage)
}

/// Repairs each of the primary's objects as soon as it becomes suspect. The rest are tried again with growing delays,
/// and after each round, which shows that a copy is online.
async fn repair_suspects(task: &LocationTask) -> Infallible {
    let clock = &*task.context.env.clock;
    let mut tried_epochs = BTreeMap::<ObjectKey, u64>::new();
    let mut backoff = RetryState::default();
    let mut last_round = None;
    let mut promotion_check = is_just_promoted(&task.target.location, task.context.now()).then(RetryState::default);
    loop {
        if let Some(retry) = promotion_check.as_mut().filter(|retry| retry.until <= clock.monotonic()) {
            match Box::pin(task.check_promoted()).await {
                Ok(()) => promotion_check = None,
                Err(failure) => {
                    tracing::warn!(%failure, "cannot check the promoted location for missing objects");
                    retry.back_off(clock.monotonic(), BACKOFF_MAX);
                }
            }
        }
        let suspects = task.suspect_epochs();
        let round = task.newest_round_end();
        let mut keys: Vec<ObjectKey> =
            suspects.keys().filter(|key| tried_epochs.get(*key) != suspects.get(key)).copied().collect();
        if !keys.is_empty() {
            backoff = RetryState::default();
        } else if backoff.until <= clock.monotonic() || round != last_round {
            keys.extend(suspects.keys());
            last_round = round;
        }
        tried_epochs = suspects;
        if !keys.is_empty() {
            if let Err(failure) = task.repair_suspects(keys).await {
                tracing::warn!(%failure, location = task.target.name(), "cannot repair suspect objects yet");
            }
            // A disk may have been unplugged after it returned its packs, and before its round could index them.
            if let Err(failure) = Box::pin(task.index_returned_packs(&task.primary_damage())).await {
                tracing::warn!(%failure, location = task.target.name(), "cannot index returned packs yet");
            }
            if let Err(failure) = Box::pin(task.clear_pruned_suspects()).await {
                tracing::warn!(%failure, location = task.target.name(), "cannot check suspect objects for pruned ones");
            }
            backoff.back_off(clock.monotonic(), BACKOFF_MAX);
        }
        rounds::wait(clock, INTERVAL).await;
    }
}
