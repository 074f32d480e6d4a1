//! A quinn socket whose peers are WebSockets.
//!
//! Invariant: all queues are bounded. A packet for a slow or unknown peer is dropped, as UDP would drop it.

use std::{
    collections::BTreeMap,
    io::{self, IoSliceMut},
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
    task::JoinSet,
    time::timeout,
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, protocol::WebSocketConfig},
};

use super::lock;

/// The largest packet that quinn accepts.
pub const PACKET_BYTES_MAX: usize = 1472;
/// The packets in each queue. This holds a burst, and keeps the queue of a peer that does not read below 200 kB.
const QUEUE_PACKETS_MAX: usize = 128;
/// The size of a WebSocket's buffers. The library's default would cost 128 KiB for each idle client.
const BUFFER_BYTES: usize = 4 << 10;
/// A tunnel that is silent for this long has outlived the idle timeout of its QUIC connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(35);

/// The limits of a WebSocket.
pub fn websocket_config() -> WebSocketConfig {
    WebSocketConfig::default()
        .read_buffer_size(BUFFER_BYTES)
        .write_buffer_size(BUFFER_BYTES)
        .max_write_buffer_size(4 * BUFFER_BYTES)
        .max_message_size(Some(PACKET_BYTES_MAX))
        .max_frame_size(Some(PACKET_BYTES_MAX))
}

/// The socket that quinn uses.
#[derive(Debug)]
pub struct TunnelSocket {
    address: SocketAddr,
    received: Mutex<mpsc::Receiver<(SocketAddr, Bytes)>>,
    pub queues: Arc<PacketQueues>,
    /// The tasks that serve the socket, and end with it.
    pub tasks: JoinSet<()>,
}

/// The queues between a socket and its tunnels.
#[derive(Debug)]
pub struct PacketQueues {
    incoming: mpsc::Sender<(SocketAddr, Bytes)>,
    outgoing: Mutex<BTreeMap<SocketAddr, mpsc::Sender<Bytes>>>,
}

/// One peer of a socket, which is removed when this is dropped.
pub struct TunnelPeer {
    queues: Arc<PacketQueues>,
    peer: SocketAddr,
    outgoing: mpsc::Receiver<Bytes>,
}

impl TunnelSocket {
    pub fn new(address: SocketAddr) -> Self {
        let (incoming, received) = mpsc::channel(QUEUE_PACKETS_MAX);
        let queues = Arc::new(PacketQueues { incoming, outgoing: Mutex::default() });
        Self { address, received: Mutex::new(received), queues, tasks: JoinSet::new() }
    }
}

impl TunnelPeer {
    /// Adds a peer. Its address must not be in use.
    pub fn new(queues: Arc<PacketQueues>, peer: SocketAddr) -> Self {
        let (sender, outgoing) = mpsc::channel(QUEUE_PACKETS_MAX);
        lock(&queues.outgoing).insert(peer, sender);
        Self { queues, peer, outgoing }
    }

    /// Moves packets both ways, until the WebSocket ends, falls silent or sends anything else.
    pub async fn run<S: AsyncRead + AsyncWrite + Unpin>(mut self, websocket: WebSocketStream<S>) {
        let (mut sink, mut stream) = websocket.split();
        let peer = self.peer;
        let incoming = &self.queues.incoming;
        let outgoing = &mut self.outgoing;
        let receive = async {
            while let Ok(Some(Ok(message))) = timeout(IDLE_TIMEOUT, stream.next()).await {
                match message {
                    Message::Binary(packet) if !packet.is_empty() => incoming.send((peer, packet)).await.ok()?,
                    // One read may hold hundreds of these, which must not keep other tasks waiting.
                    Message::Ping(_) | Message::Pong(_) => tokio::task::yield_now().await,
                    _ => break,
                }
            }
            Some(())
        };
        let send = async {
            while let Some(packet) = outgoing.recv().await {
                sink.feed(Message::Binary(packet)).await.ok()?;
                if outgoing.is_empty() {
                    sink.flush().await.ok()?;
                }
            }
            Some(())
        };
        tokio::select! {
            _ = receive => {}
            _ = send => {}
        }
    }
}

impl Drop for TunnelPeer {
    fn drop(&mut self) {
        lock(&self.queues.outgoing).remove(&self.peer);
    }
}

impl AsyncUdpSocket for TunnelSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if let Some(queue) = lock(&self.queues.outgoing).get(&transmit.destination) {
            // If the queue is full, QUIC sees a lost packet and slows down.
            let _ = queue.try_send(Bytes::copy_from_slice(transmit.contents));
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        // The socket holds a sender itself, so the queue never closes.
        let Some((addr, packet)) = ready!(lock(&self.received).poll_recv(context)) else { return Poll::Pending };
        let len = packet.len().min(buffers[0].len());
        buffers[0][..len].copy_from_slice(&packet[..len]);
        meta[0] = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
