//! The service's file `web.toml`: the address that browsers use, and the socket behind it.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
    str::FromStr,
};

use node_host::{passphrase::Passphrase, text_file};
use node_session::{command, error::CliError, terminal::input};
use serde::{Deserialize, Serialize};

use crate::security::split_port;

pub(super) const FILE: &str = "web.toml";
/// The TCP port behind a proxy, and the one that `setup` offers.
pub const DEFAULT_PORT: u16 = 8600;
/// The right password of a proxy is never delayed, so only its length protects it from guessing.
const PROXY_PASSWORD_CHARS_MIN: usize = 32;

/// The origin under which browsers reach the service. It is displayed as browsers write it in `Origin`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PublicUrl {
    pub(super) is_https: bool,
    /// In lower case. An IPv6 address has its brackets.
    pub(super) host: String,
    pub(super) port: u16,
}

impl PublicUrl {
    fn default_port(is_https: bool) -> u16 {
        if is_https { 443 } else { 80 }
    }

    /// The host as a certificate names it.
    pub(super) fn certificate_name(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    fn ip(&self) -> Option<IpAddr> {
        if self.host == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { self.certificate_name().parse().ok() }
    }
}

impl FromStr for PublicUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORM: &str = "write the address that people will open, such as https://nas.lan:8600";
        let text = text.trim().to_ascii_lowercase();
        let (is_https, authority) = match text.trim_end_matches('/').split_once("://") {
            Some(("https", rest)) => (true, rest),
            Some(("http", rest)) => (false, rest),
            _ => return Err(FORM.into()),
        };
        if authority.contains('/') {
            return Err("the page cannot be served below a path: give it a host name or a port of its own".into());
        }
        let (host, port) = split_port(authority);
        let is_name = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        let host =
            match host.strip_prefix('[').and_then(|bracketed| bracketed.strip_suffix(']')?.parse::<Ipv6Addr>().ok()) {
                Some(address) => format!("[{address}]"),
                None if is_name => host.to_owned(),
                None => return Err(FORM.into()),
            };
        let url = Self { is_https, host, port: port.unwrap_or(Self::default_port(is_https)) };
        if url.port == 0 || url.ip().is_some_and(|ip| ip.is_unspecified()) { Err(FORM.into()) } else { Ok(url) }
    }
}

impl fmt::Display for PublicUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_https { "https" } else { "http" }, self.host)?;
        if self.port == Self::default_port(self.is_https) { Ok(()) } else { write!(f, ":{}", self.port) }
    }
}

impl TryFrom<String> for PublicUrl {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<PublicUrl> for String {
    fn from(url: PublicUrl) -> Self {
        url.to_string()
    }
}

/// The network settings of the service.
#[derive(Debug, Clone, clap::Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WebServiceSettings {
    /// The address that people will open, such as `https://nas.lan:8600`.
    #[arg(value_parser = PublicUrl::from_str)]
    pub url: PublicUrl,
    /// The socket to listen on. Default: the port of URL, or 127.0.0.1:8600 behind a proxy.
    #[arg(long, value_name = "IP:PORT")]
    pub listen: Option<SocketAddr>,
    /// A reverse proxy serves URL, and passes the requests on in plain HTTP.
    #[arg(long)]
    #[serde(default)]
    pub behind_proxy: bool,
    /// The proxy signs people in, and sends their name with the password. The audit log then names them.
    #[arg(long, requires = "behind_proxy")]
    #[serde(default)]
    pub proxy_login: bool,
    /// Allow plain HTTP beyond loopback. Anyone on the network path can then read the password.
    #[arg(long)]
    #[serde(default)]
    pub allow_http: bool,
}

impl WebServiceSettings {
    /// Reads and checks the settings in a service's directory.
    pub fn load(directory: &Path) -> Result<Self, CliError> {
        let path = directory.join(FILE);
        let settings: Self = text_file::parse_toml(&input::read_file(&path)?)
            .map_err(|why| CliError::usage(format!("{} cannot be used: {why}", path.display())))?;
        settings.check()?;
        Ok(settings)
    }

    /// Keeps the saved settings if only their address is repeated, so that a service behind a proxy stays there.
    pub(super) fn or_saved(self, directory: &Path) -> Self {
        let has_options = self.listen.is_some() || self.behind_proxy || self.allow_http;
        match Self::load(directory) {
            Ok(saved) if saved.url == self.url && !has_options => saved,
            _ => self,
        }
    }

    pub(super) fn to_toml(&self) -> String {
        let Self { url, behind_proxy, allow_http, .. } = self;
        let listen = self.socket();
        let proxy_login = if self.proxy_login { "proxy_login = true\n" } else { "" };
        format!(
            "# Written by `nuthatch web init`. docs/fleet/web.md describes the settings.\n\
             url = \"{url}\"\nlisten = \"{listen}\"\nbehind_proxy = {behind_proxy}\nallow_http = {allow_http}\n{proxy_login}"
        )
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.url.is_https && !self.behind_proxy
    }

    /// The socket to listen on.
    pub fn socket(&self) -> SocketAddr {
        match (self.listen, self.url.ip()) {
            (Some(given), _) => given,
            _ if self.behind_proxy => (Ipv4Addr::LOCALHOST, DEFAULT_PORT).into(),
            (_, Some(ip)) if ip.is_loopback() => (ip, self.url.port).into(),
            (_, Some(IpAddr::V4(_))) => (Ipv4Addr::UNSPECIFIED, self.url.port).into(),
            _ => (Ipv6Addr::UNSPECIFIED, self.url.port).into(),
        }
    }

    /// Refuses plain HTTP on a network, whether before the proxy or behind it.
    pub(super) fn check(&self) -> Result<(), CliError> {
        if self.allow_http {
            return Ok(());
        }
        let Some((exposed, cure)) = self.plain_http_exposure() else { return Ok(()) };
        Err(CliError::usage(format!("the password would cross the network to {exposed} in plain HTTP")).hint(format!(
            "{cure}. If that network is private, as in a VPN, give {} --allow-http.",
            command!("nuthatch web init")
        )))
    }

    /// Refuses a new password that does not suit a proxy which signs people in.
    pub(super) fn check_password(&self, password: &Passphrase) -> Result<(), CliError> {
        let password = password.as_str();
        if self.proxy_login && (password.chars().count() < PROXY_PASSWORD_CHARS_MIN || password.contains(':')) {
            let message =
                format!("the proxy's password needs at least {PROXY_PASSWORD_CHARS_MIN} characters, and no colon");
            return Err(CliError::usage(message).hint("Make one with `openssl rand -hex 16`."));
        }
        Ok(())
    }

    /// Refuses plain HTTP on a network for a service with an admin key. `allow_http` makes no exception here.
    pub(super) fn check_for_unlocking(&self) -> Result<(), CliError> {
        let Some((exposed, cure)) = self.plain_http_exposure() else { return Ok(()) };
        Err(CliError::usage(format!("the unlock passphrase would cross the network to {exposed} in plain HTTP"))
            .hint(format!("{cure}, because the role admin needs HTTPS or loopback.")))
    }

    /// The address that is reached over a network in plain HTTP, with advice on how to avoid that. Returns `None` if
    /// all traffic is encrypted or on loopback.
    fn plain_http_exposure(&self) -> Option<(String, &'static str)> {
        if !self.url.is_https && !self.url.ip().is_some_and(|ip| ip.is_loopback()) {
            Some((self.url.to_string(), "Use an https address"))
        } else if !self.uses_tls() && !self.socket().ip().is_loopback() {
            Some((self.socket().to_string(), "Listen on 127.0.0.1"))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_written_as_browsers_write_the_origin() {
        let origin = |text: &str| text.parse::<PublicUrl>().map(String::from);
        assert_eq!(origin("HTTPS://NAS.lan:443/").unwrap(), "https://nas.lan");
        assert_eq!(origin("http://[0:0::1]:8600").unwrap(), "http://[::1]:8600");
        for wrong in ["nas.lan", "https://", "https://a/b", "https://u@a", "https://a:70000", "https://0.0.0.0:1"] {
            assert!(origin(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn plain_http_beyond_loopback_needs_consent() {
        for (text, is_accepted) in [
            ("url = 'https://nas.lan'", true),
            ("url = 'http://localhost:1'", true),
            ("url = 'https://nas.lan'\nbehind_proxy = true", true),
            ("url = 'http://nas.lan'", false),
            ("url = 'http://nas.lan'\nbehind_proxy = true", false),
            ("url = 'http://localhost:1'\nlisten = '0.0.0.0:1'", false),
            ("url = 'https://nas.lan'\nbehind_proxy = true\nlisten = '[::]:1'", false),
        ] {
            let settings: WebServiceSettings = text_file::parse_toml(text).unwrap();
            assert_eq!(settings.check().is_ok(), is_accepted, "{text}");
            let consented = WebServiceSettings { allow_http: true, ..settings };
            consented.check().unwrap();
            assert_eq!(consented.check_for_unlocking().is_ok(), is_accepted, "{text}");
        }
    }
}
