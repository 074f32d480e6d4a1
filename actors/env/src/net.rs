//! The network of a node: UDP sockets for quinn, and the runtime that drives them.

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use quinn::{AsyncUdpSocket, Runtime};

/// Opens UDP sockets.
#[env::boxed]
pub trait Net: Send + Sync {
    /// Binds a socket. Port 0 asks for any free one.
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>>;
    /// Timers and tasks for quinn.
    fn runtime(&self) -> Arc<dyn Runtime>;
    /// The local source address of outgoing traffic, or `None` without a network. Behind NAT, peers see another.
    fn own_ip(&self) -> Option<IpAddr>;
    /// The local source address of traffic to `destination`, or `None` without a route. It needs no default route.
    fn source_ip(&self, _destination: SocketAddr) -> Option<IpAddr> {
        self.own_ip()
    }
    /// Whether this machine has a route to `address`. It only selects the wording of errors.
    fn has_route(&self, _address: SocketAddr) -> bool {
        true
    }
    /// The fallback for networks that block UDP, if there is one.
    fn tunnels(&self) -> Option<&dyn crate::tunnel::TunnelDialer> {
        None
    }
    /// The addresses of `host:port`, in order of preference.
    async fn resolve(&self, host_and_port: &str) -> io::Result<Vec<SocketAddr>>;
}

impl fmt::Debug for dyn Net {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Net")
    }
}
