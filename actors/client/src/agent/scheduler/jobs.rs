//! Chooses the job that backs up next. Jobs run one at a time, because a client has one lease in a storage.
//!
//! Invariant: the job that has waited longest goes first. A job that has made way for another waits from that moment.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, MutexGuard, PoisonError},
    time::Duration,
};

use control::{
    health,
    policy::{PolicyJob, Values},
    schedule::ScheduleProgress,
};
use protocol::{job::JobName, path::PathBuf, replicated::Cause, time::UnixMillis};
use repo::RunProgress;

use super::{
    AgentScheduler,
    perform::{AgentWork, WorkResult},
};
use crate::{
    policy::SignedPolicy,
    runs::{self, FinishedRun, JobLog, JobRuns, NextRunOutlook, RunLog},
};

/// A policy with its resolved values, which the scheduler needs at every poll.
pub(super) struct SchedulePlan {
    pub policy: Arc<SignedPolicy>,
    /// The machine's plain settings.
    pub machine_values: Box<Values>,
    pub jobs: Vec<PolicyJob>,
}

impl SchedulePlan {
    /// Resolves a policy, unless `last` is already its plan.
    pub fn reuse_or_resolve(last: Option<Self>, policy: Arc<SignedPolicy>) -> Self {
        last.filter(|last| Arc::ptr_eq(&last.policy, &policy)).unwrap_or_else(|| Self {
            machine_values: Box::new(policy.layers.resolve().values()),
            jobs: policy.layers.jobs(),
            policy,
        })
    }
}

/// The turns that jobs have had. A restart of the agent forgets them.
#[derive(Default)]
pub(super) struct JobTurns {
    /// The jobs that have gone ahead of the check that is due.
    pub ahead_of_check: BTreeSet<JobName>,
    /// The jobs that have made way for another, with the time and the bytes that they had walked.
    yielded: BTreeMap<JobName, (UnixMillis, u64)>,
    /// The sources of each job at the last survey.
    last_sources: BTreeMap<JobName, Vec<PathBuf>>,
    /// The time until which scheduled runs wait because the result of a run could not be saved.
    pub delayed_until: Option<UnixMillis>,
}

/// The state of all jobs at one moment.
#[derive(Default)]
pub(super) struct JobSurvey<'a> {
    /// The jobs that are due and may run, in the order of their turns.
    pub ready: Vec<&'a PolicyJob>,
    /// Whether a job is due, and waits for something other than its path.
    pub has_blocked_job: bool,
    /// The earliest time at which a further job becomes due.
    pub next_due: Option<UnixMillis>,
}

impl AgentScheduler {
    pub(super) fn turns(&self) -> MutexGuard<'_, JobTurns> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds the jobs that are ready, and records the outlook of each. A `running` backup or check makes them wait.
    pub(super) async fn survey_jobs<'a>(
        &self,
        plan: &'a SchedulePlan,
        running: Option<AgentWork<'_>>,
    ) -> JobSurvey<'a> {
        if let Err(failure) = runs::save_job_list(&self.env, &plan.jobs).await {
            tracing::debug!(%failure, "cannot save the list of this machine's jobs");
        }
        let log = RunLog::load(&self.env);
        let job_log = JobLog::load(&self.env);
        if job_log.is_main_off && log.outlook != NextRunOutlook::default() {
            self.update_outlook(&JobName::main(), |outlook| *outlook = NextRunOutlook::default()).await;
        }

        let now = self.env.clock.now();
        let paused_until = runs::paused_until(&self.env, &log).max(self.turns().delayed_until);
        let with_new_sources = self.jobs_with_new_sources(plan);
        let mut survey = JobSurvey::default();
        let mut ready = Vec::new();
        for job in plan.jobs.iter().filter(|job| running.and_then(AgentWork::job) != Some(&job.name)) {
            let runs = job_log.runs_of(&self.env, &log, &job.name);
            let timetable = job.values.backup_timetable(&plan.policy.member.client, self.env.host.time_zone());
            let apply_timetable = |schedule: &mut ScheduleProgress| {
                timetable.replan(schedule, || job.values.overdue_after(), now);
                if with_new_sources.contains(&job.name) {
                    schedule.retry_now(now);
                }
            };
            let schedule = self.update_schedule(&job.name, &runs.schedule, apply_timetable).await;
            let due = timetable.next_due(&schedule, now);
            let mut outlook = NextRunOutlook {
                next_run: due.map(|due| timetable.announced_start(due, paused_until, now)),
                waits: None,
            };
            if let Some(due) = due.filter(|due| *due <= now) {
                // A due time of 0 means "immediately". Keep the first timestamp, so that not every poll causes a report.
                let since = if due.0 > 0 { due } else { runs.outlook.next_run.filter(|at| *at <= now).unwrap_or(now) };
                let obstacle = self.reason_to_wait(&plan.policy, job).await;
                outlook.next_run = Some(timetable.announced_start(since, paused_until, now));
                outlook.waits = obstacle.or(running.map(AgentWork::cause_of_waiting));
                match obstacle {
                    None => ready.push((self.waiting_since(&job.name, since), job)),
                    Some(cause) => survey.has_blocked_job |= cause != Cause::WAITS_FOR_PATH,
                }
            } else {
                survey.next_due = survey.next_due.into_iter().chain(due).min();
            }

            if runs.outlook != outlook {
                if let Some(cause) = outlook.waits {
                    let job = (!job.name.is_main()).then_some(job.name.as_str());
                    tracing::info!(job, "a backup is due but is waiting, because {}", health::describe_cause(cause).0);
                }
                self.update_outlook(&job.name, |saved| *saved = outlook).await;
            }
        }
        ready.sort_by_key(|(since, _)| *since);
        survey.ready = ready.into_iter().map(|(_, job)| job).collect();
        survey
    }

    /// The jobs whose sources have changed since the last survey. That may have corrected the cause of a failure.
    fn jobs_with_new_sources(&self, plan: &SchedulePlan) -> BTreeSet<JobName> {
        let current = plan.jobs.iter().map(|job| (job.name.clone(), job.values.sources.clone())).collect();
        let before = std::mem::replace(&mut self.turns().last_sources, current);
        let has_changed =
            |job: &&PolicyJob| before.get(&job.name).is_some_and(|sources| *sources != job.values.sources);
        plan.jobs.iter().filter(has_changed).map(|job| job.name.clone()).collect()
    }

    /// Applies a change to a job's schedule, and returns the result even if it cannot be saved.
    async fn update_schedule(
        &self,
        job: &JobName,
        saved: &ScheduleProgress,
        change: impl Fn(&mut ScheduleProgress),
    ) -> ScheduleProgress {
        let mut schedule = saved.clone();
        change(&mut schedule);
        if schedule != *saved
            && let Err(failure) = runs::change_schedule(&self.env, job, change).await
        {
            tracing::debug!(%failure, "cannot save the time of the next backup");
        }
        schedule
    }

    /// Gives the reason why due jobs do not start while the agent has not received its policy.
    pub(super) async fn announce_missing_policy(&self) {
        let now = self.env.clock.now();
        let waits = Some(Cause::UNREACHABLE);
        for (job, JobRuns { outlook, .. }) in JobRuns::load_all(&self.env) {
            if outlook.next_run.is_some_and(|at| at <= now) && outlook.waits != waits {
                self.update_outlook(&job, |outlook| outlook.waits = waits).await;
            }
        }
    }

    /// The time from which a due job counts as waiting: when it became due or last made way, whichever is later.
    fn waiting_since(&self, job: &JobName, due: UnixMillis) -> UnixMillis {
        self.turns().yielded.get(job).map_or(due, |(at, _)| due.max(*at))
    }

    /// The reason, if any, why a job that is due cannot start.
    async fn reason_to_wait(&self, policy: &SignedPolicy, job: &PolicyJob) -> Option<Cause> {
        if let Some(cause) = self.scheduling_obstacle(policy, &job.values).await {
            Some(cause)
        } else if !self.has_awaited_path(job).await {
            Some(Cause::WAITS_FOR_PATH)
        } else {
            (!self.is_connected()).then_some(Cause::UNREACHABLE)
        }
    }

    async fn has_awaited_path(&self, job: &PolicyJob) -> bool {
        let Some(path) = &job.values.wait_for else { return true };
        self.awaited_paths.is_present(&self.env, path).await
    }

    /// Runs one turn of a job. Returns `None` if it could not start.
    pub(super) async fn run_job_turn(&self, job: &PolicyJob, is_scheduled: bool) -> Option<WorkResult> {
        let progress = Arc::<RunProgress>::default();
        let yields_after = self.turns().yielded.get(&job.name).map_or(0, |(_, bytes)| *bytes);
        let work = AgentWork::Backup { job: &job.name, yields_after, progress: &progress };
        let result = Box::pin(self.perform(work, is_scheduled)).await?;
        if result.has_yielded {
            self.turns().yielded.insert(job.name.clone(), (self.env.clock.now(), progress.bytes.get()));
        } else {
            self.turns().yielded.remove(&job.name);
        }
        Some(result)
    }

    /// Runs one job, or all that have sources and whose paths are there, whatever their schedules say. Returns their
    /// results as one, or `None` if one could not start.
    pub(super) async fn back_up_now(&self, plan: &SchedulePlan, only_job: Option<JobName>) -> Option<WorkResult> {
        let is_wanted =
            |job: &&PolicyJob| !job.needs_sources() && only_job.as_ref().is_none_or(|only_job| *only_job == job.name);
        let mut total = None::<WorkResult>;
        let mut cause_of_none = Cause::NO_SUCH_JOB;
        let pause_at_start = RunLog::load(&self.env).paused_until;
        for job in plan.jobs.iter().filter(is_wanted) {
            if !self.has_awaited_path(job).await {
                cause_of_none = Cause::WAITS_FOR_PATH;
                continue;
            }
            // The next job would take a pause for an earlier one, whether or not it has stopped the last job.
            if let Some(total) = &mut total
                && (self.is_asked_to_stop(pause_at_start) || self.stop.is_cancelled())
            {
                total.finished.run.failed.get_or_insert(Cause::INTERRUPTED);
                break;
            }
            let result = self.run_requested_job(job).await?;
            match &mut total {
                Some(total) => total.add(&result),
                None => total = Some(result),
            }
        }

        // This is the result if no job has run.
        let mut nothing = FinishedRun::started_at(self.env.clock.now());
        nothing.run.failed = Some(cause_of_none);
        Some(total.unwrap_or(WorkResult { finished: nothing, next_delay: Duration::ZERO, has_yielded: false }))
    }

    /// Runs a job that somebody has asked for. Scheduled jobs get their turns between its parts.
    async fn run_requested_job(&self, job: &PolicyJob) -> Option<WorkResult> {
        loop {
            let result = self.run_job_turn(job, false).await?;
            if !result.has_yielded {
                return Some(result);
            }
            self.env.clock.sleep(result.next_delay).await;
            // The policy may have got a further job since this one began.
            let policy = self.policy_updates.borrow().clone()?;
            let plan = SchedulePlan::reuse_or_resolve(None, policy);
            for other in self.survey_jobs(&plan, None).await.ready.into_iter().filter(|other| other.name != job.name) {
                self.run_job_turn(other, true).await;
            }
            if RunLog::load(&self.env).is_paused(self.env.clock.now()) || self.user_backup.is_withdrawn() {
                return Some(result);
            }
        }
    }

    /// Updates the outlook of a job, and triggers a report.
    pub(super) async fn update_outlook(&self, job: &JobName, change: impl FnOnce(&mut NextRunOutlook)) {
        match runs::save_outlook(&self.env, job, change).await {
            Ok(()) => self.report_changed.notify_one(),
            Err(failure) => tracing::warn!(%failure, "cannot save this machine's run history"),
        }
    }
}
