//! Runs a backup as a chain of parts, each under its own lease. The walk continues from one part to the next, even
//! within a file or stream.
//!
//! Invariant: a process rereads source data only if chunks that it relied on were lost, and never repeats an upload. A
//! part that finishes in time is committed; otherwise the next part adopts its packs from the journal. Only this
//! process can get a follow-up lease, and only while no other backup of this client has started.

pub(super) mod by_policy;
pub(super) mod cloud_only;
mod disk_layout;
mod dry_run;
pub(super) mod fs_snapshot;
mod journal;
pub(super) mod lock;
mod parts;
mod policy_change;
pub(super) mod request;
pub(super) mod running;
mod stall;
mod throttle;
pub(super) mod torn_files;

use std::{convert::Infallible, sync::Arc, time::Duration};

use actors_net::AGENT;
use env::{Files, store::Throttle};
use protocol::{
    failure::{Code, Failure},
    format::keys::KeeperKey,
    ids::{LeaseId, RepositoryId},
    replicated::Lease,
    time::UnixMillis,
    wire::{self, Call},
};
use repo::{BackupJob, CancellationToken, Checkpoint, DamagedObjects, Kind, Outcome, Progress, RepoError};

use self::{
    journal::Journal,
    lock::Contention,
    parts::{Parts, Standstill},
};
use super::{BackupRequest, Client, Configuration, Need, RetryPolicy, damage, ticketed_objects::Writing};

/// The interval between lease checks, by which a superseded backup stops even if it has nothing to upload.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of restarts because reused chunks were lost or forged.
const POISONED_MAX: u32 = 8;
/// The number of times that a backup starts again because a prune has fenced it.
const PRUNED_MAX: u32 = 8;
/// The maximum number of checks that the storage has an uploaded commit object.
const COMMIT_CHECKS: u32 = 5;
/// A reply that takes longer than this may be stale.
const PROMPT: Duration = Duration::from_secs(1);
/// The delay before a failed call is retried.
pub const PERSIST_PAUSE: Duration = Duration::from_secs(1);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The delay before the total size is estimated. Shorter backups need no estimate.
const COUNT_AFTER: Duration = Duration::from_secs(5);

/// One backup under way.
pub struct Run<'a> {
    pub client: &'a Client,
    pub configuration: Configuration,
    pub request: BackupRequest,
    /// The files to read, which may be in file system snapshots.
    pub files: Arc<dyn Files>,
    pub throttle: Option<Arc<dyn Throttle>>,
    pub journal: Journal,
    pub progress: Arc<Progress>,
    pub started: UnixMillis,
    /// Objects known to be bad, including those that any part of this backup has found.
    pub distrust: Arc<DamagedObjects>,
    pub cancel: CancellationToken,
}

impl Run<'_> {
    /// Goes on from lease to lease until all is committed.
    pub async fn whole(&self) -> Result<Outcome, RepoError> {
        let RetryPolicy { part_after, part_bytes, .. } = self.request.retry_policy;
        let mut parts = Parts::new(part_after, part_bytes);
        let mut checkpoint = None;
        let mut last = None;
        let mut standstill = Standstill::default();
        let mut poisoned = 0;
        let mut pruned = 0;
        // A stream cannot be read a second time.
        let can_begin_anew = self.request.stream.is_none();
        let mut may_seem_old = self.configuration.storage.needs_new_clients();
        loop {
            let lease = match self.next_lease(last, &mut standstill).await {
                // The storage was pruned since the last lease, so the chunks that the walk has reused may be gone.
                Err(error)
                    if error.kind == Kind::Fenced && (last.is_none() || can_begin_anew) && pruned < PRUNED_MAX =>
                {
                    tracing::warn!(
                        "the backup restarts because of a prune, and reuses the uploads that are still stored"
                    );
                    checkpoint = None;
                    last = None;
                    pruned += 1;
                    self.progress.walk_again();
                    parts.begin_anew();
                    continue;
                }
                // The orchestrators know this program's version only from a report.
                Err(error) if error.kind == Kind::Denied && may_seem_old => {
                    may_seem_old = false;
                    self.client.record_runs().await?;
                    continue;
                }
                lease => lease?,
            };
            // Before anything can be stored under it.
            self.client.remember(lease.id).await;
            last = Some(lease.id);
            let moved = self.progress.bytes_moved.get();
            let part = tokio::select! {
                part = self.part(&lease, &parts, &mut checkpoint) => part,
                () = self.cancel.cancelled() => Err(RepoError::cancelled()),
            };
            match part {
                Ok(part) => {
                    self.journal.settled(&lease).await;
                    parts.add(&part);
                    if part.facts.complete {
                        return Ok(parts.whole(part));
                    }
                }
                // The lease has expired or was closed. The next one adopts its uploads.
                Err(error) if error.kind == Kind::Fenced && (checkpoint.is_some() || can_begin_anew) => {
                    tracing::warn!(%error, "continuing under a new lease");
                    parts.lost(self.progress.bytes_moved.get() > moved);
                }
                // Reused data is missing. The next lease still adopts this one's uploads.
                Err(error) if error.kind == Kind::Poisoned && can_begin_anew => {
                    tracing::warn!(%error, "continuing under a new lease, without the lost data");
                    self.give_back(&lease).await;
                    // Damage that the orchestrators confirm is listed as suspect in all later leases.
                    self.report(damage::REPORT_TIMEOUT).await;
                    parts.lost(true);
                    poisoned += 1;
                    if poisoned > POISONED_MAX {
                        return Err(error);
                    }
                }
                Err(error) => {
                    if error.kind != Kind::Superseded {
                        self.give_back(&lease).await;
                    }
                    return Err(error);
                }
            }
            if checkpoint.is_none() {
                self.progress.walk_again();
                parts.begin_anew();
            }
            if !self.check_standstill(&mut standstill)? {
                parts.check()?;
            }
        }
    }

    /// Returns whether the backup is waiting. Fails once the wait, across leases, exceeds the timeout.
    fn check_standstill(&self, standstill: &mut Standstill) -> Result<bool, RepoError> {
        let now = self.client.env.clock.monotonic();
        let moved = self.progress.bytes_moved.get();
        standstill.check(self.progress.waiting(), now, moved, self.request.retry_policy.timeout)
    }

    /// Reports the newly found missing, damaged or forged objects.
    pub async fn report(&self, timeout: Duration) {
        self.client.report(self.configuration.storage.repository, &self.distrust.found(), timeout).await;
    }

    /// Gets the lease after `last`, with an up-to-date list of suspect objects.
    async fn next_lease(&self, mut last: Option<LeaseId>, standstill: &mut Standstill) -> Result<Lease, RepoError> {
        loop {
            let lease = self.grant(last).await?;
            last = Some(lease.id);
            // Under the lease, so that another backup can take its place while a storage hangs.
            let checked = tokio::select! {
                checked = self.check_storage(lease.repository) => checked,
                ended = self.until_ended(&lease) => Err(ended.into()),
                () = self.cancel.cancelled() => Err(RepoError::cancelled()),
            };
            match checked {
                Ok(suspects) if suspects == wire::SuspectSummary::of(&lease.view) => return Ok(lease),
                Ok(_) => {}
                Err(error) if error.kind == Kind::Fenced => {
                    self.check_standstill(standstill)?;
                }
                Err(error) => {
                    if error.kind != Kind::Superseded {
                        self.give_back(&lease).await;
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Requests a lease. The first request is retried only if the backup would also wait for the lock, so that an
    /// interactive user learns of an outage at once.
    async fn grant(&self, last: Option<LeaseId>) -> Result<Lease, RepoError> {
        let lease_request = self.client.lease_request(&self.configuration, &self.request, last)?;
        let lease = async {
            match last {
                None if self.request.retry_policy.contention != Contention::Wait => {
                    Ok(self.client.link.call(lease_request).await?)
                }
                _ => self.persist(lease_request).await,
            }
        };
        let lease: Lease = tokio::select! {
            lease = lease => lease?,
            () = self.cancel.cancelled() => return Err(RepoError::cancelled()),
        };
        match lease.view.more.understood("lease", &[]) {
            Ok(()) => Ok(lease),
            Err(error) => {
                Err(RepoError::invalid("this version of nuthatch cannot determine which data it may reuse")
                    .because(error))
            }
        }
    }

    /// Estimates the total size of a long backup whose progress is displayed, unless an earlier snapshot gives it.
    pub async fn count(&self) -> Infallible {
        let Self { client: Client { env, .. }, request, progress, .. } = self;
        if progress.is_watched && request.stream.is_none() {
            env.clock.sleep(COUNT_AFTER).await;
            if progress.bytes_expected().is_none() {
                repo::count(env.files.clone(), &*env.blocking, &request.sources, &request.rules, progress).await;
            }
        }
        std::future::pending().await
    }

    /// Returns once the backup is stalled and the storage has moved.
    pub async fn until_moved(&self) {
        loop {
            self.client.env.clock.sleep(LEASE_CHECK_INTERVAL).await;
            if self.progress.waiting().is_some()
                && self.news().await.is_some_and(|now| now.storage != self.configuration.storage)
            {
                return;
            }
        }
    }

    /// Whether the storage record or the index key has changed since the start. False if no orchestrator answers.
    pub async fn has_moved(&self) -> bool {
        let before = &self.configuration;
        self.news().await.is_some_and(|now| now.storage != before.storage || now.domain.index != before.domain.index)
    }

    async fn news(&self) -> Option<Configuration> {
        let signed = self.client.link.call(wire::Configure {}).await.ok()?;
        self.client.read_answer(signed, Need::Policy).ok().map(|(now, _)| now)
    }

    /// Backs up under one lease, and commits.
    async fn part(
        &self,
        lease: &Lease,
        parts: &Parts,
        checkpoint: &mut Option<Checkpoint>,
    ) -> Result<Outcome, RepoError> {
        let Self { client, request, progress, .. } = self;
        let writing = Writing {
            lease: lease.id,
            timeout: request.retry_policy.timeout,
            progress: progress.clone(),
            throttle: self.throttle.clone(),
        };
        let whose = (&client.enrollment.client, &lease.repository);
        let mut context = client.context(&self.configuration, whose, Some(writing))?;
        context.files = self.files.clone();
        context.damaged = self.distrust.clone();
        // What is published after a rotation is under another key, and a stream cannot begin anew.
        if checkpoint.is_some()
            && let Ok((_, _, Some(later))) = client.fetch_configuration(Need::Storage).await
        {
            context.keys = Arc::new(client.keys_with(&self.configuration, whose, &later)?);
        }
        self.register_keeper(context.keys.keeper()).await?;
        let wind_up = CancellationToken::new();
        let job = BackupJob {
            sources: request.sources.clone(),
            rules: request.rules.clone(),
            stream: request.stream.clone(),
            lease: lease.clone(),
            host: request.host.clone(),
            description: request.description.clone(),
            tags: request.tags.clone(),
            program: AGENT.into(),
            started: self.started,
            memory_bytes: request.limits.memory_bytes,
            uploads: request.limits.transfers,
            left: self.journal.left(lease).await,
            journal: Arc::new(self.journal.clone()),
            wind_up: wind_up.clone(),
            part_bytes: parts.part_bytes(),
            cancel: self.cancel.clone(),
        };
        let outcome = tokio::select! {
            outcome = repo::backup(context, job, checkpoint, progress.clone()) => outcome?,
            superseded = self.until_superseded(lease, &wind_up) => return Err(superseded.into()),
            never = async {
                client.env.clock.sleep(parts.part_after()).await;
                wind_up.cancel();
                std::future::pending().await
            } => never,
        };
        let suspects = self.check_storage(lease.repository).await?;
        if suspects.epoch > lease.view.epoch {
            tracing::warn!("the storage has lost data since this backup started");
            // The next lease lists the suspect objects, and the backup is checked against them then. Closing this lease
            // prevents a late commit under it.
            self.persist(wire::Close { lease: lease.id }).await?;
        }
        if let Err(failure) = client.deposit_under(&self.configuration).await {
            tracing::debug!(%failure, "cannot deposit the key ring with the orchestrators");
        }
        let commit = wire::Commit { repository: lease.repository, commit: outcome.facts.clone() };
        for tried in 1.. {
            let asked = client.env.clock.monotonic();
            match self.persist(commit.clone()).await {
                Ok(decided) if decided != outcome.snapshot => break,
                // The reply may be stale. Repeating the call makes the orchestrator check the storage again.
                Ok(_) if client.env.clock.monotonic().saturating_sub(asked) > PROMPT && tried < COMMIT_CHECKS => {}
                Ok(_) => return Ok(outcome),
                // On some storages a new object takes a moment to become visible.
                Err(gone) if gone.kind == Kind::NotFound && tried < COMMIT_CHECKS => {
                    client.env.clock.sleep(PERSIST_PAUSE).await;
                }
                // It took the object, and has lost it since. It may have lost more.
                Err(gone) if gone.kind == Kind::NotFound => {
                    *checkpoint = None;
                    return Err(RepoError::new(Kind::Poisoned, gone.message));
                }
                Err(error) => return Err(error),
            }
        }
        Err(RepoError::internal("the orchestrators committed a different snapshot than this client submitted"))
    }

    /// Registers the keeper key, without which orchestrators can neither attest a snapshot nor prune its domain.
    /// Registering it under each lease also covers a ledger that was rebuilt since the last one.
    async fn register_keeper(&self, keeper: KeeperKey) -> Result<(), RepoError> {
        match self.persist(wire::StoreKeeperKey { keeper }).await {
            Err(refusal) if refusal.kind == Kind::Invalid => {
                // The remedy needs the key ring, which a client that has never committed may not have deposited.
                self.persist_with(|| self.client.deposit_under(&self.configuration)).await?;
                let message = "the orchestrators refuse this machine's keeper key, so they could not check its snapshots. \
                    Someone else may have used this client's keys: run `nuthatch key rotate`, then back up again";
                Err(RepoError::invalid(message).because(refusal))
            }
            done => done,
        }
    }

    /// Returns when another backup has taken the place of this one. If the lease ends otherwise,
    /// the walk pauses, to go on under the next.
    async fn until_superseded(&self, lease: &Lease, wind_up: &CancellationToken) -> Failure {
        loop {
            match self.until_ended(lease).await {
                ended if ended.code == Code::Superseded => return ended,
                _ => wind_up.cancel(),
            }
        }
    }

    /// Polls the lease until it has ended, and returns the reason.
    async fn until_ended(&self, lease: &Lease) -> Failure {
        loop {
            self.client.env.clock.sleep(LEASE_CHECK_INTERVAL).await;
            let lease_probe = wire::MintPuts { lease: lease.id, repository: lease.repository, objects: Vec::new() };
            match self.client.link.call(lease_probe).await {
                Err(ended) if matches!(ended.code, Code::Fenced | Code::Superseded) => return ended,
                // The uploads handle unreachable orchestrators.
                _ => {}
            }
        }
    }

    /// Retries a call until an orchestrator answers or the timeout expires.
    async fn persist<C: Call + Sync>(&self, call: C) -> Result<C::Reply, RepoError> {
        self.persist_with(|| self.client.link.call(call.clone())).await
    }

    /// Asks the orchestrators to check the storage for missing objects.
    async fn check_storage(&self, repository: RepositoryId) -> Result<wire::SuspectSummary, RepoError> {
        self.persist_with(|| self.client.link.call_to_scrub(wire::CheckStorage { repository })).await
    }

    async fn persist_with<T, A>(&self, call: impl Fn() -> A) -> Result<T, RepoError>
    where
        A: Future<Output = Result<T, Failure>>,
    {
        let clock = &self.client.env.clock;
        let give_up = clock.monotonic() + self.request.retry_policy.timeout;
        loop {
            match call().await {
                Err(failure)
                    if matches!(failure.code, Code::Retry | Code::Unavailable) && clock.monotonic() < give_up =>
                {
                    self.progress.wait_for(Some(failure.message));
                    clock.sleep(PERSIST_PAUSE).await;
                }
                done => {
                    self.progress.wait_for(None);
                    return Ok(done?);
                }
            }
        }
    }

    /// Closes a lease without a commit. If this fails, the lease expires.
    async fn give_back(&self, lease: &Lease) {
        let close = self.client.link.call(wire::Close { lease: lease.id });
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, close).await;
    }
}
