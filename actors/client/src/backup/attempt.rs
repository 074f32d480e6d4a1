//! One attempt at a backup, which reads one set of file system snapshots. It follows a storage that moves, and ends
//! early if a snapshot is lost or the policy selects other files.

use std::sync::Arc;

use protocol::{replicated::cluster_version, time::UnixMillis};
use repo::{CancellationToken, DamagedObjects, Kind, Outcome, Progress, RepoError};

use super::{Backup, disk_layout, fs_snapshot::FsSnapshots, journal::Journal, stall};
use crate::{BackupRequest, Client, Configuration, damage, policy::Followed};

/// The maximum number of restarts because the storage has moved.
const MOVES_MAX: u32 = 4;

impl Client {
    /// Makes one attempt. The caller holds the backup lock, and removes the file system snapshots afterwards.
    pub(super) async fn attempt_backup(
        &mut self,
        request: BackupRequest,
        snapshots: &mut FsSnapshots,
        progress: Arc<Progress>,
        cancel: CancellationToken,
    ) -> Result<Outcome, RepoError> {
        let env = self.env.clone();
        let started = env.clock.now();
        let is_import = request.import_origin().is_some();
        if is_import {
            // An older orchestrator would take the import for a new backup, and retention would expire its history.
            self.link.require_cluster_version(&*env.clock, cluster_version::HISTORY, "an import").await?;
        }
        if snapshots.outside.is_none() {
            disk_layout::record(&env, &request, &progress, &cancel).await;
        }

        let mut moves = 0;
        // A backup by policy already has its sources and rules from this one.
        let mut first_policy = self.followed();
        let result = loop {
            let configuration = self.configure_with_retries(&request.retry_policy, &progress, &cancel).await?;
            let policy = first_policy.get_or_insert_with(|| configuration.followed.clone());
            let backup =
                Box::pin(self.prepare_backup(configuration, &request, started, snapshots, &progress, &cancel)).await?;

            let result = backup.run_monitored(policy, snapshots).await;
            if snapshots.is_outdated {
                return result;
            }

            let has_failed =
                result.as_ref().is_err_and(|error| !matches!(error.kind, Kind::Cancelled | Kind::Superseded));
            let can_restart = backup.can_reread_sources() && moves < MOVES_MAX;
            let must_restart = has_failed && can_restart && backup.has_new_storage_or_keys().await;
            if !must_restart {
                backup.report_damage(damage::BRIEF_TIMEOUT).await;
                break result;
            }

            tracing::warn!(
                "the storage has moved or the domain has new keys; the backup continues with the new configuration"
            );
            progress.wait_for(None);
            progress.walk_again();
            moves += 1;
        };

        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => return Err(Box::pin(snapshots.diagnose(&env, error, &progress)).await),
        };
        // A share that follows the newest snapshot must not move to old files.
        if !is_import {
            self.renew_shares(&outcome.snapshot).await;
        }
        Ok(outcome)
    }

    /// Opens the journal, applies the policy and takes the file system snapshots.
    async fn prepare_backup(
        &self,
        configuration: Configuration,
        request: &BackupRequest,
        started: UnixMillis,
        snapshots: &mut FsSnapshots,
        progress: &Arc<Progress>,
        cancel: &CancellationToken,
    ) -> Result<Backup<'_>, RepoError> {
        if self.welcome.generation() < configuration.domain.generation {
            tracing::warn!(
                "this machine does not have its domain's newest secret and is backing up with an older one: ask an \
                 admin to run `nuthatch domain deliver`"
            );
        }

        let repository = configuration.storage.repository;
        let journal = Journal::open(&self.env, repository).await;
        let (request, throttle) = self.apply_policy(&configuration, request.clone()).await?;
        let mode = configuration.followed.of_run(&request.job, &request.overrides).resolve().values().fs_snapshot;
        let files = Box::pin(snapshots.files(&self.env, mode, &request, progress, cancel)).await?;
        let damaged = Arc::<DamagedObjects>::default();
        damage::load_unconfirmed(&self.env, repository, &damaged);

        let query = Box::new(self.series_query(&configuration, &request)?);
        let progress = progress.clone();
        let cancel = cancel.clone();
        Ok(Backup {
            client: self,
            configuration,
            request,
            query,
            series: Default::default(),
            files,
            throttle,
            journal,
            progress,
            started,
            damaged,
            cancel,
        })
    }
}

impl Backup<'_> {
    /// Runs the backup until it ends, or until its snapshots, its storage or its `policy` no longer apply.
    async fn run_monitored(&self, policy: &Followed, snapshots: &mut FsSnapshots) -> Result<Outcome, RepoError> {
        let env = &self.client.env;
        let mut is_outdated = false;
        let result = tokio::select! {
            // The future is boxed because it holds a whole checkpoint.
            result = Box::pin(self.run()) => result,
            never = Box::pin(self.estimate_size()) => match never {},
            never = stall::warn(&*env.clock, &self.progress) => match never {},
            error = snapshots.until_failed(env) => Err(error),
            () = self.until_storage_moved() => {
                Err(RepoError::new(Kind::Retry, "the storage has moved: run the command again"))
            }
            () = Box::pin(self.until_policy_changed(policy)), if self.can_reread_sources() => {
                is_outdated = true;
                Err(RepoError::new(Kind::Retry, "the policy has changed while the backup waited for space"))
            }
        };

        self.journal.flush().await;
        if is_outdated {
            tracing::warn!("the backup starts again, because its policy has changed while it waited for space");
            snapshots.is_outdated = true;
        }
        result
    }
}
