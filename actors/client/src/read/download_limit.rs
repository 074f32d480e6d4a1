//! Limits the rate at which a restore or a verification downloads.
//!
//! A response arrives at the speed of the link, so a long range is requested in parts that each wait for their turn.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use control::policy::{BandwidthLimit, PolicyLayers};
use env::store::Throttle as _;
use protocol::names::ObjectKey;
use repo::{ExpectedObject, RepoContext, RepoError, RepoObjects};

use crate::throttle::PolicyThrottle;

/// The source of the limit on a run's downloads.
#[derive(Debug, Clone, Copy)]
pub enum DownloadLimit {
    /// The user has given it for this run.
    Given(BandwidthLimit),
    /// The field `download_bandwidth` of the machine's policy.
    OfPolicy,
}

impl DownloadLimit {
    /// Makes all reads through a context obey this limit. `policy` is that of the reader that has made the context.
    pub fn apply(self, context: &mut RepoContext, policy: Option<PolicyLayers>) {
        let values = policy.unwrap_or_default().resolve().values();
        let limits = match self {
            Self::Given(limit) => vec![limit],
            Self::OfPolicy => values.download_bandwidth,
        };
        let throttle = PolicyThrottle::unlimited(context.clock.clone(), context.host.clone());
        throttle.set_rates(values.time_zone, limits);
        context.objects = Arc::new(LimitedObjects { objects: context.objects.clone(), throttle });
    }
}

struct LimitedObjects {
    objects: Arc<dyn RepoObjects>,
    throttle: PolicyThrottle,
}

#[env::boxed]
impl RepoObjects for LimitedObjects {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.objects.put(key, body).await
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        let Some(mut rest) = range else {
            // The length of a whole object is known only afterwards.
            let whole = self.objects.get(key, None).await?;
            self.throttle.admit(whole.len()).await;
            return Ok(whole);
        };

        let mut received = Vec::new();
        loop {
            // A part is one second's worth: shorter ones would multiply the requests, for which providers charge.
            let part_len = self.throttle.current_rate().unwrap_or(u64::MAX).min(rest.end.saturating_sub(rest.start));
            self.throttle.admit(part_len as usize).await;
            let part = self.objects.get(key, Some(rest.start..rest.start + part_len)).await?;
            rest.start += part_len;

            let is_last = rest.is_empty() || (part.len() as u64) < part_len;
            if is_last && received.is_empty() {
                return Ok(part);
            }
            received.extend_from_slice(&part);
            if is_last {
                return Ok(received.into());
            }
        }
    }

    fn retry_count(&self) -> u64 {
        self.objects.retry_count()
    }

    async fn switch_to_intact_copy(&self, key: &ObjectKey) -> bool {
        self.objects.switch_to_intact_copy(key).await
    }

    async fn find_lost(&self, objects: &[ExpectedObject]) -> Result<Vec<ExpectedObject>, RepoError> {
        self.objects.find_lost(objects).await
    }
}

#[cfg(test)]
#[path = "download_limit_tests.rs"]
mod tests;
