//! Delays a backup until it can upload, if it would first disturb the machine with a hook, a file system snapshot
//! or a stream. Other backups find out by trying, which costs nothing.
//!
//! Invariant: a `before` hook that has stopped a service never waits for space, because only an admin ends that wait.

use std::time::Duration;

use actors_net::AGENT;
use control::policy::FsSnapshot;
use env::Clock;
use protocol::{
    backoff::Backoff,
    failure::Code,
    ids::Sha256,
    names::{ObjectName, ObjectPrefix},
    replicated::{Cause, IssueKind},
    wire,
};
use repo::{CancellationToken, RepoError, RepoErrorKind, RunProgress};

use super::{
    LEASE_CHECK_INTERVAL, RETRY_DELAY,
    by_policy::{RunFailure, with_cause},
    dry_run::LEASE_BEFORE_ALL,
    stall,
};
use crate::{BackupRequest, Client, ClientConfiguration, runs::JobRuns, ticketed_objects::TicketedObjects};

/// The delays between checks. They grow because a whole fleet may be waiting.
const CHECK_BACKOFF: Backoff = Backoff::new(RETRY_DELAY, LEASE_CHECK_INTERVAL);
/// The longest wait for space while services are stopped. It allows for a prune that is just freeing some.
const SPACE_TIMEOUT: Duration = Duration::from_secs(30);
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The way in which a backup was started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BackupMode {
    /// As a run of a job, with the job's hooks.
    Job,
    /// For named paths or a stream, without hooks.
    NamedPaths,
}

impl Client {
    /// Waits until the backup can upload, for as long as the request says. It keeps the configuration up to date,
    /// because another storage may be the cure.
    pub(super) async fn until_ready(
        &mut self,
        configuration: &mut ClientConfiguration,
        request: &BackupRequest,
        mode: BackupMode,
        progress: &RunProgress,
        cancel: &CancellationToken,
    ) -> Result<(), RunFailure> {
        let clock = self.env.clock.clone();
        let deadline = clock.monotonic() + request.retry_policy.timeout;
        let checks = async {
            let mut delay = RETRY_DELAY;
            loop {
                let Err((cause, error)) = self.check_readiness(configuration, request, mode).await else {
                    return Ok(());
                };
                let remaining = deadline.saturating_sub(clock.monotonic());
                let may_pass = matches!(cause, Cause::UNREACHABLE | Cause::STORAGE_FULL);
                if !may_pass || remaining.is_zero() {
                    return Err((cause, error));
                }

                progress.set_wait_cause(Some(cause));
                progress.set_wait_reason(Some(error.full_message()));
                clock.sleep(delay.min(remaining)).await;
                delay = CHECK_BACKOFF.after(delay);
                match self.configure().await {
                    Ok(current) => *configuration = current,
                    Err(failure) if failure.code == Code::Retry => {}
                    Err(failure) => return Err(with_cause(failure.into())),
                }
            }
        };
        let ready = tokio::select! {
            biased;
            () = cancel.cancelled() => Err(with_cause(RepoError::cancelled())),
            ready = Box::pin(checks) => ready,
            never = stall::warn_while_blocked(&*clock, progress) => match never {},
        };
        progress.set_wait_reason(None);
        ready
    }

    /// Checks once whether the backup may start. Access and free space are tested only if it would first run a hook,
    /// take a file system snapshot or consume a stream.
    async fn check_readiness(
        &self,
        configuration: &ClientConfiguration,
        request: &BackupRequest,
        mode: BackupMode,
    ) -> Result<(), RunFailure> {
        let policy = &configuration.policy;
        let values = Box::new(policy.layers_for_run(&request.job, &request.overrides).resolve().values());
        if mode == BackupMode::Job {
            // An admin who removes the job meanwhile has stopped it. That is no failure.
            policy.find_job(request).map_err(|error| (Cause::INTERRUPTED, error))?;
            values.check_version(Some(AGENT)).map_err(|refusal| (Cause::OUTDATED, refusal.into()))?;
        }

        let runs_hooks = mode == BackupMode::Job && !values.before.is_empty();
        let disturbs_sources = match request.stream {
            Some(_) => request.import_origin().is_none(),
            None => values.fs_snapshot != FsSnapshot::Off,
        };
        if !runs_hooks && !disturbs_sources {
            return Ok(());
        }

        self.check_access(configuration, request).await.map_err(with_cause)?;
        if self.is_storage_full(configuration).await {
            let enlarge = match configuration.storage.capacity {
                Some(_) => "enlarge it and raise its stated capacity",
                None => "enlarge it",
            };
            let name = &configuration.storage.name;
            let message =
                format!("the storage {name} is full: {enlarge}, or run `nuthatch storage free` on the server");
            return Err((Cause::STORAGE_FULL, RepoError::new(RepoErrorKind::Denied, message)));
        }
        Ok(())
    }

    /// Checks that there is a quorum, that no quota is reached, and that the storage answers both sides.
    async fn check_access(
        &self,
        configuration: &ClientConfiguration,
        request: &BackupRequest,
    ) -> Result<(), RepoError> {
        let repository = configuration.storage.repository;
        self.link.call_with_scrub_timeout(wire::CheckStorage { repository }).await?;
        self.report_and_check_version(configuration).await?;
        self.check_quota(configuration, self.derived_series(configuration, request)?).await?;

        let store = self.locations.open_store(&configuration.storage)?;
        let objects = TicketedObjects::new(&self.env, self.link.clone(), store, repository, None);
        let absent = ObjectName { lease: LEASE_BEFORE_ALL, hash: Sha256([0; 32]) };
        objects.check_reachable(&ObjectPrefix::Snapshot(self.enrollment.client).object(absent)).await
    }

    /// Whether the storage is known to refuse backups.
    async fn is_storage_full(&self, configuration: &ClientConfiguration) -> bool {
        let Ok(page) = self.link.call(wire::ListClients { after: None }).await else { return false };
        let health = page.items.into_iter().next().and_then(|client| client.health).unwrap_or_default();
        let is_reported = health.issues.iter().any(|issue| issue.kind == IssueKind::StorageFull);

        // A storage is also reported as full at its stated capacity, which refuses nothing.
        let was_refused = || {
            let mut last_runs = JobRuns::load_all(&self.env).into_iter().filter_map(|(_, runs)| runs.last_backup);
            last_runs.any(|last| last.run.failed == Some(Cause::STORAGE_FULL))
        };
        is_reported && (configuration.storage.capacity.is_none() || was_refused())
    }
}

/// Whether the storage has refused the backup's last upload for lack of space.
pub(super) fn waits_for_space(progress: &RunProgress) -> bool {
    progress.wait_reason().is_some() && progress.wait_cause() == Cause::STORAGE_FULL
}

/// Returns once a rewrite, or a backup that keeps services stopped, has waited for space for too long.
pub(super) async fn give_up_on_space(clock: &dyn Clock, progress: &RunProgress) -> RepoError {
    let mut first_refusal = None;
    loop {
        clock.sleep(SPACE_CHECK_INTERVAL).await;
        // The cause changes in between if the storage refuses an upload by closing its connection.
        match progress.wait_reason() {
            None => first_refusal = None,
            Some(reason) if waits_for_space(progress) => {
                let now = clock.monotonic();
                if now >= *first_refusal.get_or_insert(now) + SPACE_TIMEOUT {
                    return RepoError::new(RepoErrorKind::Denied, reason);
                }
            }
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use testkit::FakeClock;

    use super::*;

    #[tokio::test]
    async fn stopped_services_do_not_wait_long_for_space() {
        let clock = FakeClock::default();
        let progress = RunProgress::default();
        progress.set_wait_cause(Some(Cause::STORAGE_FULL));
        progress.set_wait_reason(Some("the storage is full".into()));

        assert_eq!(give_up_on_space(&clock, &progress).await.message, "the storage is full");
        assert!((SPACE_TIMEOUT..2 * SPACE_TIMEOUT).contains(&clock.monotonic()));
    }
}
