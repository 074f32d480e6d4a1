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
use node_host::{UdpNet, proxy::Proxy};
use rustls::pki_types::ServerName;
use tokio::{runtime::Handle, task::JoinSet, time::timeout};

pub use self::answer::AddressState;
use self::ping::{Pinger, Pong, Reaction};
use super::route::Route;
use crate::client::location::BucketLocation;

/// The addresses of one name that are considered.
const ADDRESSES_MAX: usize = 8;
const DNS_TIMEOUT: Duration = Duration::from_secs(3);
/// The time in which any address must answer during a check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The same in the search for another address. It is shorter, because the error of a failed request waits for it.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval at which a waiting request looks at its progress.
const TICK: Duration = Duration::from_millis(250);
/// The time without progress after which a request starts a check.
const SUSPICION: Duration = Duration::from_secs(1);
/// The time without progress after which a request fails if it only may be at a dead address. Throttling and a
/// server's disk cause shorter stalls.
const DOUBTFUL_IDLE_MAX: Duration = Duration::from_secs(5);
/// The time that an address gets to answer, plus a multiple of the latency of the one that has answered.
const GRACE: Duration = Duration::from_millis(1500);
const GRACE_LATENCIES: u32 = 4;
/// The delay between two checks, or a multiple of the latency if that is longer, so that pings do not fill a slow link.
const CHECK_PAUSE: Duration = Duration::from_secs(4);
const CHECK_PAUSE_LATENCIES: u32 = 20;
/// A request that its caller cancels after waiting this long counts as failed. Orchestrators wait four seconds or more.
const CANCELLED_WAIT_MIN: Duration = Duration::from_secs(3);
/// The time after which requests use the name again, and so follow DNS and need no relay.
const PIN_LIFETIME: Duration = Duration::from_secs(600);

/// Looks up the addresses of the storage's name. It finds none if the lookup fails.
type Resolver = Box<dyn Fn() -> BoxFuture<'static, Vec<SocketAddr>> + Send + Sync>;

/// The results of the checks of one route.
#[derive(Default)]
pub struct Liveness {
    /// Once the route is abandoned, the time without progress after which its requests fail.
    idle_max: OnceLock<Duration>,
    /// The earliest start of the next check, by the monotonic clock.
    next_check: Mutex<Duration>,
}

impl Liveness {
    /// Whether the route was abandoned, because its address does not answer.
    pub fn is_silent(&self) -> bool {
        self.idle_max.get().is_some()
    }
}

/// Chooses the route for direct requests to one storage.
pub struct Failover {
    location: Arc<BucketLocation>,
    pool_max: usize,
    clock: Arc<dyn Clock>,
    resolve: Resolver,
    pinger: Pinger,
    current: Mutex<Current>,
    /// The earliest time of the next search for another address. Requests that fail together share one search.
    next_search: tokio::sync::Mutex<Duration>,
    /// Checks and searches. They outlive the request that started them, or else each later one would wait as long.
    tasks: Mutex<JoinSet<()>>,
}

struct Current {
    route: Arc<Route>,
    /// The end of the pin, if the route has one.
    expires: Option<Duration>,
}

impl Failover {
    /// Begins with the route `by_name`. Returns `None` if the storage has an IP address instead of a name.
    pub fn new(
        location: Arc<BucketLocation>,
        by_name: Arc<Route>,
        pool_max: usize,
        clock: Arc<dyn Clock>,
    ) -> Option<Self> {
        let origin: Uri = location.origin.parse().ok()?;
        let host = origin.host()?;
        if !matches!(ServerName::try_from(host), Ok(ServerName::DnsName(_))) {
            return None;
        }
        let port = origin.port_u16().unwrap_or(if location.tls { 443 } else { 80 });
        let authority = format!("{host}:{port}");

        Some(Self {
            pinger: Pinger::new(host, location.tls, clock.clone()).ok()?,
            location,
            pool_max,
            clock,
            resolve: Box::new(move || Box::pin(lookup(authority.clone()))),
            current: Mutex::new(Current { route: by_name, expires: None }),
            next_search: tokio::sync::Mutex::default(),
            tasks: Mutex::default(),
        })
    }

    /// The route for the next request.
    pub fn route(&self) -> Arc<Route> {
        let mut current = lock(&self.current);
        if current.expires.is_some_and(|expires| self.clock.monotonic() >= expires)
            && let Ok(by_name) = Route::by_name(&self.location, &Proxy::NONE, self.pool_max)
        {
            *current = Current { route: Arc::new(by_name), expires: None };
        }
        current.route.clone()
    }

    /// Returns when `progress` stands still and the route has been found silent. New requests then get another route.
    pub async fn silence(self: &Arc<Self>, route: &Arc<Route>, progress: &AtomicUsize) {
        let mut idle = Duration::ZERO;
        loop {
            let before = progress.load(Relaxed);
            self.clock.sleep(TICK).await;
            idle = if progress.load(Relaxed) == before { idle + TICK } else { Duration::ZERO };
            match route.liveness.idle_max.get() {
                Some(idle_max) if idle >= *idle_max => return,
                None if idle >= SUSPICION => self.start_check(route),
                _ => {}
            }
        }
    }

    /// Moves new requests away from a route on which one has failed. Returns whether they have another route now.
    pub async fn leave(&self, route: &Arc<Route>) -> bool {
        let mut next_search = self.next_search.lock().await;
        if self.is_current(route) && self.clock.monotonic() >= *next_search {
            match self.successor(route).await {
                Some(address) => self.pin(route, address).await,
                None => *next_search = self.clock.monotonic() + CHECK_PAUSE,
            }
        }
        !self.is_current(route)
    }

    /// The next address that answers. The order is fixed, so that repeated failures reach every address.
    async fn successor(&self, route: &Route) -> Option<SocketAddr> {
        let mut addresses = (self.resolve)().await;
        let failed = match route.address {
            Some(address) => address,
            None if addresses.len() < 2 => return None,
            // The HTTP library does not say which address it has used, but it tries them in this order.
            None => addresses[0],
        };
        addresses.retain(|address| *address != failed);
        // Start with the addresses above the failed one, and then wrap around.
        addresses.sort_by_key(|address| (*address < failed, *address));
        Some(self.pinger.race(&addresses, SEARCH_TIMEOUT).await?.address)
    }

    /// Checks a route in the background, unless a check is running or has just ended.
    fn start_check(self: &Arc<Self>, route: &Arc<Route>) {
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
            let latency = failover.check(&route).await.unwrap_or_default();
            let delay = CHECK_PAUSE.max(latency * CHECK_PAUSE_LATENCIES);
            *lock(&route.liveness.next_check) = failover.clock.monotonic() + delay;
        });
    }

    /// Abandons a route if it may lead to a silent address while another answers. Returns the latency of the link, or
    /// `None` if the name has fewer than two addresses or none answers.
    async fn check(&self, route: &Arc<Route>) -> Option<Duration> {
        let mut addresses = (self.resolve)().await;
        if let Some(pinned) = route.address {
            addresses.retain(|address| *address != pinned);
            addresses.insert(0, pinned);
        }
        if addresses.len() < 2 {
            return None;
        }
        let Pong { address: live_address, latency } = self.pinger.race(&addresses, CHECK_TIMEOUT).await?;

        let first_address = addresses[0];
        let may_be_in_use = |address: &SocketAddr| match route.address {
            Some(pinned) => *address == pinned,
            // Many networks carry only one IP version, and the HTTP library avoids the other by itself.
            None => address.is_ipv4() == live_address.is_ipv4(),
        };
        addresses.retain(|address| *address != live_address && may_be_in_use(address));
        let grace = GRACE + latency * GRACE_LATENCIES;
        let mut pings = Vec::new();
        for address in &addresses {
            pings.push(self.pinger.test(*address, grace));
        }
        let reactions = join_all(pings).await;
        if reactions.iter().all(|reaction| *reaction == Reaction::Answers) {
            return Some(latency);
        }

        self.pin(route, live_address).await;
        if !self.is_current(route) {
            // Requests by name wait at the first address, unless it has refused them or DNS has changed the order.
            let is_first_silent = addresses[0] == first_address && reactions[0] == Reaction::Silent;
            let is_certain = route.address.is_some() || is_first_silent;
            route.liveness.idle_max.get_or_init(|| if is_certain { SUSPICION } else { DOUBTFUL_IDLE_MAX });
        }
        Some(latency)
    }

    /// Sends new requests to `address`, unless they have left the route `failed` already.
    async fn pin(&self, failed: &Arc<Route>, address: SocketAddr) {
        let route = match Route::pinned(&self.location, address, self.pool_max).await {
            Ok(route) => Arc::new(route),
            Err(error) => return tracing::warn!(%error, %address, "cannot use another address of the storage"),
        };
        let mut current = lock(&self.current);
        if Arc::ptr_eq(&current.route, failed) {
            tracing::info!(storage = %self.location.host, %address, "using another address of the storage");
            *current = Current { route, expires: Some(self.clock.monotonic() + PIN_LIFETIME) };
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // A request may be dropped after its runtime.
        let Ok(runtime) = Handle::try_current() else { return };
        let mut tasks = lock(&self.tasks);
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(task, &runtime);
    }

    fn is_current(&self, route: &Arc<Route>) -> bool {
        Arc::ptr_eq(&lock(&self.current).route, route)
    }
}

/// Leaves a route if it is dropped while a request has long been waiting there for its response.
///
/// A server that hangs may still answer pings, and a caller with a short timeout never sees it fail.
pub struct Unanswered<'a> {
    failover: &'a Arc<Failover>,
    route: &'a Arc<Route>,
    /// The start of the wait, until it has ended.
    since: Option<Duration>,
}

impl<'a> Unanswered<'a> {
    pub fn new(failover: &'a Arc<Failover>, route: &'a Arc<Route>) -> Self {
        Self { failover, route, since: Some(failover.clock.monotonic()) }
    }

    /// Ends the wait, which was not cancelled.
    pub fn end(mut self) {
        self.since = None;
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if self.since.is_some_and(|since| self.failover.clock.monotonic() >= since + CANCELLED_WAIT_MIN) {
            let failover = self.failover.clone();
            let route = self.route.clone();
            self.failover.spawn(async move {
                failover.leave(&route).await;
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
