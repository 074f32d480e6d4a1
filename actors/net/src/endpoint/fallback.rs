//! Races the routes to one address of an orchestrator: UDP first, and a tunnel a moment later.
//!
//! Invariant: every route ends in the same QUIC handshake, so a route is never trusted. Endpoints that accept
//! connections, which are those of orchestrators, dial only UDP.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use control::network::addresses;
use env::tunnel::{self, TunnelDialer, TunnelError};
use futures_util::future::{Either, select};
use protocol::{
    failure::Failure,
    ids::PublicKey,
    record::{Route, TunnelUrl},
    wire,
};

use super::{KeepAlivePace, PeerConnection, QuicEndpoint, last_route::LastRoute};

/// The head start of each route over the next best.
const HEAD_START: Duration = Duration::from_millis(150);
/// The same if the last connection needed a fallback. UDP still wins where it works, since it takes fewer round trips.
const SHORT_HEAD_START: Duration = Duration::from_millis(25);
/// The additional time for a tunnel to a public address: DNS, TCP, a proxy, TLS and HTTP each take a round trip.
const PUBLIC_TUNNEL_TIME: Duration = Duration::from_millis(2500);

/// An endpoint's state for choosing routes.
#[derive(Clone, Default)]
pub(crate) struct RouteChoice {
    /// If set, only better routes are tried.
    pub better_than: Option<Route>,
    /// Whether the endpoint has opened a tunnel.
    pub has_tunneled: Arc<AtomicBool>,
}

impl PeerConnection {
    /// The route by which it was dialed.
    pub fn route(&self) -> Route {
        let is_tunnel = self.connection().remote_address() == tunnel::PEER;
        Route { is_tunnel, is_public: addresses::is_public(self.address()) }
    }
}

impl QuicEndpoint {
    /// Dials `host:port` or a public address by every route that it has.
    pub(super) async fn dial_routes(
        &self,
        address: &str,
        pinned_key: Option<PublicKey>,
        pace: KeepAlivePace,
        timeout: Duration,
    ) -> Result<PeerConnection, Failure> {
        // Only an endpoint that accepts no connections uses tunnels.
        let dialer = if self.accepts_connections { None } else { self.env.net.tunnels() };
        let (Some(dialer), Some(url)) = (dialer, TunnelUrl::parse(address)) else {
            return self.dial_host(address, pinned_key, pace, timeout).await;
        };
        let is_public = addresses::is_public(address);
        // An error is `None` if the route was not tried, or if its failure says nothing new.
        let by_udp = Box::pin(async {
            if !url.is_direct() || !self.wait_for_better_routes(Route { is_tunnel: false, is_public }).await {
                return Err(None);
            }
            let dialed = self.dial_host(&url.authority, pinned_key, pace, timeout).await;
            dialed.and_then(|peer| PeerConnection::of(peer.connection().clone(), address)).map_err(Some)
        });

        let by_tunnel = Box::pin(async {
            let dial = async {
                if !self.wait_for_better_routes(Route { is_tunnel: true, is_public }).await {
                    return Err(TunnelError::Unreachable("it was not tried".into()));
                }
                self.dial_tunnel(dialer, &url, address, pinned_key, pace, timeout).await
            };
            let timeout = if is_public { timeout + PUBLIC_TUNNEL_TIME } else { timeout };
            let dialed = tokio::time::timeout(timeout, dial).await;
            match dialed.unwrap_or_else(|_| Err(tunnel_timeout_error(dialer, &url))) {
                Ok(peer) => Ok(peer),
                Err(TunnelError::Unreachable(_)) if !is_public => Err(None),
                Err(error) => Err(Some(error)),
            }
        });

        // The first success wins. After a failure, the other route is awaited.
        let outcomes = match select(by_udp, by_tunnel).await {
            Either::Left((Ok(peer), _)) | Either::Right((Ok(peer), _)) => return Ok(peer),
            Either::Left((failed, by_tunnel)) => (failed, by_tunnel.await),
            Either::Right((failed, by_udp)) => (by_udp.await, failed),
        };
        match outcomes {
            (Ok(peer), _) | (_, Ok(peer)) => Ok(peer),
            (Err(Some(udp)), Err(Some(tunnel))) if !is_public => {
                Err(Failure::new(udp.code, format!("{}, and over TCP {tunnel}", udp.message)))
            }
            (_, Err(Some(tunnel))) => Err(Failure::retry(format!("cannot reach {address}: {tunnel}"))),
            (Err(udp), Err(None)) => Err(udp.unwrap_or_else(|| Failure::retry(format!("{address} was not tried")))),
        }
    }

    /// Gives the better routes their head start. Returns false if this one is not to be tried.
    async fn wait_for_better_routes(&self, route: Route) -> bool {
        if self.fallback.better_than.is_some_and(|current| route >= current) {
            return false;
        }
        let better_routes = 2 * u32::from(route.is_tunnel) + u32::from(route.is_public);
        if better_routes > 0 {
            self.env.clock.sleep(SHORT_HEAD_START * better_routes).await;
            // A better route worked last time, so it gets its full head start.
            if LastRoute::load(&self.env).route() < route {
                self.env.clock.sleep((HEAD_START - SHORT_HEAD_START) * better_routes).await;
            }
        }
        true
    }

    /// Opens a tunnel, and makes the QUIC handshake through it. For an administrative command it fails if the
    /// orchestrator has a separate address for those, because that address is reached only by UDP.
    async fn dial_tunnel(
        &self,
        dialer: &dyn TunnelDialer,
        url: &TunnelUrl,
        address: &str,
        pinned_key: Option<PublicKey>,
        pace: KeepAlivePace,
        timeout: Duration,
    ) -> Result<PeerConnection, TunnelError> {
        let socket = dialer.dial(url).await?;
        self.fallback.has_tunneled.store(true, Relaxed);
        // quinn keeps this endpoint, and with it the tunnel, until its one connection has ended.
        let mut inner = self.clone();
        inner.quinn =
            quinn::Endpoint::new_with_abstract_socket(Default::default(), None, socket, self.env.net.runtime())
                .map_err(|error| TunnelError::Unreachable(error.to_string()))?;
        let connection =
            inner.dial_socket_address(tunnel::PEER, pinned_key, pace).await.map_err(TunnelError::Unreachable)?;
        let peer =
            PeerConnection::of(connection, address).map_err(|failure| TunnelError::Unreachable(failure.message))?;
        if !self.is_operator {
            return Ok(peer);
        }
        match peer.call(wire::GetReferral {}, timeout).await {
            Ok(Some(_)) => Err(TunnelError::Obstructed(
                "the orchestrator answers, but accepts administrative commands only at its UDP address `admin_listen`"
                    .into(),
            )),
            // The caller's first request meets any failure again, and reports it with its own code.
            Ok(None) | Err(_) => Ok(peer),
        }
    }
}

/// The error for a tunnel that has timed out.
fn tunnel_timeout_error(dialer: &dyn TunnelDialer, url: &TunnelUrl) -> TunnelError {
    TunnelError::Unreachable(match dialer.proxy(url) {
        Some(proxy) => format!("no answer on this TCP port, with the proxy {proxy} set in HTTPS_PROXY"),
        None => "no answer on this TCP port".into(),
    })
}
