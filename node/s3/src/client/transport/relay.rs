//! A private CONNECT proxy on loopback that leads to one address of a storage.
//!
//! The HTTP library has no other way to connect to one address while it verifies the certificate, and sends the signed
//! `Host` header, of another. Invariant: the relay has one destination, and only this process knows its password.

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use ::env::{Clock as _, Rng};
use hyper::{Uri, header::HeaderValue};
use node_host::{OsRandom, SystemClock, proxy::Proxy, tunnel::tcp};
use protocol::limits::STORAGE_CONNECTIONS_MAX;
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::timeout,
};

/// The time for a CONNECT request, and then for the connection to the storage.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after `accept` fails for lack of resources.
const PAUSE: Duration = Duration::from_millis(100);

/// A running relay. Dropping it closes its connections.
pub struct Relay {
    pub proxy: Proxy,
    target: Arc<Target>,
    _task: JoinSet<()>,
}

struct Target {
    address: String,
    upstream: Proxy,
    login: String,
    error: watch::Sender<Option<String>>,
}

impl Relay {
    /// Starts a relay to `host:port`, which it reaches through the proxy `upstream`.
    pub async fn start(address: &str, upstream: Proxy) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        #[cfg(target_os = "linux")]
        tcp::limit_loopback_buffers(&listener)?;
        let login = format!("Bearer {}", data_encoding::HEXLOWER.encode(&(&OsRandom as &dyn Rng).array::<16>()));
        let uri: Uri = format!("http://{}", listener.local_addr()?).parse().map_err(io::Error::other)?;
        let proxy = Proxy::at(uri, Some(HeaderValue::from_str(&login).map_err(io::Error::other)?));
        let target = Arc::new(Target { address: address.into(), upstream, login, error: watch::Sender::new(None) });
        let mut task = JoinSet::new();
        task.spawn(accept(listener, target.clone()));
        Ok(Self { proxy, target, _task: task })
    }

    /// The reason why the last connection could not be made, which the HTTP library does not pass on.
    pub fn error(&self) -> Option<String> {
        self.target.error.borrow().clone()
    }
}

async fn accept(listener: TcpListener, target: Arc<Target>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            SystemClock::new().sleep(PAUSE).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() < STORAGE_CONNECTIONS_MAX {
            connections.spawn(serve(stream, target.clone()));
        }
    }
}

/// Answers one CONNECT request, and relays the connection to the target, whichever address the request names. A request
/// without the password is closed unanswered.
async fn serve(mut client: TcpStream, target: Arc<Target>) -> io::Result<()> {
    if !timeout(TIMEOUT, tcp::read_head(&mut client)).await??.contains(&target.login) {
        return Ok(());
    }
    let connected = timeout(TIMEOUT, tcp::connect_with(target.upstream.clone(), &target.address)).await?;
    target.error.send_replace(connected.as_ref().err().map(ToString::to_string));
    let Ok(storage) = connected else { return Ok(()) };
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    tcp::relay(client, storage.stream).await
}
