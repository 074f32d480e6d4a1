//! The agent's scheduler: starts runs that are due, executes orders, and reports on both.
//!
//! Invariant: the wall clock is polled every few seconds, so suspend and clock steps need no special handling. An order
//! is recorded on disk before it starts, so it is executed at most once.

mod reports;

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use actors_net::{Link, Pace};
use control::{checks::has_default_share, health, policy::Values, run_outcome::RunOutcome};
use env::Env;
use protocol::{
    ids::PublicKey,
    path::PathBuf,
    record::{Order, Task},
    replicated::{Cause, OrderAnswer, Run},
    time::UnixMillis,
};
use repo::{CancellationToken, RepoError};
use tokio::sync::{Notify, watch};

use super::{local::UserBackup, snapshot_check::Check, upgrade::Upgrader};
use crate::{
    BackupRequest, Client,
    backup::{by_policy::cause, hooks},
    policy::Followed,
    runs::{self, Finished, Outlook, RunLog, check_log},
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
    /// Shared with the local socket.
    pub(super) user_backup: Arc<UserBackup>,
}

/// A long-running job.
#[derive(Clone, Copy)]
enum Work<'a> {
    Backup,
    Check(Check),
    Restore(&'a Order),
}

/// The form used in log messages.
impl std::fmt::Debug for Work<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Backup => f.write_str("Backup"),
            Self::Check(check) => write!(f, "Check({check:?})"),
            Self::Restore(order) => write!(f, "Restore({})", order.id.short()),
        }
    }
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
        while !self.stop.is_cancelled() {
            let followed = news.borrow_and_update().clone();
            // Pending after-backup hooks must not be delayed: they may have to restart a database.
            can_run_hooks = if can_run_hooks {
                hooks::run_pending(&self.env).await
            } else {
                RunLog::load(&self.env).pending_hooks.names.is_empty()
            };
            if std::mem::take(&mut is_starting) {
                crate::backup::fs_snapshot::remove_leftovers(&self.env).await;
            }
            let mut pause = match followed {
                // Upgrade first, in case this version crashes during backups.
                Some(followed) if self.upgrade(upgrader, &followed).await => Duration::ZERO,
                Some(followed) => self.run_next(&followed, scheduled_from).await,
                None => POLL_INTERVAL,
            };
            if pause >= SAVE_FAILED_DELAY {
                scheduled_from = self.env.clock.monotonic() + pause;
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
        let (Some(upgrader), values) = (upgrader, followed.layers.resolve().values()) else { return false };
        let Some(attempt) = upgrader.due(&self.env, followed, &values).await else { return false };
        // A newer keyset may change the release key. A downgrade is never held back, because the agent may have been
        // paused precisely because this version is bad.
        let is_current = self.is_connected() && followed.keyset >= self.link.trust().keyset_floor;
        if !is_current || !attempt.is_downgrade() && self.blocked_by(followed).await.is_some() {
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
    async fn run_next(&self, followed: &Followed, scheduled_from: Duration) -> Duration {
        if RunLog::load(&self.env).is_newly_lost() {
            // An admin's pause must be in force again before the backup that is now due can start.
            self.execute_instant_orders(followed).await;
        }
        let log = RunLog::load(&self.env);
        let now = self.env.clock.now();
        let values = followed.layers.resolve().values();
        let client = &followed.member.client;
        let zone = self.env.host.time_zone();
        let backups = values.backups(client, zone.clone());
        let verifications = values.verifications(client, zone);
        let ordered = open_orders(followed, &log, now).find_map(|(order, _)| Some((order, work_of(order)?)));
        // An order that cannot be recorded, as on a full disk, must not block scheduled runs.
        if let Some((order, work)) = ordered.filter(|_| self.is_connected())
            && self.begin_order(followed, order).await
        {
            return self.execute_order(order, work).await;
        }
        if self.user_backup.begin() {
            return self.back_up_for_user(&log).await;
        }
        let due = backups.due(&log.backups, now);
        let is_due = due.is_some_and(|due| due <= now);
        let waits = if is_due {
            self.blocked_by(followed).await.or((!self.is_connected()).then_some(Cause::UNREACHABLE))
        } else {
            None
        };
        // A due time of 0 means "immediately". Keep the first timestamp, so that not every poll causes a report.
        let since =
            |due: UnixMillis| if due.0 > 0 { due } else { log.outlook.next_run.filter(|at| *at <= now).unwrap_or(now) };
        let next_run = match waits {
            _ if !is_due => due.map(|due| backups.open_from(due)),
            Some(Cause::WINDOW) => Some(backups.open_from(now)),
            _ => due.map(since),
        };
        let outlook = Outlook { next_run, waits };
        if log.outlook != outlook {
            waits.iter().for_each(|cause| {
                tracing::info!("a backup is due but is waiting, because {}", health::words(*cause).0)
            });
            self.update_run_log(|log| log.outlook = outlook).await;
        }
        if self.env.clock.monotonic() < scheduled_from {
            return POLL_INTERVAL;
        }
        if is_due && waits.is_none() {
            return self.perform(Work::Backup, true).await.map_or(RETRY_DELAY, |(_, pause)| pause);
        }
        if !is_due && verifications.due(&log.verifications, now).is_some_and(|due| due <= now) {
            // The first time, the check is only scheduled.
            let mut retry = Some(FIRST_CHECK_DELAY);
            if !log.verifications.is_new() {
                if !self.is_connected() || self.blocked_by(followed).await.is_some() {
                    return POLL_INTERVAL;
                }
                let has_floor = has_default_share(&followed.layers.resolve());
                let check = Check::Scheduled { percent: values.verify_read, has_floor };
                let Some((checked, _)) = self.perform(Work::Check(check), true).await else {
                    return RETRY_DELAY;
                };
                match checked.run.failed {
                    Some(Cause::INTERRUPTED) => return RETRY_DELAY,
                    Some(Cause::NO_SNAPSHOT) => {}
                    None | Some(Cause::DAMAGED | Cause::ORIGINAL_DIFFERS) => retry = None,
                    // Only the sample has failed, as on a full disk. Each retry would download another share.
                    Some(Cause::OTHER) if checked.run.files > 0 => retry = None,
                    Some(_) => retry = Some(values.retry),
                }
            }
            let span = (now, self.env.clock.now());
            // Scheduling the first check costs nothing to repeat.
            let unsaved_delay = if log.verifications.is_new() { RETRY_DELAY } else { SAVE_FAILED_DELAY };
            return self
                .update_run_log(|log| verifications.note(&mut log.verifications, span, retry))
                .await
                .map_or(unsaved_delay, |_| POLL_INTERVAL);
        }
        due.filter(|_| !is_due).map_or(POLL_INTERVAL, |due| POLL_INTERVAL.min(Duration::from_millis(due.since(now))))
    }

    /// Like an order, a user's backup does not wait for a window, mains power or an unmetered network.
    async fn back_up_for_user(&self, log: &RunLog) -> Duration {
        // An admin may have paused while the request waited for another job.
        let is_paused = log.is_paused(self.env.clock.now());
        let performed = if is_paused { None } else { self.perform(Work::Backup, false).await };
        self.user_backup.end();
        performed.map_or(POLL_INTERVAL, |(_, pause)| pause)
    }

    /// Records the start of an order. Returns false if it may have run before, or cannot be recorded.
    async fn begin_order(&self, followed: &Followed, order: &Order) -> bool {
        let begin = |log: &mut RunLog| {
            log.close_lost_orders(&followed.orders, self.env.clock.now());
            log.begin(order)
        };
        self.update_run_log(begin).await == Some(true)
    }

    async fn execute_order(&self, order: &Order, work: Work<'_>) -> Duration {
        tracing::info!(order = order.id.short(), "executing an order");
        let performed = self.perform(work, false).await;
        let pause = if performed.is_some() { Duration::ZERO } else { RETRY_DELAY };
        let answer = performed.map(|(Finished { run, .. }, _)| {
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

    /// Runs a job, and cancels it on a pause or, if it is scheduled, when the policy no longer allows it. Returns the
    /// result and the delay before the next job, or `None` if it could not start.
    async fn perform(&self, work: Work<'_>, is_scheduled: bool) -> Option<(Finished, Duration)> {
        let cancel = self.stop.child_token();
        let paused = RunLog::load(&self.env).paused;
        let mut performed = pin!(self.perform_until(work, cancel.clone()));
        let hindered = async {
            loop {
                self.env.clock.sleep(POLL_INTERVAL).await;
                let log = RunLog::load(&self.env);
                let followed = self.policy.borrow().clone();
                let is_due = log.outlook.next_run.is_some_and(|due| due <= self.env.clock.now());
                if is_due && matches!(work, Work::Check(_)) && log.outlook.waits.is_none() {
                    self.update_run_log(|log| log.outlook.waits = Some(Cause::CHECKING)).await;
                }
                let cause = match followed.filter(|_| is_scheduled) {
                    Some(followed) => self.blocked_by(&followed).await,
                    None if self.user_backup.is_withdrawn() => Some(Cause::PAUSED),
                    None => (log.paused != paused && log.is_paused(self.env.clock.now())).then_some(Cause::PAUSED),
                };
                if let Some(cause) = cause {
                    return cause;
                }
            }
        };
        let performed = tokio::select! {
            performed = &mut performed => performed,
            cause = hindered => {
                tracing::info!(
                    "stopping the run, because {}; data already uploaded will be reused",
                    health::words(cause).0
                );
                cancel.cancel();
                performed.await
            }
        };
        self.changed.notify_one();
        match performed {
            Ok(performed) => Some(performed),
            Err(error) => {
                tracing::warn!(error = error.full_message(), "cannot start a run; will retry");
                self.update_run_log(|log| log.outlook.waits = Some(cause(&error))).await;
                None
            }
        }
    }

    async fn perform_until(
        &self,
        work: Work<'_>,
        cancel: CancellationToken,
    ) -> Result<(Finished, Duration), RepoError> {
        let mut client = Client::open(&self.env, Pace::Busy)?;
        let performed = match work {
            Work::Backup => {
                let mut request = BackupRequest::by_policy(self.env.host.name());
                request.retry_policy.me = "the agent".into();
                client.record_presence(&request.host).await;
                Box::pin(client.run(request, Arc::default(), cancel)).await.map(|ran| {
                    let is_stopped = RunOutcome::of(&ran.finished.run) == RunOutcome::Interrupted;
                    let pause = if ran.is_saved {
                        Duration::ZERO
                    } else if is_stopped {
                        POLL_INTERVAL
                    } else {
                        SAVE_FAILED_DELAY
                    };
                    (ran.finished, pause)
                })
            }
            Work::Check(check) => Ok((client.check(check, &cancel).await, Duration::ZERO)),
            Work::Restore(order) => {
                Ok((client.restore_ordered(order, self.restore_dir.as_deref(), &cancel).await, Duration::ZERO))
            }
        };
        client.close().await?;
        performed.inspect(|(finished, _)| reports::log_result(work, finished))
    }

    /// The reason, if any, why scheduled runs are not allowed now.
    async fn blocked_by(&self, followed: &Followed) -> Option<Cause> {
        let values: Values = followed.layers.resolve().values();
        let host = &self.env.host;
        let now = self.env.clock.now();
        if RunLog::load(&self.env).is_paused(now) || runs::user_pause(&self.env).is_some() {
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
        let noted = RunLog::change(&self.env, change).await;
        // Notify only on success, or the woken task would retry in a busy loop.
        noted.iter().for_each(|_| self.changed.notify_one());
        noted.inspect_err(|failure| tracing::warn!(%failure, "cannot save this machine's run history")).ok()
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

fn work_of(order: &Order) -> Option<Work<'_>> {
    match order.task {
        Task::BackUp => Some(Work::Backup),
        Task::Verify(percent) => Some(Work::Check(Check::Verify(percent))),
        Task::TestRestore => Some(Work::Check(Check::Restore)),
        Task::Restore => Some(Work::Restore(order)),
        Task::Pause(_) | Task::Resume | Task::Diagnose => None,
    }
}
