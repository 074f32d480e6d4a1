//! Tests whether a server is alive at an address, with one round trip on a new connection.
//!
//! The kernel of a frozen server still accepts connections, so a ping waits for the first byte of a response. It sends
//! no ticket, and therefore need not verify a certificate.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use ::env::Clock;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rustls::{ClientConfig, ClientConnection, RootCertStore, pki_types::ServerName};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

/// The head start of each address over the next (RFC 8305).
const HEAD_START: Duration = Duration::from_millis(250);
/// The pings that an address must leave unanswered to count as silent. A congested link loses some of them.
const PING_ATTEMPTS: u32 = 4;

/// An address that has answered.
pub struct PingReply {
    pub address: SocketAddr,
    pub latency: Duration,
}

/// The result of several pings to one address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PingOutcome {
    Answers,
    /// Connections fail at once, so that no request waits for them.
    Refuses,
    Silent,
}

/// Pings the addresses of one server name.
pub struct AddressPinger {
    /// The first bytes of a connection: a TLS hello, or an HTTP request.
    greeting: Vec<u8>,
    clock: Arc<dyn Clock>,
}

impl AddressPinger {
    pub fn new(host: &str, tls: bool, clock: Arc<dyn Clock>) -> io::Result<Self> {
        let greeting = if tls { tls_hello(host)? } else { format!("HEAD / HTTP/1.1\r\nhost: {host}\r\n\r\n").into() };
        Ok(Self { greeting, clock })
    }

    /// The first address that answers within `time_limit`. Earlier ones are preferred.
    pub async fn first_to_answer(&self, addresses: &[SocketAddr], time_limit: Duration) -> Option<PingReply> {
        timeout(time_limit, self.first_reply(addresses, HEAD_START)).await.ok()?
    }

    /// Pings an address several times within `time_limit`.
    pub async fn ping_repeatedly(&self, address: SocketAddr, time_limit: Duration) -> PingOutcome {
        let attempts = [address; PING_ATTEMPTS as usize];
        match timeout(time_limit, self.first_reply(&attempts, time_limit / PING_ATTEMPTS)).await {
            Ok(Some(_)) => PingOutcome::Answers,
            Ok(None) => PingOutcome::Refuses,
            Err(_) => PingOutcome::Silent,
        }
    }

    /// Starts a ping to each address, `spacing` apart, and returns the first answer. Returns `None` if all pings fail.
    async fn first_reply(&self, addresses: &[SocketAddr], spacing: Duration) -> Option<PingReply> {
        let mut pings = FuturesUnordered::new();
        for (position, address) in (0..).zip(addresses) {
            pings.push(self.ping(*address, spacing * position));
        }
        while let Some(result) = pings.next().await {
            if let Ok(pong) = result {
                return Some(pong);
            }
        }
        None
    }

    async fn ping(&self, address: SocketAddr, delay: Duration) -> io::Result<PingReply> {
        self.clock.sleep(delay).await;
        let began = self.clock.monotonic();
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(&self.greeting).await?;
        stream.read_u8().await?;
        Ok(PingReply { address, latency: self.clock.monotonic().saturating_sub(began) })
    }
}

fn tls_hello(host: &str) -> io::Result<Vec<u8>> {
    let config = ClientConfig::builder_with_provider(node_host::tls::provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut hello = Vec::new();
    ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?.write_tls(&mut hello)?;
    Ok(hello)
}
