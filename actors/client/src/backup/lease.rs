//! Requests, watches and closes the leases of a backup.

use std::time::Duration;

use protocol::{
    failure::{Code, Failure},
    ids::LeaseId,
    replicated::Lease,
    wire,
};
use repo::{CancellationToken, RepoError, RepoErrorKind};

use super::{LEASE_CHECK_INTERVAL, LeasedBackup, parts::StallTimer};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

impl LeasedBackup<'_> {
    /// Gets the lease after `last_lease`, for the backup's series and with an up-to-date list of suspect objects.
    pub(super) async fn next_lease(
        &self,
        mut last_lease: Option<LeaseId>,
        stall_timer: &mut StallTimer,
    ) -> Result<Lease, RepoError> {
        loop {
            let lease = self.request_lease(last_lease).await?;
            last_lease = Some(lease.id);

            // The check runs under the lease, so that another backup can supersede this one while the storage hangs.
            let checked = tokio::select! {
                checked = Box::pin(self.is_lease_usable(&lease)) => checked,
                ended = self.until_lease_ended(&lease) => Err(ended.into()),
                () = self.cancel.cancelled() => Err(RepoError::cancelled()),
            };
            match checked {
                Ok(true) => return Ok(lease),
                Ok(false) => {}
                Err(error) if error.kind == RepoErrorKind::Fenced => {
                    self.check_stall_timeout(stall_timer)?;
                }
                Err(error) => {
                    if error.kind != RepoErrorKind::Superseded {
                        self.close_lease(&lease).await;
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Checks the storage and chooses the series. Returns false if the lease lists other suspect objects or names
    /// another series, which only a new lease can correct.
    async fn is_lease_usable(&self, lease: &Lease) -> Result<bool, RepoError> {
        let suspects = self.check_storage(lease.repository).await?;
        Ok(suspects == wire::SuspectSummary::of(&lease.view) && self.choose_series(lease).await?)
    }

    async fn request_lease(&self, last_lease: Option<LeaseId>) -> Result<Lease, RepoError> {
        let lease_request = self.client.lease_request(&self.configuration, self.requested_series(), last_lease);
        let timeout = self.request.retry_policy.timeout;
        let never_cancelled = CancellationToken::new();
        let call = || self.client.link.call(lease_request.clone());
        let granted = Box::pin(self.client.retry_until_timeout(timeout, &self.progress, &never_cancelled, call));
        // The request may already have been granted, and only its answer names the lease that must then be closed.
        let lease: Lease = finish_despite_cancel(&self.cancel, granted).await.ok_or_else(RepoError::cancelled)??;

        match lease.view.more.check_critical("lease", &[]) {
            Ok(()) => Ok(lease),
            Err(error) => {
                Err(RepoError::invalid("this version of nuthatch cannot determine which data it may reuse")
                    .because(error))
            }
        }
    }

    /// Returns when another backup has superseded this one. If the lease ends for another reason, the walk stops and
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
            // A request for no tickets only tests whether the lease is still open.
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

/// Runs a call, which has `CLOSE_TIMEOUT` to finish once it is cancelled. Returns `None` if it does not finish, or was
/// cancelled before it began.
async fn finish_despite_cancel<T>(cancel: &CancellationToken, mut call: impl Future<Output = T> + Unpin) -> Option<T> {
    if cancel.is_cancelled() {
        return None;
    }
    if let Some(answer) = cancel.run_until_cancelled(&mut call).await {
        return Some(answer);
    }
    tokio::time::timeout(CLOSE_TIMEOUT, call).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn request_in_flight_is_answered_after_a_cancellation_and_no_other_begins() {
        let cancel = CancellationToken::new();
        let in_flight = Box::pin(async {
            cancel.cancel();
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            "granted"
        });
        assert_eq!(finish_despite_cancel(&cancel, in_flight).await, Some("granted"));
        assert_eq!(finish_despite_cancel(&cancel, std::future::ready("granted")).await, None);
    }
}
