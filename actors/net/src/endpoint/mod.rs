//! A node's QUIC endpoint: one UDP socket for outgoing and incoming connections.

mod fallback;
pub(crate) mod last_route;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use control::network::addresses;
use env::{Env, tunnel::TunnelListener};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use protocol::{
    failure::{Code, Failure},
    ids::PublicKey,
    limits, wire,
};
use quinn::{ClientConfig, Connection, EndpointConfig, ServerConfig, TransportConfig, VarInt};

use self::fallback::RouteChoice;
use super::{
    peer::{CLOSE_DONE, PeerConnection},
    tls::TlsCredentials,
};
use crate::identity::NodeIdentity;

/// The time that a closing server waits for its connections to drain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a closing client waits, which is enough to send the close frames. Draining takes three probe timeouts,
/// about 0.1 s even on loopback, and only repeats a lost frame. A server that misses it times the connection out.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(5);

/// The head start of each of a name's addresses over the next.
const ADDRESS_HEAD_START: Duration = Duration::from_millis(100);
/// The addresses of one name that are tried.
const ADDRESSES_MAX: u32 = 8;

/// A connection's keep-alive interval and idle timeout. The shorter timeout of the two sides applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepAlivePace {
    /// Work is in progress, so failover must happen within 5 seconds.
    Busy,
    /// One of very many connections that mostly wait.
    Idle,
}

impl KeepAlivePace {
    const fn keep_alive(self) -> Duration {
        match self {
            Self::Busy => Duration::from_millis(700),
            Self::Idle => Duration::from_secs(10),
        }
    }

    const fn idle_timeout_ms(self) -> u32 {
        match self {
            Self::Busy => 2_500,
            Self::Idle => 30_000,
        }
    }

    /// `streams` limits the streams that the other side may open. A dialer allows none; a server raises the limit once
    /// it has ranked the caller.
    fn transport_config(self, streams: u32, window_bytes: u32) -> Arc<TransportConfig> {
        let mut config = TransportConfig::default();
        config.max_idle_timeout(Some(VarInt::from_u32(self.idle_timeout_ms()).into()));
        config.keep_alive_interval(Some(self.keep_alive()));
        config.max_concurrent_bidi_streams(VarInt::from_u32(streams));
        config.max_concurrent_uni_streams(VarInt::from_u32(streams));
        config.receive_window(VarInt::from_u32(window_bytes));
        config.datagram_receive_buffer_size(None);
        Arc::new(config)
    }
}

/// Dials and accepts over one socket.
#[derive(Clone)]
pub struct QuicEndpoint {
    pub(super) quinn: quinn::Endpoint,
    credentials: Arc<TlsCredentials>,
    pub(super) env: Env,
    pub(super) is_operator: bool,
    pub(super) accepts_connections: bool,
    pub(super) fallback: RouteChoice,
    /// Present if its socket is that of a listener for tunnels.
    pub(super) tunnels: Option<Arc<dyn TunnelListener>>,
}

impl QuicEndpoint {
    /// Binds `listen`. With `accepts`, others can dial it.
    pub fn bind(env: &Env, identity: &NodeIdentity, listen: SocketAddr, accepts: bool) -> Result<Self, Failure> {
        let to_failure = |error: std::io::Error| {
            Failure::internal(format!("cannot listen on {listen}: {error}; is another program using that port?"))
        };
        Self::new(env, identity, env.net.bind(listen).map_err(to_failure)?, accepts, None)
    }

    /// Accepts connections that arrive in tunnels. It has no UDP socket, so it can send to nobody else.
    pub fn for_tunnels(env: &Env, identity: &NodeIdentity, listener: Arc<dyn TunnelListener>) -> Result<Self, Failure> {
        Self::new(env, identity, listener.socket(), true, Some(listener))
    }

    fn new(
        env: &Env,
        identity: &NodeIdentity,
        socket: Arc<dyn quinn::AsyncUdpSocket>,
        accepts: bool,
        tunnels: Option<Arc<dyn TunnelListener>>,
    ) -> Result<Self, Failure> {
        let credentials = Arc::new(TlsCredentials::new(identity, &*env.rng)?);
        // A reset key that survives restarts lets the node answer packets of its old connections with a stateless
        // reset, so that peers drop them at once.
        let reset_seed = blake3::derive_key("nuthatch v2 stateless reset", identity.tls_seed());
        let reset = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &reset_seed);
        let mut config = EndpointConfig::new(Arc::new(reset));
        config.rng_seed(Some(env.rng.array()));

        let server = if accepts { Some(server_config(&credentials, tunnels.is_none())?) } else { None };
        let to_failure = |error| Failure::internal(format!("cannot start a QUIC endpoint: {error}"));
        let quinn =
            quinn::Endpoint::new_with_abstract_socket(config, server, socket, env.net.runtime()).map_err(to_failure)?;
        Ok(Self {
            quinn,
            credentials,
            env: env.clone(),
            is_operator: false,
            accepts_connections: accepts,
            fallback: RouteChoice::default(),
            tunnels,
        })
    }

    /// Makes dials ignore referrals, as those of a client do.
    pub fn for_client(self) -> Self {
        Self { is_operator: false, ..self }
    }

    /// Makes dials follow referrals to the address for administrative commands.
    pub fn for_operator(self) -> Self {
        Self { is_operator: true, ..self }
    }

    /// The address it is bound to.
    pub fn address(&self) -> Result<SocketAddr, Failure> {
        self.quinn.local_addr().map_err(|error| Failure::internal(format!("the socket has no address: {error}")))
    }

    /// Now, by the monotonic clock.
    pub(super) fn now(&self) -> Duration {
        self.env.clock.monotonic()
    }

    /// Waits for the next dialer. None once the endpoint is closed.
    pub(super) async fn accept(&self) -> Option<quinn::Incoming> {
        self.quinn.accept().await
    }

    /// The address that `destination` would see without NAT: the bound one, with the local address of the route in
    /// place of a wildcard. Without a destination, that is the default route.
    pub fn own_address(&self, destination: Option<SocketAddr>) -> Option<SocketAddr> {
        let bound = self.address().ok()?;
        if !bound.ip().is_unspecified() {
            return Some(bound);
        }
        let ip = match destination {
            Some(destination) => self.env.net.source_ip(destination)?,
            None => self.env.net.own_ip()?,
        };
        (ip.is_ipv4() || bound.is_ipv6()).then(|| SocketAddr::new(ip, bound.port()))
    }

    /// Replaces an IPv4 socket with one for both families, if these addresses may need it. Call it before any dial.
    pub fn rebind_for_addresses(&self, addresses: &[String]) -> Result<(), Failure> {
        let needed = crate::wildcard_address_for(addresses);
        if needed.is_ipv4() || self.address()?.is_ipv6() {
            return Ok(());
        }
        let rebound = self.env.net.bind(needed).and_then(|socket| self.quinn.rebind_abstract(socket));
        rebound.map_err(|error| Failure::internal(format!("cannot open a UDP socket: {error}")))
    }

    /// Dials `host:port`, or several of them with commas between, at the same time
    /// (`control::network::addresses`). `pinned_key` pins the callee's key.
    #[env::boxed]
    pub async fn dial(
        &self,
        address: &str,
        pinned_key: Option<PublicKey>,
        pace: KeepAlivePace,
        timeout: Duration,
    ) -> Result<PeerConnection, Failure> {
        let dials = addresses::split_list(address).map(|single| self.dial_routes(single, pinned_key, pace, timeout));
        let peer = first_success(dials).await?;
        if self.is_operator && !peer.route().is_tunnel {
            self.follow_referral(peer, pace, timeout).await
        } else {
            Ok(peer)
        }
    }

    /// Reconnects to the peer's address for administrative commands, if it has a separate one.
    async fn follow_referral(
        &self,
        peer: PeerConnection,
        pace: KeepAlivePace,
        timeout: Duration,
    ) -> Result<PeerConnection, Failure> {
        let Some(referral) = peer.call(wire::GetReferral {}, timeout).await? else { return Ok(peer) };
        let mut referral: SocketAddr = referral
            .parse()
            .map_err(|_| Failure::retry("an orchestrator sent an invalid address for administrative commands"))?;
        if referral.ip().is_unspecified() {
            referral.set_ip(peer.connection().remote_address().ip().to_canonical());
        }
        peer.close();
        let dialed = tokio::time::timeout(timeout, self.dial_socket_address(referral, Some(*peer.key()), pace)).await;
        let connection = dialed.unwrap_or_else(|_| Err("no answer on this UDP port".into())).map_err(|reason| {
            Failure::retry(format!(
                "cannot reach {referral}, where {} accepts administrative commands: {reason}",
                peer.address()
            ))
        })?;
        PeerConnection::of(connection, peer.address())
    }

    /// Dials `host:port`, racing its addresses, no longer than `timeout` in all.
    pub(super) async fn dial_host(
        &self,
        address: &str,
        pinned_key: Option<PublicKey>,
        pace: KeepAlivePace,
        timeout: Duration,
    ) -> Result<PeerConnection, Failure> {
        let unreachable = |reason: &str| Failure::retry(format!("cannot reach {address}: {reason}"));
        // Only the first address's error is reported. The others may be of a family that this machine or the server lacks.
        let mut failure = unreachable("no answer on this UDP port");
        let dial = async {
            let mut candidates =
                self.env.net.resolve(address).await.map_err(|error| unreachable(&error.to_string()))?;
            // IPv4 goes first, because many servers listen on nothing else.
            candidates.sort_by_key(SocketAddr::is_ipv6);
            let attempts = (0..ADDRESSES_MAX).zip(candidates).map(|(position, candidate)| async move {
                if position > 0 {
                    self.env.clock.sleep(ADDRESS_HEAD_START * position).await;
                }
                (position, self.dial_socket_address(candidate, pinned_key, pace).await)
            });
            let mut attempts: FuturesUnordered<_> = attempts.collect();
            if attempts.is_empty() {
                return Err(unreachable("the host name resolves to no address"));
            }
            while let Some((position, attempt)) = attempts.next().await {
                match attempt {
                    Ok(connection) => return PeerConnection::of(connection, address),
                    Err(reason) if position == 0 => failure = unreachable(&reason),
                    Err(_) => {}
                }
            }
            Err(failure.clone())
        };
        let dialed = tokio::time::timeout(timeout, dial).await;
        dialed.unwrap_or(Err(failure))
    }

    pub(super) async fn dial_socket_address(
        &self,
        address: SocketAddr,
        pinned_key: Option<PublicKey>,
        pace: KeepAlivePace,
    ) -> Result<Connection, String> {
        let crypto = self.credentials.quic_client_config(pinned_key).map_err(|failure| failure.message)?;
        let mut config = ClientConfig::new(Arc::new(crypto));
        config.transport_config(pace.transport_config(0, limits::WINDOW_BYTES_MAX));
        let connecting =
            self.quinn.connect_with(config, address, wire::SERVER_NAME).map_err(|error| error.to_string())?;
        connecting.await.map_err(|error| error.to_string())
    }

    /// Closes every connection and stops accepting.
    #[env::boxed]
    pub async fn close(&self) {
        self.quinn.close(CLOSE_DONE, b"shutting down");
        let timeout = if self.accepts_connections { DRAIN_TIMEOUT } else { FLUSH_TIMEOUT };
        let _ = tokio::time::timeout(timeout, self.quinn.wait_idle()).await;
        if self.fallback.has_tunneled.load(std::sync::atomic::Ordering::Relaxed) {
            self.env.clock.sleep(FLUSH_TIMEOUT).await;
        }
    }
}

/// Runs the attempts concurrently, and returns the first success. If all fail, the error joins their messages.
pub async fn first_success<T, A>(attempts: impl IntoIterator<Item = A>) -> Result<T, Failure>
where
    A: Future<Output = Result<T, Failure>>,
{
    let mut attempts: FuturesUnordered<A> = attempts.into_iter().collect();
    let mut failures: Vec<Failure> = Vec::new();
    while let Some(done) = attempts.next().await {
        match done {
            Ok(done) => return Ok(done),
            Err(failure) => failures.push(failure),
        }
    }
    // The combined failure is retryable if any of them is.
    let codes = || failures.iter().map(|failure| failure.code);
    let code = codes().find(|code| *code == Code::Retry).or(codes().next());
    let messages: Vec<&str> = failures.iter().map(|failure| failure.message.as_str()).collect();
    Err(Failure::new(code.unwrap_or(Code::Invalid), messages.join("; ")))
}

impl std::fmt::Debug for QuicEndpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Endpoint({:?})", self.quinn.local_addr())
    }
}

/// The settings for incoming connections, whose peers are unauthenticated at first.
fn server_config(credentials: &TlsCredentials, allows_migration: bool) -> Result<ServerConfig, Failure> {
    let mut server = ServerConfig::with_crypto(Arc::new(credentials.quic_server_config()?));
    server.transport_config(
        KeepAlivePace::Idle.transport_config(limits::STREAMS_PER_UNAUTHENTICATED_MAX, limits::WINDOW_BYTES_MIN),
    );
    server.migration(allows_migration);
    server.max_incoming(limits::QUEUED_CONNECTS_MAX);
    server.incoming_buffer_size(limits::QUEUED_CONNECT_BYTES_MAX);
    server.incoming_buffer_size_total(limits::CONNECT_QUEUE_BYTES_MAX);
    Ok(server)
}
