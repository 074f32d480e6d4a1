//! The record of each job's runs. That of `main` is in the `runs` file, and that of a named job is in the `jobs` file.
//!
//! A client can go back to 0.8.0, which reads `main` there. Release 0.10.0 can move it to the other jobs.

use control::{next_run::NextRun, policy::PolicyJob, run_outcome::RunOutcome, schedule::ScheduleProgress};
use env::Env;
use protocol::{
    failure::Failure,
    ids::{ClientId, SeriesId},
    job::JobName,
    path::PathBuf,
    replicated::JobReport,
};
use repo::BackupOutcome;

use super::{FinishedRun, NextRunOutlook, RunLog, failures, last_complete, paused_until, save_last_complete};
use crate::state::{
    self,
    formats::{JobLog, JobRuns},
};

impl JobRuns {
    /// The jobs of the last known policy with their runs, beginning with `main` unless that is off.
    pub fn load_all(env: &Env) -> Vec<(JobName, Self)> {
        let jobs = JobLog::load(env);
        let log = RunLog::load(env);
        let main = (!jobs.is_main_off).then(|| (JobName::main(), jobs.runs_of_main(env, &log)));
        let mut all: Vec<(JobName, Self)> = main.into_iter().chain(jobs.named_jobs).collect();

        let paused = paused_until(env, &log);
        for (_, runs) in &mut all {
            runs.outlook = NextRun::from(runs.outlook).with_pause(paused, env.clock.now()).into();
        }
        all
    }

    fn report(&self, job: &JobName) -> JobReport {
        JobReport {
            job: job.id(),
            backup: self.last_backup.as_ref().map(|last| last.run),
            next_run: self.outlook.next_run,
            waits: self.outlook.waits,
            failing_since: self.failing_since,
            series: self.series,
            torn_files: self.torn_files,
        }
    }
}

impl NextRunOutlook {
    /// The next backup of a machine with these jobs.
    pub fn of_machine(jobs: &[(JobName, JobRuns)]) -> Self {
        NextRun::earliest(jobs.iter().map(|(_, runs)| runs.outlook.into())).unwrap_or_default().into()
    }
}

impl From<NextRunOutlook> for NextRun {
    fn from(outlook: NextRunOutlook) -> Self {
        Self { at: outlook.next_run, waits: outlook.waits }
    }
}

impl From<NextRun> for NextRunOutlook {
    fn from(run: NextRun) -> Self {
        Self { next_run: run.at, waits: run.waits }
    }
}

impl JobLog {
    pub(crate) fn load(env: &Env) -> Self {
        state::JOBS.load(&*env.disk).unwrap_or_default()
    }

    /// The runs of a job.
    pub(crate) fn runs_of(&self, env: &Env, log: &RunLog, job: &JobName) -> JobRuns {
        if job.is_main() { self.runs_of_main(env, log) } else { self.named_jobs.get(job).cloned().unwrap_or_default() }
    }

    fn runs_of_main(&self, env: &Env, log: &RunLog) -> JobRuns {
        JobRuns {
            schedule: log.backup_schedule.clone(),
            last_backup: log.last_backup.clone(),
            outlook: log.outlook,
            last_complete: last_complete(env, log.last_backup.as_ref().map(|last| last.run)),
            series: self.main_series,
            ..JobRuns::default()
        }
    }

    /// The jobs for the status report. The report's own fields have the rest of `main`.
    pub(super) fn reports(&self, env: &Env) -> Vec<JobReport> {
        let failing_since = failures::failing_since(env, &JobName::main());
        let main = JobReport { series: self.main_series, failing_since, ..JobReport::default() };
        std::iter::once(main).chain(self.named_jobs.iter().map(|(job, runs)| runs.report(job))).collect()
    }

    /// Gives the log the jobs of a policy, and drops the others.
    fn set_jobs(&mut self, jobs: &[PolicyJob]) {
        self.is_main_off = jobs.iter().all(|job| !job.name.is_main());
        self.named_jobs.retain(|name, _| jobs.iter().any(|job| job.name == *name));
        for job in jobs.iter().filter(|job| !job.name.is_main()) {
            self.named_jobs.entry(job.name.clone()).or_default();
        }
    }
}

/// Records which jobs the policy has.
pub(crate) async fn save_job_list(env: &Env, jobs: &[PolicyJob]) -> Result<(), Failure> {
    let saved = JobLog::load(env);
    let mut current = saved.clone();
    current.set_jobs(jobs);
    if current == saved { Ok(()) } else { state::JOBS.change(env, |log| log.set_jobs(jobs)).await }
}

/// Records the status of a job's next run.
pub(crate) async fn save_outlook(
    env: &Env,
    job: &JobName,
    change: impl FnOnce(&mut NextRunOutlook),
) -> Result<(), Failure> {
    if job.is_main() {
        return RunLog::change(env, |log| change(&mut log.outlook)).await;
    }
    let change_job = |log: &mut JobLog| {
        if let Some(runs) = log.named_jobs.get_mut(job) {
            change(&mut runs.outlook);
        }
    };
    state::JOBS.change(env, change_job).await
}

/// Changes the time at which a job is due.
pub(crate) async fn change_schedule(
    env: &Env,
    job: &JobName,
    change: impl FnOnce(&mut ScheduleProgress),
) -> Result<(), Failure> {
    if job.is_main() {
        return RunLog::change(env, |log| change(&mut log.backup_schedule)).await;
    }
    let change_job = |log: &mut JobLog| {
        if let Some(runs) = log.named_jobs.get_mut(job) {
            change(&mut runs.schedule);
        }
    };
    state::JOBS.change(env, change_job).await
}

/// Records a job's run, which schedules the next one, and sets the number of runs that it has caught up on. While
/// other `sources` of the job are failing, their run stays on record instead.
#[env::boxed]
pub(crate) async fn save_run(
    env: &Env,
    client: &ClientId,
    job: &PolicyJob,
    sources: Option<&[PathBuf]>,
    finished: &mut FinishedRun,
    outcome: Option<&BackupOutcome>,
) -> Result<(), Failure> {
    let timetable = job.values.backup_timetable(client, env.host.time_zone());
    let span = (finished.run.at, env.clock.now());
    let retry_delay = finished.run.failed.map(|_| job.values.retry);
    let series = outcome.map(|outcome| outcome.commit_facts.series);
    let (open_failure, failing_since) = failures::add_run(env, job, sources, finished).await;
    if job.name.is_main() {
        save_last_complete(env, RunLog::load(env).last_backup.map(|last| last.run), &finished.run).await;
        save_main_series(env, series).await;
        let record = |log: &mut RunLog| {
            finished.run.missed = timetable.record_run(&mut log.backup_schedule, span, retry_delay);
            log.last_backup = Some(finished.clone());
        };
        return RunLog::change(env, record).await;
    }

    let record = |log: &mut JobLog| {
        let runs = log.named_jobs.entry(job.name.clone()).or_default();
        finished.run.missed = timetable.record_run(&mut runs.schedule, span, retry_delay);
        // Only a job that is run by hand has runs of different sources, of which a good one must not hide the rest.
        let recorded = match open_failure {
            Some(failure) if job.is_run_by_hand() => failure,
            _ => finished.clone(),
        };
        let run = recorded.run;
        runs.last_backup = Some(recorded);
        runs.failing_since = failing_since;
        runs.series = series.or(runs.series);
        runs.torn_files = outcome.map_or(runs.torn_files, |outcome| outcome.problems.torn.count);
        if RunOutcome::of(&run).protects() {
            runs.last_complete = Some(run.at);
        }
    };
    state::JOBS.change(env, record).await
}

async fn save_main_series(env: &Env, series: Option<SeriesId>) {
    if series.is_some()
        && series != JobLog::load(env).main_series
        && let Err(failure) = state::JOBS.change(env, |log| log.main_series = series).await
    {
        tracing::warn!(%failure, "cannot save the series of this backup");
    }
}

/// Forgets all backups and checks, so that they are due as after an enrollment. Pauses, orders and hooks stay.
pub(crate) async fn forget_runs(env: &Env) -> Result<(), Failure> {
    state::JOBS
        .change(env, |log| {
            *log = JobLog { job_of_pending_hooks: log.job_of_pending_hooks.clone(), ..JobLog::default() }
        })
        .await?;
    state::RUN_HISTORY.change(env, Vec::clear).await?;
    RunLog::change(env, RunLog::forget_runs).await
}
