//! As much of the interface of `hyper-rustls` as `reqx` uses, for HTTP/1.1 alone.
//!
//! `reqx` offers HTTP/2 to every server, and has no setting against that. All transfers would then share one connection,
//! and nginx gives each upload on it a window of 64 KiB. At a distance of 100 ms, a backup takes four times as long.

use std::{
    error::Error,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use hyper::{
    Uri,
    rt::{Read, ReadBufCursor, Write},
};
use hyper_util::{
    client::legacy::connect::{Connected, Connection},
    rt::TokioIo,
};
use rustls::{
    ClientConfig, NamedGroup,
    client::{KeyShareSelection, KeyShareSelector},
    crypto::SupportedKxGroup,
    pki_types::ServerName,
};
use tokio_rustls::TlsConnector;
use tower_service::Service;

type BoxError = Box<dyn Error + Send + Sync>;

/// Builds an [`HttpsConnector`].
#[derive(Default)]
pub struct HttpsConnectorBuilder<Config = ()>(Config);

impl HttpsConnectorBuilder {
    /// Starts without a TLS configuration.
    pub fn new() -> Self {
        Self(())
    }

    /// Takes the TLS configuration, and makes it offer only HTTP/1.1.
    pub fn with_tls_config(self, mut config: ClientConfig) -> HttpsConnectorBuilder<ClientConfig> {
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        config.kx_selector = &PreferX25519;
        HttpsConnectorBuilder(config)
    }
}

/// Begins a handshake with X25519, unless the server has asked for another group before. `reqx` would begin with the slow
/// P-384, and has no setting for that either.
#[derive(Debug)]
struct PreferX25519;

impl KeyShareSelector for PreferX25519 {
    fn select_key_shares(&self, hint: Option<usize>, groups: &[&'static dyn SupportedKxGroup]) -> KeyShareSelection {
        let x25519 = groups.iter().position(|group| group.name() == NamedGroup::X25519);
        KeyShareSelection::new().with(hint.or(x25519).unwrap_or(0))
    }
}

impl HttpsConnectorBuilder<ClientConfig> {
    /// Changes nothing, because both schemes are always allowed.
    pub fn https_or_http(self) -> Self {
        self
    }

    /// Changes nothing, because HTTP/1.1 is always offered.
    pub fn enable_http1(self) -> Self {
        self
    }

    /// Changes nothing, which is the purpose of this crate.
    pub fn enable_http2(self) -> Self {
        self
    }

    /// Puts TLS on top of a connector.
    pub fn wrap_connector<T>(self, plain: T) -> HttpsConnector<T> {
        HttpsConnector { plain, config: Arc::new(self.0) }
    }
}

/// Connects with TLS, unless the scheme is `http`.
#[derive(Clone)]
pub struct HttpsConnector<T> {
    plain: T,
    config: Arc<ClientConfig>,
}

impl<T> Service<Uri> for HttpsConnector<T>
where
    T: Service<Uri>,
    T::Response: Connection + Read + Write + Send + Unpin + 'static,
    T::Future: Send + 'static,
    T::Error: Into<BoxError>,
{
    type Response = Stream;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Stream, BoxError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.plain.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.plain.call(uri.clone());
        let connector = TlsConnector::from(self.config.clone());
        Box::pin(async move {
            let plain = connecting.await.map_err(Into::<BoxError>::into)?;
            let is_proxied = plain.connected().is_proxied();
            if uri.scheme_str() == Some("http") {
                return Ok(Stream { io: Box::new(plain), is_proxied });
            }
            // A URI has an IPv6 address in brackets.
            let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
            let name = ServerName::try_from(host.to_owned())?;
            let encrypted = connector.connect(name, TokioIo::new(plain)).await.map_err(io::Error::other)?;
            Ok(Stream { io: Box::new(TokioIo::new(encrypted)), is_proxied })
        })
    }
}

trait Io: Read + Write + Send + Unpin {}

impl<T: Read + Write + Send + Unpin> Io for T {}

/// A connection with or without TLS.
pub struct Stream {
    io: Box<dyn Io>,
    /// Whether requests must have the form that is meant for proxies.
    is_proxied: bool,
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxied)
    }
}

impl Read for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_read(context, buffer)
    }
}

impl Write for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.io).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_shutdown(context)
    }
}
