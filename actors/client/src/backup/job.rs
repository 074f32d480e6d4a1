//! Finds the job of a run in the policy, and records how the run ended.

use std::time::Duration;

use control::{policy::PolicyJob, run_history::is_failure};
use protocol::{
    job::JobName,
    path::PathBuf,
    record::Layer,
    replicated::{Cause, Run},
    time::UnixMillis,
};
use repo::{BackupOutcome, RepoError};

use super::{by_policy::cause_of_error, wait_for::AwaitedPathTests};
use crate::{
    BackupRequest, Client,
    policy::SignedPolicy,
    runs::{self, FinishedRun, history},
};

/// The longest time for which the report of a failure delays the end of a command.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

impl SignedPolicy {
    /// The job of a run, with the run's overrides. The job need not exist.
    pub(super) fn job_of_run(&self, name: &JobName, overrides: &Layer) -> PolicyJob {
        let layers = self.layers_for_run(name, overrides);
        PolicyJob { name: name.clone(), values: layers.resolve().values(), layers }
    }

    /// The policy's job that a request names. Fails if there is none, or if the request would have nothing to back up.
    pub(super) fn find_job(&self, request: &BackupRequest) -> Result<PolicyJob, RepoError> {
        let jobs = self.layers.jobs();
        let names = jobs.iter().map(|job| job.name.as_str()).collect::<Vec<_>>().join(", ");
        let name = &request.job;
        let has_sources =
            !request.sources.is_empty() || !self.job_of_run(name, &request.overrides).values.sources.is_empty();
        let refusal = match jobs.iter().find(|job| job.name == *name) {
            Some(job) if job.needs_sources() && !has_sources => {
                format!("the job {name} has no sources in the policy: add the paths or the stream to back up")
            }
            Some(job) => return Ok(job.clone()),
            None if name.is_main() && has_sources => return Ok(self.job_of_run(name, &Layer::default())),
            None if name.is_main() => format!("only this machine's jobs have sources: add --job with one of {names}"),
            None => format!("this machine's policy has no job {name}; its jobs are: {names}"),
        };
        Err(RepoError::invalid(refusal))
    }
}

impl Client {
    /// Records and reports the failure of a job that cron has tried to start. The agent retries its own jobs. Without
    /// its `sources`, any later run of the job replaces the failure.
    #[env::boxed]
    pub async fn report_unstarted_job(&mut self, name: &JobName, sources: Option<&[PathBuf]>, cause: Cause, why: &str) {
        let reported = async {
            let policy = self.configure().await?.policy;
            let Some(job) = policy.layers.job(name).filter(PolicyJob::is_run_by_hand) else { return Ok(()) };
            if self.check_awaited_path(&job).await.is_err() {
                return Ok(());
            }
            let mut finished = FinishedRun::started_at(self.env.clock.now());
            finished.fail(cause, why);
            self.save_run(&policy, &job, sources, &mut finished, None).await;
            history::add(&self.env, name, &finished, None).await;
            self.send_status_report().await
        };
        if let Err(failure) = reported.await {
            tracing::warn!(%failure, "the failure of the job could not be reported to the orchestrators");
        }
    }

    /// Adds a backup of named paths or of a stream to the history. A good one needs no report, because the orchestrators
    /// know its snapshot. A problem is reported at once or with the next backup, because the machine may have no agent.
    pub(super) async fn record_named_backup(
        &self,
        job: &JobName,
        started: UnixMillis,
        result: &Result<BackupOutcome, RepoError>,
    ) {
        let mut finished = FinishedRun::started_at(started);
        match result {
            Ok(outcome) => {
                finished.add_problems(&outcome.problems);
                finished.run = Run { at: started, ..outcome.run_counts() };
            }
            Err(error) => finished.fail(cause_of_error(error), &error.full_message()),
        }
        history::add(&self.env, job, &finished, result.as_ref().ok()).await;

        // The run before this one counts too, because its failure may not have reached the orchestrators.
        let has_recent_failure = history::records(&self.env).iter().rev().take(2).any(is_failure);
        let has_problems = result.as_ref().is_ok_and(|outcome| outcome.problems.count > 0);
        let can_report_now = !matches!(finished.run.failed, Some(Cause::UNREACHABLE | Cause::INTERRUPTED));
        if (has_recent_failure || has_problems) && can_report_now {
            tokio::select! {
                biased;
                _ = self.send_status_report() => {}
                () = self.env.clock.sleep(REPORT_TIMEOUT) => {}
            }
        }
    }

    /// Fails while the path that a job waits for is not there.
    pub(super) async fn check_awaited_path(&self, job: &PolicyJob) -> Result<(), RepoError> {
        let Some(path) = &job.values.wait_for else { return Ok(()) };
        if AwaitedPathTests::default().is_present(&self.env, path).await {
            return Ok(());
        }
        Err(RepoError::invalid(format!(
            "this backup waits for {}, which is missing or empty: connect and mount the disk",
            path.display()
        )))
    }

    /// Saves a job's run, which schedules the next one. Returns whether it was saved.
    pub(super) async fn save_run(
        &self,
        policy: &SignedPolicy,
        job: &PolicyJob,
        sources: Option<&[PathBuf]>,
        finished: &mut FinishedRun,
        outcome: Option<&BackupOutcome>,
    ) -> bool {
        let saved = runs::save_run(&self.env, &self.enrollment.client, job, sources, finished, outcome).await;
        if let Err(failure) = runs::save_job_list(&self.env, &policy.layers.jobs()).await {
            tracing::warn!(%failure, "cannot save the list of this machine's jobs");
        }
        saved.inspect_err(|failure| tracing::warn!(%failure, "cannot save the result of this run")).is_ok()
    }
}
