//! The agent's scheduler: starts runs that are due, executes orders, and reports on both.
//!
//! Invariant: the wall clock is polled every few seconds, so suspend and clock steps need no special handling. An order
//! is recorded on disk before it starts, so it is executed at most once.

mod jobs;
mod perform;
mod reports;

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use actors_net::Link;
use control::{
    checks::has_default_share,
    policy::{Job, Values},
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
    jobs::{Plan, Turns},
    perform::Work,
};
use super::{local::UserBackup, snapshot_check::Check, upgrade::Upgrader};
use crate::{
    backup::{hooks, wait_for::PathTests},
    policy::Followed,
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
pub type News = watch::Receiver<Option<Arc<Followed>>>;

/// Runs backups, checks and orders according to the policy.
pub struct Scheduler {
    env: Env,
    /// Shared with the agent.
    link: Link,
    policy: News,
    stop: CancellationToken,
    /// Signals that the status report may have changed.
    changed: Notify,
    /// Counts upgrade attempts. Each forces a new report, because the trial run may have replaced ours.
    attempts: AtomicU32,
    /// The directory below which orders may restore files.
    restore_dir: Option<PathBuf>,
    turns: Mutex<Turns>,
    awaited_paths: PathTests,
    /// Shared with the local socket.
    pub(super) user_backup: Arc<UserBackup>,
}

impl Scheduler {
    pub fn new(env: Env, link: Link, news: News, stop: CancellationToken, restore_dir: Option<PathBuf>) -> Self {
        Self {
            env,
            link,
            policy: news,
            stop,
            changed: Notify::new(),
            attempts: AtomicU32::new(0),
            restore_dir,
            turns: Mutex::default(),
            awaited_paths: PathTests::default(),
            user_backup: Arc::default(),
        }
    }

    /// Runs until it is stopped and the after-backup hooks have finished.
    pub async fn work(&self, upgrader: Option<Upgrader>) {
        let _guard = loop {
            match state::SCHEDULER_LOCK.take(&*self.env.disk) {
                Ok(guard) => break guard,
                // `is_scheduled` holds the lock briefly to test it.
                Err(_) if !self.stop.is_cancelled() => self.env.clock.sleep(Duration::from_secs(1)).await,
                Err(_) => return,
            }
        };
        let run = Run { at: self.env.clock.now(), failed: Some(Cause::INTERRUPTED), ..Run::default() };
        self.update_run_log(|log| {
            for order in log.unanswered.clone() {
                probe::sometimes("an order was interrupted by a restart");
                log.answer(OrderAnswer { order, run, details: None });
            }
        })
        .await;
        tokio::select! {
            () = Box::pin(self.run_what_is_due(upgrader.as_ref())) => {}
            () = self.report_status() => {}
        }
    }

    async fn run_what_is_due(&self, upgrader: Option<&Upgrader>) {
        let mut news = self.policy.clone();
        let mut can_run_hooks = true;
        let mut is_starting = true;
        let mut scheduled_from = Duration::ZERO;
        let mut plan = None;
        while !self.stop.is_cancelled() {
            let followed = news.borrow_and_update().clone();
            plan = followed.map(|followed| Plan::reuse_or_resolve(plan.take(), followed));
            // Pending after-backup hooks must not be delayed: they may have to restart a database.
            can_run_hooks = if can_run_hooks {
                hooks::run_pending(&self.env).await
            } else {
                RunLog::load(&self.env).pending_hooks.names.is_empty()
            };
            if std::mem::take(&mut is_starting) {
                crate::backup::fs_snapshot::remove_leftovers(&self.env).await;
            } else if plan.is_none() {
                self.announce_missing_policy().await;
            }
            let mut pause = match &plan {
                // Upgrade first, in case this version crashes during backups.
                Some(plan) if self.upgrade(upgrader, &plan.followed).await => Duration::ZERO,
                Some(plan) => Box::pin(self.run_next(plan, scheduled_from)).await,
                None => POLL_INTERVAL,
            };
            if pause >= SAVE_FAILED_DELAY {
                scheduled_from = self.env.clock.monotonic() + pause;
                self.turns().resting_until = Some(self.env.clock.now().plus_secs(pause.as_secs()));
                pause = POLL_INTERVAL;
            }
            tokio::select! {
                () = self.env.clock.sleep(pause) => {}
                Ok(()) = news.changed() => {}
                () = self.user_backup.requested() => {}
                () = self.stop.cancelled() => {}
            }
        }
    }

    /// Attempts an upgrade if one is due and scheduled runs are allowed. Returns whether it tried.
    async fn upgrade(&self, upgrader: Option<&Upgrader>, followed: &Followed) -> bool {
        let Some(upgrader) = upgrader else { return false };
        let values = followed.layers.resolve().values();
        let Some(attempt) = upgrader.due(&self.env, followed, &values).await else { return false };
        // A newer keyset may change the release key. A downgrade is never held back, because the agent may have been
        // paused precisely because this version is bad.
        let is_current = self.is_connected() && followed.keyset >= self.link.trust().keyset_floor;
        if !is_current || !attempt.is_downgrade() && self.blocked_by(followed, &values).await.is_some() {
            return false;
        }
        let mut news = self.policy.clone();
        let is_called_off = |now: &Option<Arc<Followed>>| {
            now.as_ref().is_some_and(|now| {
                now.release_key != followed.release_key
                    || now.layers.resolve().values().upgrade_of(&now.member.client)
                        != values.upgrade_of(&followed.member.client)
            })
        };
        let made = async {
            if attempt.make().await {
                self.stop.cancelled().await;
            }
        };
        tokio::select! {
            () = made => {}
            Ok(()) = async { news.wait_for(is_called_off).await.map(drop) } => tracing::info!("upgrade cancelled"),
            () = self.stop.cancelled() => {}
        }
        self.attempts.fetch_add(1, Relaxed);
        self.changed.notify_one();
        true
    }

    /// Runs the next order, or from the monotonic time `scheduled_from` on the next due job. Returns the delay before
    /// the next call.
    async fn run_next(&self, plan: &Plan, scheduled_from: Duration) -> Duration {
        let followed = &*plan.followed;
        if RunLog::load(&self.env).is_newly_lost() {
            // An admin's pause must be in force again before the backup that is now due can start.
            self.execute_instant_orders(followed).await;
        }
        let log = RunLog::load(&self.env);
        let now = self.env.clock.now();
        let ordered = open_orders(followed, &log, now).map(|(order, _)| order).find(|order| !is_instant(order));
        // An order that cannot be recorded, as on a full disk, must not block scheduled runs.
        if let Some(order) = ordered.filter(|_| self.is_connected())
            && self.begin_order(followed, order).await
        {
            return self.execute_order(plan, order).await;
        }
        if self.user_backup.begin() {
            return self.back_up_for_user(plan, &log).await;
        }

        let survey = self.survey(plan, None).await;
        if self.env.clock.monotonic() < scheduled_from {
            return POLL_INTERVAL;
        }
        let next = survey.ready.first().copied();
        if let Some(pause) = self.check_if_due(plan, &log, next, survey.is_held_back).await {
            return pause;
        }
        match next {
            Some(job) => self.back_up(job, true).await.map_or(RETRY_DELAY, |performed| performed.pause),
            None => survey
                .next_due
                .map_or(POLL_INTERVAL, |due| POLL_INTERVAL.min(Duration::from_millis(due.since(self.env.clock.now())))),
        }
    }

    /// Runs or schedules the check if it is due, and returns the delay before the next job. Returns `None` if the check
    /// is not due or must wait. `next` is the first backup that is ready; each job may go ahead of a check only once.
    async fn check_if_due(
        &self,
        plan: &Plan,
        log: &RunLog,
        next: Option<&Job>,
        is_held_back: bool,
    ) -> Option<Duration> {
        let now = self.env.clock.now();
        let values = &plan.values;
        let verifications = values.verifications(&plan.followed.member.client, self.env.host.time_zone());
        let mut checks = log.verifications.clone();
        verifications.follow(&mut checks, || values.check_overdue_after(), now);
        if checks != log.verifications
            && let Err(failure) = RunLog::change(&self.env, |log| log.verifications = checks.clone()).await
        {
            tracing::debug!(%failure, "cannot save the time of the next check");
        }
        if verifications.due(&checks, now).is_none_or(|due| due > now) {
            self.turns().ahead_of_check.clear();
            return None;
        }
        match next {
            Some(job) if self.turns().ahead_of_check.insert(job.name.clone()) => return None,
            // The first check is not scheduled before the first backup can run.
            None if is_held_back && log.verifications.is_new() => return None,
            _ => {}
        }

        // The first time, the check is only scheduled.
        let mut retry = Some(FIRST_CHECK_DELAY);
        if !log.verifications.is_new() {
            if !self.is_connected() || self.blocked_by(&plan.followed, values).await.is_some() {
                return None;
            }
            self.turns().ahead_of_check.clear();
            let has_floor = has_default_share(&plan.followed.layers.resolve());
            let check = Check::Scheduled { percent: values.verify_read, has_floor };
            let Some(checked) = self.perform(Work::Check(check), true).await else { return Some(RETRY_DELAY) };
            let run = checked.finished.run;
            match run.failed {
                Some(Cause::INTERRUPTED) => return Some(RETRY_DELAY),
                Some(Cause::NO_SNAPSHOT) => {}
                None | Some(Cause::DAMAGED | Cause::ORIGINAL_DIFFERS) => retry = None,
                // Only the sample has failed, as on a full disk. Each retry would download another share.
                Some(Cause::OTHER) if run.files > 0 => retry = None,
                Some(_) => retry = Some(values.retry),
            }
        }
        self.turns().ahead_of_check.clear();
        let span = (now, self.env.clock.now());
        // Scheduling the first check costs nothing to repeat.
        let unsaved_delay = if log.verifications.is_new() { RETRY_DELAY } else { SAVE_FAILED_DELAY };
        let saved = self.update_run_log(|log| verifications.note(&mut log.verifications, span, retry)).await;
        let pause = if next.is_some() { Duration::ZERO } else { POLL_INTERVAL };
        Some(saved.map_or(unsaved_delay, |_| pause))
    }

    /// Like an order, a user's backup does not wait for a window, mains power or an unmetered network.
    async fn back_up_for_user(&self, plan: &Plan, log: &RunLog) -> Duration {
        // An admin may have paused while the request waited for another job.
        let is_paused = log.is_paused(self.env.clock.now());
        let performed = if is_paused { None } else { self.back_up_now(plan, None).await };
        self.user_backup.end();
        performed.map_or(POLL_INTERVAL, |performed| performed.pause)
    }

    /// Records the start of an order. Returns false if it may have run before, or cannot be recorded.
    async fn begin_order(&self, followed: &Followed, order: &Order) -> bool {
        let begin = |log: &mut RunLog| {
            log.close_lost_orders(&followed.orders, self.env.clock.now());
            log.begin(order)
        };
        self.update_run_log(begin).await == Some(true)
    }

    /// Executes an order that is recorded as begun, and returns the delay before the next job. If its work cannot
    /// start, the order is reopened for a later attempt.
    async fn execute_order(&self, plan: &Plan, order: &Order) -> Duration {
        tracing::info!(order = order.id.short(), "executing an order");
        let performed = match order.task {
            Task::BackUp => self.back_up_now(plan, order.job()).await,
            Task::Verify(percent) => self.perform(Work::Check(Check::Verify(percent)), false).await,
            Task::TestRestore => self.perform(Work::Check(Check::Restore), false).await,
            Task::Restore => self.perform(Work::Restore(order), false).await,
            Task::Pause(_) | Task::Resume | Task::Diagnose => None,
        };
        let pause = if performed.is_some() { Duration::ZERO } else { RETRY_DELAY };
        let answer = performed.map(|performed| {
            let run = performed.finished.run;
            let is_verified = matches!(order.task, Task::Verify(_)) && run.failed.is_none();
            let share = is_verified.then(|| check_log::share_read(&self.env, run.at)).flatten();
            OrderAnswer { order: order.id, run, details: None }.with_share_read(share)
        });
        self.update_run_log(|log| match answer {
            Some(answer) => log.answer(answer),
            None => log.give_back(&order.id),
        })
        .await;
        pause
    }

    /// The reason, if any, why scheduled runs with these values are not allowed now.
    async fn blocked_by(&self, followed: &Followed, values: &Values) -> Option<Cause> {
        let host = &self.env.host;
        let now = self.env.clock.now();
        if runs::paused_until(&self.env, &RunLog::load(&self.env)).is_some() {
            Some(Cause::PAUSED)
        } else if !values.backups(&followed.member.client, host.time_zone()).is_open(now) {
            Some(Cause::WINDOW)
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
            self.changed.notify_one();
        }
        saved.inspect_err(|failure| tracing::warn!(%failure, "cannot save this machine's run history")).ok()
    }
}

/// The unexpired orders that have not been started.
fn open_orders<'a>(
    followed: &'a Followed,
    log: &'a RunLog,
    now: UnixMillis,
) -> impl Iterator<Item = &'a (Order, PublicKey)> {
    followed.orders.iter().filter(move |(order, _)| now < order.expires && !log.has_begun(&order.id))
}

/// Whether an order is answered at once, also while a long job runs.
fn is_instant(order: &Order) -> bool {
    matches!(order.task, Task::Pause(_) | Task::Resume | Task::Diagnose)
}
