//! Requests, watches and closes the leases of a backup.

use std::time::Duration;

use protocol::{
    failure::{Code, Failure},
    ids::LeaseId,
    replicated::Lease,
    wire,
};
use repo::{CancellationToken, Kind, RepoError};

use super::{Backup, LEASE_CHECK_INTERVAL, parts::Standstill};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

impl Backup<'_> {
    /// Gets the lease after `last`, for the backup's series and with an up-to-date list of suspect objects.
    pub(super) async fn next_lease(
        &self,
        mut last: Option<LeaseId>,
        standstill: &mut Standstill,
    ) -> Result<Lease, RepoError> {
        loop {
            let lease = self.request_lease(last).await?;
            last = Some(lease.id);

            // The check runs under the lease, so that another backup can supersede this one while the storage hangs.
            let checked = tokio::select! {
                checked = Box::pin(self.is_usable(&lease)) => checked,
                ended = self.until_lease_ended(&lease) => Err(ended.into()),
                () = self.cancel.cancelled() => Err(RepoError::cancelled()),
            };
            match checked {
                Ok(true) => return Ok(lease),
                Ok(false) => {}
                Err(error) if error.kind == Kind::Fenced => {
                    self.check_standstill(standstill)?;
                }
                Err(error) => {
                    if error.kind != Kind::Superseded {
                        self.close_lease(&lease).await;
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Checks the storage and chooses the series. Returns false if the lease lists other suspect objects or names
    /// another series, which only a new lease can correct.
    async fn is_usable(&self, lease: &Lease) -> Result<bool, RepoError> {
        let suspects = self.check_storage(lease.repository).await?;
        Ok(suspects == wire::SuspectSummary::of(&lease.view) && self.choose_series(lease).await?)
    }

    async fn request_lease(&self, last: Option<LeaseId>) -> Result<Lease, RepoError> {
        let lease_request = self.client.lease_request(&self.configuration, self.requested_series(), last);
        let lease: Lease = self.call_with_retries(lease_request).await?;

        match lease.view.more.understood("lease", &[]) {
            Ok(()) => Ok(lease),
            Err(error) => {
                Err(RepoError::invalid("this version of nuthatch cannot determine which data it may reuse")
                    .because(error))
            }
        }
    }

    /// Returns when another backup has superseded this one. If the lease ends for another reason, the walk pauses and
    /// continues under the next lease.
    pub(super) async fn until_superseded(&self, lease: &Lease, wind_up: &CancellationToken) -> Failure {
        loop {
            match self.until_lease_ended(lease).await {
                ended if ended.code == Code::Superseded => return ended,
                _ => wind_up.cancel(),
            }
        }
    }

    /// Polls the lease until it has ended, and returns the reason.
    async fn until_lease_ended(&self, lease: &Lease) -> Failure {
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

    /// Closes a lease without a commit. If this fails, the lease expires.
    pub(super) async fn close_lease(&self, lease: &Lease) {
        let close = self.client.link.call(wire::Close { lease: lease.id });
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, close).await;
    }
}
