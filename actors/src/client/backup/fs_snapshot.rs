//! Takes a backup's file system snapshots, and removes them.
//!
//! Invariant: removal relies only on the host's journal, so the end of a backup and the recovery from a crash are the
//! same step. Both run under the backup lock.

use std::{sync::Arc, time::Duration};

use control::policy::{FsSnapshot, Values};
use env::{Env, Files, fs_snapshot::JOURNAL, run_blocking};
use repo::{CancellationToken, Progress, RepoError, SnapshotFiles, SnapshotPlan};

use super::{by_policy, lock, stall};
use crate::client::{BackupRequest, agent::run_log::Finished};

/// The interval at which a running backup checks that its snapshots have not run out of space.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The file system snapshots of one backup. Dropping it releases them for removal.
#[derive(Default)]
pub(super) struct FsSnapshots {
    files: Option<Arc<SnapshotFiles>>,
    /// The policy whose `before` hooks have run, and may have paused a database.
    pub paused_by: Option<Box<Values>>,
    /// The result of the `after` hooks, if they ran as soon as the snapshots were taken.
    pub resumed: Option<Finished>,
}

impl FsSnapshots {
    /// Returns the files to back up. The snapshots are taken once, so a backup that restarts reads the same ones.
    pub async fn files(
        &mut self,
        env: &Env,
        mode: FsSnapshot,
        request: &BackupRequest,
        progress: &Arc<Progress>,
        cancel: &CancellationToken,
    ) -> Result<Arc<dyn Files>, RepoError> {
        if let Some(files) = &self.files {
            return Ok(files.clone());
        }
        if mode == FsSnapshot::Off || request.stream.is_some() {
            return Ok(env.files.clone());
        }
        let (live, watched) = (env.files.clone(), progress.clone());
        let (sources, rules) = (request.sources.clone(), request.rules.clone());
        let planning = run_blocking(&*env.blocking, move || SnapshotPlan::new(&*live, &sources, &rules, &watched));
        let plan = tokio::select! {
            biased;
            () = cancel.cancelled() => return Err(RepoError::cancelled()),
            plan = planning => plan?,
            never = stall::warn(&*env.clock, progress) => match never {},
        };
        // This step cannot be cancelled, because a snapshot might then appear after the removal.
        let (machine, watched) = (env.clone(), progress.clone());
        let (files, confirmed) = run_blocking(&*env.blocking, move || {
            let files = Arc::new(plan.take(&machine, mode == FsSnapshot::Required, &watched));
            let confirmed = files.confirm_readings();
            (files, confirmed)
        })
        .await;
        self.files = Some(files.clone());
        confirmed.map_err(RepoError::invalid)?;
        if let Some(values) = self.paused_by.take().filter(|_| files.has_snapshots()) {
            match files.live_path() {
                None => self.resumed = Some(by_policy::resume(env, &values).await),
                Some(path) => progress.warn(format!(
                    "The after hooks run only when the upload has ended, because {} has no file system snapshot.",
                    path.display()
                )),
            }
        }
        Ok(files)
    }

    /// Returns once a snapshot has become invalid, or threatens to fill its pool.
    pub async fn until_failed(&self, env: &Env) -> RepoError {
        while let Some(files) = self.files.clone().filter(|files| files.has_snapshots()) {
            env.clock.sleep(CHECK_INTERVAL).await;
            if let Err(message) = run_blocking(&*env.blocking, move || files.confirm_readings()).await {
                return RepoError::invalid(message);
            }
        }
        std::future::pending().await
    }

    /// Whether a missing or invalid snapshot has failed the backup.
    pub fn has_failed(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.has_failed())
    }
}

fn may_exist(env: &Env) -> bool {
    env.disk.exists(JOURNAL).unwrap_or(false)
}

/// Removes this client's snapshots. Those that resist cause a warning, and stay in the journal for the next run.
pub(super) async fn remove(env: &Env, progress: &Progress) {
    if may_exist(env) {
        let (host, disk) = (env.host.clone(), env.disk.clone());
        let warnings = run_blocking(&*env.blocking, move || host.remove_snapshots(&*disk)).await;
        warnings.into_iter().for_each(|warning| progress.warn(warning));
    }
}

/// Removes the snapshots that a dead process has left, unless a backup is running.
pub(in crate::client) async fn remove_leftovers(env: &Env) {
    if may_exist(env)
        && let Ok(Some(_turn)) = lock::try_take(env, "the agent")
    {
        let progress = Progress::default();
        remove(env, &progress).await;
        progress.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    }
}
