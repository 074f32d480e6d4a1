//! A private CONNECT proxy on loopback that leads to one address of a storage.
//!
//! The HTTP library has no other way to connect to one address while it verifies the certificate, and sends the signed
//! `Host` header, of another. Invariant: the relay has one destination, and only this process knows its password.

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use ::env::{Clock as _, Rng};
use hyper::{Uri, header::HeaderValue};
use node_host::{OsRandom, SystemClock, proxy::HttpProxy, tunnel::tcp};
use protocol::limits::STORAGE_CONNECTIONS_MAX;
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::timeout,
};

/// The time for a CONNECT request, and then for the connection to the storage.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after `accept` fails for lack of resources.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A running relay. Dropping it closes its connections.
pub struct LoopbackRelay {
    pub proxy: HttpProxy,
    target: Arc<RelayTarget>,
    _task: JoinSet<()>,
}

struct RelayTarget {
    address: String,
    upstream: HttpProxy,
    login: String,
    last_error: watch::Sender<Option<String>>,
}

impl LoopbackRelay {
    /// Starts a relay to `host:port`, which it reaches through the proxy `upstream`.
    pub async fn start(address: &str, upstream: HttpProxy) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        #[cfg(target_os = "linux")]
        tcp::limit_loopback_buffers(&listener)?;
        let login = format!("Bearer {}", data_encoding::HEXLOWER.encode(&(&OsRandom as &dyn Rng).array::<16>()));
        let uri: Uri = format!("http://{}", listener.local_addr()?).parse().map_err(io::Error::other)?;
        let proxy = HttpProxy::at(uri, Some(HeaderValue::from_str(&login).map_err(io::Error::other)?));
        let target =
            Arc::new(RelayTarget { address: address.into(), upstream, login, last_error: watch::Sender::new(None) });
        let mut task = JoinSet::new();
        task.spawn(accept_forever(listener, target.clone()));
        Ok(Self { proxy, target, _task: task })
    }

    /// The reason why the last connection could not be made, which the HTTP library does not pass on.
    pub fn last_error(&self) -> Option<String> {
        self.target.last_error.borrow().clone()
    }
}

async fn accept_forever(listener: TcpListener, target: Arc<RelayTarget>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            SystemClock::new().sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() < STORAGE_CONNECTIONS_MAX {
            connections.spawn(serve_connect(stream, target.clone()));
        }
    }
}

/// Answers one CONNECT request, and relays the connection to the target, whichever address the request names. A request
/// without the password is closed unanswered.
async fn serve_connect(mut client: TcpStream, target: Arc<RelayTarget>) -> io::Result<()> {
    if !timeout(CONNECT_TIMEOUT, tcp::read_head(&mut client)).await??.contains(&target.login) {
        return Ok(());
    }
    let connected = timeout(CONNECT_TIMEOUT, tcp::connect_with(target.upstream.clone(), &target.address)).await?;
    target.last_error.send_replace(connected.as_ref().err().map(ToString::to_string));
    let Ok(storage) = connected else { return Ok(()) };
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    tcp::relay(client, storage.stream).await
}
