//! Runs one backup, check or restore, and watches meanwhile for reasons to stop it and for jobs that wait.

use std::{pin::pin, sync::Arc, time::Duration};

use actors_net::KeepAlivePace;
use control::{health, run_outcome::RunOutcome};
use protocol::{job::JobName, record::Order, replicated::Cause, time::UnixMillis};
use repo::{CancellationToken, RepoError, RunProgress};

use super::{AgentScheduler, POLL_INTERVAL, SAVE_FAILED_DELAY, jobs::SchedulePlan, reports};
use crate::{
    BackupRequest, Client,
    agent::snapshot_check::CheckKind,
    backup::by_policy::cause_of_error,
    runs::{FinishedRun, RunLog},
    state,
};

/// A backup, a check or a restore that the scheduler runs.
#[derive(Clone, Copy)]
pub(super) enum AgentWork<'a> {
    Backup { job: &'a JobName, yields_after: u64, progress: &'a Arc<RunProgress> },
    Check(CheckKind),
    Restore(&'a Order),
}

impl<'a> AgentWork<'a> {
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
impl std::fmt::Debug for AgentWork<'_> {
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
pub(super) struct WorkResult {
    pub finished: FinishedRun,
    /// The delay before the next run.
    pub next_delay: Duration,
    /// Whether it is a backup that has made way for another job.
    pub has_yielded: bool,
}

impl WorkResult {
    /// Adds the result of a further job of the same request. The first failure stands.
    pub fn add(&mut self, other: &Self) {
        let run = &mut self.finished.run;
        run.failed = run.failed.or(other.finished.run.failed);
        run.files += other.finished.run.files;
        run.problems += other.finished.run.problems;
        self.next_delay = self.next_delay.max(other.next_delay);
    }
}

impl AgentScheduler {
    /// Runs the work, and cancels it on a pause or, if it is scheduled, when the policy no longer allows it. Returns
    /// `None` if it could not start.
    pub(super) async fn perform(&self, work: AgentWork<'_>, is_scheduled: bool) -> Option<WorkResult> {
        let cancel = self.stop.child_token();
        let mut performed = pin!(self.perform_with_new_client(work, cancel.clone()));
        let performed = tokio::select! {
            performed = &mut performed => performed,
            cause = Box::pin(self.until_must_stop(work, is_scheduled)) => {
                tracing::info!(
                    "stopping the run, because {}; data already uploaded will be reused",
                    health::describe_cause(cause).0
                );
                cancel.cancel();
                performed.await
            }
        };
        self.report_changed.notify_one();
        match performed {
            Ok(performed) => Some(performed),
            Err(error) => {
                tracing::warn!(error = error.full_message(), "cannot start a run; will retry");
                if let Some(job) = work.job() {
                    self.update_outlook(job, |outlook| outlook.waits = Some(cause_of_error(&error))).await;
                }
                None
            }
        }
    }

    /// Work that somebody has asked for stops only if the request is withdrawn, or for a pause set after it began.
    pub(super) fn is_asked_to_stop(&self, pause_at_start: Option<UnixMillis>) -> bool {
        let log = RunLog::load(&self.env);
        let has_new_pause = log.paused_until != pause_at_start && log.is_paused(self.env.clock.now());
        has_new_pause || self.user_backup.is_withdrawn()
    }

    /// Returns the reason why running work must stop. Until then, it announces the jobs that wait for the work.
    async fn until_must_stop(&self, work: AgentWork<'_>, is_scheduled: bool) -> Cause {
        let pause_at_start = RunLog::load(&self.env).paused_until;
        let mut plan = None;
        let mut waiting_lock = None;
        loop {
            self.env.clock.sleep(POLL_INTERVAL).await;
            let policy = self.policy_updates.borrow().clone();
            plan = policy.map(|policy| SchedulePlan::reuse_or_resolve(plan.take(), policy));

            let cause = match &plan {
                Some(plan) if is_scheduled => {
                    let job = plan.jobs.iter().find(|job| Some(&job.name) == work.job());
                    self.scheduling_obstacle(&plan.policy, job.map_or(&*plan.machine_values, |job| &job.values)).await
                }
                _ => self.is_asked_to_stop(pause_at_start).then_some(Cause::PAUSED),
            };
            if let Some(cause) = cause {
                return cause;
            }

            if matches!(work, AgentWork::Restore(_)) {
                continue;
            }
            let Some(plan) = &plan else { continue };
            // While this lock is taken, a long backup makes way after its next part.
            if self.survey_jobs(plan, Some(work)).await.ready.is_empty() {
                waiting_lock = None;
            } else if waiting_lock.is_none() {
                waiting_lock = state::JOB_WAITING.take(&*self.env.disk).ok();
            }
        }
    }

    /// Runs the work with a client of its own, until it ends or `cancel` stops it.
    async fn perform_with_new_client(
        &self,
        work: AgentWork<'_>,
        cancel: CancellationToken,
    ) -> Result<WorkResult, RepoError> {
        let mut client = Client::open(&self.env, KeepAlivePace::Busy)?;
        let without_delay = |finished| Ok(WorkResult { finished, next_delay: Duration::ZERO, has_yielded: false });
        let performed = match work {
            AgentWork::Backup { job, yields_after, progress } => {
                let mut request = BackupRequest { job: job.clone(), ..BackupRequest::by_policy(self.env.host.name()) };
                request.retry_policy.lock_holder = "the agent".into();
                request.retry_policy.yields_after_bytes = Some(yields_after);
                client.record_presence(&request.host).await;
                Box::pin(client.back_up_by_policy(request, progress.clone(), cancel)).await.map(|policy_run| {
                    let is_stopped = RunOutcome::of(&policy_run.finished.run) == RunOutcome::Interrupted;
                    // After a stop, a job that waits in another process gets the time to take the lock.
                    let delay = if policy_run.is_saved {
                        Duration::ZERO
                    } else if is_stopped {
                        POLL_INTERVAL
                    } else {
                        SAVE_FAILED_DELAY
                    };
                    WorkResult { finished: policy_run.finished, next_delay: delay, has_yielded: policy_run.has_yielded }
                })
            }
            AgentWork::Check(check) => without_delay(client.check(check, &cancel).await),
            AgentWork::Restore(order) => {
                without_delay(client.restore_ordered(order, self.restore_dir.as_deref(), &cancel).await)
            }
        };
        client.close().await?;
        performed.inspect(|performed| reports::log_result(work, performed))
    }
}

#[cfg(test)]
#[path = "perform_tests.rs"]
mod tests;
