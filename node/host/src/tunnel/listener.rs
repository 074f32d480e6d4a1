//! The orchestrator's side of tunnels.
//!
//! Invariant: a TCP connection holds one of `UNAUTHENTICATED_PEERS_MAX` slots, which are shared fairly among networks, unless
//! it carries the QUIC connection of a known key. Only connections in a slot are evicted.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use ::env::{Clock, tunnel::TunnelListener};
use control::network::slots::ConnectionSlots;
use hyper::{
    StatusCode,
    header::{HeaderValue, ORIGIN, SEC_WEBSOCKET_PROTOCOL},
};
use protocol::limits::UNAUTHENTICATED_PEERS_MAX;
use quinn::AsyncUdpSocket;
use repo::CancellationToken;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::timeout,
};
use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request, Response};

use super::{
    SUBPROTOCOL, lock,
    shared_port::SharedPort,
    socket::{PacketQueues, TunnelPeer, TunnelSocket, websocket_config},
    tcp,
};

/// The time for the first byte, and then for the rest of the HTTP request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after `accept` fails for lack of resources.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The first byte of a TLS connection. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// Accepts WebSockets on a TCP port, for as long as its socket is in use.
pub struct WebSocketListener {
    socket: Arc<TunnelSocket>,
    table: Arc<Mutex<TcpConnectionTable>>,
}

/// The open TCP connections.
struct TcpConnectionTable {
    clock: Arc<dyn Clock>,
    slots: ConnectionSlots<CancellationToken>,
    open: BTreeMap<SocketAddr, TcpConnectionEntry>,
}

struct TcpConnectionEntry {
    /// None while it is exempt.
    slot: Option<u64>,
    evict: CancellationToken,
}

/// Returns a connection to the slots when it is dropped.
struct SlotExemption(Arc<Mutex<TcpConnectionTable>>, SocketAddr);

impl WebSocketListener {
    /// Listens on `address`. TLS connections are passed on to the built-in storage at `storage`, if that is given.
    #[env::boxed]
    pub async fn bind(address: SocketAddr, storage: Option<SocketAddr>, clock: Arc<dyn Clock>) -> io::Result<Self> {
        let listener = crate::sockets::async_tcp_listener(address)?;
        let mut socket = TunnelSocket::new(listener.local_addr()?);
        let table =
            TcpConnectionTable { clock, slots: ConnectionSlots::new(UNAUTHENTICATED_PEERS_MAX), open: BTreeMap::new() };
        let table = Arc::new(Mutex::new(table));
        let server =
            TunnelServer { table: table.clone(), queues: socket.queues.clone(), storage: storage.map(SharedPort::new) };
        socket.tasks.spawn(Arc::new(server).accept_forever(listener));
        Ok(Self { socket: Arc::new(socket), table })
    }
}

impl TunnelListener for WebSocketListener {
    fn socket(&self) -> Arc<dyn AsyncUdpSocket> {
        self.socket.clone()
    }

    fn exempt(&self, peer: SocketAddr) -> Box<dyn Send> {
        lock(&self.table).free_slot(peer);
        Box::new(SlotExemption(self.table.clone(), peer))
    }
}

impl Drop for SlotExemption {
    fn drop(&mut self) {
        lock(&self.0).take_slot(self.1);
    }
}

impl TcpConnectionTable {
    /// Registers a connection, and returns the token that evicts it. It refuses a second one from the same address and
    /// port, which is possible on a machine with several addresses.
    fn add(&mut self, peer: SocketAddr) -> Option<CancellationToken> {
        if self.open.contains_key(&peer) {
            return None;
        }
        let evict = CancellationToken::new();
        self.open.insert(peer, TcpConnectionEntry { slot: None, evict: evict.clone() });
        self.take_slot(peer);
        Some(evict)
    }

    /// Gives a connection a slot. If none is free, it or another connection is evicted.
    fn take_slot(&mut self, peer: SocketAddr) {
        let Some(entry) = self.open.get_mut(&peer).filter(|entry| entry.slot.is_none()) else { return };
        match self.slots.acquire(entry.evict.clone(), peer.ip(), self.clock.monotonic()) {
            Some(slot) => {
                entry.slot = Some(slot.number);
                slot.evicted.inspect(CancellationToken::cancel);
            }
            None => entry.evict.cancel(),
        }
    }

    fn free_slot(&mut self, peer: SocketAddr) {
        if let Some(slot) = self.open.get_mut(&peer).and_then(|entry| entry.slot.take()) {
            self.slots.release(slot);
        }
    }

    fn remove(&mut self, peer: SocketAddr) {
        self.free_slot(peer);
        self.open.remove(&peer);
    }
}

struct TunnelServer {
    table: Arc<Mutex<TcpConnectionTable>>,
    queues: Arc<PacketQueues>,
    storage: Option<SharedPort>,
}

impl TunnelServer {
    async fn accept_forever(self: Arc<Self>, listener: TcpListener) {
        let clock = lock(&self.table).clock.clone();
        let mut connections = JoinSet::new();
        loop {
            let (stream, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a TCP connection");
                    clock.sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            while connections.try_join_next().is_some() {}
            let Some(evict) = lock(&self.table).add(peer) else { continue };
            let server = self.clone();
            connections.spawn(async move {
                if let Some(Err(error)) = evict.run_until_cancelled(server.serve(stream, peer)).await {
                    tracing::debug!(%peer, %error, "a TCP connection ended early");
                }
                lock(&server.table).remove(peer);
            });
            // Let an evicted connection close before the next one takes a file descriptor.
            tokio::task::yield_now().await;
        }
    }

    async fn serve(&self, stream: TcpStream, peer: SocketAddr) -> io::Result<()> {
        tcp::set_socket_options(&stream)?;
        let mut first = [0];
        timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut first)).await??;
        if let (Some(storage), [TLS_HANDSHAKE]) = (&self.storage, first) {
            return storage.pass_on(stream, peer.ip(), || lock(&self.table).free_slot(peer)).await;
        }
        let upgrade = tokio_tungstenite::accept_hdr_async_with_config(stream, check_request, Some(websocket_config()));
        let websocket = timeout(HANDSHAKE_TIMEOUT, upgrade).await?.map_err(io::Error::other)?;
        TunnelPeer::new(self.queues.clone(), peer).run(websocket).await;
        Ok(())
    }
}

/// Accepts any path, since a reverse proxy chooses it. It refuses browsers, which send `Origin`, so that a web page
/// cannot reach an orchestrator on its visitor's network.
#[allow(clippy::result_large_err, reason = "the library defines this signature")]
fn check_request(request: &Request, mut response: Response) -> Result<Response, ErrorResponse> {
    let headers = request.headers();
    let subprotocol = HeaderValue::from_static(SUBPROTOCOL);
    if headers.contains_key(ORIGIN) || headers.get(SEC_WEBSOCKET_PROTOCOL) != Some(&subprotocol) {
        let mut refusal = ErrorResponse::new(None);
        *refusal.status_mut() = StatusCode::FORBIDDEN;
        return Err(refusal);
    }
    response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, subprotocol);
    Ok(response)
}
