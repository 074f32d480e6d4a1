//! Predicts the answer to a backup's request for a lease, without disturbing a backup that is running.

use protocol::{
    failure::Code,
    ids::{LeaseId, SeriesId},
    names::ObjectName,
    replicated::SnapshotRecord,
    wire,
};
use repo::{IndexSegments, RepoContext, RepoError};

use crate::{BackupRequest, Client, ClientConfiguration, SnapshotReader as _};

/// A lease that is older than any real one.
pub(super) const LEASE_BEFORE_ALL: LeaseId = LeaseId { incarnation: 0, index: 0 };

impl Client {
    /// Fails if the backup would be refused. Returns its series, and its base commits with their index, or `None` if
    /// there is no snapshot to build on.
    pub(super) async fn predict_lease(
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
        if configuration.storage.needs_new_clients() {
            // The orchestrators know this program's version only from a report.
            self.send_status_report().await?;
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
