//! Uploads one part of a backup under its lease, and commits it.

use std::{sync::Arc, time::Duration};

use actors_net::AGENT;
use env::Files;
use protocol::{format::keys::KeeperKey, replicated::Lease, wire};
use repo::{BackupCheckpoint, BackupOutcome, BackupRun, CancellationToken, RepoContext, RepoError, RepoErrorKind};

use super::{LeasedBackup, RETRY_DELAY, parts::PartTotals};
use crate::{ConfigurationNeed, ticketed_objects::UploadSettings};

/// The maximum number of checks that the storage has an uploaded commit object.
const COMMIT_ATTEMPTS_MAX: u32 = 5;
/// A reply that takes longer than this may be stale.
const STALE_AFTER: Duration = Duration::from_secs(1);

impl LeasedBackup<'_> {
    /// Backs up under one lease, and commits.
    pub(super) async fn back_up_part(
        &self,
        lease: &Lease,
        files: Arc<dyn Files>,
        parts: &PartTotals,
        checkpoint: &mut Option<BackupCheckpoint>,
    ) -> Result<BackupOutcome, RepoError> {
        let mut context = self.upload_context(lease, checkpoint.is_some()).await?;
        context.files = files;
        self.register_keeper_key(context.keys.keeper_key()).await?;

        let mut parameters = self.part_parameters(lease, parts).await;
        parameters.rules.has_online_copies = !Arc::ptr_eq(&context.files, &self.files);
        parameters.sources = context.files.sources_with_guests(&parameters.sources);
        let wind_up = parameters.end_part.clone();
        let wind_up_in_time = async {
            self.client.env.clock.sleep(parts.part_after()).await;
            wind_up.cancel();
            std::future::pending().await
        };
        let part = tokio::select! {
            part = repo::backup(context, parameters, checkpoint, self.progress.clone()) => part?,
            superseded = self.until_superseded(lease, &wind_up) => return Err(superseded.into()),
            never = wind_up_in_time => never,
        };

        self.close_lease_if_data_was_lost(lease).await?;
        if let Err(failure) = self.client.send_key_ring(&self.configuration).await {
            tracing::debug!(%failure, "cannot deposit the key ring with the orchestrators");
        }

        match self.commit(lease, &part).await {
            Ok(()) => {
                // An import has the date of its original, so it says nothing about `latest`.
                if self.request.import_origin().is_none() {
                    self.client.remember_snapshot(lease.repository, &part).await;
                    self.remember_series(lease, &part).await;
                }
                Ok(part)
            }
            // The storage accepted the commit object and has lost it since, so it may have lost more.
            Err(missing) if missing.kind == RepoErrorKind::NotFound => {
                *checkpoint = None;
                Err(RepoError::new(RepoErrorKind::Poisoned, missing.message))
            }
            Err(error) => Err(error),
        }
    }

    /// The keys, the files and the storage with which a part is uploaded.
    pub(super) async fn upload_context(&self, lease: &Lease, continues_walk: bool) -> Result<RepoContext, RepoError> {
        let client = self.client;
        let settings = UploadSettings {
            lease: lease.id,
            timeout: self.request.retry_policy.timeout,
            progress: self.progress.clone(),
            throttle: Some(self.throttle.clone()),
        };
        let owner = (&client.enrollment.client, &lease.repository);
        let mut context = client.repo_context(&self.configuration, owner, Some(settings))?;
        context.files = self.files.clone();
        context.damaged_objects = self.damaged.clone();

        // Index segments that were published after a rotation need the new keys, and a stream cannot restart.
        if continues_walk
            && let Ok((_, _, Some(index_keys))) = client.fetch_configuration(ConfigurationNeed::Storage).await
        {
            context.keys = Arc::new(client.repo_keys_with(&self.configuration, owner, &index_keys)?);
        }
        Ok(context)
    }

    /// Registers the keeper key, without which orchestrators can neither attest a snapshot nor prune its domain.
    /// Registering it under each lease also covers a ledger that was rebuilt since the last one.
    async fn register_keeper_key(&self, keeper: KeeperKey) -> Result<(), RepoError> {
        match self.call_with_retries(wire::StoreKeeperKey { keeper }).await {
            Err(refusal) if refusal.kind == RepoErrorKind::Invalid => {
                // The remedy needs the key ring, which a client that has never committed may not have deposited.
                self.retry(|| self.client.send_key_ring(&self.configuration)).await?;
                let message = "the orchestrators refuse this machine's keeper key, so they could not check its snapshots. \
                    Someone else may have used this client's keys: run `nuthatch key rotate`, then back up again";
                Err(RepoError::invalid(message).because(refusal))
            }
            done => done,
        }
    }

    async fn part_parameters(&self, lease: &Lease, parts: &PartTotals) -> BackupRun {
        let request = &self.request;
        BackupRun {
            sources: request.sources.clone(),
            rules: self.rules_in_series(),
            stream: request.stream.clone(),
            lease: lease.clone(),
            host: request.host.clone(),
            description: request.description.clone(),
            tags: request.tags.clone(),
            program: AGENT.into(),
            started_at: self.started_at,
            memory_bytes: request.limits.memory_bytes,
            parallel_uploads: request.limits.transfers,
            uncommitted_packs: self.journal.adoptable_packs(lease).await,
            journal: Arc::new(self.journal.clone()),
            end_part: CancellationToken::new(),
            part_bytes_max: parts.part_bytes(),
            cancel: self.cancel.clone(),
        }
    }

    /// Prevents a commit that may rely on lost objects. The next lease lists them as suspect, and the backup is checked
    /// against them then.
    async fn close_lease_if_data_was_lost(&self, lease: &Lease) -> Result<(), RepoError> {
        let suspects = self.check_storage(lease.repository).await?;
        if suspects.epoch > lease.view.epoch {
            tracing::warn!("the storage has lost data since this backup started");
            self.call_with_retries(wire::Close { lease: lease.id }).await?;
        }
        Ok(())
    }

    /// Asks the orchestrators to commit an uploaded part. Fails with `NotFound` if the storage lacks its commit object.
    async fn commit(&self, lease: &Lease, part: &BackupOutcome) -> Result<(), RepoError> {
        let clock = &self.client.env.clock;
        let commit = wire::Commit { repository: lease.repository, commit: part.commit_facts.clone() };
        let mut attempts = 0;
        loop {
            attempts += 1;
            let may_repeat = attempts < COMMIT_ATTEMPTS_MAX;
            let requested_at = clock.monotonic();
            match self.call_with_retries(commit.clone()).await {
                Ok(committed) if committed != part.snapshot_id => {
                    let message = "the orchestrators committed a different snapshot than this client submitted";
                    return Err(RepoError::internal(message));
                }
                // The reply may be stale. Repeating the call makes the orchestrator check the storage again.
                Ok(_) if clock.monotonic().saturating_sub(requested_at) > STALE_AFTER && may_repeat => {}
                Ok(_) => return Ok(()),
                // On some storages a new object takes a moment to become visible.
                Err(error) if error.kind == RepoErrorKind::NotFound && may_repeat => clock.sleep(RETRY_DELAY).await,
                Err(error) => return Err(error),
            }
        }
    }
}
