//! Failover between the addresses of a storage's name.
//!
//! Requests use the name until something goes wrong. Then they are pinned to one address that answers, and to the next
//! if that one fails too. A request that stands still starts a check, which pings the addresses on new connections.
//!
//! Invariant: slowness alone ends no request. An address counts as silent only if another one answers over the same
//! link, and the time that it gets for its own answer grows with that one's latency.

mod answer;
mod ping;
#[cfg(test)]
mod tests;

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use ::env::{Clock, Net as _};
use futures_util::future::{BoxFuture, join_all};
use hyper::Uri;
use node_host::{UdpNet, proxy::HttpProxy};
use rustls::pki_types::ServerName;
use tokio::{runtime::Handle, task::JoinSet, time::timeout};

pub use self::answer::AddressState;
use self::ping::{AddressPinger, PingOutcome, PingReply};
use super::route::HttpRoute;
use crate::client::location::BucketLocation;

/// The addresses of one name that are considered.
const ADDRESSES_MAX: usize = 8;
const DNS_TIMEOUT: Duration = Duration::from_secs(3);
/// The time in which any address must answer during a check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The same in the search for another address. It is shorter, because the error of a failed request waits for it.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval at which a waiting request looks at its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// The time without progress after which a request starts a check.
const IDLE_BEFORE_CHECK: Duration = Duration::from_secs(1);
/// The time without progress after which a request fails if it only may be at a dead address. Throttling and a
/// server's disk cause shorter stalls.
const UNCERTAIN_IDLE_MAX: Duration = Duration::from_secs(5);
/// The time that an address gets to answer, plus a multiple of the latency of the one that has answered.
const PING_GRACE: Duration = Duration::from_millis(1500);
const PING_GRACE_LATENCIES: u32 = 4;
/// The delay between two checks, or a multiple of the latency if that is longer, so that pings do not fill a slow link.
const CHECK_DELAY: Duration = Duration::from_secs(4);
const CHECK_DELAY_LATENCIES: u32 = 20;
/// A request that its caller cancels after waiting this long counts as failed. Orchestrators wait four seconds or more.
const CANCELLED_WAIT_MIN: Duration = Duration::from_secs(3);
/// The time after which requests use the name again, and so follow DNS and need no relay.
const PIN_LIFETIME: Duration = Duration::from_secs(600);

/// Looks up the addresses of the storage's name. It finds none if the lookup fails.
type AddressResolver = Box<dyn Fn() -> BoxFuture<'static, Vec<SocketAddr>> + Send + Sync>;

/// The results of the checks of one route.
#[derive(Default)]
pub struct RouteLiveness {
    /// Once the route is abandoned, the time without progress after which its requests fail.
    idle_max: OnceLock<Duration>,
    /// The earliest start of the next check, by the monotonic clock.
    next_check: Mutex<Duration>,
}

impl RouteLiveness {
    /// Whether the route was abandoned, because its address does not answer.
    pub fn is_silent(&self) -> bool {
        self.idle_max.get().is_some()
    }
}

/// Chooses the route for direct requests to one storage.
pub struct AddressFailover {
    location: Arc<BucketLocation>,
    pool_max: usize,
    clock: Arc<dyn Clock>,
    resolve: AddressResolver,
    pinger: AddressPinger,
    current: Mutex<CurrentRoute>,
    /// The earliest time of the next search for another address. Requests that fail together share one search.
    next_search: tokio::sync::Mutex<Duration>,
    /// Checks and searches. They outlive the request that started them, or else each later one would wait as long.
    tasks: Mutex<JoinSet<()>>,
}

struct CurrentRoute {
    route: Arc<HttpRoute>,
    /// The end of the pin, if the route has one.
    pin_expires_at: Option<Duration>,
}

impl AddressFailover {
    /// Begins with the route `by_name`. Returns `None` if the storage has an IP address instead of a name.
    pub fn new(
        location: Arc<BucketLocation>,
        by_name: Arc<HttpRoute>,
        pool_max: usize,
        clock: Arc<dyn Clock>,
    ) -> Option<Self> {
        let origin: Uri = location.origin.parse().ok()?;
        let host = origin.host()?;
        if !matches!(ServerName::try_from(host), Ok(ServerName::DnsName(_))) {
            return None;
        }
        let port = origin.port_u16().unwrap_or(if location.uses_tls { 443 } else { 80 });
        let authority = format!("{host}:{port}");

        Some(Self {
            pinger: AddressPinger::new(host, location.uses_tls, clock.clone()).ok()?,
            location,
            pool_max,
            clock,
            resolve: Box::new(move || Box::pin(lookup(authority.clone()))),
            current: Mutex::new(CurrentRoute { route: by_name, pin_expires_at: None }),
            next_search: tokio::sync::Mutex::default(),
            tasks: Mutex::default(),
        })
    }

    /// The route for the next request.
    pub fn route(&self) -> Arc<HttpRoute> {
        let mut current = lock(&self.current);
        if current.pin_expires_at.is_some_and(|expires| self.clock.monotonic() >= expires)
            && let Ok(by_name) = HttpRoute::by_name(&self.location, &HttpProxy::NONE, self.pool_max)
        {
            *current = CurrentRoute { route: Arc::new(by_name), pin_expires_at: None };
        }
        current.route.clone()
    }

    /// Returns when `progress` stands still and the route has been found silent. New requests then get another route.
    pub async fn until_silent(self: &Arc<Self>, route: &Arc<HttpRoute>, progress: &AtomicUsize) {
        let mut idle = Duration::ZERO;
        loop {
            let before = progress.load(Relaxed);
            self.clock.sleep(PROGRESS_INTERVAL).await;
            idle = if progress.load(Relaxed) == before { idle + PROGRESS_INTERVAL } else { Duration::ZERO };
            match route.liveness.idle_max.get() {
                Some(idle_max) if idle >= *idle_max => return,
                None if idle >= IDLE_BEFORE_CHECK => self.start_check(route),
                _ => {}
            }
        }
    }

    /// Moves new requests away from a route on which one has failed. Returns whether they have another route now.
    pub async fn leave_route(&self, route: &Arc<HttpRoute>) -> bool {
        let mut next_search = self.next_search.lock().await;
        if self.is_current(route) && self.clock.monotonic() >= *next_search {
            match self.next_live_address(route).await {
                Some(address) => self.pin_address(route, address).await,
                None => *next_search = self.clock.monotonic() + CHECK_DELAY,
            }
        }
        !self.is_current(route)
    }

    /// The next address that answers. The order is fixed, so that repeated failures reach every address.
    async fn next_live_address(&self, route: &HttpRoute) -> Option<SocketAddr> {
        let mut addresses = (self.resolve)().await;
        let failed = match route.pinned_address {
            Some(address) => address,
            None if addresses.len() < 2 => return None,
            // The HTTP library does not say which address it has used, but it tries them in this order.
            None => addresses[0],
        };
        addresses.retain(|address| *address != failed);
        // Start with the addresses above the failed one, and then wrap around.
        addresses.sort_by_key(|address| (*address < failed, *address));
        Some(self.pinger.first_to_answer(&addresses, SEARCH_TIMEOUT).await?.address)
    }

    /// Checks a route in the background, unless a check is running or has just ended.
    fn start_check(self: &Arc<Self>, route: &Arc<HttpRoute>) {
        let mut next_check = lock(&route.liveness.next_check);
        if self.clock.monotonic() < *next_check {
            return;
        }
        // No other check starts until this one has ended.
        *next_check = Duration::MAX;
        drop(next_check);

        let failover = self.clone();
        let route = route.clone();
        self.spawn(async move {
            let latency = failover.check_route(&route).await.unwrap_or_default();
            let delay = CHECK_DELAY.max(latency * CHECK_DELAY_LATENCIES);
            *lock(&route.liveness.next_check) = failover.clock.monotonic() + delay;
        });
    }

    /// Abandons a route if it may lead to a silent address while another answers. Returns the latency of the link, or
    /// `None` if the name has fewer than two addresses or none answers.
    async fn check_route(&self, route: &Arc<HttpRoute>) -> Option<Duration> {
        let mut addresses = (self.resolve)().await;
        if let Some(pinned) = route.pinned_address {
            addresses.retain(|address| *address != pinned);
            addresses.insert(0, pinned);
        }
        if addresses.len() < 2 {
            return None;
        }
        let PingReply { address: live_address, latency } =
            self.pinger.first_to_answer(&addresses, CHECK_TIMEOUT).await?;

        let first_address = addresses[0];
        let may_be_in_use = |address: &SocketAddr| match route.pinned_address {
            Some(pinned) => *address == pinned,
            // Many networks carry only one IP version, and the HTTP library avoids the other by itself.
            None => address.is_ipv4() == live_address.is_ipv4(),
        };
        addresses.retain(|address| *address != live_address && may_be_in_use(address));
        let grace = PING_GRACE + latency * PING_GRACE_LATENCIES;
        let mut pings = Vec::new();
        for address in &addresses {
            pings.push(self.pinger.ping_repeatedly(*address, grace));
        }
        let reactions = join_all(pings).await;
        if reactions.iter().all(|reaction| *reaction == PingOutcome::Answers) {
            return Some(latency);
        }

        self.pin_address(route, live_address).await;
        if !self.is_current(route) {
            // Requests by name wait at the first address, unless it has refused them or DNS has changed the order.
            let is_first_silent = addresses[0] == first_address && reactions[0] == PingOutcome::Silent;
            let is_certain = route.pinned_address.is_some() || is_first_silent;
            route.liveness.idle_max.get_or_init(|| if is_certain { IDLE_BEFORE_CHECK } else { UNCERTAIN_IDLE_MAX });
        }
        Some(latency)
    }

    /// Sends new requests to `address`, unless they have left the route `failed` already.
    async fn pin_address(&self, failed: &Arc<HttpRoute>, address: SocketAddr) {
        let route = match HttpRoute::pinned(&self.location, address, self.pool_max).await {
            Ok(route) => Arc::new(route),
            Err(error) => return tracing::warn!(%error, %address, "cannot use another address of the storage"),
        };
        let mut current = lock(&self.current);
        if Arc::ptr_eq(&current.route, failed) {
            tracing::info!(storage = %self.location.host, %address, "using another address of the storage");
            *current = CurrentRoute { route, pin_expires_at: Some(self.clock.monotonic() + PIN_LIFETIME) };
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // A request may be dropped after its runtime.
        let Ok(runtime) = Handle::try_current() else { return };
        let mut tasks = lock(&self.tasks);
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(task, &runtime);
    }

    fn is_current(&self, route: &Arc<HttpRoute>) -> bool {
        Arc::ptr_eq(&lock(&self.current).route, route)
    }
}

/// Leaves a route if it is dropped while a request has long been waiting there for its response.
///
/// A server that hangs may still answer pings, and a caller with a short timeout never sees it fail.
pub struct UnansweredGuard<'a> {
    failover: &'a Arc<AddressFailover>,
    route: &'a Arc<HttpRoute>,
    /// The start of the wait, until it has ended.
    waiting_since: Option<Duration>,
}

impl<'a> UnansweredGuard<'a> {
    pub fn new(failover: &'a Arc<AddressFailover>, route: &'a Arc<HttpRoute>) -> Self {
        Self { failover, route, waiting_since: Some(failover.clock.monotonic()) }
    }

    /// Ends the wait, which was not cancelled.
    pub fn disarm(mut self) {
        self.waiting_since = None;
    }
}

impl Drop for UnansweredGuard<'_> {
    fn drop(&mut self) {
        if self.waiting_since.is_some_and(|since| self.failover.clock.monotonic() >= since + CANCELLED_WAIT_MIN) {
            let failover = self.failover.clone();
            let route = self.route.clone();
            self.failover.spawn(async move {
                failover.leave_route(&route).await;
            });
        }
    }
}

async fn lookup(authority: String) -> Vec<SocketAddr> {
    let Ok(Ok(mut addresses)) = timeout(DNS_TIMEOUT, UdpNet.resolve(&authority)).await else { return Vec::new() };
    addresses.dedup();
    addresses.truncate(ADDRESSES_MAX);
    addresses
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
