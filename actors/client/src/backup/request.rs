//! A backup request, and the steps before its first lease: taking the backup lock and applying the policy.

use std::{sync::Arc, time::Duration};

use actors_net::AGENT;
use control::policy::ResolvedSettings;
use env::disk::DiskLockGuard;
use protocol::{
    failure::{Code, Failure},
    ids::{AttemptId, LeaseId, SeriesId},
    job::JobName,
    path::PathBuf,
    record::Layer,
    wire,
};
use repo::{
    BackupOutcome, BackupRules, BackupStream, CancellationToken, ImportOrigin, ProtectedDirs, RepoError, RunProgress,
};

use super::{
    RETRY_DELAY,
    fs_snapshot::{self, FsSnapshots},
    lock::{self, LockContention},
    sources,
};
use crate::{
    Client, ClientConfiguration, ResourceLimits, policy,
    runs::{JobLog, torn_files},
    state,
};

/// The parameters of a backup.
#[derive(Debug, Clone)]
pub struct BackupRequest {
    /// The job that the snapshot belongs to.
    pub job: JobName,
    /// Absolute paths.
    pub sources: Vec<PathBuf>,
    /// The exclusion rules.
    pub rules: BackupRules,
    /// A stream or an import that is stored in their place. The sources then only name its content.
    pub stream: Option<BackupStream>,
    /// The machine's name.
    pub host: String,
    /// The snapshot's description.
    pub description: String,
    /// The snapshot's tags.
    pub tags: Vec<String>,
    /// Resource limits.
    pub limits: ResourceLimits,
    /// Timeouts and part sizes.
    pub retry_policy: RetryPolicy,
    /// Policy overrides for this run.
    pub overrides: Layer,
}

impl BackupRequest {
    /// A request with only the host name set, for `Client::back_up_by_policy`.
    pub fn by_policy(host: String) -> Self {
        Self {
            job: JobName::main(),
            sources: Vec::new(),
            rules: BackupRules::default(),
            stream: None,
            host,
            description: String::new(),
            tags: Vec::new(),
            limits: ResourceLimits::default(),
            retry_policy: RetryPolicy::default(),
            overrides: Layer::default(),
        }
    }

    /// The origin of the snapshot, if this is an import.
    pub(super) fn import_origin(&self) -> Option<&ImportOrigin> {
        self.stream.as_ref().and_then(BackupStream::import_origin)
    }

    /// The paths that determine the series. An import adds one that no backup can have, because it contains NULs.
    pub(super) fn series_paths(&self) -> Vec<PathBuf> {
        let import_series =
            self.import_origin().map(|origin| format!("import\0{}\0{}", origin.series, self.host).into());
        let as_written = |source: &PathBuf| {
            let alias = self.rules.aliases.iter().find(|(target, _)| target == source);
            alias.map_or_else(|| source.clone(), |(_, link)| sources::link_name(link))
        };
        let names = self.rules.series_names.clone().unwrap_or_else(|| self.sources.iter().map(as_written).collect());
        names.into_iter().chain(import_series).collect()
    }
}

/// A backup's handling of lock contention, outages and long runs.
#[derive(Debug, Clone)]
pub struct RetryPolicy {
    /// The lock holder's name, as shown to competing backups: `process 4711`.
    pub lock_holder: String,
    /// The action to take if another backup is running.
    pub contention: LockContention,
    /// The time to wait for an unreachable storage or cluster.
    pub timeout: Duration,
    /// Whether the timeout also applies before any orchestrator has answered. Otherwise only a backup that would wait
    /// for the lock waits then, so that a wrong address is reported soon.
    pub waits_for_contact: bool,
    /// The time after which a part is committed and the next one starts.
    pub part_after: Duration,
    /// The number of bytes read after which a part is committed.
    pub part_bytes: u64,
    /// If set, the backup stops after a part for a job that waits, once it has walked more than so many bytes. Each
    /// attempt must get further than the last, so that it ends even if its data is new every time.
    pub yields_after_bytes: Option<u64>,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            lock_holder: "a process".into(),
            contention: LockContention::Refuse,
            timeout: Duration::from_secs(3600),
            waits_for_contact: false,
            // A lease lasts two hours, which leaves time for uploads in flight.
            part_after: Duration::from_secs(45 * 60),
            part_bytes: u64::MAX,
            yields_after_bytes: None,
        }
    }
}

impl RetryPolicy {
    /// The time to wait for the first answer of an orchestrator. A machine may wake up before its network.
    pub(super) fn contact_timeout(&self) -> Duration {
        if self.waits_for_contact || self.contention == LockContention::Wait { self.timeout } else { Duration::ZERO }
    }
}

impl Client {
    /// Backs up, in as many parts as it takes. One backup of a client runs at a time.
    #[env::boxed]
    pub async fn back_up_named(
        &mut self,
        request: BackupRequest,
        progress: Arc<RunProgress>,
        cancel: CancellationToken,
    ) -> Result<BackupOutcome, RepoError> {
        let _lock = self.take_backup_lock(&request, &progress, &cancel).await?;
        let started = self.env.clock.now();
        let paths_digest = request.stream.is_none().then(|| torn_files::paths_digest(&request.sources));
        // The removal at the end repeats any warning of this one.
        fs_snapshot::remove_all(&self.env, &RunProgress::default()).await;

        let mut snapshots = FsSnapshots::default();
        let result = loop {
            let attempt = self.attempt_backup(request.clone(), None, &mut snapshots, progress.clone(), cancel.clone());
            let result = Box::pin(attempt).await;
            if !snapshots.end_attempt(&self.env, &progress).await {
                break result;
            }
        };

        if paths_digest.is_some()
            && let Ok(outcome) = &result
        {
            Box::pin(self.record_torn_files(paths_digest, outcome)).await;
            Box::pin(self.record_unread(paths_digest, outcome)).await;
        }
        if request.import_origin().is_none() {
            Box::pin(self.record_named_backup(&request.job, started, &result)).await;
        }
        result
    }

    /// Takes the backup lock. If another backup holds it, the request says whether to fail, wait or supersede that one.
    pub(crate) async fn take_backup_lock(
        &mut self,
        request: &BackupRequest,
        progress: &Arc<RunProgress>,
        cancel: &CancellationToken,
    ) -> Result<Box<dyn DiskLockGuard>, RepoError> {
        if let Some(lock) = state::try_lock_backups(&self.env, &request.retry_policy.lock_holder)? {
            return Ok(self.publish_progress(lock, progress.clone()));
        }

        match request.retry_policy.contention {
            LockContention::Refuse => return Err(lock::busy_error(&self.env)),
            // Without named jobs, the backup waits for the lock below and asks no other backup to make way.
            LockContention::Wait if request.job.is_main() && JobLog::load(&self.env).named_jobs.is_empty() => {}
            LockContention::Wait | LockContention::Queue => {
                let RetryPolicy { lock_holder: me, contention, timeout, .. } = &request.retry_policy;
                let lock = tokio::select! {
                    lock = lock::wait_as_job(&self.env, me, progress, cancel) => lock?,
                    () = self.env.clock.sleep(*timeout), if *contention == LockContention::Queue => {
                        return Err(lock::busy_error(&self.env));
                    }
                };
                return Ok(self.publish_progress(lock, progress.clone()));
            }
            LockContention::TakeOver => {
                // This lease only supersedes the other backup, which stops when it notices. It is not used for writing.
                // The other backup may not have asked for its own lease yet, so the request is repeated.
                let RetryPolicy { lock_holder: me, timeout, .. } = &request.retry_policy;
                let contact_timeout = request.retry_policy.contact_timeout();
                let configuration = self.configure_with_retries(contact_timeout, progress, cancel).await?;
                let series = self.derived_series(&configuration, request)?;
                let grant = self.lease_request(&configuration, series, None);
                let mut patience = lock::TAKE_OVER_TIMEOUT;
                loop {
                    self.retry_until_timeout(*timeout, progress, cancel, || self.link.call(grant.clone())).await?;
                    tokio::select! {
                        lock = lock::wait_and_take(&self.env, me, progress, cancel) => {
                            return Ok(self.publish_progress(lock?, progress.clone()));
                        }
                        () = self.env.clock.sleep(patience) => patience *= 2,
                    }
                }
            }
        }
        let lock = lock::wait_and_take(&self.env, &request.retry_policy.lock_holder, progress, cancel).await?;
        Ok(self.publish_progress(lock, progress.clone()))
    }

    /// Fails if the policy demands a newer program. Orchestrators need to know this one's version to grant a lease.
    pub(super) async fn report_and_check_version(&self, configuration: &ClientConfiguration) -> Result<(), Failure> {
        let values = configuration.policy.layers.resolve().values();
        if values.least_version.is_some() {
            self.send_status_report().await?;
        }
        values.check_version(Some(AGENT))
    }

    /// Applies the policy to a request. Default exclusions do not apply to explicitly named paths.
    pub(super) async fn apply_policy(
        &self,
        configuration: &ClientConfiguration,
        mut request: BackupRequest,
    ) -> BackupRequest {
        let layers = configuration.policy.layers_for_run(&request.job, &request.overrides);
        let resolved = layers.resolve();
        if request.rules.path_rules.is_empty() && request.import_origin().is_none() {
            request.rules.path_rules = policy::path_rules(&layers, ResolvedSettings::without_default_exclusions);
        }
        let has_accents = request.sources.iter().any(|source| source.to_str().is_some_and(|text| !text.is_ascii()));
        if request.stream.is_none() && (self.env.files.system().ignores_case() || has_accents) {
            let files = self.env.files.clone();
            let respell = move || {
                request.rules.use_on_disk_spelling(&*files, &mut request.sources);
                request
            };
            request = Box::pin(env::run_blocking(&*self.env.blocking, respell)).await;
        }

        if let Some(tag) = request.job.tag()
            && !request.tags.contains(&tag)
        {
            request.tags.push(tag);
        }
        let overriding = policy::override_patterns(&request.overrides);
        for (_, rules) in &mut request.rules.path_rules {
            rules.overriding_patterns.extend(overriding.clone());
        }
        request.rules.policy_revision = Some(configuration.policy.index_number);
        request.rules.protected_dirs = ProtectedDirs::new(self.env.disk.path(), &configuration.storage);
        request.limits.transfers = policy::transfer_limit(&resolved).or(request.limits.transfers);
        request
    }

    /// Repeats a call to the orchestrators while they do not answer or have no quorum, until the timeout.
    pub(super) async fn retry_until_timeout<T, A>(
        &self,
        timeout: Duration,
        progress: &RunProgress,
        cancel: &CancellationToken,
        call: impl Fn() -> A,
    ) -> Result<T, RepoError>
    where
        A: Future<Output = Result<T, Failure>>,
    {
        let clock = &self.env.clock;
        let deadline = clock.monotonic() + timeout;
        loop {
            match cancel.run_until_cancelled(call()).await.ok_or_else(RepoError::cancelled)? {
                Err(failure)
                    if matches!(failure.code, Code::Retry | Code::Unavailable) && clock.monotonic() < deadline =>
                {
                    progress.set_wait_reason(Some(failure.message));
                    clock.sleep(RETRY_DELAY).await;
                }
                done => {
                    progress.set_wait_reason(None);
                    return Ok(done?);
                }
            }
        }
    }

    /// Fetches the configuration, and waits for the orchestrators until the timeout.
    #[env::boxed]
    pub(crate) async fn configure_with_retries(
        &mut self,
        timeout: Duration,
        progress: &RunProgress,
        cancel: &CancellationToken,
    ) -> Result<ClientConfiguration, RepoError> {
        let clock = self.env.clock.clone();
        let deadline = clock.monotonic() + timeout;
        loop {
            match self.configure().await {
                Err(failure) if failure.code == Code::Retry && clock.monotonic() < deadline => {
                    progress.set_wait_reason(Some(failure.message));
                }
                configured => {
                    progress.set_wait_reason(None);
                    return Ok(configured?);
                }
            }
            tokio::select! {
                () = clock.sleep(RETRY_DELAY) => {}
                () = cancel.cancelled() => return Err(RepoError::cancelled()),
            }
        }
    }

    /// The id that is derived from a request's job and sources alone. `series` decides whether a backup gets it.
    pub(super) fn derived_series(
        &self,
        configuration: &ClientConfiguration,
        request: &BackupRequest,
    ) -> Result<SeriesId, RepoError> {
        let keys = self.repo_keys(configuration, &self.enrollment.client)?;
        Ok(keys.series_id(&request.series_paths()).in_job(&request.job))
    }

    /// Builds a lease request. Its attempt id stays the same across retries.
    pub(super) fn lease_request(
        &self,
        configuration: &ClientConfiguration,
        series: SeriesId,
        after: Option<LeaseId>,
    ) -> wire::Grant {
        let attempt = AttemptId(self.env.rng.array());
        wire::Grant { repository: configuration.storage.repository, series, attempt, after }
    }
}
