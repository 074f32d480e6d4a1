//! The HTTP proxy that `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY` choose for a server.

use std::{sync::Once, time::Duration};

use hyper::{Uri, header::HeaderValue};
use hyper_util::client::proxy::matcher::Matcher;
use reqx::ClientBuilder;

/// The time that a proxy has to accept a connection. It allows for one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The proxy for one server, with its login; or none.
#[derive(Debug, Clone)]
pub struct HttpProxy(pub(crate) Option<(Uri, Option<HeaderValue>)>);

impl HttpProxy {
    /// A direct connection.
    pub const NONE: Self = Self(None);

    /// Reads the environment for `scheme://host[:port]`.
    pub fn for_origin(origin: &str) -> Self {
        let address = |name| escape_login(&proxy_variable(name));
        let matcher = Matcher::builder()
            .all(address("ALL_PROXY"))
            .http(address("HTTP_PROXY"))
            .https(address("HTTPS_PROXY"))
            .no(proxy_variable("NO_PROXY"))
            .build_lossy();
        Self::choose(&matcher, origin)
    }

    /// This proxy, whatever the environment says.
    pub fn at(uri: Uri, login: Option<HeaderValue>) -> Self {
        Self(Some((uri, login)))
    }

    /// The proxy that `matcher` selects for `origin`. Loopback origins get none, and a proxy that is not `http://` is
    /// ignored with a warning.
    fn choose(matcher: &Matcher, origin: &str) -> Self {
        // A proxy on another machine would reach its own loopback address, not ours.
        let is_local = |uri: &Uri| matches!(uri.host(), Some("localhost" | "127.0.0.1" | "[::1]"));
        let target = origin.parse::<Uri>().ok().filter(|uri| !is_local(uri));
        let Some(proxy) = target.and_then(|uri| matcher.intercept(&uri)) else { return Self(None) };
        if proxy.uri().scheme_str() != Some("http") {
            static WARNED: Once = Once::new();
            WARNED.call_once(|| {
                tracing::warn!("only http:// proxies are supported, so {origin} is reached without {}", proxy.uri());
            });
            return Self(None);
        }
        Self(Some((proxy.uri().clone(), proxy.basic_auth().cloned())))
    }

    /// Its `host:port`, which never includes the login.
    pub fn address(&self) -> Option<String> {
        let (uri, _) = self.0.as_ref()?;
        Some(format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(80)))
    }

    /// Whether there is a proxy and it accepts a connection. An office's proxy does not while the machine is elsewhere.
    #[env::boxed]
    pub async fn is_reachable(&self) -> bool {
        let Some(address) = self.address() else { return false };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, crate::tunnel::tcp::connect_directly(&address)).await;
        matches!(connected, Ok(Ok(_)))
    }

    /// Makes a client use it.
    pub fn apply(&self, builder: ClientBuilder) -> ClientBuilder {
        match self.0.clone() {
            None => builder,
            Some((uri, None)) => builder.http_proxy(uri),
            Some((uri, Some(login))) => builder.http_proxy(uri).proxy_authorization(login),
        }
    }
}

/// The value of an environment variable, or else of its lowercase twin.
fn proxy_variable(name: &str) -> String {
    std::env::var(name).or_else(|_| std::env::var(name.to_lowercase())).unwrap_or_default()
}

/// Percent-encodes the login in a proxy's address, and keeps what is encoded already.
///
/// The matcher would take what follows an `@` in a password for the host, and ignore an address with `DOMAIN\user`.
fn escape_login(address: &str) -> String {
    let Some((head, host)) = address.rsplit_once('@') else { return address.into() };
    let (scheme, login) = head.split_once("://").unwrap_or(("http", head));
    let escape = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"%:".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    let login: String = login.bytes().map(escape).collect();
    format!("{scheme}://{login}@{host}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_and_loopback_are_reached_directly() {
        let matcher = Matcher::builder().https("http://ada:pw@proxy.example:3128").no(".lan,10.0.0.0/8").build_lossy();
        let (uri, login) = HttpProxy::choose(&matcher, "https://s3.example.org").0.unwrap();
        assert_eq!(uri.authority().unwrap(), "proxy.example:3128");
        assert_eq!(login.unwrap(), "Basic YWRhOnB3");
        for direct in ["https://nas.lan", "https://10.1.2.3:9300", "https://127.0.0.1:1", "http://s3.example.org"] {
            assert!(HttpProxy::choose(&matcher, direct).0.is_none(), "{direct}");
        }
    }

    #[test]
    fn a_login_works_with_and_without_percent_encoding() {
        for login in [r"http://CORP\ada:p@s#1/x", r"CORP\ada:p@s#1/x", "http://CORP%5Cada:p%40s%231%2Fx"] {
            let matcher = Matcher::builder().https(escape_login(&format!("{login}@proxy.example:3128/"))).build_lossy();
            let (uri, header) = HttpProxy::choose(&matcher, "https://s3.example.org").0.unwrap();
            assert_eq!(uri.authority().unwrap(), "proxy.example:3128");
            assert_eq!(header.unwrap(), "Basic Q09SUFxhZGE6cEBzIzEveA==");
        }
    }

    #[test]
    fn a_socks_proxy_is_not_used() {
        let matcher = Matcher::builder().all("socks5://proxy.example:1080").build_lossy();
        assert!(HttpProxy::choose(&matcher, "https://s3.example.org").0.is_none());
    }
}
