//! The server loop: accepts connections and hands each call to a `CallService`.
//!
//! Invariant: the caller's key comes from TLS and accompanies every message, so that the service can authorize each
//! one. Calls are cancelled when their connection ends, and all connections end with `serve`.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use protocol::{
    codec,
    failure::Failure,
    ids::PublicKey,
    limits,
    wire::{self, Answer, Envelope, Request},
};
use quinn::{Connection, RecvStream, SendStream, VarInt};

use super::{
    connections::{CallerRank, CallerRanker, IncomingConnections},
    endpoint::QuicEndpoint,
    handshakes::HandshakePool,
    peer::{CLOSE_DENIED, export_keying_material},
    peers::PeerProcess,
    tls,
};
use crate::tasks::TaskGroup;

/// The time allowed for a caller to send its request, and to read the reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The cap on the timeout that a caller requests.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// One call as it came in.
pub struct IncomingCall {
    /// The key that the caller has proved to hold.
    pub caller: PublicKey,
    /// The decoded request.
    pub request: Request,
    /// The caller's timeout.
    pub timeout: Duration,
    connection: Connection,
}

impl IncomingCall {
    /// The process that calls.
    pub fn process(&self) -> PeerProcess {
        PeerProcess::of(&self.connection)
    }

    /// Keying material of the caller's TLS session.
    pub fn exporter(&self, label: &[u8]) -> Result<[u8; 32], Failure> {
        export_keying_material(&self.connection, label)
    }
}

/// Answers calls.
#[env::boxed]
pub trait CallService: CallerRanker + Send + Sync + 'static {
    /// Answers one call. Dropped if its caller goes away.
    async fn answer(&self, incoming: IncomingCall) -> Answer;
    /// Takes one gossip message. Must not wait.
    fn gossip(&self, from: &PublicKey, message: Vec<u8>);
    /// Whether this is another orchestrator's address, which may use the reserved handshake slots.
    fn is_peer(&self, address: SocketAddr) -> bool;
    /// A connection has ended, after receiving this many bytes (UDP payloads).
    fn on_disconnect(&self, key: &PublicKey, received: u64);
}

/// Accepts connections until the endpoint is closed.
#[env::boxed]
pub async fn serve(
    endpoint: QuicEndpoint,
    service: Arc<dyn CallService>,
    connections: IncomingConnections,
    handshakes: HandshakePool,
) {
    let connection_tasks = TaskGroup::new();
    while let Some(incoming) = endpoint.accept().await {
        let is_peer = |address| service.is_peer(address);
        let Some(handshake) = handshakes.admit(incoming, is_peer, endpoint.now()) else { continue };
        let endpoint = endpoint.clone();
        let service = service.clone();
        let connections = connections.clone();
        connection_tasks.spawn(async move {
            if let Some(connection) = handshake.complete().await {
                serve_connection(connection, service, connections, endpoint).await;
            }
        });
    }
}

/// Accepts the calls and the gossip of one connection until it closes.
async fn serve_connection(
    connection: Connection,
    service: Arc<dyn CallService>,
    connections: IncomingConnections,
    endpoint: QuicEndpoint,
) {
    let Some(key) = tls::peer_key(&connection) else {
        connection.close(CLOSE_DENIED, b"the certificate holds no Ed25519 key");
        return;
    };
    let Some(_slot) = connections.add(key, &connection, &*service, endpoint.now()) else { return };
    let _exemption = match &endpoint.tunnels {
        Some(tunnels) if matches!(service.rank(&key), Some(CallerRank::Client | CallerRank::Member)) => {
            Some(tunnels.exempt(connection.remote_address()))
        }
        _ => None,
    };
    let calls = TaskGroup::new();
    loop {
        tokio::select! {
            stream = connection.accept_bi() => {
                let Ok((send, receive)) = stream else { break };
                let service = service.clone();
                let connection = connection.clone();
                calls.spawn(serve_call(send, receive, key, service, connection));
            }
            stream = connection.accept_uni() => {
                let Ok(mut receive) = stream else { break };
                if service.rank(&key) != Some(CallerRank::Member) {
                    // Already stopped, if this fails.
                    let _ = receive.stop(VarInt::from_u32(0));
                    continue;
                }
                let service = service.clone();
                calls.spawn(async move {
                    if let Ok(Ok(message)) =
                        tokio::time::timeout(REQUEST_TIMEOUT, receive.read_to_end(limits::GOSSIP_BYTES_MAX)).await
                    {
                        service.gossip(&key, message);
                    }
                });
            }
        }
    }
    service.on_disconnect(&key, connection.stats().udp_rx.bytes);
}

/// Reads one request, has the service answer it, and sends the reply.
async fn serve_call(
    mut send: SendStream,
    mut receive: RecvStream,
    caller: PublicKey,
    service: Arc<dyn CallService>,
    connection: Connection,
) {
    let rank = service.rank(&caller);
    let bytes_max = rank.unwrap_or(CallerRank::Unauthenticated).request_bytes_max();
    let read = tokio::time::timeout(REQUEST_TIMEOUT, receive.read_to_end(bytes_max)).await;
    let answer = match read {
        Ok(Ok(bytes)) => match wire::read_call(&bytes) {
            Ok(Envelope { timeout_ms, request }) => {
                let timeout = Duration::from_millis(timeout_ms.into()).min(TIMEOUT_MAX);
                let name = request.name();
                let incoming = IncomingCall { caller, request, timeout, connection };
                tokio::time::timeout(timeout, service.answer(incoming)).await.unwrap_or_else(|_| {
                    tracing::debug!(call = name, "a request timed out");
                    Err(Failure::retry("the request timed out on the orchestrator"))
                })
            }
            Err(failure) => Err(failure),
        },
        // Retryable: the caller's rank is not known yet, and it may be entitled to a larger request.
        Ok(Err(error)) if rank.is_none() => {
            Err(Failure::retry(format!("the orchestrator did not read the request: {error}")))
        }
        Ok(Err(error)) => Err(Failure::invalid(format!("the request was incomplete: {error}"))),
        Err(_) => Err(Failure::retry("timed out waiting for the request")),
    };
    send_answer(&mut send, answer).await;
}

/// Sends a reply and ends its stream.
async fn send_answer(send: &mut SendStream, answer: Answer) {
    let mut frame = codec::encode(&answer);
    if frame.len() > limits::FRAME_BYTES_MAX {
        let answer: Answer = Err(Failure::internal("the reply exceeds the maximum frame size"));
        frame = codec::encode(&answer);
    }
    // A caller that does not read its reply must not tie up memory.
    if let Ok(Ok(())) = tokio::time::timeout(REQUEST_TIMEOUT, send.write_all(&frame)).await {
        let _ = send.finish();
    } else {
        let _ = send.reset(VarInt::from_u32(0));
    }
}

/// Bytes received from peers of one kind, over connections open and closed.
#[derive(Debug, Default)]
pub struct ReceivedBytes(AtomicU64);

impl ReceivedBytes {
    /// Adds what a closed connection had received.
    pub fn add(&self, bytes: u64) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }
    /// The bytes received over connections that have closed.
    pub fn total(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
