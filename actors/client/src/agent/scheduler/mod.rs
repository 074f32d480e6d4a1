//! The agent's scheduler: starts runs that are due, executes orders, and reports on both.
//!
//! Invariant: the wall clock is polled every few seconds, so suspend and clock steps need no special handling. An order
//! is recorded on disk before it starts, so it is executed at most once.

mod jobs;
mod perform;
mod reports;
#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use actors_net::ClusterLink;
use control::{
    checks::has_default_share,
    policy::{PolicyJob, Values},
};
use env::Env;
use protocol::{
    ids::PublicKey,
    path::PathBuf,
    record::{Order, Task},
    replicated::{Cause, OrderAnswer, Run},
    time::UnixMillis,
};
use repo::CancellationToken;
use tokio::sync::{Notify, watch};

use self::{
    jobs::{JobTurns, SchedulePlan},
    perform::AgentWork,
};
use super::{local::UserBackupRequest, snapshot_check::CheckKind, upgrade::Upgrader};
use crate::{
    backup::{hooks, wait_for::AwaitedPathTests},
    policy::SignedPolicy,
    runs::{self, RunLog, check_log},
    state,
};

/// The interval between checks of the clock, the machine's state and the run log.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The retry delay after a run could not be started.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// A run whose result could not be saved is still due, so scheduled runs wait this long after it. Orders do not wait.
const SAVE_FAILED_DELAY: Duration = Duration::from_secs(3600);
/// The delay between the first backup and the first check, in which the orchestrators publish the backup's index. It
/// is also the initial backoff while there is no snapshot.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(60);

/// The current policy, or `None` until an orchestrator has sent it.
pub type PolicyReceiver = watch::Receiver<Option<Arc<SignedPolicy>>>;

/// Runs backups, checks and orders according to the policy.
pub struct AgentScheduler {
    env: Env,
    /// Shared with the agent.
    link: ClusterLink,
    policy_updates: PolicyReceiver,
    stop: CancellationToken,
    /// Signals that the status report may have changed.
    report_changed: Notify,
    /// Counts upgrade attempts. Each forces a new report, because the trial run may have replaced ours.
    upgrade_attempts: AtomicU32,
    /// The directory below which orders may restore files.
    restore_dir: Option<PathBuf>,
    turns: Mutex<JobTurns>,
    awaited_paths: AwaitedPathTests,
    /// Shared with the local socket.
    pub(super) user_backup: Arc<UserBackupRequest>,
}

impl AgentScheduler {
    pub fn new(
        env: Env,
        link: ClusterLink,
        policy: PolicyReceiver,
        stop: CancellationToken,
        restore_dir: Option<PathBuf>,
    ) -> Self {
        Self {
            env,
            link,
            policy_updates: policy,
            stop,
            report_changed: Notify::new(),
            upgrade_attempts: AtomicU32::new(0),
            restore_dir,
            turns: Mutex::default(),
            awaited_paths: AwaitedPathTests::default(),
            user_backup: Arc::default(),
        }
    }

    /// Runs until it is stopped and the after-backup hooks have finished.
    pub async fn run_until_stopped(&self, upgrader: Option<Upgrader>) {
        let _guard = loop {
            match state::SCHEDULER_LOCK.take(&*self.env.disk) {
                Ok(guard) => break guard,
                // `is_scheduled` holds the lock briefly to test it.
                Err(_) if !self.stop.is_cancelled() => self.env.clock.sleep(Duration::from_secs(1)).await,
                Err(_) => return,
            }
        };
        let has_restore_dir = self.restore_dir.is_some();
        if state::HAS_RESTORE_DIR.load(&*self.env.disk).unwrap_or(false) != has_restore_dir
            && let Err(failure) = state::HAS_RESTORE_DIR.save(&self.env, has_restore_dir).await
        {
            tracing::warn!(%failure, "cannot record whether ordered restores are allowed");
        }
        // An order without an answer was running when the last agent ended, and must not run twice.
        let run = Run { at: self.env.clock.now(), failed: Some(Cause::INTERRUPTED), ..Run::default() };
        self.update_run_log(|log| {
            for order in log.unanswered_orders.clone() {
                probe::sometimes("an order was interrupted by a restart");
                log.record_answer(OrderAnswer { order, run, details: None });
            }
        })
        .await;
        tokio::select! {
            () = Box::pin(self.run_due_work(upgrader.as_ref())) => {}
            () = self.keep_reporting() => {}
        }
    }

    async fn run_due_work(&self, upgrader: Option<&Upgrader>) {
        let mut policy_updates = self.policy_updates.clone();
        let mut can_run_hooks = true;
        let mut is_starting = true;
        let mut scheduled_from = Duration::ZERO;
        let mut plan = None;
        while !self.stop.is_cancelled() {
            let policy = policy_updates.borrow_and_update().clone();
            plan = policy.map(|policy| SchedulePlan::reuse_or_resolve(plan.take(), policy));
            // Pending after-backup hooks must not be delayed: they may have to restart a database.
            can_run_hooks = if can_run_hooks {
                hooks::run_left_by_crash(&self.env).await
            } else {
                RunLog::load(&self.env).pending_hooks.names.is_empty()
            };
            if std::mem::take(&mut is_starting) {
                crate::backup::fs_snapshot::remove_leftovers(&self.env).await;
            } else if plan.is_none() {
                self.announce_missing_policy().await;
            }
            let mut delay = match &plan {
                // Upgrade first, in case this version crashes during backups.
                Some(plan) if self.upgrade_if_due(upgrader, &plan.policy).await => Duration::ZERO,
                Some(plan) => Box::pin(self.run_next(plan, scheduled_from)).await,
                None => POLL_INTERVAL,
            };
            // Only scheduled runs wait out this delay. The loop goes on polling, so that orders are still executed.
            if delay >= SAVE_FAILED_DELAY {
                scheduled_from = self.env.clock.monotonic() + delay;
                self.turns().delayed_until = Some(self.env.clock.now().plus_secs(delay.as_secs()));
                delay = POLL_INTERVAL;
            }
            tokio::select! {
                () = self.env.clock.sleep(delay) => {}
                Ok(()) = policy_updates.changed() => {}
                () = self.user_backup.until_requested() => {}
                () = self.stop.cancelled() => {}
            }
        }
    }

    /// Attempts an upgrade if one is due and scheduled runs are allowed. Returns whether it tried.
    async fn upgrade_if_due(&self, upgrader: Option<&Upgrader>, policy: &SignedPolicy) -> bool {
        let Some(upgrader) = upgrader else { return false };
        let values = policy.layers.resolve().values();
        let Some(attempt) = upgrader.due_attempt(&self.env, policy, &values).await else { return false };
        // A newer keyset may change the release key. A downgrade never waits, because the agent may have been
        // paused precisely because this version is bad.
        let is_current = self.is_connected() && policy.keyset_number >= self.link.trust().keyset_floor;
        if !is_current {
            return false;
        }
        if !attempt.is_downgrade() && self.scheduling_obstacle(policy, &values).await.is_some() {
            return false;
        }
        let mut policy_updates = self.policy_updates.clone();
        let is_called_off = |latest: &Option<Arc<SignedPolicy>>| {
            let Some(latest) = latest else { return false };
            if latest.release_key != policy.release_key {
                return true;
            }
            let latest_values = latest.layers.resolve().values();
            latest_values.target_version(&latest.member.client) != values.target_version(&policy.member.client)
        };
        let called_off = async { policy_updates.wait_for(is_called_off).await.map(drop) };
        let install_and_wait = async {
            if attempt.run().await {
                // The program has been replaced, so this process starts no more work.
                self.stop.cancelled().await;
            }
        };
        tokio::select! {
            () = install_and_wait => {}
            Ok(()) = called_off => tracing::info!("upgrade cancelled"),
            () = self.stop.cancelled() => {}
        }
        self.upgrade_attempts.fetch_add(1, Relaxed);
        self.report_changed.notify_one();
        true
    }

    /// Runs the next order, or from the monotonic time `scheduled_from` on the next due job. Returns the delay before
    /// the next call.
    async fn run_next(&self, plan: &SchedulePlan, scheduled_from: Duration) -> Duration {
        let policy = &*plan.policy;
        if RunLog::load(&self.env).is_newly_lost() {
            // An admin's pause must be in force again before the backup that is now due can start.
            self.execute_instant_orders(policy).await;
        }
        let log = RunLog::load(&self.env);
        let now = self.env.clock.now();
        let next_order =
            unstarted_orders(policy, &log, now).map(|(order, _)| order).find(|order| !is_instant_order(order));
        // An order that cannot be recorded, as on a full disk, must not block scheduled runs.
        if let Some(order) = next_order
            && self.is_connected()
            && self.record_order_start(policy, order).await
        {
            return self.execute_order(plan, order).await;
        }
        if self.user_backup.start_if_waiting() {
            return self.back_up_for_user(plan, &log).await;
        }

        let survey = self.survey_jobs(plan, None).await;
        if self.env.clock.monotonic() < scheduled_from {
            return POLL_INTERVAL;
        }
        let next_job = survey.ready.first().copied();
        if let Some(delay) = self.check_if_due(plan, &log, next_job, survey.has_blocked_job).await {
            return delay;
        }
        match next_job {
            Some(job) => self.run_job_turn(job, true).await.map_or(RETRY_DELAY, |result| result.next_delay),
            None => {
                let until_due =
                    survey.next_due.map(|due| Duration::from_millis(due.millis_since(self.env.clock.now())));
                until_due.map_or(POLL_INTERVAL, |until_due| until_due.min(POLL_INTERVAL))
            }
        }
    }

    /// Runs or schedules the check if it is due, and returns the delay before the next run. Returns `None` if the check
    /// is not due or must wait. `next_job` is the first backup that is ready; each job may go ahead of a check only
    /// once.
    async fn check_if_due(
        &self,
        plan: &SchedulePlan,
        log: &RunLog,
        next_job: Option<&PolicyJob>,
        has_blocked_job: bool,
    ) -> Option<Duration> {
        let now = self.env.clock.now();
        let values = &plan.machine_values;
        let verifications = values.check_timetable(&plan.policy.member.client, self.env.host.time_zone());
        let mut checks = log.check_schedule.clone();
        verifications.replan(&mut checks, || values.check_overdue_after(), now);
        if checks != log.check_schedule
            && let Err(failure) = RunLog::change(&self.env, |log| log.check_schedule = checks.clone()).await
        {
            tracing::debug!(%failure, "cannot save the time of the next check");
        }
        if verifications.next_due(&checks, now).is_none_or(|due| due > now) {
            self.turns().ahead_of_check.clear();
            return None;
        }
        match next_job {
            Some(job) if self.turns().ahead_of_check.insert(job.name.clone()) => return None,
            // The first check is not scheduled before the first backup can run.
            None if has_blocked_job && log.check_schedule.is_new() => return None,
            _ => {}
        }

        // The first time, the check is only scheduled.
        let mut retry_delay = Some(FIRST_CHECK_DELAY);
        if !log.check_schedule.is_new() {
            if !self.is_connected() || self.scheduling_obstacle(&plan.policy, values).await.is_some() {
                return None;
            }
            self.turns().ahead_of_check.clear();
            let has_floor = has_default_share(&plan.policy.layers.resolve());
            let check = CheckKind::Scheduled { percent: values.verify_read, has_floor };
            let Some(checked) = self.perform(AgentWork::Check(check), true).await else { return Some(RETRY_DELAY) };
            let run = checked.finished.run;
            match run.failed {
                Some(Cause::INTERRUPTED) => return Some(RETRY_DELAY),
                Some(Cause::NO_SNAPSHOT) => {}
                None | Some(Cause::DAMAGED | Cause::ORIGINAL_DIFFERS) => retry_delay = None,
                // Only the sample has failed, as on a full disk. Each retry would download another share.
                Some(Cause::OTHER) if run.files > 0 => retry_delay = None,
                Some(_) => retry_delay = Some(values.retry),
            }
        }
        self.turns().ahead_of_check.clear();
        let span = (now, self.env.clock.now());
        // Scheduling the first check costs nothing to repeat.
        let unsaved_delay = if log.check_schedule.is_new() { RETRY_DELAY } else { SAVE_FAILED_DELAY };
        let saved =
            self.update_run_log(|log| verifications.record_run(&mut log.check_schedule, span, retry_delay)).await;
        let delay = if next_job.is_some() { Duration::ZERO } else { POLL_INTERVAL };
        Some(saved.map_or(unsaved_delay, |_| delay))
    }

    /// Like an order, a user's backup does not wait for a window, mains power or an unmetered network.
    async fn back_up_for_user(&self, plan: &SchedulePlan, log: &RunLog) -> Duration {
        // An admin may have paused while the request waited for another job.
        let is_paused = log.is_paused(self.env.clock.now());
        let result = if is_paused { None } else { self.back_up_now(plan, None).await };
        self.user_backup.mark_ended();
        result.map_or(POLL_INTERVAL, |result| result.next_delay)
    }

    /// Records the start of an order. Returns false if it may have run before, or cannot be recorded.
    async fn record_order_start(&self, policy: &SignedPolicy, order: &Order) -> bool {
        let begin = |log: &mut RunLog| {
            log.close_lost_orders(&policy.orders, self.env.clock.now());
            log.mark_begun(order)
        };
        self.update_run_log(begin).await == Some(true)
    }

    /// Executes an order that is recorded as begun, and returns the delay before the next run. If its work cannot
    /// start, the order is reopened for a later attempt.
    async fn execute_order(&self, plan: &SchedulePlan, order: &Order) -> Duration {
        tracing::info!(order = order.id.short(), "executing an order");
        let result = match order.task {
            Task::BackUp => self.back_up_now(plan, order.job.clone()).await,
            Task::Verify(percent) => self.perform(AgentWork::Check(CheckKind::Verify(percent)), false).await,
            Task::TestRestore => self.perform(AgentWork::Check(CheckKind::Restore), false).await,
            Task::Restore => self.perform(AgentWork::Restore(order), false).await,
            // `execute_instant_orders` answers these.
            Task::Pause(_) | Task::Resume | Task::Diagnose => None,
        };
        let delay = if result.is_some() { Duration::ZERO } else { RETRY_DELAY };
        let answer = result.map(|result| {
            let run = result.finished.run;
            let is_verified = matches!(order.task, Task::Verify(_)) && run.failed.is_none();
            let share = if is_verified { check_log::share_read(&self.env, run.at) } else { None };
            OrderAnswer { order: order.id, run, details: None }.with_share_read(share)
        });
        self.update_run_log(|log| match answer {
            Some(answer) => log.record_answer(answer),
            None => log.unmark_begun(&order.id),
        })
        .await;
        delay
    }

    /// The reason, if any, why scheduled runs with these values are not allowed now.
    async fn scheduling_obstacle(&self, policy: &SignedPolicy, values: &Values) -> Option<Cause> {
        let host = &self.env.host;
        let now = self.env.clock.now();
        if runs::paused_until(&self.env, &RunLog::load(&self.env)).is_some() {
            Some(Cause::PAUSED)
        } else if !values.backup_timetable(&policy.member.client, host.time_zone()).is_in_window(now) {
            Some(Cause::OUTSIDE_WINDOW)
        } else if host.battery().await.is_some_and(|charge| values.on_battery.waits_at(charge)) {
            Some(Cause::BATTERY)
        } else {
            (!values.on_metered && host.is_metered().await).then_some(Cause::METERED)
        }
    }

    fn is_connected(&self) -> bool {
        self.link.report().connected.is_some()
    }

    /// Updates the run log and triggers a report. Returns `None` if the write fails.
    async fn update_run_log<T>(&self, change: impl FnOnce(&mut RunLog) -> T) -> Option<T> {
        let saved = RunLog::change(&self.env, change).await;
        // Notify only on success, or the woken task would retry in a busy loop.
        if saved.is_ok() {
            self.report_changed.notify_one();
        }
        saved.inspect_err(|failure| tracing::warn!(%failure, "cannot save this machine's run history")).ok()
    }
}

/// The unexpired orders that have not been started.
fn unstarted_orders<'a>(
    policy: &'a SignedPolicy,
    log: &'a RunLog,
    now: UnixMillis,
) -> impl Iterator<Item = &'a (Order, PublicKey)> {
    policy.orders.iter().filter(move |(order, _)| now < order.expires && !log.has_begun(&order.id))
}

/// Whether an order is answered at once, also while a long run is in progress.
fn is_instant_order(order: &Order) -> bool {
    matches!(order.task, Task::Pause(_) | Task::Resume | Task::Diagnose)
}
