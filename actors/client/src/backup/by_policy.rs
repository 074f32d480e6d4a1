//! Runs a backup by policy: runs its hooks, resolves its sources and records the result.

use std::sync::Arc;

use control::{
    health::verdict::MachineVerdict,
    policy::{PolicyJob, PolicyLayers, Values},
    run_outcome::{RunOutcome, is_mostly_unread},
};
use env::{Env, run_blocking};
use protocol::{
    failure::Failure,
    replicated::{Cause, Run},
};
use repo::{
    BackupOutcome, CancellationToken, DryRunListener, DryRunOutcome, FileProblems, ProtectedDirs, RepoError,
    RepoErrorKind, RunProgress,
};

use super::{
    fs_snapshot::FsSnapshots,
    hooks,
    readiness::{self, BackupMode},
    sources::ResolvedSources,
    stall,
};
use crate::{
    BackupRequest, Client, ClientConfiguration, LockContention,
    runs::{FinishedRun, RunLog, history, lost_policy, save_policy_of_backup, torn_files},
};

const FILE_ERRORS_MESSAGE: &str =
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
        let _lock = match self.take_backup_lock(&request, &progress, &cancel).await {
            Err(error)
                if error.kind == RepoErrorKind::Busy && request.retry_policy.contention == LockContention::Queue =>
            {
                self.report_unstarted_job(&request.job, Some(&request.sources), Cause::BUSY, &error.full_message())
                    .await;
                return Err(error);
            }
            lock => lock?,
        };
        let mut unstarted = FinishedRun::started_at(self.env.clock.now());
        let timeout = request.retry_policy.contact_timeout();
        let mut configuration = match self.configure_with_retries(timeout, &progress, &cancel).await {
            Ok(configuration) => configuration,
            Err(error) => {
                let policy =
                    self.signed_policy().map(|followed| followed.layers_for_run(&request.job, &request.overrides));
                Box::pin(hooks::report_failed_start(&self.env, &request.job, policy, cause_of_error(&error))).await;
                unstarted.fail(cause_of_error(&error), &error.full_message());
                Box::pin(history::add(&self.env, &request.job, &unstarted, None)).await;
                return Err(error);
            }
        };
        let env = self.env.clone();
        if let Some(loss) = lost_policy::describe(&env) {
            progress.warn(loss);
        }
        let has_no_overrides =
            request.sources.is_empty() && request.overrides.is_empty() && request.rules == repo::BackupRules::default();
        // A plain run is one that counts for the job's schedule, unless it is interrupted.
        let is_plain = configuration.policy.find_job(&request)?.is_run_by_hand() || has_no_overrides;
        // The run is recorded under this schedule. Under a later one, a slot that passed before the edit would be due.
        let job = Box::new(configuration.policy.job_of_run(&request.job, &request.overrides));
        Box::pin(self.check_awaited_path(&job)).await?;
        let mut finished = FinishedRun::started_at(env.clock.now());
        env.host.set_nice(job.values.nice);
        hooks::clean_up_after_crash(&env).await;

        let mut snapshots = FsSnapshots::default();
        let mut has_yielded = false;
        let result = loop {
            let ready =
                Box::pin(self.until_ready(&mut configuration, &request, BackupMode::Job, &progress, &cancel)).await;
            let job = Box::new(configuration.policy.job_of_run(&request.job, &request.overrides));
            if let Err(refusal) = ready {
                Box::pin(hooks::report_failed_start(&env, &job.name, Some(job.layers.clone()), refusal.0)).await;
                break Err(refusal);
            }
            let before_attempt = finished.clone();
            let result = Box::pin(self.attempt_with_hooks(
                &configuration,
                &job,
                request.clone(),
                &mut snapshots,
                &mut finished,
                progress.clone(),
                cancel.clone(),
            ))
            .await;

            // A backup that has stopped although nobody cancelled it has made way for another job.
            let is_stopped = matches!(result, Err((Cause::INTERRUPTED, _)));
            has_yielded = is_stopped && request.retry_policy.yields_after_bytes.is_some() && !cancel.is_cancelled();
            let mut pending_hooks = snapshots.pending_hooks.take().unwrap_or_else(|| hooks::after_hooks(&job.values));
            if has_yielded {
                // The backup has not ended, so a monitor must not get a result.
                let without_after_upload = pending_hooks.names.len().saturating_sub(job.values.after_upload.len());
                pending_hooks.names.truncate(without_after_upload);
            }
            // The snapshots go first, because a hook may unmount or detach their volume.
            let must_restart = snapshots.end_attempt(&env, &progress).await;
            if must_restart {
                // The next attempt finds out for itself which sources are missing.
                finished = before_attempt;
            }

            let outcome = if must_restart {
                RunOutcome::Interrupted
            } else {
                RunOutcome::of(&with_result(finished.clone(), &result, &job.values).run)
            };
            let snapshot = result.as_ref().ok().map(|backup| backup.snapshot_id);
            for reason in hooks::run_after(&env, &job.name, &pending_hooks, snapshot, outcome).await {
                finished.fail(Cause::AFTER_HOOK, &reason);
            }
            if !must_restart {
                break result;
            }

            configuration = match self.configure_with_retries(request.retry_policy.timeout, &progress, &cancel).await {
                Ok(current) => current,
                Err(error) => {
                    Box::pin(hooks::report_failed_start(
                        &env,
                        &job.name,
                        Some(job.layers.clone()),
                        cause_of_error(&error),
                    ))
                    .await;
                    break Err(with_cause(error));
                }
            };
        };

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

        // The backup may have taken up a newer policy than that of its hooks.
        let followed = &self.signed_policy().unwrap_or(configuration.policy);
        let counts_as_due_run = is_plain && RunOutcome::of(&finished.run) != RunOutcome::Interrupted;
        if counts_as_due_run && job.name.is_main() {
            Box::pin(save_policy_of_backup(&env, &finished.run, &followed.layers)).await;
        }
        let sources = Some(request.sources.as_slice());
        let mut is_saved = false;
        if counts_as_due_run {
            is_saved = Box::pin(self.save_run(followed, &job, sources, &mut finished, result.as_ref().ok())).await;
        }
        if !has_yielded {
            Box::pin(history::add(&env, &job.name, &finished, result.as_ref().ok())).await;
        }
        Ok(PolicyRun { finished, result: result.map_err(|(_, error)| error), is_saved, has_yielded })
    }

    /// Lists what a backup would store and exclude: of the request's sources, or else of the policy's. It takes no
    /// lock and runs no hook. Also returns the run that the backup would be, and the reasons if it would fail.
    #[env::boxed]
    pub async fn dry_run(
        &mut self,
        mut request: BackupRequest,
        listener: DryRunListener,
        progress: Arc<RunProgress>,
        cancel: CancellationToken,
    ) -> Result<(DryRunOutcome, Run, Vec<String>), RepoError> {
        let configuration =
            self.configure_with_retries(request.retry_policy.contact_timeout(), &progress, &cancel).await?;
        configuration.policy.find_job(&request)?;
        let mut failures = Vec::new();
        let mut file_errors = None;
        let mut host_files = None;
        if request.sources.is_empty() {
            let layers = configuration.policy.layers_for_run(&request.job, &request.overrides);
            let sources = find_sources(&self.env, &configuration, &layers, &progress, &cancel).await?;
            host_files.clone_from(&sources.host_files);
            failures.extend(sources.missing_reasons.iter().map(|reason| (Cause::SOURCE_MISSING, reason.clone())));
            sources.apply_to(&mut request)?;
            file_errors = Some(layers.resolve().values().file_errors);
        }

        self.report_and_check_version(&configuration).await?;
        let request = self.apply_policy(&configuration, request).await;
        let owner = (&self.enrollment.client, &configuration.storage.repository);
        let mut context = self.repo_context(&configuration, owner, None)?;
        context.files = host_files.unwrap_or(context.files);
        let predicted =
            cancel.run_until_cancelled(Box::pin(self.predict_lease(&configuration, &request, &context))).await;
        let parents = predicted.ok_or_else(RepoError::cancelled)??;
        let outcome =
            repo::dry_run(context, request.sources, request.rules, parents, listener, progress, cancel).await?;

        let problems = outcome.problems.count;
        if file_errors.is_some_and(|policy| policy.fails_run(problems)) {
            failures.push((Cause::FILE_ERRORS, FILE_ERRORS_MESSAGE.into()));
        }
        let (causes, reasons): (Vec<Cause>, Vec<String>) = failures.into_iter().unzip();
        let run = Run { failed: causes.first().copied(), files: outcome.files, problems, ..Run::default() };
        Ok((outcome, run, reasons))
    }

    /// Reports a backup of named paths that has just stored no content, or has missed most of its files. The
    /// orchestrators cannot see into a snapshot, and would otherwise count the client as protected by it. Nothing is
    /// reported while a backup by policy does protect the client. The next snapshot ends the health issue.
    #[env::boxed]
    pub async fn report_if_unprotected(&self, named_run: &Run, problems: &FileProblems) -> Result<(), Failure> {
        let torn_count = problems.listed.iter().filter(|problem| problem.is_torn()).count() as u64;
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

    /// Runs the `before` hooks and then backs up. Abandons a backup that has stalled.
    async fn attempt_with_hooks(
        &mut self,
        configuration: &ClientConfiguration,
        job: &PolicyJob,
        mut request: BackupRequest,
        snapshots: &mut FsSnapshots,
        finished: &mut FinishedRun,
        progress: Arc<RunProgress>,
        cancel: CancellationToken,
    ) -> Result<BackupOutcome, RunFailure> {
        let env = self.env.clone();
        hooks::run_before(&env, job, &configuration.policy.layers, finished, &progress, &cancel).await?;
        if finished.run.failed == Some(Cause::BEFORE_HOOK) {
            hooks::describe_failed_dumps(&mut request.description, &finished.details);
        }
        if !job.values.before.is_empty() && !job.values.after.is_empty() {
            snapshots.job_with_open_hooks = Some(Box::new(job.clone()));
        }

        let cancel = cancel.child_token();
        let _cancel_on_return = cancel.clone().drop_guard();
        let backup =
            Box::pin(self.back_up_sources(configuration, request, snapshots, finished, progress.clone(), cancel));
        tokio::select! {
            result = backup => result,
            error = stall::until_stalled(&*env.clock, &progress) => Err((Cause::STALLED, error)),
        }
    }

    /// Finds the sources and backs them up. After new exclusions it does both again, without the hooks.
    async fn back_up_sources(
        &mut self,
        configuration: &ClientConfiguration,
        request: BackupRequest,
        snapshots: &mut FsSnapshots,
        finished: &mut FinishedRun,
        progress: Arc<RunProgress>,
        cancel: CancellationToken,
    ) -> Result<BackupOutcome, RunFailure> {
        let before_attempt = finished.clone();
        let earlier_warnings = progress.warnings();
        let mut policy = configuration.policy.clone();
        let result = loop {
            let mut request = request.clone();
            if request.sources.is_empty() {
                let layers = policy.layers_for_run(&request.job, &request.overrides);
                let sources =
                    find_sources(&self.env, configuration, &layers, &progress, &cancel).await.map_err(with_cause)?;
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
            if !snapshots.restart_within_hooks(&self.env, &progress).await {
                break result;
            }
            finished.clone_from(&before_attempt);
            progress.retain_warnings(&earlier_warnings);
            policy = self.signed_policy().unwrap_or(policy);
        };

        result.map_err(|error| match error.kind {
            _ if snapshots.has_failed() => (Cause::FS_SNAPSHOT, error),
            RepoErrorKind::Denied if readiness::waits_for_space(&progress) => (Cause::STORAGE_FULL, error),
            _ => with_cause(error),
        })
    }
}

/// Adds the snapshot or the error of the last attempt to the record of a run.
fn with_result(mut finished: FinishedRun, result: &Result<BackupOutcome, RunFailure>, values: &Values) -> FinishedRun {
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
async fn find_sources(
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
