//! Outgoing TCP connections, direct or through the proxy in `HTTPS_PROXY`, with errors that name the cause.

use std::{io, pin::pin, time::Duration};

use ::env::{Clock as _, tunnel::TunnelError};
use futures_util::{
    StreamExt as _,
    future::{Either, select},
    stream::FuturesUnordered,
};
use hyper::header::HeaderValue;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{SystemClock, proxy::HttpProxy};

/// The head start of each of a name's addresses over the next (RFC 8305).
const ADDRESS_HEAD_START: Duration = Duration::from_millis(250);
/// The head start of a proxy over a direct connection. A proxy is close by, so it needs much less.
const PROXY_HEAD_START: Duration = Duration::from_millis(500);
/// Shorter than the dial of a public address, so that its error blames DNS and not the server. A later answer serves the
/// next attempt.
const DNS_TIMEOUT: Duration = Duration::from_secs(3);
/// The addresses of one name that are tried.
const ADDRESSES_MAX: u32 = 8;
/// The size limit of the head of a CONNECT request or its response, as in common web servers.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// A connection without acknowledgements for this long is closed, because one side has probably changed its address.
#[cfg(target_os = "linux")]
const DEAD_PEER_MS: u32 = 30_000;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The time that a relay's client gets to read the last response.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);
/// The buffer for each direction of a relayed connection.
const RELAY_BUFFER_BYTES: usize = 64 << 10;

/// A TCP connection to a server.
#[derive(Debug)]
pub struct ServerConnection {
    /// The connection.
    pub stream: TcpStream,
    /// The `host:port` of the proxy through which it leads.
    pub proxy: Option<String>,
}

/// The proxy that the environment chooses for `host:port`.
pub fn proxy_for(authority: &str) -> HttpProxy {
    HttpProxy::for_origin(&format!("https://{authority}"))
}

/// Connects to `host:port`. The name is resolved anew each time. The caller sets the timeout.
pub async fn connect(authority: &str) -> Result<ServerConnection, TunnelError> {
    connect_with(proxy_for(authority), authority).await
}

/// Connects through the proxy, or directly if the proxy accepts no connection. A proxy's refusal is final.
#[env::boxed]
pub async fn connect_with(proxy: HttpProxy, authority: &str) -> Result<ServerConnection, TunnelError> {
    let direct_attempt =
        async { connect_directly(authority).await.map(|stream| ServerConnection { stream, proxy: None }) };
    let (Some(address), Some((_, login))) = (proxy.address(), proxy.0) else {
        return direct_attempt.await.map_err(TunnelError::Unreachable);
    };
    let obstructed = |reason: String| TunnelError::Obstructed(format!("the proxy {address} {reason}"));
    let both_failed = |proxy: String, direct_reason: String| {
        obstructed(format!("cannot be reached ({proxy}), and without it: {direct_reason}"))
    };

    let mut to_proxy = pin!(connect_directly(&address));
    let stream = match tokio::time::timeout(PROXY_HEAD_START, &mut to_proxy).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(reason)) => return direct_attempt.await.map_err(|direct_reason| both_failed(reason, direct_reason)),
        // The proxy has had its head start, so a direct connection now races it.
        Err(_) => match select(to_proxy, pin!(direct_attempt)).await {
            Either::Left((Ok(stream), _)) => stream,
            Either::Left((Err(reason), direct_attempt)) => {
                return direct_attempt.await.map_err(|direct_reason| both_failed(reason, direct_reason));
            }
            Either::Right((Ok(connected), _)) => return Ok(connected),
            Either::Right((Err(direct_reason), to_proxy)) => {
                to_proxy.await.map_err(|reason| both_failed(reason, direct_reason))?
            }
        },
    };
    let stream = request_connect(stream, login, authority).await.map_err(obstructed)?;
    Ok(ServerConnection { stream, proxy: Some(address.clone()) })
}

/// Connects to `host:port` without a proxy. The name's addresses are tried concurrently, each `ADDRESS_HEAD_START`
/// after the one before. The error is that of the attempt that failed last.
pub(crate) async fn connect_directly(authority: &str) -> Result<TcpStream, String> {
    let mut reason = "the host name does not resolve".to_owned();
    let addresses = match tokio::time::timeout(DNS_TIMEOUT, crate::dns::lookup(authority)).await {
        Ok(Ok(addresses)) => addresses,
        Ok(Err(_)) => return Err(reason),
        Err(_) => return Err(format!("{reason}, because no DNS server answers")),
    };
    let mut attempts = FuturesUnordered::new();
    for (position, address) in (0..ADDRESSES_MAX).zip(addresses) {
        attempts.push(async move {
            SystemClock::new().sleep(ADDRESS_HEAD_START * position).await;
            TcpStream::connect(address).await
        });
    }
    while let Some(attempt) = attempts.next().await {
        reason = match attempt.and_then(|stream| set_socket_options(&stream).map(|()| stream)) {
            Ok(stream) => return Ok(stream),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => "nothing listens on this TCP port".into(),
            Err(error) if error.kind() == io::ErrorKind::NetworkUnreachable => "no network leads there".into(),
            Err(error) => error.to_string(),
        };
    }
    Err(reason)
}

/// Has a proxy connect to `authority`. The error completes a sentence about the proxy.
async fn request_connect(
    mut stream: TcpStream,
    login: Option<HeaderValue>,
    authority: &str,
) -> Result<TcpStream, String> {
    let login = login.and_then(|login| Some(format!("Proxy-Authorization: {}\r\n", login.to_str().ok()?)));
    let request = format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n{}\r\n", login.unwrap_or_default());
    let broken = |error: io::Error| format!("did not answer: {error}");
    stream.write_all(request.as_bytes()).await.map_err(broken)?;
    let head = read_head(&mut stream).await.map_err(broken)?;
    match head.split_whitespace().nth(1).and_then(|status| status.parse::<u16>().ok()) {
        Some(200..300) => Ok(stream),
        Some(407) => Err("needs a valid login (HTTP 407): set HTTPS_PROXY=http://USER:PASSWORD@HOST:PORT".into()),
        Some(status @ 500..) => Err(format!("could not connect to it (HTTP {status})")),
        Some(status) => Err(format!("refuses the connection (HTTP {status})")),
        None => Err("did not answer in HTTP: check HTTPS_PROXY".into()),
    }
}

/// Reads an HTTP head byte by byte, so that whatever follows it stays in the stream.
#[env::boxed]
pub async fn read_head(stream: &mut TcpStream) -> io::Result<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() >= HEAD_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the HTTP headers are too long"));
        }
        head.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&head).into_owned())
}

/// Sends small messages without delay, and detects a peer that is gone.
pub(super) fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    rustix::net::sockopt::set_tcp_user_timeout(stream, DEAD_PEER_MS)?;
    SockRef::from(stream)
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL))
}

/// Limits what the kernel buffers for the loopback connections of a relay's listener, from over 4 MB to about 1 MB each.
/// Buffered bytes make an upload seem faster than it is, and are still sent after it has been abandoned.
#[cfg(target_os = "linux")]
pub fn limit_loopback_buffers(listener: &tokio::net::TcpListener) -> io::Result<()> {
    // The sender's buffer grows with both of these. They still allow a gigabyte per second.
    const WINDOW_BYTES: usize = 32 << 10;
    const SEGMENT_BYTES: u32 = 15_000;
    let socket = SockRef::from(listener);
    socket.set_recv_buffer_size(WINDOW_BYTES)?;
    socket.set_tcp_mss(SEGMENT_BYTES)
}

/// Copies bytes both ways until either side ends, so that the other cannot hold a half-closed connection.
#[env::boxed]
pub async fn relay(mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, mut to_client) = client.split();
    let (from_server, mut to_server) = server.split();
    let mut from_client = tokio::io::BufReader::with_capacity(RELAY_BUFFER_BYTES, from_client);
    let mut from_server = tokio::io::BufReader::with_capacity(RELAY_BUFFER_BYTES, from_server);
    tokio::select! {
        copied = tokio::io::copy_buf(&mut from_client, &mut to_server) => return copied.map(drop),
        copied = tokio::io::copy_buf(&mut from_server, &mut to_client) => copied?,
    };
    // Closing with unread bytes would reset the connection, and discard the response that refuses an upload.
    to_client.shutdown().await?;
    let mut waste = tokio::io::sink();
    tokio::time::timeout(LINGER_TIMEOUT, tokio::io::copy_buf(&mut from_client, &mut waste)).await?.map(drop)
}
