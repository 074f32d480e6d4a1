//! Tests of tunnels over loopback.

use std::{io::IoSliceMut, net::SocketAddr, sync::Arc, time::Duration};

use ::env::tunnel::{PEER, TunnelDialer as _, TunnelListener as _};
use protocol::{limits::UNAUTHENTICATED_PEERS_MAX, record::TunnelUrl};
use quinn::{
    AsyncUdpSocket,
    udp::{RecvMeta, Transmit},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream},
    time::timeout,
};

use super::{SUBPROTOCOL, WebSocketDialer, WebSocketListener, socket::PACKET_BYTES_MAX, tcp};
use crate::{SystemClock, proxy::HttpProxy};

/// Shorter than a tunnel's idle timeout, which must not be what closes a connection in these tests.
const TIMEOUT: Duration = Duration::from_secs(25);

async fn listen() -> (WebSocketListener, SocketAddr) {
    let listener =
        WebSocketListener::bind(([127, 0, 0, 1], 0).into(), None, Arc::new(SystemClock::new())).await.unwrap();
    let address = listener.socket().local_addr().unwrap();
    (listener, address)
}

fn url(address: SocketAddr) -> TunnelUrl {
    TunnelUrl::parse(&address.to_string()).unwrap()
}

fn send(socket: &dyn AsyncUdpSocket, destination: SocketAddr, contents: &[u8]) {
    socket.try_send(&Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None }).unwrap();
}

async fn receive(socket: &dyn AsyncUdpSocket) -> (SocketAddr, Vec<u8>) {
    let mut buffer = [0; PACKET_BYTES_MAX];
    let mut meta = [RecvMeta::default()];
    let packet = std::future::poll_fn(|cx| socket.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut meta));
    timeout(TIMEOUT, packet).await.unwrap().unwrap();
    (meta[0].addr, buffer[..meta[0].len].to_vec())
}

/// Requests a WebSocket from 127.0.0.`host`, and returns the head of the response.
async fn upgrade(address: SocketAddr, host: u8, headers: &str) -> (TcpStream, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    let mut stream = socket.connect(address).await.unwrap();
    let request = format!(
        "GET /any HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: {SUBPROTOCOL}\r\n{headers}\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let head = tcp::read_head(&mut stream).await.unwrap();
    (stream, head)
}

async fn assert_closed(stream: &mut TcpStream) {
    assert!(timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await.is_ok());
}

#[tokio::test]
async fn idle_tunnels_evict_each_other_but_not_an_authenticated_one() {
    let (listener, address) = listen().await;
    let client = WebSocketDialer.dial(&url(address)).await.unwrap();
    let server = listener.socket();
    send(&*client, PEER, b"hello");
    let (peer, _) = receive(&*server).await;
    let _exemption = listener.exempt(peer);
    let mut idle = Vec::new();
    for _ in 0..UNAUTHENTICATED_PEERS_MAX {
        idle.push(upgrade(address, 1, "").await.0);
    }
    assert!(upgrade(address, 2, "").await.1.starts_with("HTTP/1.1 101"));
    assert_closed(&mut idle[0]).await;
    send(&*server, address, b"for no tunnel");
    send(&*server, peer, b"still there");
    assert_eq!(receive(&*client).await, (PEER, b"still there".to_vec()));
}

#[tokio::test]
async fn browsers_text_and_oversized_frames_are_refused() {
    let (_listener, address) = listen().await;
    assert!(upgrade(address, 1, "Origin: https://example.org\r\n").await.1.starts_with("HTTP/1.1 403"));
    for frame in [&[0x81, 0x81, 0, 0, 0, 0, b'x'][..], &[0x82, 0xfe, 0xff, 0xff, 0, 0, 0, 0]] {
        let (mut stream, _) = upgrade(address, 1, "").await;
        stream.write_all(frame).await.unwrap();
        assert_closed(&mut stream).await;
    }
}

/// Answers one request, and returns its head.
async fn answer_with(server: &TcpListener, response: &[u8]) -> String {
    let (mut stream, _) = server.accept().await.unwrap();
    let head = tcp::read_head(&mut stream).await.unwrap();
    stream.write_all(response).await.unwrap();
    head
}

async fn answer(server: &TcpListener, status: u16) -> String {
    answer_with(server, format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").as_bytes()).await
}

fn proxy_at(address: SocketAddr) -> HttpProxy {
    HttpProxy(Some((format!("http://{address}").parse().unwrap(), None)))
}

/// A socket whose port refuses connections.
fn closed_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket
}

#[tokio::test]
async fn unreachable_proxy_is_bypassed_and_named() {
    let (_listener, server) = listen().await;
    let closed = closed_port();
    let closed = closed.local_addr().unwrap();
    let connected = tcp::connect_with(proxy_at(closed), &server.to_string()).await.unwrap();
    assert_eq!((connected.stream.peer_addr().unwrap(), connected.proxy), (server, None));
    let error = tcp::connect_with(proxy_at(closed), &closed.to_string()).await.unwrap_err().to_string();
    assert!(error.contains(&format!("the proxy {closed} cannot be reached")), "{error}");
}

#[tokio::test]
async fn errors_name_portals_and_proxies() {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = url(server.local_addr().unwrap());
    for (status, words) in [
        (302, "captive portal"),
        (400, "captive portal"),
        (404, "check the address"),
        (502, "reverse proxy"),
        (521, "CDN gets no answer"),
        (526, "certificate"),
    ] {
        let (dialed, request) = tokio::join!(WebSocketDialer.dial(&url), answer(&server, status));
        assert!(dialed.unwrap_err().to_string().contains(words), "{status}");
        assert!(request.to_lowercase().contains("user-agent: nuthatch/"), "{request}");
    }
    let tls_alert = [0x15, 3, 1, 0, 2, 2, 70];
    let (dialed, _) = tokio::join!(WebSocketDialer.dial(&url), answer_with(&server, &tls_alert));
    assert!(dialed.unwrap_err().to_string().contains("captive portal"));

    let closed = closed_port();
    let behind_proxy = closed.local_addr().unwrap().to_string();
    for (status, words) in [(403, "refuses"), (407, "login"), (503, "could not connect")] {
        let connect = tcp::connect_with(proxy_at(server.local_addr().unwrap()), &behind_proxy);
        let (connected, _) = tokio::join!(connect, answer(&server, status));
        assert!(connected.unwrap_err().to_string().contains(words), "{status}");
    }
}
