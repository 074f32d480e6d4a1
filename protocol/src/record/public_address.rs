//! The second addresses of orchestrators and storages, for clients outside the local network.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Orchestrator, Storage, is_address};
use crate::limits;

/// The URL of an orchestrator's WebSocket: `ws://host:port[/path]`, or `wss://` behind a reverse proxy with TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelUrl {
    /// Whether the WebSocket runs over TLS.
    pub is_tls: bool,
    /// `host:port`.
    pub authority: String,
    /// The path, which is empty or begins with a slash.
    pub path: String,
}

impl TunnelUrl {
    /// Parses `host:port`, or a URL with the scheme `ws`, `wss`, `http` or `https`.
    pub fn parse(text: &str) -> Option<Self> {
        let Some((scheme, rest)) = text.split_once("://") else {
            return is_address(text).then(|| Self { is_tls: false, authority: text.into(), path: String::new() });
        };
        let (is_tls, default_port) = match scheme {
            "ws" | "http" => (false, 80),
            "wss" | "https" => (true, 443),
            _ => return None,
        };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let has_port = authority.contains(':') && !authority.ends_with(']');
        let authority = if has_port { authority.to_owned() } else { format!("{authority}:{default_port}") };
        let is_plain = path.chars().all(|c| c.is_ascii_alphanumeric() || "/-._~".contains(c));
        let is_valid = is_address(&authority) && is_plain && path.len() <= limits::ADDRESS_BYTES_MAX;
        is_valid.then(|| Self { is_tls, authority, path: path.into() })
    }

    /// The host name or IP address, without brackets.
    pub fn host(&self) -> &str {
        self.authority.rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']'])
    }

    /// Whether it names the orchestrator's own port, possibly forwarded, and not a reverse proxy.
    pub fn is_direct(&self) -> bool {
        !self.is_tls && self.path.is_empty()
    }
}

impl fmt::Display for TunnelUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", if self.is_tls { "wss" } else { "ws" }, self.authority, self.path)
    }
}

/// The way in which a connection reaches an orchestrator. A lesser route is preferred, and the default is the best.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Route {
    /// Whether its packets travel in a WebSocket instead of UDP.
    pub is_tunnel: bool,
    /// Whether it uses the public address.
    pub is_public: bool,
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_tunnel { "WebSocket" } else { "UDP" })?;
        f.write_str(if self.is_public { " to the public address" } else { "" })
    }
}

impl Orchestrator {
    /// Its public address, if an admin has set one.
    pub fn public_address(&self) -> Option<TunnelUrl> {
        TunnelUrl::parse(self.public.as_ref()?)
    }
}

impl Storage {
    /// A second `host:port` that leads to the endpoint's TLS server. It stays with its location in a promotion.
    pub fn public_address(&self) -> Option<String> {
        self.public.clone().filter(|address| is_address(address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_normalized_or_refused() {
        for (text, normal) in [
            ("home.example:7300", "ws://home.example:7300"),
            ("https://home.example/nuthatch/one", "wss://home.example:443/nuthatch/one"),
            ("http://[2001:db8::1]/", "ws://[2001:db8::1]:80/"),
        ] {
            assert_eq!(TunnelUrl::parse(text).unwrap().to_string(), normal);
            assert_eq!(TunnelUrl::parse(normal), TunnelUrl::parse(text));
        }
        for text in ["home", "ftp://a", "https://", "https://a:0", "https://u@a", "https://a/b,c", "https://a/\r\n"] {
            assert_eq!(TunnelUrl::parse(text), None, "{text}");
        }
    }
}
