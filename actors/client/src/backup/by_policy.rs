//! Runs a backup by policy: runs its hooks, resolves its sources and records the result.

use std::sync::Arc;

use control::{
    health::verdict::MachineVerdict,
    policy::{PolicyJob, PolicyLayers, Values},
    run_outcome::{RunOutcome, is_mostly_unread},
};
use env::{Env, disk::DiskLockGuard, run_blocking};
use protocol::{
    failure::Failure,
    replicated::{Cause, Run},
};
use repo::{BackupOutcome, CancellationToken, FileProblems, ProtectedDirs, RepoError, RepoErrorKind, RunProgress};

use super::{
    fs_snapshot::FsSnapshots,
    hooks,
    readiness::{self, BackupMode},
    sources::ResolvedSources,
    stall,
};
use crate::{
    BackupRequest, Client, ClientConfiguration, LockContention,
    policy::SignedPolicy,
    runs::{FinishedRun, RunLog, history, lost_policy, save_policy_of_backup, torn_files},
};

pub(super) const FILE_ERRORS_MESSAGE: &str =
    "some files could not be read or changed while they were read, and the policy treats that as a failure";

/// The result of a backup by policy.
#[derive(Debug)]
pub struct PolicyRun {
    /// The run's status. A failed run may still have made a snapshot.
    pub finished: FinishedRun,
    /// Its snapshot, or why there is none.
    pub result: Result<BackupOutcome, RepoError>,
    /// Whether the run was saved in the run log.
    pub is_saved: bool,
    /// Whether it has stopped after a part for another job, and is to be resumed.
    pub has_yielded: bool,
}

/// An error, with the cause that is reported to the orchestrators.
pub(super) type RunFailure = (Cause, RepoError);
type RunResult = Result<BackupOutcome, RunFailure>;

pub(super) fn with_cause(error: RepoError) -> RunFailure {
    (cause_of_error(&error), error)
}

/// Maps an error to the cause that is reported to orchestrators.
pub(crate) fn cause_of_error(error: &RepoError) -> Cause {
    match error.kind {
        RepoErrorKind::Retry | RepoErrorKind::Fenced => Cause::UNREACHABLE,
        RepoErrorKind::Denied => Cause::REFUSED,
        RepoErrorKind::NotFound if error.is_missing_source() => Cause::SOURCE_MISSING,
        RepoErrorKind::Corrupt | RepoErrorKind::Poisoned | RepoErrorKind::NotFound => Cause::DAMAGED,
        RepoErrorKind::Cancelled => Cause::INTERRUPTED,
        // A clone has started a backup. With immediate retries, the two would supersede each other forever.
        RepoErrorKind::Busy | RepoErrorKind::Superseded => Cause::BUSY,
        RepoErrorKind::Invalid | RepoErrorKind::Internal => Cause::OTHER,
    }
}

/// The state of a run that lasts from one attempt to the next.
struct JobRun {
    request: BackupRequest,
    progress: Arc<RunProgress>,
    cancel: CancellationToken,
    snapshots: FsSnapshots,
    finished: FinishedRun,
    /// Whether the run counts for the job's schedule, unless it is interrupted.
    is_plain: bool,
    has_yielded: bool,
}

impl JobRun {
    /// Removes the file system snapshots and runs the pending hooks. Returns whether another attempt must follow.
    async fn end_attempt(&mut self, env: &Env, job: &PolicyJob, result: &RunResult, before: FinishedRun) -> bool {
        // A backup that has stopped although nobody cancelled it has made way for another job.
        let is_stopped = matches!(result, Err((Cause::INTERRUPTED, _))) && !self.cancel.is_cancelled();
        self.has_yielded = is_stopped && self.request.retry_policy.yields_after_bytes.is_some();
        let mut pending_hooks = self.snapshots.pending_hooks.take().unwrap_or_else(|| hooks::after_hooks(&job.values));
        if self.has_yielded {
            // The backup has not ended, so a monitor must not get a result.
            let without_after_upload = pending_hooks.names.len().saturating_sub(job.values.after_upload.len());
            pending_hooks.names.truncate(without_after_upload);
        }

        // The snapshots go first, because a hook may unmount or detach their volume.
        let must_restart = self.snapshots.end_attempt(env, &self.progress).await;
        let outcome = if must_restart {
            // The next attempt finds out for itself which sources are missing.
            self.finished = before;
            RunOutcome::Interrupted
        } else {
            RunOutcome::of(&with_result(self.finished.clone(), result, &job.values).run)
        };
        let snapshot = result.as_ref().ok().map(|backup| backup.snapshot_id);
        for reason in hooks::run_after(env, &job.name, &pending_hooks, snapshot, outcome).await {
            self.finished.fail(Cause::AFTER_HOOK, &reason);
        }
        must_restart
    }
}

impl Client {
    /// Runs the request's job, with the job's hooks. The policy's sources apply unless the request has its own. Returns
    /// an error only if the run did not start.
    ///
    /// It counts as the run that is due, unless it was stopped, or a person has overridden anything. Every run counts
    /// for a named job with a manual schedule.
    #[env::boxed]
    pub async fn back_up_by_policy(
        &mut self,
        request: BackupRequest,
        progress: Arc<RunProgress>,
        cancel: CancellationToken,
    ) -> Result<PolicyRun, RepoError> {
        let (snapshots, finished) = Default::default();
        let mut run = JobRun { request, progress, cancel, snapshots, finished, is_plain: false, has_yielded: false };
        let _lock = Box::pin(self.lock_for_job(&run)).await?;
        let mut configuration = Box::pin(self.configure_for_job(&run)).await?;
        if let Some(loss) = lost_policy::describe(&self.env) {
            run.progress.warn(loss);
        }
        let BackupRequest { job, sources, overrides, rules, .. } = &run.request;
        let has_no_overrides = sources.is_empty() && overrides.is_empty() && *rules == repo::BackupRules::default();
        run.is_plain = configuration.policy.find_job(&run.request)?.is_run_by_hand() || has_no_overrides;
        // The run is recorded under this schedule. Under a later one, a slot that passed before the edit would be due.
        let job = Box::new(configuration.policy.job_of_run(job, overrides));
        Box::pin(self.check_awaited_path(&job)).await?;
        run.finished = FinishedRun::started_at(self.env.clock.now());
        self.env.host.set_nice(job.values.nice);
        hooks::clean_up_after_crash(&self.env).await;

        let result = Box::pin(self.attempt_with_restarts(&mut configuration, &mut run)).await;
        // The backup may have taken up a newer policy than that of its hooks.
        let followed = self.signed_policy().unwrap_or(configuration.policy);
        Ok(Box::pin(self.finish_run(&followed, &job, run, result)).await)
    }

    /// Takes the backup lock. A job that has queued for it in vain is reported as failed.
    async fn lock_for_job(&mut self, run: &JobRun) -> Result<Box<dyn DiskLockGuard>, RepoError> {
        let BackupRequest { job, sources, retry_policy, .. } = &run.request;
        match self.take_backup_lock(&run.request, &run.progress, &run.cancel).await {
            Err(error) if error.kind == RepoErrorKind::Busy && retry_policy.contention == LockContention::Queue => {
                self.report_unstarted_job(job, Some(sources.as_slice()), Cause::BUSY, &error.full_message()).await;
                Err(error)
            }
            lock => lock,
        }
    }

    /// Fetches the first configuration of a run. A failure goes to the job's monitor and into the history.
    async fn configure_for_job(&mut self, run: &JobRun) -> Result<ClientConfiguration, RepoError> {
        let BackupRequest { job, overrides, retry_policy, .. } = &run.request;
        let mut unstarted = FinishedRun::started_at(self.env.clock.now());
        let configured = self.configure_with_retries(retry_policy.contact_timeout(), &run.progress, &run.cancel).await;
        let Err(error) = &configured else { return configured };
        let policy = self.signed_policy().map(|followed| followed.layers_for_run(job, overrides));
        Box::pin(hooks::report_failed_start(&self.env, job, policy, cause_of_error(error))).await;
        unstarted.fail(cause_of_error(error), &error.full_message());
        Box::pin(history::add(&self.env, job, &unstarted, None)).await;
        configured
    }

    /// Makes attempts, each between its own hooks, until one needs no restart.
    async fn attempt_with_restarts(&mut self, configuration: &mut ClientConfiguration, run: &mut JobRun) -> RunResult {
        let (job, refusal) = loop {
            let ready = self.until_ready(configuration, &run.request, BackupMode::Job, &run.progress, &run.cancel);
            let ready = Box::pin(ready).await;
            let job = Box::new(configuration.policy.job_of_run(&run.request.job, &run.request.overrides));
            if let Err(refusal) = ready {
                break (job, refusal);
            }
            let before_attempt = run.finished.clone();
            let result = Box::pin(self.attempt_with_hooks(configuration, &job, run)).await;
            let must_restart = Box::pin(run.end_attempt(&self.env, &job, &result, before_attempt)).await;
            if !must_restart {
                return result;
            }
            match self.configure_with_retries(run.request.retry_policy.timeout, &run.progress, &run.cancel).await {
                Ok(current) => *configuration = current,
                Err(error) => break (job, with_cause(error)),
            }
        };
        Box::pin(hooks::report_failed_start(&self.env, &job.name, Some(job.layers.clone()), refusal.0)).await;
        Err(refusal)
    }

    /// Runs the `before` hooks and then backs up. Abandons a backup that has stalled.
    async fn attempt_with_hooks(
        &mut self,
        configuration: &ClientConfiguration,
        job: &PolicyJob,
        run: &mut JobRun,
    ) -> RunResult {
        let env = self.env.clone();
        let progress = run.progress.clone();
        hooks::run_before(&env, job, &configuration.policy.layers, &mut run.finished, &progress, &run.cancel).await?;
        if !job.values.before.is_empty() && !job.values.after.is_empty() {
            run.snapshots.job_with_open_hooks = Some(Box::new(job.clone()));
        }
        tokio::select! {
            result = Box::pin(self.back_up_sources(configuration, run)) => result,
            error = stall::until_stalled(&*env.clock, &progress) => Err((Cause::STALLED, error)),
        }
    }

    /// Finds the sources and backs them up. After new exclusions it does both again, without the hooks.
    async fn back_up_sources(&mut self, configuration: &ClientConfiguration, run: &mut JobRun) -> RunResult {
        let JobRun { request, progress, cancel, snapshots, finished, .. } = run;
        let cancel = cancel.child_token();
        let _cancel_on_return = cancel.clone().drop_guard();
        let before_attempt = finished.clone();
        let earlier_warnings = progress.warnings();
        let mut policy = configuration.policy.clone();
        let result = loop {
            let mut request = request.clone();
            if finished.run.failed == Some(Cause::BEFORE_HOOK) {
                hooks::describe_failed_dumps(&mut request.description, &finished.details);
            }
            if request.sources.is_empty() {
                let layers = policy.layers_for_run(&request.job, &request.overrides);
                let mut sources =
                    find_sources(&self.env, configuration, &layers, progress, &cancel).await.map_err(with_cause)?;
                let deferral = self.defer_large_disks(configuration, &request, &mut sources, progress, &cancel);
                let found = Box::pin(deferral).await.map_err(with_cause)?;
                if request.job.is_main() && request.overrides.is_empty() {
                    Box::pin(found.save(&self.env)).await;
                }
                snapshots.host_files.clone_from(&sources.host_files);
                let missing = sources.missing_reasons.clone();
                sources.apply_to(&mut request).map_err(|error| (Cause::SOURCE_MISSING, error))?;
                for why in missing.iter() {
                    finished.fail(Cause::SOURCE_MISSING, why);
                }
            }

            let attempt =
                self.attempt_backup(request, Some(policy.clone()), snapshots, progress.clone(), cancel.clone());
            let result = Box::pin(attempt).await;
            if !snapshots.restart_within_hooks(&self.env, progress).await {
                break result;
            }
            finished.clone_from(&before_attempt);
            progress.retain_warnings(&earlier_warnings);
            policy = self.signed_policy().unwrap_or(policy);
        };

        result.map_err(|error| match error.kind {
            _ if snapshots.has_failed() => (Cause::FS_SNAPSHOT, error),
            RepoErrorKind::Denied if readiness::waits_for_space(progress) => (Cause::STORAGE_FULL, error),
            _ => with_cause(error),
        })
    }

    /// Records the end of a run: its counts of files, its policy, the job's schedule and the history.
    async fn finish_run(&self, followed: &SignedPolicy, job: &PolicyJob, run: JobRun, result: RunResult) -> PolicyRun {
        let JobRun { request, progress, finished, is_plain, has_yielded, .. } = run;
        match &result {
            Ok(backup) if is_plain && !job.name.is_main() => Box::pin(self.record_cloud_only(&job.name, backup)).await,
            Ok(backup) => {
                let paths_digest = (!is_plain).then(|| torn_files::paths_digest(&request.sources));
                Box::pin(self.record_torn_files(paths_digest, backup)).await;
                Box::pin(self.record_unread(paths_digest, backup)).await;
            }
            Err(_) => {}
        }
        let mut finished = with_result(finished, &result, &job.values);
        for warning in progress.warnings().iter() {
            finished.add_detail(warning);
        }

        let backup = result.as_ref().ok();
        let mut is_saved = false;
        if is_plain && RunOutcome::of(&finished.run) != RunOutcome::Interrupted {
            if job.name.is_main() {
                Box::pin(save_policy_of_backup(&self.env, &finished.run, &followed.layers)).await;
            }
            is_saved = Box::pin(self.save_run(followed, job, Some(&request.sources), &mut finished, backup)).await;
        }
        if !has_yielded {
            Box::pin(history::add(&self.env, &job.name, &finished, backup)).await;
        }
        PolicyRun { finished, result: result.map_err(|(_, error)| error), is_saved, has_yielded }
    }

    /// Reports a backup of named paths that has just stored no content, or has missed most of its files. The
    /// orchestrators cannot see into a snapshot, and would otherwise count the client as protected by it. Nothing is
    /// reported while a backup by policy does protect the client. The next snapshot ends the health issue.
    #[env::boxed]
    pub async fn report_if_unprotected(&self, named_run: &Run, problems: &FileProblems) -> Result<(), Failure> {
        let torn_count = problems.torn.count;
        if named_run.files > 0 && !is_mostly_unread(named_run, torn_count) {
            return Ok(());
        }
        let now = self.env.clock.now();
        let overdue = self.policy.as_ref().and_then(|policy| policy.layers.resolve().values().overdue_after());
        let overdue_secs = overdue.map(|limit| limit.as_secs());
        let mut explanation = FinishedRun::started_at(now);
        explanation.add_problems(problems);
        let record = |log: &mut RunLog| {
            let FinishedRun { run, details } = log.last_backup.get_or_insert_default();
            let is_protected = MachineVerdict::of_backup(run, overdue_secs, now).is_protected;
            if !is_protected {
                // A failure of the last backup by policy stays in the report.
                run.at = now;
                run.files = named_run.files;
                run.problems = named_run.problems.saturating_sub(torn_count);
                if run.failed.is_none() {
                    *details = explanation.details;
                }
            }
            is_protected
        };
        let is_protected = RunLog::change(&self.env, record).await?;
        if is_protected { Ok(()) } else { self.send_status_report().await }
    }
}

/// Adds the snapshot or the error of the last attempt to the record of a run.
fn with_result(mut finished: FinishedRun, result: &RunResult, values: &Values) -> FinishedRun {
    match result {
        Ok(outcome) => {
            if let count @ 1.. = outcome.not_stored.cloud_only {
                finished.add_detail(&format!("Cloud-only items that were not backed up: {count}."));
            }
            finished.add_problems(&outcome.problems);
            let Run { files, problems, .. } = outcome.run_counts();
            finished.run = Run { files, problems, ..finished.run };
            if values.file_errors.fails_run(outcome.problems.count) {
                finished.fail(Cause::FILE_ERRORS, FILE_ERRORS_MESSAGE);
            }
        }
        Err((cause, error)) => {
            finished.run.failed = Some(*cause);
            finished.add_detail(&error.full_message());
        }
    }
    finished
}

/// Looks for the sources that the policy names.
pub(super) async fn find_sources(
    env: &Env,
    configuration: &ClientConfiguration,
    layers: &PolicyLayers,
    progress: &Arc<RunProgress>,
    cancel: &CancellationToken,
) -> Result<ResolvedSources, RepoError> {
    let host_env = env.clone();
    let layers = layers.clone();
    let shared_progress = progress.clone();
    let protected = ProtectedDirs::new(env.disk.path(), &configuration.storage);
    let search = run_blocking(&*env.blocking, move || {
        ResolvedSources::resolve_on_host(&host_env, &layers, &protected, &shared_progress)
    });
    tokio::select! {
        biased;
        () = cancel.cancelled() => Err(RepoError::cancelled()),
        sources = search => Ok(sources),
        never = stall::warn_while_blocked(&*env.clock, progress) => match never {},
    }
}

#[cfg(test)]
#[path = "by_policy_tests.rs"]
mod tests;
