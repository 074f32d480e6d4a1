//! Repeats a single dial whose timeout was used up by a slow name lookup.
//!
//! Dials have short timeouts for the sake of failover, and a name server that is out of reach costs five seconds or more.
//! The host keeps the late answer, so a second dial succeeds. A `ClusterLink` retries anyway, and does not need this.

use std::time::Duration;

use control::network::addresses;
use futures_util::future::{Either, join_all, select};
use protocol::{failure::Failure, record::TunnelUrl};

use crate::QuicEndpoint;

/// A quicker lookup leaves a dial enough time.
const SLOW_LOOKUP: Duration = Duration::from_millis(500);
/// Enough for a resolver to give up on two name servers and to ask a third.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

impl QuicEndpoint {
    /// Runs `dial`, and runs it again if it fails while a name in the address list is slow to resolve.
    pub async fn redial_if_dns_is_slow<T, A>(&self, address: &str, dial: impl Fn() -> A) -> Result<T, Failure>
    where
        A: Future<Output = Result<T, Failure>>,
    {
        let lookups = join_all(addresses::split_list(address).map(|single| self.is_slow_to_resolve(single)));
        let (dialed, are_slow) = match select(Box::pin(dial()), lookups).await {
            Either::Left((Ok(done), _)) => return Ok(done),
            Either::Left((Err(failure), lookups)) => (Err(failure), lookups.await),
            Either::Right((are_slow, first)) => (first.await, are_slow),
        };
        if dialed.is_err() && are_slow.contains(&true) { Box::pin(dial()).await } else { dialed }
    }

    async fn is_slow_to_resolve(&self, address: &str) -> bool {
        let authority = TunnelUrl::parse(address).map_or_else(|| address.to_owned(), |url| url.authority);
        let began = self.now();
        let resolved = tokio::time::timeout(LOOKUP_TIMEOUT, self.env.net.resolve(&authority)).await;
        matches!(resolved, Ok(Ok(_))) && self.now().saturating_sub(began) >= SLOW_LOOKUP
    }
}
