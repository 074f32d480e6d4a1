//! Runs one backup, check or restore, and watches meanwhile for reasons to stop it and for jobs that wait.

use std::{pin::pin, sync::Arc, time::Duration};

use actors_net::Pace;
use control::{health, run_outcome::RunOutcome};
use protocol::{job::JobName, record::Order, replicated::Cause};
use repo::{CancellationToken, Progress, RepoError};

use super::{POLL_INTERVAL, SAVE_FAILED_DELAY, Scheduler, jobs::Plan, reports};
use crate::{
    BackupRequest, Client,
    agent::snapshot_check::Check,
    backup::by_policy::cause,
    runs::{Finished, RunLog},
    state,
};

/// A backup, a check or a restore that the scheduler runs.
#[derive(Clone, Copy)]
pub(super) enum Work<'a> {
    Backup { job: &'a JobName, yields_after: u64, progress: &'a Arc<Progress> },
    Check(Check),
    Restore(&'a Order),
}

impl<'a> Work<'a> {
    /// The job, if this is a backup.
    pub fn job(self) -> Option<&'a JobName> {
        match self {
            Self::Backup { job, .. } => Some(job),
            Self::Check(_) | Self::Restore(_) => None,
        }
    }

    /// The reason that is given for a backup that waits for this work.
    pub fn cause_of_waiting(self) -> Cause {
        if matches!(self, Self::Check(_)) { Cause::CHECKING } else { Cause::BUSY }
    }
}

/// The form used in log messages.
impl std::fmt::Debug for Work<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Backup { job, .. } if job.is_main() => f.write_str("Backup"),
            Self::Backup { job, .. } => write!(f, "Backup({job})"),
            Self::Check(check) => write!(f, "Check({check:?})"),
            Self::Restore(order) => write!(f, "Restore({})", order.id.short()),
        }
    }
}

/// The result of some work.
pub(super) struct Performed {
    pub finished: Finished,
    /// The delay before the next run.
    pub pause: Duration,
    /// Whether it is a backup that has made way for another job.
    pub has_yielded: bool,
}

impl Performed {
    /// Adds the result of a further job of the same request. The first failure stands.
    pub fn add(&mut self, other: &Self) {
        let run = &mut self.finished.run;
        run.failed = run.failed.or(other.finished.run.failed);
        run.files += other.finished.run.files;
        run.problems += other.finished.run.problems;
        self.pause = self.pause.max(other.pause);
    }
}

impl Scheduler {
    /// Runs the work, and cancels it on a pause or, if it is scheduled, when the policy no longer allows it. Returns
    /// `None` if it could not start.
    pub(super) async fn perform(&self, work: Work<'_>, is_scheduled: bool) -> Option<Performed> {
        let cancel = self.stop.child_token();
        let mut performed = pin!(self.perform_until(work, cancel.clone()));
        let performed = tokio::select! {
            performed = &mut performed => performed,
            cause = Box::pin(self.until_hindered(work, is_scheduled)) => {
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
                if let Some(job) = work.job() {
                    self.update_outlook(job, |outlook| outlook.waits = Some(cause(&error))).await;
                }
                None
            }
        }
    }

    /// Returns the reason why running work must stop. Until then, it announces the jobs that wait for the work.
    async fn until_hindered(&self, work: Work<'_>, is_scheduled: bool) -> Cause {
        let pause_at_start = RunLog::load(&self.env).paused;
        let mut plan = None;
        let mut waiting_lock = None;
        loop {
            self.env.clock.sleep(POLL_INTERVAL).await;
            let policy = self.policy.borrow().clone();
            plan = policy.map(|policy| Plan::reuse_or_resolve(plan.take(), policy));

            let log = RunLog::load(&self.env);
            let cause = match &plan {
                Some(plan) if is_scheduled => {
                    let job = plan.jobs.iter().find(|job| Some(&job.name) == work.job());
                    self.blocked_by(&plan.followed, job.map_or(&*plan.values, |job| &job.values)).await
                }
                // Work that somebody has asked for stops only for a pause that was set after it began.
                _ if self.user_backup.is_withdrawn() => Some(Cause::PAUSED),
                _ if log.paused != pause_at_start && log.is_paused(self.env.clock.now()) => Some(Cause::PAUSED),
                _ => None,
            };
            if let Some(cause) = cause {
                return cause;
            }

            if matches!(work, Work::Restore(_)) {
                continue;
            }
            let Some(plan) = &plan else { continue };
            // While this lock is taken, a long backup makes way after its next part.
            if self.survey(plan, Some(work)).await.ready.is_empty() {
                waiting_lock = None;
            } else if waiting_lock.is_none() {
                waiting_lock = state::JOB_WAITING.take(&*self.env.disk).ok();
            }
        }
    }

    /// Runs the work with a client of its own, until it ends or `cancel` stops it.
    async fn perform_until(&self, work: Work<'_>, cancel: CancellationToken) -> Result<Performed, RepoError> {
        let mut client = Client::open(&self.env, Pace::Busy)?;
        let without_delay = |finished| Ok(Performed { finished, pause: Duration::ZERO, has_yielded: false });
        let performed = match work {
            Work::Backup { job, yields_after, progress } => {
                let mut request = BackupRequest { job: job.clone(), ..BackupRequest::by_policy(self.env.host.name()) };
                request.retry_policy.me = "the agent".into();
                request.retry_policy.yields_after = Some(yields_after);
                client.record_presence(&request.host).await;
                Box::pin(client.run(request, progress.clone(), cancel)).await.map(|policy_run| {
                    let is_stopped = RunOutcome::of(&policy_run.finished.run) == RunOutcome::Interrupted;
                    // After a stop, a job that waits in another process gets the time to take the lock.
                    let delay = if policy_run.is_saved {
                        Duration::ZERO
                    } else if is_stopped {
                        POLL_INTERVAL
                    } else {
                        SAVE_FAILED_DELAY
                    };
                    Performed { finished: policy_run.finished, pause: delay, has_yielded: policy_run.has_yielded }
                })
            }
            Work::Check(check) => without_delay(client.check(check, &cancel).await),
            Work::Restore(order) => {
                without_delay(client.restore_ordered(order, self.restore_dir.as_deref(), &cancel).await)
            }
        };
        client.close().await?;
        performed.inspect(|performed| reports::log_result(work, performed))
    }
}
