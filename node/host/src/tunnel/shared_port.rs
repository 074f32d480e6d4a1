//! Passes TLS connections from the orchestrator's TCP port on to the built-in storage, so that one port serves both.
//!
//! Invariant: the destination comes from the configuration alone, and TLS ends at the storage.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use protocol::limits::STORAGE_CONNECTIONS_MAX;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    sync::Semaphore,
};

use super::tcp;

/// The storage enforces its own, lower limits. This one also covers connections that it has just closed.
const CONNECTIONS_MAX: usize = 2 * STORAGE_CONNECTIONS_MAX;

/// The storage behind a shared port.
pub struct SharedPort {
    storage: SocketAddr,
    connections: Semaphore,
}

impl SharedPort {
    pub fn new(mut storage: SocketAddr) -> Self {
        if storage.ip().is_unspecified() {
            storage.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        Self { storage, connections: Semaphore::new(CONNECTIONS_MAX) }
    }

    /// Relays a connection to the storage until it ends. It calls `admitted` once the storage has answered, because
    /// from then on the connection counts towards the limits of the storage.
    pub async fn pass_on(&self, mut client: TcpStream, from: IpAddr, admitted: impl FnOnce()) -> io::Result<()> {
        let mut storage = self.connect(from).await?;
        // Forward the client's TLS hello until the storage answers. A length of 0 means that one side has closed.
        let mut first = [0];
        let mut hello = vec![0; 2 << 10];
        loop {
            let len = tokio::select! {
                answered = storage.peek(&mut first) => if answered? > 0 { break } else { 0 },
                len = client.read(&mut hello) => len?,
            };
            if len == 0 {
                return Ok(());
            }
            storage.write_all(&hello[..len]).await?;
        }
        let _permit = self.connections.acquire().await.map_err(io::Error::other)?;
        admitted();
        tcp::relay(client, storage).await
    }

    /// Connects to the storage. On IPv4 loopback, the source address is the `loopback_alias` of the client at `from`.
    async fn connect(&self, from: IpAddr) -> io::Result<TcpStream> {
        if !self.storage.is_ipv4() || !self.storage.ip().is_loopback() {
            return TcpStream::connect(self.storage).await;
        }
        let socket = TcpSocket::new_v4()?;
        socket.bind((loopback_alias(from), 0).into())?;
        socket.connect(self.storage).await
    }
}

/// A loopback address that stands for a client's network and address. The storage shares its slots by source address,
/// so with a single one an outsider could crowd out every client that uses this port.
fn loopback_alias(client: IpAddr) -> Ipv4Addr {
    let (network, host) = match client.to_canonical() {
        IpAddr::V4(ip) => (blake3::hash(&ip.octets()[..3]), ip.octets()[3]),
        IpAddr::V6(ip) => (blake3::hash(&ip.octets()[..6]), ip.octets()[6] ^ ip.octets()[7]),
    };
    Ipv4Addr::new(127, network.as_bytes()[0].clamp(1, 254), network.as_bytes()[1], host)
}
