//! UDP sockets for QUIC, and name lookups.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    sync::Arc,
};

use ::env::Net;
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};
use socket2::{SockRef, Socket};

/// Bytes that the kernel should hold for a socket, each way: a burst of gossip and
/// calls from many clients fits while this process is not running.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// The port of the discard service (RFC 863).
const DISCARD_PORT: u16 = 9;

/// The machine's network.
#[derive(Debug, Clone, Copy)]
pub struct UdpNet;

#[env::boxed]
impl Net for UdpNet {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        crate::sockets::udp_socket(address, |socket| {
            enlarge_buffers(&SockRef::from(&socket));
            TokioRuntime.wrap_udp_socket(socket)
        })
    }

    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(TokioRuntime)
    }

    fn own_ip(&self) -> Option<IpAddr> {
        // Both addresses are reserved for documentation (RFC 5737, RFC 3849).
        let ipv4 = source_ip((Ipv4Addr::new(192, 0, 2, 1), DISCARD_PORT).into());
        ipv4.or_else(|| source_ip((Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1), DISCARD_PORT).into()))
    }

    fn source_ip(&self, destination: SocketAddr) -> Option<IpAddr> {
        source_ip(destination)
    }

    fn has_route(&self, address: SocketAddr) -> bool {
        source_ip(address).is_some()
    }

    fn tunnels(&self) -> Option<&dyn ::env::tunnel::TunnelDialer> {
        Some(&crate::tunnel::WebSocketDialer)
    }

    async fn resolve(&self, host_and_port: &str) -> io::Result<Vec<SocketAddr>> {
        let addresses = crate::dns::lookup(host_and_port).await?;
        if addresses.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("{host_and_port} has no address")));
        }
        Ok(addresses)
    }
}

/// The local address of the route to `destination`. Connecting a UDP socket only selects a route, and sends nothing.
fn source_ip(destination: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if destination.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(destination).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

/// Asks for large buffers: beyond the system's limit if this process may, and
/// otherwise up to it. Small ones only cost packets under load.
fn enlarge_buffers(socket: &Socket) {
    #[cfg(target_os = "linux")]
    if rustix::net::sockopt::set_socket_recv_buffer_size_force(socket, SOCKET_BUFFER_BYTES).is_ok()
        && rustix::net::sockopt::set_socket_send_buffer_size_force(socket, SOCKET_BUFFER_BYTES).is_ok()
    {
        return;
    }
    let receive = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let send = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    if let Err(error) = receive.and(send) {
        tracing::debug!(%error, "cannot enlarge the socket buffers");
    }
}
