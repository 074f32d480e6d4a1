//! The client's side of a tunnel.

use std::{
    io,
    net::Ipv4Addr,
    sync::{Arc, LazyLock},
};

use ::env::tunnel::{PEER, TunnelDialer, TunnelError};
use hyper::header::{HeaderValue, SEC_WEBSOCKET_PROTOCOL, USER_AGENT};
use protocol::record::TunnelUrl;
use quinn::AsyncUdpSocket;
use rustls::{ClientConfig, RootCertStore, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_tungstenite::tungstenite::{Error, client::IntoClientRequest as _};

use super::{
    SUBPROTOCOL,
    socket::{TunnelPeer, TunnelSocket, websocket_config},
    tcp,
};

/// The advice for an answer that does not come from the server that was asked.
pub const PORTAL_ADVICE: &str = "if this network has a captive portal, sign in with a browser";
/// CDNs challenge a request without one.
const USER_AGENT_VALUE: &str = concat!("nuthatch/", env!("CARGO_PKG_VERSION"));

/// The machine's CAs, or those in `SSL_CERT_FILE`.
static TRUSTED_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots.add_parsable_certificates(crate::tls_roots::additional().iter().cloned());
    Arc::new(roots)
});

/// Opens WebSockets to orchestrators.
#[derive(Debug, Clone, Copy)]
pub struct WebSocketDialer;

#[env::boxed]
impl TunnelDialer for WebSocketDialer {
    async fn dial(&self, url: &TunnelUrl) -> Result<Arc<dyn AsyncUdpSocket>, TunnelError> {
        let tcp::ServerConnection { stream, proxy } = tcp::connect(&url.authority).await?;
        let opened = open_tunnel(url, stream).await;
        let Some(proxy) = proxy else { return opened };
        opened.map_err(|error| TunnelError::Obstructed(format!("through the proxy {proxy}, {error}")))
    }

    fn proxy(&self, url: &TunnelUrl) -> Option<String> {
        tcp::proxy_for(&url.authority).address()
    }
}

async fn open_tunnel(url: &TunnelUrl, stream: TcpStream) -> Result<Arc<dyn AsyncUdpSocket>, TunnelError> {
    if !url.is_tls {
        return upgrade_to_websocket(url, stream).await;
    }
    let stream = start_tls(url, stream)
        .await
        .map_err(|error| TunnelError::Obstructed(format!("TLS failed ({error}): {PORTAL_ADVICE}")))?;
    upgrade_to_websocket(url, Box::new(stream)).await
}

async fn start_tls(url: &TunnelUrl, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
    let config = ClientConfig::builder_with_provider(crate::tls::provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(Arc::clone(&TRUSTED_ROOTS))
        .with_no_client_auth();
    let name = ServerName::try_from(url.host().to_owned()).map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

async fn upgrade_to_websocket<S>(url: &TunnelUrl, stream: S) -> Result<Arc<dyn AsyncUdpSocket>, TunnelError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let text = if url.path.is_empty() { format!("{url}/") } else { url.to_string() };
    let mut request = text.into_client_request().map_err(|error| upgrade_error(url, &error))?;
    request.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(SUBPROTOCOL));
    request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(USER_AGENT_VALUE));
    let upgraded = tokio_tungstenite::client_async_with_config(request, stream, Some(websocket_config())).await;
    let (websocket, _) = upgraded.map_err(|error| upgrade_error(url, &error))?;
    let mut socket = TunnelSocket::new((Ipv4Addr::UNSPECIFIED, 0).into());
    let tunnel = TunnelPeer::new(socket.queues.clone(), PEER);
    socket.tasks.spawn(tunnel.run(websocket));
    Ok(Arc::new(socket))
}

/// Converts a failed WebSocket upgrade into an error with advice. It is `Obstructed` if something other than an
/// orchestrator has answered.
fn upgrade_error(url: &TunnelUrl, error: &Error) -> TunnelError {
    use tokio_tungstenite::tungstenite::error::ProtocolError::{HttparseError, WrongHttpVersion};
    let status = match error {
        Error::Http(response) => response.status().as_u16(),
        Error::Protocol(WrongHttpVersion) => {
            return TunnelError::Obstructed(format!("a web page answers instead: {PORTAL_ADVICE}"));
        }
        // A TLS server answers a plain request with an alert.
        Error::Protocol(HttparseError(_)) if !url.is_tls => {
            return TunnelError::Obstructed(format!(
                "another server answers instead: {PORTAL_ADVICE}; otherwise check the address"
            ));
        }
        _ => return TunnelError::Unreachable(format!("the server did not open a WebSocket ({error})")),
    };
    TunnelError::Obstructed(match status {
        // A portal cannot answer within verified TLS.
        200..400 | 511 if !url.is_tls => format!("a web page answers instead (HTTP {status}): {PORTAL_ADVICE}"),
        502..=504 => format!(
            "the reverse proxy gets no answer from the orchestrator (HTTP {status}): check that it runs with \
             `tcp_listen`, and that the proxy passes WebSockets"
        ),
        525 | 526 => format!(
            "the CDN cannot set up TLS with the server behind it (HTTP {status}): check that server's certificate"
        ),
        520..=530 => format!(
            "the CDN gets no answer from the server behind it (HTTP {status}): check that the server runs, and that \
             the CDN can reach its port"
        ),
        // A portal on port 443 expects TLS, and refuses a plain request.
        _ if !url.is_tls => {
            format!("a web server answers instead (HTTP {status}): {PORTAL_ADVICE}; otherwise check the address")
        }
        _ => format!("a web server answers instead (HTTP {status}): check the address"),
    })
}
