//! Chooses between the HTTP proxy and a direct connection, for a machine that leaves the proxy's network.
//!
//! Invariant: the proxy is bypassed only while it accepts no connection. A proxy that refuses a request is obeyed.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ::env::Clock;
use node_host::proxy::HttpProxy;

use super::route::HttpRoute;

/// The interval at which a bypassed proxy is tested again.
const RETEST_INTERVAL: Duration = Duration::from_secs(60);

/// The direct way to a storage that normally has a proxy.
pub struct ProxyFallback {
    proxy: HttpProxy,
    direct_route: Arc<HttpRoute>,
    clock: Arc<dyn Clock>,
    /// The time of the last test, if that found the proxy out of reach.
    unreachable_at: Mutex<Option<Duration>>,
}

impl ProxyFallback {
    pub fn new(proxy: HttpProxy, direct: Arc<HttpRoute>, clock: Arc<dyn Clock>) -> Self {
        Self { proxy, direct_route: direct, clock, unreachable_at: Mutex::default() }
    }

    /// The direct route, while the proxy is bypassed.
    pub fn bypass_route(&self) -> Option<&Arc<HttpRoute>> {
        self.unreachable_at().is_some().then_some(&self.direct_route)
    }

    /// Tests the proxy, and returns whether it is bypassed from now on.
    pub async fn test_proxy(&self) -> bool {
        let is_bypassed = !self.proxy.is_reachable().await;
        *self.unreachable_at() = is_bypassed.then(|| self.clock.monotonic());
        is_bypassed
    }

    /// Tests a bypassed proxy again, if that is due.
    pub async fn retest_if_due(&self) {
        let now = self.clock.monotonic();
        let is_due = match &mut *self.unreachable_at() {
            Some(tested_at) if now >= *tested_at + RETEST_INTERVAL => {
                // The new time keeps concurrent requests from testing too.
                *tested_at = now;
                true
            }
            _ => false,
        };
        if is_due {
            Box::pin(self.test_proxy()).await;
        }
    }

    /// The way in use, as a phrase for error messages.
    pub fn describe(&self) -> String {
        let proxy = self.proxy.address().unwrap_or_default();
        if self.bypass_route().is_some() {
            format!("without the proxy {proxy}, which cannot be reached")
        } else {
            format!("through the proxy {proxy}")
        }
    }

    fn unreachable_at(&self) -> MutexGuard<'_, Option<Duration>> {
        self.unreachable_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
