//! Tunnels: WebSockets that carry QUIC packets where UDP is blocked.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use protocol::record::TunnelUrl;
use quinn::AsyncUdpSocket;

/// The placeholder under which a dialer's tunnel shows its one peer to quinn. No host has this address (RFC 1112).
pub const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(240, 0, 0, 1)), 1);

/// The reason why a tunnel could not be opened, in words for the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TunnelError {
    /// Nothing accepted the connection, which is normal for an orchestrator that listens only on UDP.
    Unreachable(String),
    /// A proxy, a captive portal or another server is in the way.
    Obstructed(String),
}

impl std::fmt::Display for TunnelError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::Unreachable(reason) | Self::Obstructed(reason)) = self;
        f.write_str(reason)
    }
}

/// Opens tunnels.
#[env::boxed]
pub trait TunnelDialer: Send + Sync {
    /// Returns a socket that reaches only `PEER`. Dropping it closes the tunnel. The caller sets the timeout.
    async fn dial(&self, url: &TunnelUrl) -> Result<Arc<dyn AsyncUdpSocket>, TunnelError>;
    /// The `host:port` of the HTTP proxy that `dial` tries first, for messages.
    fn proxy(&self, _url: &TunnelUrl) -> Option<String> {
        None
    }
}

/// Accepts tunnels.
pub trait TunnelListener: Send + Sync {
    /// A socket whose peers are the open tunnels, each under the remote address of its TCP connection.
    fn socket(&self) -> Arc<dyn AsyncUdpSocket>;
    /// Exempts a tunnel from the limit on unauthenticated ones, until the result is dropped.
    fn exempt(&self, peer: SocketAddr) -> Box<dyn Send>;
}
