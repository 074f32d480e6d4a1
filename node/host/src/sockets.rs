//! Binds sockets so that `[::]` means every address of the machine, on every system.
//!
//! Such a socket serves IPv4 too, whatever the system's default is. On a machine without IPv6 it becomes `0.0.0.0`.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener},
};

use socket2::{Domain, Socket, Type};

/// The connections that may wait to be accepted. The system may lower it.
const BACKLOG: i32 = 1024;

/// Listens on a TCP address. The socket does not block.
pub fn tcp_listener(address: SocketAddr) -> io::Result<TcpListener> {
    with_ipv4_fallback(address, |address| {
        let socket = new_socket(address, Type::STREAM)?;
        // A restarted server must not wait for its old connections. On Windows, the option lets others take the port.
        socket.set_reuse_address(cfg!(unix))?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        Ok(socket.into())
    })
}

/// Listens on a TCP address as `tcp_listener` does, with a listener for tokio.
pub fn async_tcp_listener(address: SocketAddr) -> io::Result<tokio::net::TcpListener> {
    tokio::net::TcpListener::from_std(tcp_listener(address)?)
}

/// Binds a UDP socket that does not block, and returns what `prepare` makes of it.
pub fn udp_socket<T>(address: SocketAddr, prepare: impl Fn(std::net::UdpSocket) -> io::Result<T>) -> io::Result<T> {
    with_ipv4_fallback(address, |address| {
        let socket = new_socket(address, Type::DGRAM)?;
        socket.bind(&address.into())?;
        prepare(socket.into())
    })
}

fn new_socket(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Repeats a failed `bind` of `[::]` with IPv4. Systems report the lack of IPv6 with many different errors.
fn with_ipv4_fallback<T>(address: SocketAddr, bind: impl Fn(SocketAddr) -> io::Result<T>) -> io::Result<T> {
    match bind(address) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && error.kind() != io::ErrorKind::AddrInUse => {
            tracing::debug!(%error, "cannot use IPv6");
            bind((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        bound => bound,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    fn bind_with_ipv6_error(address: &str, kind: io::ErrorKind) -> Result<String, io::ErrorKind> {
        let bind = |address: SocketAddr| if address.is_ipv6() { Err(kind.into()) } else { Ok(address.to_string()) };
        with_ipv4_fallback(address.parse().unwrap(), bind).map_err(|error| error.kind())
    }

    #[test]
    fn only_the_wildcard_falls_back_to_ipv4_and_not_from_a_busy_port() {
        use io::ErrorKind::{AddrInUse, Unsupported};
        assert_eq!(bind_with_ipv6_error("[::]:7300", Unsupported), Ok("0.0.0.0:7300".into()));
        assert_eq!(bind_with_ipv6_error("[::]:7300", AddrInUse), Err(AddrInUse));
        assert_eq!(bind_with_ipv6_error("[::1]:7300", Unsupported), Err(Unsupported));
    }

    #[test]
    fn the_wildcard_accepts_ipv4() {
        let listener = tcp_listener((Ipv6Addr::UNSPECIFIED, 0).into()).unwrap();
        TcpStream::connect((Ipv4Addr::LOCALHOST, listener.local_addr().unwrap().port())).unwrap();
    }
}
