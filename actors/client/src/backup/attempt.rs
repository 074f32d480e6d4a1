//! One attempt at a backup, which reads one set of file system snapshots. It follows a storage that moves, and ends
//! early if a snapshot is lost or the policy selects other files.

use std::sync::Arc;

use protocol::time::UnixMillis;
use repo::{BackupOutcome, CancellationToken, DamagedObjects, RepoError, RepoErrorKind, RunProgress};

use super::{
    LeasedBackup, disk_layout,
    fs_snapshot::FsSnapshots,
    journal::UploadJournal,
    policy_change::PolicyChange,
    readiness::{self, BackupMode},
    stall,
};
use crate::{BackupRequest, Client, ClientConfiguration, damage, policy::SignedPolicy, throttle::PolicyThrottle};

/// The maximum number of restarts because the storage has moved.
const STORAGE_MOVES_MAX: u32 = 4;

impl Client {
    /// Makes one attempt. The caller holds the backup lock, and removes the file system snapshots afterwards.
    ///
    /// The run of a job passes the policy by which it has found its sources and has waited until it can upload.
    pub(super) async fn attempt_backup(
        &mut self,
        request: BackupRequest,
        mut policy: Option<Arc<SignedPolicy>>,
        snapshots: &mut FsSnapshots,
        progress: Arc<RunProgress>,
        cancel: CancellationToken,
    ) -> Result<BackupOutcome, RepoError> {
        let env = self.env.clone();
        let started = env.clock.now();
        let is_import = request.import_origin().is_some();
        if snapshots.host_files.is_none() {
            disk_layout::record_if_whole_system(&env, &request, &progress, &cancel).await;
        }

        let mut storage_moves = 0;
        let result = loop {
            let retry_policy = &request.retry_policy;
            // With a policy at hand, an orchestrator has already answered, so the full timeout applies.
            let timeout = if policy.is_some() { retry_policy.timeout } else { retry_policy.contact_timeout() };
            let mut configuration = self.configure_with_retries(timeout, &progress, &cancel).await?;
            if policy.is_none() {
                let ready = self.until_ready(&mut configuration, &request, BackupMode::NamedPaths, &progress, &cancel);
                Box::pin(ready).await.map_err(|(_, error)| error)?;
            }

            let layers_of_run = |followed: &SignedPolicy| followed.layers_for_run(&request.job, &request.overrides);
            let original = layers_of_run(policy.get_or_insert_with(|| configuration.policy.clone()));
            snapshots.outdated_by = PolicyChange::between(&original, &layers_of_run(&configuration.policy), &request);
            if snapshots.outdated_by.is_some() {
                tracing::info!("the policy selects other files now; the backup starts again and keeps its uploads");
                return Err(RepoError::new(RepoErrorKind::Retry, "the policy has changed during the backup"));
            }

            let backup =
                Box::pin(self.prepare_backup(configuration, &request, started, snapshots, &progress, &cancel)).await?;

            let Some(result) = backup.run_monitored(snapshots).await else {
                // The next round fetches the new policy, and finds out how much must be repeated.
                progress.set_wait_reason(None);
                progress.restart_walk_counters();
                continue;
            };

            let has_failed = result
                .as_ref()
                .is_err_and(|error| !matches!(error.kind, RepoErrorKind::Cancelled | RepoErrorKind::Superseded));
            let can_restart = backup.can_reread_sources() && storage_moves < STORAGE_MOVES_MAX;
            let must_restart = has_failed && can_restart && backup.has_new_storage_or_keys().await;
            if !must_restart {
                backup.report_damage(damage::BRIEF_TIMEOUT).await;
                break result;
            }

            tracing::warn!(
                "the storage has moved or the domain has new keys; the backup continues with the new configuration"
            );
            progress.set_wait_reason(None);
            progress.restart_walk_counters();
            storage_moves += 1;
        };

        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => return Err(Box::pin(snapshots.explain_error(&env, error, &progress)).await),
        };
        // A share that follows the newest snapshot must not move to old files.
        if !is_import {
            self.renew_shares(&outcome.snapshot_id).await;
        }
        Ok(outcome)
    }

    /// Opens the journal, applies the policy and takes the file system snapshots.
    async fn prepare_backup(
        &self,
        configuration: ClientConfiguration,
        request: &BackupRequest,
        started: UnixMillis,
        snapshots: &mut FsSnapshots,
        progress: &Arc<RunProgress>,
        cancel: &CancellationToken,
    ) -> Result<LeasedBackup<'_>, RepoError> {
        if self.welcome.newest_generation() < configuration.domain.generation {
            tracing::warn!(
                "this machine does not have its domain's newest secret and is backing up with an older one: ask an \
                 admin to run `nuthatch domain deliver`"
            );
        }

        let repository = configuration.storage.repository;
        let journal = UploadJournal::open(&self.env, repository).await;
        self.retry_until_timeout(request.retry_policy.timeout, progress, cancel, || {
            self.report_and_check_version(&configuration)
        })
        .await?;
        let request = self.apply_policy(&configuration, request.clone()).await;
        let values = Box::new(configuration.policy.layers_for_run(&request.job, &request.overrides).resolve().values());
        let throttle = Arc::new(PolicyThrottle::new(&self.env, &values));
        let mode = values.fs_snapshot;
        let files = Box::pin(snapshots.take_or_reuse(&self.env, mode, &request, progress, cancel)).await?;
        let damaged = Arc::<DamagedObjects>::default();
        damage::load_unconfirmed(&self.env, repository, &damaged);

        let query = Box::new(self.series_query(&configuration, &request)?);
        let progress = progress.clone();
        let cancel = cancel.child_token();
        Ok(LeasedBackup {
            client: self,
            configuration,
            request,
            series_query: query,
            chosen_series: Default::default(),
            files,
            throttle,
            journal,
            progress,
            started_at: started,
            damaged,
            cancel,
        })
    }
}

impl LeasedBackup<'_> {
    /// Runs the backup until it ends, or until its snapshots or its storage no longer apply. Returns `None` if it has
    /// stopped because the policy selects other files.
    async fn run_monitored(&self, snapshots: &FsSnapshots) -> Option<Result<BackupOutcome, RepoError>> {
        // The future is boxed because it holds a whole checkpoint.
        let mut run = Box::pin(self.run());
        let result = tokio::select! {
            result = &mut run => Some(result),
            reason = Box::pin(self.until_must_stop(snapshots)) => {
                // A cancelled run closes its lease, which would otherwise delay a prune.
                self.cancel.cancel();
                match run.await {
                    Err(error) if error.kind == RepoErrorKind::Cancelled => reason.map(Err),
                    result => Some(result),
                }
            }
        };
        self.journal.flush().await;
        result
    }

    /// Returns the error that must end the backup, or `None` if the policy selects other files.
    async fn until_must_stop(&self, snapshots: &FsSnapshots) -> Option<RepoError> {
        let env = &self.client.env;
        tokio::select! {
            never = Box::pin(self.estimate_size()) => match never {},
            never = stall::warn_while_blocked(&*env.clock, &self.progress) => match never {},
            error = snapshots.until_failed(env) => Some(error),
            error = readiness::give_up_on_space(&*env.clock, &self.progress), if snapshots.keeps_services_stopped() => Some(error),
            () = self.until_storage_moved() => {
                Some(RepoError::new(RepoErrorKind::Retry, "the storage has moved: run the command again"))
            }
            () = Box::pin(self.until_policy_changes_files()) => None,
        }
    }
}
