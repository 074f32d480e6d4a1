//! Accepts the service's connections, with or without TLS.
//!
//! Invariant: a bounded number of connections is open. When all slots are taken, the network that holds the most loses
//! one, so idle connections cannot lock others out.

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use actors_net::tasks::TaskGroup;
use axum::{Router, extract::ConnectInfo, response::Redirect};
use control::network::slots::ConnectionSlots;
use env::Clock;
use hyper::{
    body::Incoming,
    server::conn::http1,
    service::{Service as _, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use node_s3::server::TlsAcceptor;
use node_session::{command, error::CliError};
use repo::CancellationToken;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::{certificate, settings::WebServiceSettings};

/// A browser opens up to six connections, so this serves dozens of people at once.
const CONNECTIONS_MAX: usize = 256;
/// The timeout for the TLS handshake, and for the headers of the next request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A renewed certificate is in use after this time, without a restart.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);
/// The delay after `accept` fails for lack of resources.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;

pub(super) struct ServiceListener {
    pub(super) address: SocketAddr,
    socket: TcpListener,
    tls: Option<TlsAcceptor>,
    directory: PathBuf,
    /// Answers plain HTTP on a TLS port, which a browser sends if the address was typed without `https://`.
    redirect: Router,
}

impl ServiceListener {
    pub(super) async fn bind(settings: &WebServiceSettings, directory: &Path) -> Result<Self, CliError> {
        let tls = settings.uses_tls().then(|| certificate::acceptor(directory)).transpose()?;
        let refuse = |error: io::Error| {
            CliError::invalid(format!("cannot listen on {}: {error}", settings.socket())).hint(format!(
                "The service may be running already. Otherwise, run {} with another port.",
                command!("nuthatch web init")
            ))
        };
        let socket = node_host::sockets::async_tcp_listener(settings.socket()).map_err(refuse)?;
        let url = settings.url.to_string();
        let redirect = Router::new().fallback(move || std::future::ready(Redirect::to(&url)));
        Ok(Self { address: socket.local_addr().map_err(refuse)?, socket, tls, directory: directory.into(), redirect })
    }

    /// Serves until it is dropped, which closes all connections.
    pub(super) async fn serve(mut self, application: Router, clock: &dyn Clock) {
        let tasks = TaskGroup::new();
        let mut slots = ConnectionSlots::<CancellationToken>::new(CONNECTIONS_MAX);
        let mut certificate_loaded_at = clock.monotonic();
        loop {
            let Ok((stream, peer)) = self.socket.accept().await else {
                clock.sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let now = clock.monotonic();
            if self.tls.is_some() && now >= certificate_loaded_at + RELOAD_INTERVAL {
                certificate_loaded_at = now;
                match certificate::acceptor(&self.directory) {
                    Ok(tls) => self.tls = Some(tls),
                    Err(error) => tracing::warn!("the previous certificate stays in use: {error}"),
                }
            }
            let closed = CancellationToken::new();
            slots.retain(|closed| !closed.is_cancelled());
            let Some(slot) = slots.acquire(closed.clone(), peer.ip(), now) else { continue };
            slot.evicted.inspect(CancellationToken::cancel);
            let served =
                Box::pin(serve_connection(stream, peer, self.tls.clone(), application.clone(), self.redirect.clone()));
            tasks.spawn(async move {
                if let Some(Err(error)) = closed.run_until_cancelled(served).await {
                    tracing::debug!(%error, %peer, "a connection ended early");
                }
                closed.cancel();
            });
        }
    }
}

/// Serves one connection. On a TLS port, a client that speaks plain HTTP gets only `redirect`.
async fn serve_connection(
    stream: TcpStream,
    peer: SocketAddr,
    tls: Option<TlsAcceptor>,
    application: Router,
    redirect: Router,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let Some(tls) = tls else { return serve_requests(stream, peer, application).await };
    let mut first = [0];
    timeout(IDLE_TIMEOUT, stream.peek(&mut first)).await??;
    if first != [TLS_HANDSHAKE] {
        return serve_requests(stream, peer, redirect).await;
    }
    let stream = timeout(IDLE_TIMEOUT, tls.accept(stream)).await??;
    serve_requests(stream, peer, application).await
}

async fn serve_requests<S>(stream: S, peer: SocketAddr, router: Router) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(ConnectInfo(peer));
        router.call(request)
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service);
    served.await.map_err(io::Error::other)
}
