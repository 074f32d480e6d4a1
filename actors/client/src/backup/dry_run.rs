//! Predicts the answer to a backup's request for a lease, without disturbing a backup that is running.

use protocol::{
    failure::Code,
    ids::{LeaseId, SeriesId},
    names::ObjectName,
    wire,
};
use repo::{Context, RepoError, Segments};

use crate::{BackupRequest, Client, Configuration, Reader as _};

/// A lease that is older than any real one.
pub(super) const BEFORE_ALL: LeaseId = LeaseId { incarnation: 0, index: 0 };

impl Client {
    /// Fails if the backup would be refused. Returns its series, and its base commits with their index.
    pub(super) async fn predict_lease(
        &self,
        configuration: &Configuration,
        request: &BackupRequest,
        context: &Context,
    ) -> Result<Option<(SeriesId, Vec<ObjectName>, Segments)>, RepoError> {
        let query = self.series_query(configuration, request)?;
        let repository = configuration.storage.repository;
        self.check_quota(configuration, query.derived()).await?;
        self.link.call_to_scrub(wire::CheckStorage { repository }).await?;

        let mut snapshots = self.snapshots().await?;
        snapshots.retain(|it| it.client == self.enrollment.client && it.repository == repository);
        let series = query.answer(context, request, &snapshots).await?.series;
        let of_series = snapshots.iter().rfind(|it| it.commit.series == series);
        let own = || snapshots.iter().rfind(|it| it.imported().is_none());
        let import = || snapshots.iter().filter(|it| it.commit.complete).max_by_key(|it| it.taken_at());
        let Some(base) = of_series.or_else(own).or_else(import) else { return Ok(None) };
        let complete = snapshots.iter().rfind(|it| it.commit.complete && it.commit.series == base.commit.series);
        let parents = [base].into_iter().chain(complete.filter(|_| !base.commit.complete));
        Ok(Some((series, parents.map(|it| it.commit.object).collect(), self.segments(base).await?)))
    }

    /// Only orchestrators know the usage, and they check it first when a lease is requested. A request to follow
    /// [`BEFORE_ALL`] is then refused as superseded, unless the client has never had a lease that it could displace.
    pub(super) async fn check_quota(&self, configuration: &Configuration, series: SeriesId) -> Result<(), RepoError> {
        let values = configuration.followed.layers.resolve().values();
        if values.quota.or(values.domain_quota).is_none() {
            return Ok(());
        }
        if configuration.storage.needs_new_clients() {
            // The orchestrators know this program's version only from a report.
            self.record_runs().await?;
        }
        match self.link.call(self.lease_request(configuration, series, Some(BEFORE_ALL))).await {
            Ok(lease) => Ok(self.link.call(wire::Close { lease: lease.id }).await?),
            Err(failure) if matches!(failure.code, Code::Superseded | Code::Fenced) => Ok(()),
            Err(failure) => Err(failure.into()),
        }
    }
}
