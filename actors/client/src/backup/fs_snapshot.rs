//! Takes a backup's file system snapshots, and removes them.
//!
//! Unless snapshots are required, the loss of one does not fail the backup. The attempt ends as any other does,
//! with all its hooks. The next one takes new snapshots, among which the host leaves out those that would be lost
//! again.
//!
//! Invariant: removal relies only on the host's journal, so the end of a backup and the recovery from a crash are the
//! same step. Both run under the backup lock.

use std::{sync::Arc, time::Duration};

use control::policy::{FsSnapshot, PolicyJob};
use env::{Env, Files, run_blocking};
use repo::{CancellationToken, FsSnapshotFiles, FsSnapshotPlan, RepoError, RepoErrorKind, RunProgress};

use super::{hooks, policy_change::PolicyChange, stall};
use crate::{BackupRequest, runs::PendingHooks, state};

/// The interval at which a running backup checks that its snapshots have not run out of space.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// After so many losses of snapshots, a backup reads everything live, so that it comes to an end.
const LOSSES_MAX: u32 = 2;
const LOST_REPEATEDLY: &str = "this backup has lost its file system snapshots repeatedly";

/// The file system snapshots of a backup's current attempt.
#[derive(Default)]
pub(super) struct FsSnapshots {
    files: Option<Arc<FsSnapshotFiles>>,
    /// The number of times that the backup has given up its snapshots.
    loss_count: u32,
    /// Whether this attempt has lost an optional snapshot.
    is_lost: bool,
    /// The change of policy for which this attempt was given up. Only an admin can cause one, so it needs no limit.
    pub outdated_by: Option<PolicyChange>,
    /// The files of the host, if this is a backup by policy in a container.
    pub host_files: Option<Arc<dyn Files>>,
    /// The job whose `before` hooks have run, and may have stopped a database.
    pub job_with_open_hooks: Option<Box<PolicyJob>>,
    /// The hooks that are still pending, if the `after` hooks ran as soon as the snapshots were taken.
    pub pending_hooks: Option<PendingHooks>,
}

impl FsSnapshots {
    /// Returns the files to back up. An attempt reads the same snapshots even after the storage has moved.
    pub async fn take_or_reuse(
        &mut self,
        env: &Env,
        mode: FsSnapshot,
        request: &BackupRequest,
        progress: &Arc<RunProgress>,
        cancel: &CancellationToken,
    ) -> Result<Arc<dyn Files>, RepoError> {
        if let Some(files) = &self.files {
            return Ok(files.clone());
        }
        if let Some(files) = &self.host_files {
            if mode == FsSnapshot::Required {
                return Err(RepoError::invalid("a container cannot take snapshots of its host: set fs_snapshot=auto"));
            }
            return Ok(files.clone());
        }
        if mode == FsSnapshot::Off || request.stream.is_some() {
            return Ok(env.files.clone());
        }

        let live_files = env.files.clone();
        let shared_progress = progress.clone();
        let sources = request.sources.clone();
        let rules = request.rules.clone();
        let planning =
            run_blocking(&*env.blocking, move || FsSnapshotPlan::new(&*live_files, &sources, &rules, &shared_progress));
        let plan = tokio::select! {
            biased;
            () = cancel.cancelled() => return Err(RepoError::cancelled()),
            plan = planning => plan?,
            never = stall::warn_while_blocked(&*env.clock, progress) => match never {},
        };

        // This step cannot be cancelled, because a snapshot might then appear after the removal.
        let host_env = env.clone();
        let shared_progress = progress.clone();
        let is_required = mode == FsSnapshot::Required;
        let may_take = is_required || self.loss_count < LOSSES_MAX;
        let take = move || {
            if may_take {
                plan.take_snapshots(&host_env, is_required, &shared_progress)
            } else {
                plan.read_live(&host_env, LOST_REPEATEDLY, &shared_progress)
            }
        };
        let files = Arc::new(run_blocking(&*env.blocking, take).await);
        self.files = Some(files.clone());
        if is_required {
            check_still_valid(env, files.clone()).await.map_err(RepoError::invalid)?;
        }

        self.run_after_hooks_if_safe(env, &files, progress).await;
        Ok(files)
    }

    /// Resumes what the `before` hooks have stopped, unless a source is read live.
    async fn run_after_hooks_if_safe(&mut self, env: &Env, files: &FsSnapshotFiles, progress: &RunProgress) {
        let Some(job) = &self.job_with_open_hooks else { return };
        // On a machine that cannot take any snapshot, the long downtime is no surprise.
        let live_path = if files.has_snapshots() { files.first_live_path() } else { files.first_declined_path() };
        if let Some(path) = live_path {
            progress.warn(format!(
                "The after hooks run only when the upload has ended, because {} has no file system snapshot.",
                path.display()
            ));
        } else if files.has_snapshots() {
            self.pending_hooks = Some(hooks::run_after_early(env, job).await);
        }
    }

    /// Returns once a snapshot has become invalid, or threatens to fill its pool.
    pub async fn until_failed(&self, env: &Env) -> RepoError {
        while let Some(files) = self.files.clone().filter(|files| files.has_snapshots()) {
            env.clock.sleep(CHECK_INTERVAL).await;
            if let Err(message) = check_still_valid(env, files).await {
                return RepoError::invalid(message);
            }
        }
        std::future::pending().await
    }

    /// Returns the real cause of the error that has ended an attempt, and notes whether an optional snapshot was lost.
    pub async fn explain_error(&mut self, env: &Env, error: RepoError, progress: &RunProgress) -> RepoError {
        let was_stopped = matches!(error.kind, RepoErrorKind::Cancelled | RepoErrorKind::Superseded);
        let Some(files) = self.files.clone().filter(|files| files.has_snapshots() && !was_stopped) else {
            return error;
        };
        let is_required = files.is_required();
        // The reads from an invalid snapshot fail with an I/O error, which does not name the cause.
        let Err(loss) = check_still_valid(env, files).await else { return error };
        if !is_required {
            progress.warn(format!("The backup had to start again: {loss}."));
            self.is_lost = true;
        }
        RepoError::invalid(loss)
    }

    /// Removes the attempt's snapshots. Returns whether the backup must start again, because it has lost one or its
    /// policy is outdated.
    pub async fn end_attempt(&mut self, env: &Env, progress: &RunProgress) -> bool {
        let must_restart = self.is_lost || self.outdated_by.is_some();
        *self = Self { loss_count: self.loss_count + u32::from(self.is_lost), ..Self::default() };
        if must_restart {
            // The removal at the end repeats any warning of this one.
            remove_all(env, &RunProgress::default()).await;
            progress.set_wait_reason(None);
            progress.restart_walk_counters();
        } else {
            remove_all(env, progress).await;
        }
        must_restart
    }

    /// Ends an attempt that was given up for new exclusions, if the next one can run under the same `before` hooks.
    /// Returns whether it did.
    pub async fn restart_within_hooks(&mut self, env: &Env, progress: &RunProgress) -> bool {
        if self.outdated_by != Some(PolicyChange::Exclusions) || self.pending_hooks.is_some() {
            return false;
        }
        let paused_by = self.job_with_open_hooks.take();
        self.end_attempt(env, progress).await;
        self.job_with_open_hooks = paused_by;
        true
    }

    /// Whether `after` hooks have yet to resume what the `before` hooks have stopped.
    pub fn keeps_services_stopped(&self) -> bool {
        self.job_with_open_hooks.is_some() && self.pending_hooks.is_none()
    }

    /// Whether a missing or invalid snapshot has failed the backup.
    pub fn has_failed(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.has_failed())
    }
}

/// Fails with the reason if a file system snapshot can no longer be relied on.
async fn check_still_valid(env: &Env, files: Arc<FsSnapshotFiles>) -> Result<(), String> {
    run_blocking(&*env.blocking, move || files.confirm_readings().map(drop)).await
}

fn may_exist(env: &Env) -> bool {
    // The removal reports a file that cannot be read.
    env.disk.exists(state::FS_SNAPSHOTS.name).unwrap_or(true)
}

/// Removes this client's snapshots. Those that resist cause a warning, and stay in the journal for the next run.
pub(super) async fn remove_all(env: &Env, progress: &RunProgress) {
    if may_exist(env) {
        let host = env.host.clone();
        let disk = env.disk.clone();
        let warnings = run_blocking(&*env.blocking, move || host.remove_snapshots(&*disk)).await;
        for warning in warnings {
            progress.warn(warning);
        }
    }
}

/// Ends the jobs that a dead process has left in guests, and removes its snapshots unless a backup is running.
pub(crate) async fn remove_leftovers(env: &Env) {
    let host = env.host.clone();
    run_blocking(&*env.blocking, move || host.release_guests()).await;
    if may_exist(env)
        && let Ok(Some(_lock)) = state::try_lock_backups(env, "the agent")
    {
        let progress = RunProgress::default();
        remove_all(env, &progress).await;
        for warning in progress.warnings().iter() {
            tracing::warn!("{warning}");
        }
    }
}

#[cfg(test)]
#[path = "fs_snapshot_tests.rs"]
mod tests;
