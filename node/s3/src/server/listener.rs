//! The built-in storage's TCP listener, which accepts and serves connections.
//!
//! Invariant: a bounded number of connections is open (`connections`), each of
//! them ends if its peer is silent for long, and none outlives the listener.

use std::{io, pin::pin, sync::Arc, time::Duration};

use ::env::Clock;
use hyper::{
    Method,
    body::Incoming,
    header::{CONNECTION, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use protocol::limits::STORE_STALL_SECS_MAX;
use s3s::{HttpError, HttpResponse, service::S3Service};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::timeout,
};

use super::{
    TlsAcceptor, admission,
    authorization::AuthorizedFlag,
    connections::{AdmittedConnection, ConnectionLimiter},
    trash,
};
use crate::client::built_in::TRASH_HEADER;

/// The timeout for the next request's headers. It exceeds the clients' idle timeout, so that they close first.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for draining a refused body, so that the refusal reaches the client.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// The TLS handshake timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after `accept` fails for lack of resources.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Owns the listening socket.
pub struct StorageListener {
    /// The socket.
    pub listener: TcpListener,
    /// `None` for plain HTTP.
    pub tls: Option<TlsAcceptor>,
    /// The request handlers.
    pub service: S3Service,
    /// For delays.
    pub clock: Arc<dyn Clock>,
    /// Becomes true when the storage is to stop.
    pub stopping: watch::Receiver<bool>,
}

impl StorageListener {
    /// Serves until it is to stop, then lets the connections finish for `grace`.
    #[env::boxed]
    pub async fn serve(self, grace: Duration) {
        let Self { listener, tls, service, clock, mut stopping } = self;
        let limiter = ConnectionLimiter::new(clock.clone());
        let mut tasks = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                _ = stopping.wait_for(|stop| *stop) => break,
                accepted = async {
                    limiter.wait_for_capacity().await;
                    listener.accept().await
                } => accepted,
            };
            while tasks.try_join_next().is_some() {}
            match accepted {
                Ok((stream, peer)) => {
                    let Some(connection) = limiter.admit(peer.ip()) else { continue };
                    let tls = tls.clone();
                    let service = service.clone();
                    let stopping = stopping.clone();
                    tasks.spawn(async move {
                        // It counts until its socket is closed.
                        let connection = Arc::new(connection);
                        tokio::select! {
                            () = connection.evict.cancelled() => tracing::debug!(target: "node::s3_server::listener", "evicted a connection for a new one"),
                            () = handshake_and_serve(stream, tls, service, stopping, connection.clone()) => {}
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(target: "node::s3_server::listener", %error, "a connection could not be accepted");
                    clock.sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
        // No new connections from here on.
        drop(listener);
        // Dropping the set aborts the remaining connections.
        let _ = timeout(grace, async { while tasks.join_next().await.is_some() {} }).await;
    }
}

/// Sets the socket options of a new connection, performs the TLS handshake if the storage uses TLS, and serves it.
async fn handshake_and_serve(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    service: S3Service,
    mut stopping: watch::Receiver<bool>,
    connection: Arc<AdmittedConnection>,
) {
    if let Err(error) = set_socket_options(&stream) {
        tracing::debug!(target: "node::s3_server::listener", %error, "cannot set the socket options of a connection");
    }
    let Some(tls) = tls else { return serve_connection(stream, service, stopping, connection).await };
    let handshake = tokio::select! {
        _ = stopping.wait_for(|stop| *stop) => return,
        handshake = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)) => handshake,
    };
    match handshake {
        Ok(Ok(stream)) => serve_connection(stream, service, stopping, connection).await,
        Ok(Err(error)) => tracing::debug!(target: "node::s3_server::listener", %error, "a TLS handshake failed"),
        Err(_) => tracing::debug!(target: "node::s3_server::listener", "a TLS handshake timed out"),
    }
}

/// Serves the HTTP requests of one connection. When the storage stops, the current request may still finish.
async fn serve_connection<S>(
    stream: S,
    service: S3Service,
    mut stopping: watch::Receiver<bool>,
    connection: Arc<AdmittedConnection>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let answer = service_fn(move |request| Box::pin(answer_request(service.clone(), request, connection.clone())));
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .serve_connection(TokioIo::new(stream), answer);
    let served = {
        let mut stopped = pin!(stopping.wait_for(|stop| *stop));
        let mut is_shutting_down = false;
        std::future::poll_fn(|context| {
            if !is_shutting_down && stopped.as_mut().poll(context).is_ready() {
                is_shutting_down = true;
                std::pin::Pin::new(&mut connection).graceful_shutdown();
            }
            connection.poll_without_shutdown(context)
        })
        .await
    };
    if let Err(error) = served {
        tracing::debug!(target: "node::s3_server::listener", %error, "a connection ended early");
        return;
    }
    let stream = connection.into_parts().io.into_inner();
    // A storage that stops waits for nobody.
    tokio::select! {
        _ = stopping.wait_for(|stop| *stop) => {}
        () = linger(stream) => {}
    }
}

/// Sends small responses without delay, and times out a peer that stops receiving.
fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let millis = u32::try_from(STORE_STALL_SECS_MAX * 1000).unwrap_or(u32::MAX);
    Ok(rustix::net::sockopt::set_tcp_user_timeout(stream, millis)?)
}

/// Answers one request, and records on the connection whether it was authorized.
async fn answer_request(
    service: S3Service,
    request: hyper::Request<Incoming>,
    connection: Arc<AdmittedConnection>,
) -> Result<HttpResponse, HttpError> {
    let (mut parts, body) = request.into_parts();
    let is_upload = parts.method == Method::PUT;
    let mut response = match admission::check(&parts) {
        Ok(()) => {
            connection.begin_request();
            let authorized = AuthorizedFlag::default();
            parts.extensions.insert(authorized.clone());
            let answered = service.call(hyper::Request::from_parts(parts, s3s::Body::from(body))).await;
            let is_authorized = authorized.is_set();
            connection.end_request(is_authorized);
            let mut response = answered?;
            if is_authorized {
                response.headers_mut().insert(TRASH_HEADER, HeaderValue::from(trash::RETENTION_DAYS));
            }
            response
        }
        // A refusal returns even an authorized connection to the unauthenticated slots.
        Err(refusal) => {
            connection.begin_request();
            connection.end_request(false);
            refusal.to_http_response().map_err(|error| HttpError::new(Box::new(error)))?
        }
    };
    if is_upload && !response.status().is_success() {
        // The body may not have been read, and then the connection is of no further use.
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

/// Shuts down and drains the stream. Closing with unread bytes would reset it and discard the last response.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let rest = async {
        stream.shutdown().await?;
        let mut waste = vec![0; 64 << 10];
        while stream.read(&mut waste).await? > 0 {}
        io::Result::Ok(())
    };
    // The connection is over, so neither an error nor the timeout matters.
    let _ = timeout(LINGER_TIMEOUT, rest).await;
}
