//! The dry run of a backup. It predicts the answer to the request for a lease, without disturbing a running backup.

use std::sync::Arc;

use env::{Files, run_blocking};
use protocol::{
    failure::Code,
    ids::{LeaseId, SeriesId},
    names::ObjectName,
    replicated::{Cause, Run, SnapshotRecord},
    wire,
};
use repo::{CancellationToken, DryRunListener, DryRunOutcome, IndexSegments, RepoContext, RepoError, RunProgress};

use super::{
    by_policy::{FILE_ERRORS_MESSAGE, find_sources},
    online_copies::guest_series,
};
use crate::{BackupRequest, Client, ClientConfiguration, SnapshotReader as _};

/// A lease that is older than any real one.
pub(super) const LEASE_BEFORE_ALL: LeaseId = LeaseId { incarnation: 0, index: 0 };

impl Client {
    /// Lists what a backup would store and exclude: of the request's sources, or else of the policy's. It takes no
    /// lock and runs no hook. Also returns the run that the backup would be, and the reasons if it would fail.
    #[env::boxed]
    pub async fn dry_run(
        &mut self,
        mut request: BackupRequest,
        listener: DryRunListener,
        progress: Arc<RunProgress>,
        cancel: CancellationToken,
    ) -> Result<(DryRunOutcome, Run, Vec<String>), RepoError> {
        let configuration =
            self.configure_with_retries(request.retry_policy.contact_timeout(), &progress, &cancel).await?;
        configuration.policy.find_job(&request)?;
        let mut failures = Vec::new();
        let mut file_errors = None;
        let mut host_files = None;
        if request.sources.is_empty() {
            let layers = configuration.policy.layers_for_run(&request.job, &request.overrides);
            let mut sources = find_sources(&self.env, &configuration, &layers, &progress, &cancel).await?;
            Box::pin(self.defer_large_disks(&configuration, &request, &mut sources, &progress, &cancel)).await?;
            host_files.clone_from(&sources.host_files);
            failures.extend(sources.missing_reasons.iter().map(|reason| (Cause::SOURCE_MISSING, reason.clone())));
            sources.apply_to(&mut request)?;
            file_errors = Some(layers.resolve().values().file_errors);
        }

        self.report_and_check_version(&configuration).await?;
        let request = self.apply_policy(&configuration, request).await;
        let owner = (&self.enrollment.client, &configuration.storage.repository);
        let mut context = self.repo_context(&configuration, owner, None)?;
        context.files = host_files.unwrap_or(context.files);
        context.files = self.with_guests(context.files.clone(), &configuration, &request, &progress).await?;
        let sources = context.files.sources_with_guests(&request.sources);
        let predicted =
            cancel.run_until_cancelled(Box::pin(self.predict_lease(&configuration, &request, &context))).await;
        let parents = predicted.ok_or_else(RepoError::cancelled)??;
        let outcome = repo::dry_run(context, sources, request.rules, parents, listener, progress, cancel).await?;

        let problems = outcome.problems.count;
        if file_errors.is_some_and(|policy| policy.fails_run(problems)) {
            failures.push((Cause::FILE_ERRORS, FILE_ERRORS_MESSAGE.into()));
        }
        let (causes, reasons): (Vec<Cause>, Vec<String>) = failures.into_iter().unzip();
        let run = Run { failed: causes.first().copied(), files: outcome.files, problems, ..Run::default() };
        Ok((outcome, run, reasons))
    }

    /// Adds the guests that a backup would store to the files.
    async fn with_guests(
        &self,
        files: Arc<dyn Files>,
        configuration: &ClientConfiguration,
        request: &BackupRequest,
        progress: &Arc<RunProgress>,
    ) -> Result<Arc<dyn Files>, RepoError> {
        let host = self.env.host.clone();
        let series = guest_series(request, configuration);
        let sources = request.sources.clone();
        let rules = request.rules.clone();
        let progress = progress.clone();
        let search = move || repo::add_guests(&*host, &files, &*files, &sources, &rules, &series, &progress);
        run_blocking(&*self.env.blocking, search).await
    }

    /// Fails if the backup would be refused. Returns its series, and its base commits with their index, or `None` if
    /// there is no snapshot to build on.
    async fn predict_lease(
        &self,
        configuration: &ClientConfiguration,
        request: &BackupRequest,
        context: &RepoContext,
    ) -> Result<Option<(SeriesId, Vec<ObjectName>, IndexSegments)>, RepoError> {
        let query = self.series_query(configuration, request)?;
        let repository = configuration.storage.repository;
        self.check_quota(configuration, query.derived_id()).await?;
        self.link.call_with_scrub_timeout(wire::CheckStorage { repository }).await?;

        let mut snapshots = self.snapshots().await?;
        snapshots.retain(|snapshot| snapshot.client == self.enrollment.client && snapshot.repository == repository);
        let series = query.choose(context, request, &snapshots).await?.series;
        let Some(base) = base_snapshot(&snapshots, series) else { return Ok(None) };

        let mut parents = vec![base.commit.object];
        // A partial snapshot lacks files, so the last complete one of its series is a parent too.
        if !base.commit.complete {
            let mut of_series = snapshots.iter().filter(|snapshot| snapshot.commit.series == base.commit.series);
            if let Some(complete) = of_series.rfind(|snapshot| snapshot.commit.complete) {
                parents.push(complete.commit.object);
            }
        }
        Ok(Some((series, parents, self.segments(base).await?)))
    }

    /// Fails if a quota is reached. Only orchestrators know the usage, so this requests a lease that follows
    /// `LEASE_BEFORE_ALL`. They check the quota first, and then refuse the request as superseded, unless the client has
    /// never had a lease.
    pub(super) async fn check_quota(
        &self,
        configuration: &ClientConfiguration,
        series: SeriesId,
    ) -> Result<(), RepoError> {
        let values = configuration.policy.layers.resolve().values();
        if values.quota.or(values.domain_quota).is_none() {
            return Ok(());
        }
        match self.link.call(self.lease_request(configuration, series, Some(LEASE_BEFORE_ALL))).await {
            Ok(lease) => Ok(self.link.call(wire::Close { lease: lease.id }).await?),
            Err(failure) if matches!(failure.code, Code::Superseded | Code::Fenced) => Ok(()),
            Err(failure) => Err(failure.into()),
        }
    }
}

/// The snapshot on which a backup builds: the newest of its series, or else the newest backup, or else the newest
/// complete import.
fn base_snapshot(snapshots: &[SnapshotRecord], series: SeriesId) -> Option<&SnapshotRecord> {
    let of_series = snapshots.iter().rfind(|snapshot| snapshot.commit.series == series);
    let backup = || snapshots.iter().rfind(|snapshot| snapshot.original_time().is_none());
    let import =
        || snapshots.iter().filter(|snapshot| snapshot.commit.complete).max_by_key(|snapshot| snapshot.taken_at());
    of_series.or_else(backup).or_else(import)
}
