//! Runs the hooks of a backup by policy.
//!
//! Invariant: once a `before` hook has started, the `after` hooks run however the backup ends. If this process dies,
//! the agent runs them, or the next backup does so first. The `after_upload` hooks also run if a backup cannot start.

use std::time::Duration;

use control::{
    policy::{PolicyJob, PolicyLayers, Values},
    run_outcome::RunOutcome,
};
use env::{Env, host::Hook};
use protocol::{
    ids::SnapshotId,
    job::JobName,
    replicated::{Cause, Run},
};
use repo::{CancellationToken, RepoError, RunProgress};

use super::{
    by_policy::{RunFailure, with_cause},
    fs_snapshot,
};
use crate::{
    runs::{FinishedRun, JobLog, PendingHooks, RunLog, last_backup_policy},
    state,
};

/// The longest value of `NUTHATCH_SOURCES`. A longer one is left out, because it could keep a hook from starting.
const SOURCES_BYTES_MAX: usize = 30_000;

/// Begins the last part of the description of a snapshot whose run had failed dumps. Stored snapshots contain it, so it
/// never changes. A tag would not do, because tags can change a snapshot's series.
const FAILED_DUMPS_PREFIX: &str = "Failed dumps: ";

/// Adds the reasons for failed dumps, one on each line of `reasons`, to a snapshot's description.
pub(super) fn describe_failed_dumps(description: &mut String, reasons: &str) {
    if !description.is_empty() {
        description.push(' ');
    }
    description.push_str(FAILED_DUMPS_PREFIX);
    description.push_str(&reasons.trim_end().replace('\n', "; "));
}

/// The reasons why dumps failed before a snapshot with this description was made, if any did.
pub fn failed_dumps(description: &str) -> Option<&str> {
    description.split_once(FAILED_DUMPS_PREFIX).map(|(_, reasons)| reasons)
}

/// Runs the `after` hooks that a dead process left pending, unless a backup is running. Returns false if any is
/// still pending, so that only the next backup or the next start of the agent tries again.
pub(crate) async fn run_left_by_crash(env: &Env) -> bool {
    if RunLog::load(env).pending_hooks.names.is_empty() {
        return true;
    }
    // A later call may try again, because no hook has been attempted.
    let Ok(Some(_lock)) = state::try_lock_backups(env, "the agent") else { return true };
    clean_up_after_crash(env).await;
    RunLog::load(env).pending_hooks.names.is_empty()
}

/// Ends the backup of a dead process in the usual order: its snapshots go before a hook can unmount their volume.
pub(super) async fn clean_up_after_crash(env: &Env) {
    // The next removal repeats any warning of this one.
    fs_snapshot::remove_all(env, &RunProgress::default()).await;
    let job = JobLog::load(env).job_of_pending_hooks;
    run_after(env, &job, &RunLog::load(env).pending_hooks, None, RunOutcome::Interrupted).await;
}

pub(super) fn after_hooks(values: &Values) -> PendingHooks {
    PendingHooks { names: [&values.after[..], &values.after_upload[..]].concat(), timeout: values.action_timeout }
}

/// Runs the `after_upload` hooks of a backup that could not start, so that a monitor learns of it. The `after` hooks
/// have nothing to undo. If the orchestrators have not answered, the policy of the last complete backup stands in.
pub(super) async fn report_failed_start(env: &Env, job: &JobName, policy: Option<PolicyLayers>, cause: Cause) {
    clean_up_after_crash(env).await;
    let Some(policy) = policy.or_else(|| Some(last_backup_policy(env)?.of_job(job))) else { return };
    let values = policy.resolve().values();
    let hooks = PendingHooks { names: values.after_upload, timeout: values.action_timeout };
    let outcome = RunOutcome::of(&Run { failed: Some(cause), ..Run::default() });
    run_after(env, job, &hooks, None, outcome).await;
}

/// Runs the `before` hooks, and records that the `after` hooks are pending. `policy` is that of the machine. A failed
/// dump is recorded in `finished`, so that it fails the run without keeping the other files from being stored.
pub(super) async fn run_before(
    env: &Env,
    job: &PolicyJob,
    policy: &PolicyLayers,
    finished: &mut FinishedRun,
    progress: &RunProgress,
    cancel: &CancellationToken,
) -> Result<(), RunFailure> {
    let values = &job.values;
    let pending = after_hooks(values);
    // A full disk must not keep a machine from being backed up.
    if !pending.names.is_empty() {
        let _ = state::JOBS.change(env, |log| log.job_of_pending_hooks = job.name.clone()).await;
    }
    let _ = RunLog::change(env, |log| log.pending_hooks = pending).await;
    if values.before.is_empty() {
        return Ok(());
    }

    let others = policy.jobs().into_iter().filter(|other| other.name != job.name);
    let mut sources = job.layers.resolve().texts("sources");
    sources.extend(others.flat_map(|other| other.layers.resolve().texts("sources")));
    sources.extend(cancel.run_until_cancelled(super::sources::found_paths(env, policy)).await.unwrap_or_default());
    let sources = sources.join("\n");
    let mut variables = vec![job_variable(&job.name)];
    if sources.len() <= SOURCES_BYTES_MAX {
        variables.push(("NUTHATCH_SOURCES", sources));
    }
    for name in &values.before {
        let hook = Hook { name, variables: &variables, input: &[], timeout: values.action_timeout };
        let result = cancel.run_until_cancelled(env.host.run_before_backup(hook)).await;
        let result = result.ok_or_else(|| with_cause(RepoError::cancelled()))?;
        let report = result.map_err(|why| (Cause::BEFORE_HOOK, RepoError::invalid(why)))?;
        for reason in report.failed_dumps {
            finished.fail(Cause::BEFORE_HOOK, &reason);
        }
        for warning in report.warnings {
            // A command prints the warnings of its backup, and would show a logged warning twice.
            tracing::info!("the hook {name} warns: {warning}");
            progress.warn(warning);
        }
    }
    Ok(())
}

/// Runs the `after` hooks ahead of the upload, once all sources are in file system snapshots. Returns the hooks that
/// are still pending. They include each one that has failed, because it may need the snapshots gone, as `umount` does.
pub(super) async fn run_after_early(env: &Env, job: &PolicyJob) -> PendingHooks {
    let values = &job.values;
    let variables =
        [job_variable(&job.name), ("NUTHATCH_RESULT", "pending".into()), ("NUTHATCH_OUTCOME", "pending".into())];
    let mut still_pending = PendingHooks { names: Vec::new(), timeout: values.action_timeout };
    for name in &values.after {
        let hook = Hook { name, variables: &variables, input: &[], timeout: values.action_timeout };
        if let Err(why) = env.host.run(hook).await {
            tracing::warn!("a hook has failed, and runs again after the upload: {why}");
            still_pending.names.push(name.clone());
        }
    }
    still_pending.names.extend_from_slice(&values.after_upload);
    // If this is lost, a crash makes them all run once more.
    let _ = RunLog::change(env, |log| log.pending_hooks = still_pending.clone()).await;
    still_pending
}

/// Runs every pending hook at the end of a backup, even if some fail. Returns the reasons of those that failed.
pub(super) async fn run_after(
    env: &Env,
    job: &JobName,
    pending_hooks: &PendingHooks,
    snapshot: Option<SnapshotId>,
    mut outcome: RunOutcome,
) -> Vec<String> {
    let result = if snapshot.is_some() { "stored" } else { "failed" };
    let mut failures = Vec::new();
    let mut unfinished = Vec::new();
    for name in &pending_hooks.names {
        let mut variables = vec![("NUTHATCH_RESULT", result.to_owned()), ("NUTHATCH_OUTCOME", outcome.name().into())];
        variables.push(job_variable(job));
        variables.extend(snapshot.map(|id| ("NUTHATCH_SNAPSHOT", id.to_string())));
        let hook = Hook { name, variables: &variables, input: &[], timeout: pending_hooks.timeout };
        if let Err(reason) = env.host.run(hook).await {
            tracing::warn!("{reason}");
            failures.push(reason);
            // During a shutdown, the service that the hook needs may be gone already.
            if outcome == RunOutcome::Interrupted {
                unfinished.push(name.clone());
            }
            // A later hook may report the outcome to a monitor. Without a snapshot, the backup's own error stands.
            if snapshot.is_some() {
                outcome = RunOutcome::Failed(Cause::AFTER_HOOK);
            }
        }
    }

    let timeout = if unfinished.is_empty() { Duration::ZERO } else { pending_hooks.timeout };
    // If this is lost, they run once more.
    let _ = RunLog::change(env, |log| log.pending_hooks = PendingHooks { names: unfinished, timeout }).await;
    failures
}

fn job_variable(job: &JobName) -> (&'static str, String) {
    ("NUTHATCH_JOB", job.to_string())
}

#[cfg(test)]
#[path = "hooks_tests.rs"]
mod tests;
