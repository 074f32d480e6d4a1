//! Runs a backup as a chain of parts, each under its own lease. The walk continues from one part to the next, even
//! within a file or stream.
//!
//! A backup passes through `by_policy` or `request`, then `readiness` and `attempt`, and then `LeasedBackup::run`,
//! which alternates between `lease` and `commit`.
//!
//! Invariant: a process rereads source data only if chunks that it relied on were lost, and never repeats an upload. A
//! part that finishes in time is committed; otherwise the next part adopts its packs from the journal. Only this
//! process can get a follow-up lease, and only while no other backup of this client has started.

mod attempt;
pub(super) mod by_policy;
mod commit;
mod dated_sources;
mod discovery;
mod disk_layout;
mod dry_run;
pub(super) mod fs_snapshot;
pub(super) mod hooks;
mod job;
mod journal;
mod lease;
pub(super) mod lock;
mod new_disks;
mod online_copies;
mod parts;
mod policy_change;
mod readiness;
mod reconfiguration;
pub(super) mod request;
pub(super) mod rewrite;
mod running;
mod series;
pub(super) mod sources;
mod stall;
#[cfg(test)]
mod tests;
pub(super) mod wait_for;

use std::{
    convert::Infallible,
    sync::{Arc, OnceLock},
    time::Duration,
};

use env::Files;
use protocol::{
    failure::Failure,
    ids::{LeaseId, RepositoryId},
    replicated::Lease,
    time::UnixMillis,
    wire::{self, Call},
};
use repo::{BackupCheckpoint, BackupOutcome, CancellationToken, DamagedObjects, RepoError, RepoErrorKind, RunProgress};

use self::{
    journal::UploadJournal,
    parts::{PartTotals, StallTimer},
    series::SeriesQuery,
};
use super::{
    BackupRequest, Client, ClientConfiguration, damage,
    state::{self, formats::ChosenSeries},
    throttle::PolicyThrottle,
};

/// The interval between lease checks, by which a superseded backup stops even if it has nothing to upload.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of restarts because reused chunks were lost or forged.
const DAMAGE_RESTARTS_MAX: u32 = 8;
/// The number of times that a backup starts again because a prune has fenced it.
const PRUNE_RESTARTS_MAX: u32 = 8;
/// The delay before a failed call is retried.
pub const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The delay before the total size is estimated, and before a suspended estimate continues. Shorter backups need none.
const ESTIMATE_AFTER: Duration = Duration::from_secs(5);

/// One backup under way.
pub struct LeasedBackup<'a> {
    pub client: &'a Client,
    pub configuration: ClientConfiguration,
    pub request: BackupRequest,
    series_query: Box<SeriesQuery>,
    /// The series, which is chosen under the first lease.
    chosen_series: OnceLock<ChosenSeries>,
    /// The files to read, which may be in file system snapshots.
    pub files: Arc<dyn Files>,
    pub throttle: Arc<PolicyThrottle>,
    pub journal: UploadJournal,
    pub progress: Arc<RunProgress>,
    pub started_at: UnixMillis,
    /// Objects known to be bad, including those that any part of this backup has found.
    pub damaged: Arc<DamagedObjects>,
    pub cancel: CancellationToken,
}

/// The state that a backup carries from one lease to the next.
struct LeaseChain {
    parts: PartTotals,
    /// The position at which the walk continues. Without one, it starts from the beginning.
    checkpoint: Option<BackupCheckpoint>,
    /// The files of the current walk, with its online copies.
    walked_files: Option<Arc<dyn Files>>,
    last_lease: Option<LeaseId>,
    stall_timer: StallTimer,
    restarts_for_damage: u32,
    restarts_for_prunes: u32,
}

impl LeasedBackup<'_> {
    /// Backs up under one lease after another, until the last part is committed.
    pub async fn run(&self) -> Result<BackupOutcome, RepoError> {
        let mut chain = LeaseChain {
            parts: PartTotals::new(self.request.retry_policy.part_after, self.request.retry_policy.part_bytes),
            checkpoint: None,
            // A dump may take longer than a lease lasts, so it comes first.
            walked_files: Some(Box::pin(self.files_for_new_walk()).await?),
            last_lease: None,
            stall_timer: StallTimer::default(),
            restarts_for_damage: 0,
            restarts_for_prunes: 0,
        };
        loop {
            let lease = self.acquire_lease(&mut chain).await?;
            // Clone detection must know the lease before anything is stored under it.
            self.client.record_lease(lease.id).await;
            chain.last_lease = Some(lease.id);

            let files = match &chain.walked_files {
                Some(files) => files.clone(),
                None => chain.walked_files.insert(Box::pin(self.files_for_new_walk()).await?).clone(),
            };
            let transferred_before = self.progress.bytes_moved.get();
            let committed = tokio::select! {
                committed = self.back_up_part(&lease, files, &chain.parts, &mut chain.checkpoint) => committed,
                () = self.cancel.cancelled() => Err(RepoError::cancelled()),
            };
            match committed {
                Ok(part) => {
                    self.journal.forget_committed(&lease).await;
                    chain.parts.add_committed(&part);
                    if part.commit_facts.complete {
                        return Ok(chain.parts.total(part));
                    }
                    if self.must_yield(&part) {
                        return Err(RepoError::cancelled());
                    }
                }
                Err(error) => {
                    let has_uploaded = self.progress.bytes_moved.get() > transferred_before;
                    self.handle_failed_part(error, &lease, has_uploaded, &mut chain).await?;
                }
            }

            if chain.checkpoint.is_none() {
                self.restart_walk(&mut chain);
            }
            let is_waiting = self.check_stall_timeout(&mut chain.stall_timer)?;
            // During an outage the timeout ends the backup, and not the count of leases without progress.
            if !is_waiting {
                chain.parts.check_progress()?;
            }
        }
    }

    /// Gets the next lease, and overcomes the refusals that a client can overcome by itself.
    async fn acquire_lease(&self, chain: &mut LeaseChain) -> Result<Lease, RepoError> {
        loop {
            let can_restart = chain.last_lease.is_none() || self.can_reread_sources();
            let has_restarts_left = chain.restarts_for_prunes < PRUNE_RESTARTS_MAX;
            match self.next_lease(chain.last_lease, &mut chain.stall_timer).await {
                // The storage was pruned since the last lease, so the chunks that the walk has reused may be gone.
                Err(error) if error.kind == RepoErrorKind::Fenced && can_restart && has_restarts_left => {
                    tracing::warn!(
                        "the backup restarts because of a prune, and reuses the uploads that are still stored"
                    );
                    chain.last_lease = None;
                    chain.restarts_for_prunes += 1;
                    self.restart_walk(chain);
                }
                lease => return lease,
            }
        }
    }

    /// Prepares to continue under a new lease, or returns the error if it ends the backup.
    async fn handle_failed_part(
        &self,
        error: RepoError,
        lease: &Lease,
        has_uploaded: bool,
        chain: &mut LeaseChain,
    ) -> Result<(), RepoError> {
        match error.kind {
            // The lease has expired or was closed. The next one adopts its uploads.
            RepoErrorKind::Fenced if chain.checkpoint.is_some() || self.can_reread_sources() => {
                tracing::warn!(%error, "continuing under a new lease");
                chain.parts.add_uncommitted(has_uploaded);
                Ok(())
            }
            // Reused data is missing. The next lease still adopts this one's uploads.
            RepoErrorKind::Poisoned if self.can_reread_sources() => {
                tracing::warn!(%error, "continuing under a new lease, without the lost data");
                self.close_lease(lease).await;
                // Damage that the orchestrators confirm is listed as suspect in all later leases.
                self.report_damage(damage::REPORT_TIMEOUT).await;
                chain.parts.add_uncommitted(true);
                chain.restarts_for_damage += 1;
                if chain.restarts_for_damage > DAMAGE_RESTARTS_MAX { Err(error) } else { Ok(()) }
            }
            RepoErrorKind::Superseded => Err(error),
            _ => {
                self.close_lease(lease).await;
                Err(error)
            }
        }
    }

    /// Whether to stop after this part for another job. The next attempt resumes from the part, but would read a device
    /// from its start.
    fn must_yield(&self, part: &BackupOutcome) -> bool {
        let has_advanced =
            self.request.retry_policy.yields_after_bytes.is_some_and(|bytes| self.progress.bytes.get() > bytes);
        let can_resume = self.can_reread_sources() && self.request.rules.device_sources.is_empty();
        let has_stored_data = part.stats.bytes_new > 0;
        has_advanced && can_resume && has_stored_data && state::JOB_WAITING.is_held(&*self.client.env.disk)
    }

    /// A stream cannot be read a second time.
    fn can_reread_sources(&self) -> bool {
        self.request.stream.is_none()
    }

    fn restart_walk(&self, chain: &mut LeaseChain) {
        chain.checkpoint = None;
        chain.walked_files = None;
        self.progress.restart_walk_counters();
        chain.parts.restart_walk();
    }

    /// Returns whether the backup is waiting. Fails once the wait, across leases, exceeds the timeout.
    fn check_stall_timeout(&self, stall_timer: &mut StallTimer) -> Result<bool, RepoError> {
        let now = self.client.env.clock.monotonic();
        let transferred = self.progress.bytes_moved.get();
        stall_timer.check(self.progress.wait_reason(), now, transferred, self.request.retry_policy.timeout)
    }

    /// Reports the newly found missing, damaged or forged objects.
    pub async fn report_damage(&self, timeout: Duration) {
        self.client
            .report_damage(self.configuration.storage.repository, &self.damaged.found_by_this_run(), timeout)
            .await;
    }

    /// Estimates the total size of a long backup, once no earlier snapshot gives it or the backup has outgrown that.
    pub async fn estimate_size(&self) -> Infallible {
        let Self { client: Client { env, .. }, request, progress, .. } = self;
        if request.stream.is_none() {
            // An earlier attempt may have counted other sources.
            progress.set_estimated_bytes(0);
            env.clock.sleep(ESTIMATE_AFTER).await;
            while progress.bytes_expected().is_some_and(|expected| progress.bytes.get() <= expected) {
                env.clock.sleep(ESTIMATE_AFTER).await;
            }

            // An estimate must not keep file system snapshots from being removed.
            let files = self.live_files();
            let blocking = &*env.blocking;
            let mut suspended =
                repo::estimate_size(files.clone(), blocking, &request.sources, &request.rules, progress).await;
            while let Some(count) = suspended {
                env.clock.sleep(ESTIMATE_AFTER).await;
                suspended = count.resume(blocking, progress).await;
            }
        }
        std::future::pending().await
    }

    /// Retries a call until an orchestrator answers or the timeout expires.
    async fn call_with_retries<C: Call + Sync>(&self, call: C) -> Result<C::Reply, RepoError> {
        self.retry(|| self.client.link.call(call.clone())).await
    }

    /// Asks the orchestrators to check the storage for missing objects.
    async fn check_storage(&self, repository: RepositoryId) -> Result<wire::SuspectSummary, RepoError> {
        self.retry(|| self.client.link.call_with_scrub_timeout(wire::CheckStorage { repository })).await
    }

    async fn retry<T, A>(&self, call: impl Fn() -> A) -> Result<T, RepoError>
    where
        A: Future<Output = Result<T, Failure>>,
    {
        self.client.retry_until_timeout(self.request.retry_policy.timeout, &self.progress, &self.cancel, call).await
    }
}
