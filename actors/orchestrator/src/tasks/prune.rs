//! The leader's task that prunes and measures. The ledger says what is due, so the next leader goes on with it.

use std::{collections::BTreeMap, convert::Infallible, mem::discriminant, time::Duration};

use control::{ledger::PruneTask, prune::CANCELLED_BY_ADMIN, quota, retention};
use protocol::{
    backoff::Backoff,
    failure::{Code, Failure},
    ids::{DomainId, LeaseId, RepositoryId},
    limits,
    replicated::{Command, Measurement, PruneOptions, PruneProgress, PruneStep},
};

use crate::{
    context::Context,
    mark::PruneActivity,
    prune::{PruneRun, measure_usage},
    rounds,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// The time between two reports of a run's progress, and between two searches for a quota in the policies.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const QUOTA_INTERVAL: Duration = Duration::from_secs(10);
/// The time after which a run that waits for backups asks whether the storage is full, and then asks again.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The longest delay after a failure. Each is twice the one before.
const BACKOFF_MAX: Duration = Duration::from_secs(600);
/// The time after which a measurement for a quota is tried again, and the number of times that failures double it.
const MEASURE_RETRY_DELAY: Duration = Duration::from_secs(3600);
const MEASURE_DOUBLINGS_MAX: u32 = 6;
/// Attempts after which a failure counts: one that should pass, and one that should not.
const ATTEMPTS_TRANSIENT: u32 = 5;
const ATTEMPTS_PERMANENT: u32 = 2;
/// The time for which an open batch waits for a storage that does not answer, before it is cancelled.
const BATCH_TIMEOUT: Duration = Duration::from_secs(86_400);

type DomainKey = (RepositoryId, DomainId);

/// This leader's memory of one domain.
#[derive(Default)]
struct PruneMemory {
    /// The claim of its run.
    claim: Option<LeaseId>,
    /// The number of failures in a row.
    failures: u32,
    /// The time of the first of those failures.
    failing_since: Duration,
    backoff_until: Duration,
    measure_after: Duration,
    measure_doublings: u32,
    /// The time of the next check for a full storage, while its run waits for backups.
    full_check_at: Option<Duration>,
}

/// Runs for as long as the orchestrator does.
pub async fn run(context: Context) {
    let clock = context.env.clock.clone();
    let mut memories = BTreeMap::<DomainKey, PruneMemory>::new();
    let mut has_quota = false;
    let mut quota_checked = Duration::ZERO;
    let mut has_advanced = false;
    loop {
        // The next phase of a run starts at once.
        if !std::mem::take(&mut has_advanced) {
            rounds::wait(&*clock, INTERVAL).await;
        }
        if !context.log.is_leader() {
            memories.clear();
            continue;
        }
        if clock.monotonic() >= quota_checked + QUOTA_INTERVAL {
            has_quota = retention::any_policy_sets(&context.records.set().read(), quota::is_field);
            quota_checked = clock.monotonic();
        }
        for key in context.stored_domains() {
            let memory = memories.entry(key).or_default();
            if let Err(failure) = Box::pin(restart_stuck_backups(&context, key, memory)).await {
                tracing::warn!(%failure, domain = key.1.short(), "cannot restart the backups that wait for space");
            }
            let may_measure = has_quota && memory.measure_after <= clock.monotonic();
            let Some(task) = due_task(&context, key, may_measure) else { continue };
            if clock.monotonic() < memory.backoff_until {
                continue;
            }
            match Box::pin(perform_task(&context, key, task, memory)).await {
                Ok(()) => {
                    memory.failures = 0;
                    let next_task = due_task(&context, key, false);
                    has_advanced |= next_task.is_some_and(|next| discriminant(&next) != discriminant(&task));
                }
                Err(failure) => Box::pin(handle_failure(&context, key, task, memory, failure)).await,
            }
        }
    }
}

/// The next prune task of a domain, if this node leads and one is due. Without one, `may_measure` allows a measurement
/// if the last one is missing or old.
fn due_task(context: &Context, (repository, domain): DomainKey, may_measure: bool) -> Option<PruneTask> {
    let now = context.log.agreed_time()?;
    if !context.log.is_leader() {
        return None;
    }
    let ledger = context.log.ledger().read();
    if ledger.is_importing() {
        return None;
    }
    let task = ledger.prune_task(&repository, &domain, now);
    if task.is_some() || !may_measure {
        return task;
    }
    let reuse = ledger.dedup_state(&repository, &domain)?;
    let is_stale = reuse.usage().is_none_or(|usage| usage.at.plus_secs(limits::PRUNE_INTERVAL_SECS) <= now);
    is_stale.then_some(PruneTask::Measure(0, PruneOptions::default()))
}

/// Closes the leases that a run waits for, if the storage is full. Their backups wait for the space that the run would
/// free, so both would wait until the leases expire. Each backup starts again under a lease from after the fence.
async fn restart_stuck_backups(context: &Context, key: DomainKey, memory: &mut PruneMemory) -> Result<(), Failure> {
    let mut closes = closes_of_blocking_leases(context, key);
    if closes.is_empty() {
        memory.full_check_at = None;
        return Ok(());
    }
    let now = context.env.clock.monotonic();
    let full_check_at = *memory.full_check_at.get_or_insert(now + FULL_CHECK_INTERVAL);
    if now < full_check_at {
        return Ok(());
    }
    memory.full_check_at = None;
    let is_full = context.secrets.primary_store(&key.0)?.is_full().await.unwrap_or(false);
    // A bucket does not say that it is full, so there each client's own report decides about its lease.
    let is_stuck = |client| crate::health::progress::waits_for_space(context, &client);
    closes.retain(|close| is_full || matches!(close, Command::CloseLease { client, .. } if is_stuck(*client)));
    if !closes.is_empty() {
        let domain = key.1.short();
        let backups = closes.len();
        tracing::warn!(domain, backups, "the storage is full, so the prune restarts the backups that it waits for");
        for close in closes {
            context.log.propose(close).await?;
        }
    }
    Ok(())
}

/// The commands that would close the leases that a run is waiting for.
fn closes_of_blocking_leases(context: &Context, (repository, domain): DomainKey) -> Vec<Command> {
    let Some(now) = context.log.agreed_time() else { return Vec::new() };
    let ledger = context.log.ledger().read();
    let leases = ledger.leases_blocking_prune(&repository, &domain, now).into_iter();
    leases.map(|lease| Command::CloseLease { client: lease.client, lease: lease.id }).collect()
}

/// Runs one task. A measurement also schedules the next one. A phase of a prune run reports its progress meanwhile.
async fn perform_task(
    context: &Context,
    key: DomainKey,
    task: PruneTask,
    memory: &mut PruneMemory,
) -> Result<(), Failure> {
    if let PruneTask::Measure(request, options) = task {
        let measured = measure_usage(context, key, request, options).await;
        memory.measure_doublings =
            if measured.is_ok() { 0 } else { MEASURE_DOUBLINGS_MAX.min(memory.measure_doublings + 1) };
        let delay = Backoff::uncapped(MEASURE_RETRY_DELAY).delay(memory.measure_doublings);
        memory.measure_after = context.env.clock.monotonic() + delay;
        return measured;
    }
    let activity = PruneActivity::default();
    // A new run takes a new claim, and its later phases continue under it.
    let continued_claim = if matches!(task, PruneTask::Start(_)) { None } else { memory.claim };
    let run = PruneRun::open(context, key, continued_claim, &activity).await?;
    memory.claim = Some(run.claim);
    let work = async {
        match task {
            PruneTask::Start(options) => Box::pin(run.start(options)).await,
            PruneTask::Fence => Box::pin(run.fence()).await,
            PruneTask::Delete(options) => Box::pin(run.delete_batch(options)).await,
            PruneTask::Cancel => Box::pin(run.cancel(CANCELLED_BY_ADMIN)).await,
            PruneTask::Close => run.close_interrupted().await,
            PruneTask::Measure(..) => Ok(()),
        }
    };
    tokio::select! {
        biased;
        done = work => done,
        never = report_progress(context, &run, &activity) => match never {},
    }
}

/// Writes the activity into the ledger now and then, so that any orchestrator can show it.
async fn report_progress(context: &Context, run: &PruneRun<'_>, activity: &PruneActivity) -> Infallible {
    let mut reported = PruneProgress::default();
    loop {
        context.env.clock.sleep(REPORT_INTERVAL).await;
        let progress = activity.progress();
        if progress != reported && run.commit_step(PruneStep::Progress(progress.clone())).await.is_ok() {
            reported = progress;
        }
    }
}

/// Backs off after a failure. One that persists ends the run, so that a person hears of it and purging is never
/// blocked.
async fn handle_failure(
    context: &Context,
    key: DomainKey,
    task: PruneTask,
    memory: &mut PruneMemory,
    failure: Failure,
) {
    tracing::warn!(%failure, domain = key.1.short(), ?task, "pruning failed");
    let now = context.env.clock.monotonic();
    if memory.failures == 0 {
        memory.failing_since = now;
    }
    memory.backoff_until = now + Backoff::new(INTERVAL, BACKOFF_MAX).delay(memory.failures);
    memory.failures += 1;

    let is_transient = matches!(failure.code, Code::Retry | Code::Unavailable | Code::Fenced);
    let attempts_max = if is_transient { ATTEMPTS_TRANSIENT } else { ATTEMPTS_PERMANENT };
    if memory.failures < attempts_max {
        return;
    }

    // Cancelling needs the storage too, so an open batch outwaits an ordinary outage.
    let may_batch_wait = is_transient && now < memory.failing_since + BATCH_TIMEOUT;
    match end_failed_task(context, key, task, memory, &failure, may_batch_wait).await {
        Ok(true) => {
            memory.failures = 0;
            memory.backoff_until = Duration::ZERO;
        }
        Ok(false) => {}
        Err(failure) => tracing::warn!(%failure, domain = key.1.short(), "cannot end a failed prune run yet"),
    }
}

/// Records a task's failure in the ledger. Returns whether the task has ended, which it has not if its batch waits.
async fn end_failed_task(
    context: &Context,
    key: DomainKey,
    task: PruneTask,
    memory: &mut PruneMemory,
    failure: &Failure,
    may_batch_wait: bool,
) -> Result<bool, Failure> {
    if let PruneTask::Measure(request, _) = task {
        let (repository, domain) = key;
        let measurement = Measurement::Domain { request, result: Err(failure.message.clone()) };
        context.log.propose(Command::RecordUsage { repository, domain, measurement }).await?;
        return Ok(true);
    }

    let activity = PruneActivity::default();
    let run = PruneRun::open(context, key, memory.claim, &activity).await?;
    memory.claim = Some(run.claim);
    let progress = PruneProgress { error: Some(failure.message.clone()), ..PruneProgress::default() };
    run.commit_step(PruneStep::Progress(progress)).await?;
    if run.has_batch() && may_batch_wait {
        return Ok(false);
    }
    run.cancel(&failure.message).await?;
    Ok(true)
}
