//! One way to a storage's server, with its pool of connections.
//!
//! Invariant: every route sends the endpoint's `Host` header and verifies its certificate, whichever address it leads
//! to. Redirects are not followed. Over TLS, only the storage's own CAs are trusted, if it has any.

use std::{net::SocketAddr, time::Duration};

use ::env::store::StoreError;
use node_host::proxy::HttpProxy;
use reqx::{
    TlsRootStore,
    prelude::{Client, RedirectPolicy, RetryPolicy, StatusPolicy},
};

use super::{failover::RouteLiveness, relay::LoopbackRelay};
use crate::client::location::{BucketLocation, invalid};

/// The idle timeout. It is shorter than that of servers, so that a request seldom gets a closing connection. Backblaze
/// B2 waits five seconds.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// An HTTP client, and where its connections lead.
pub struct HttpRoute {
    pub http: Client,
    /// The only address that it connects to. Without one, the HTTP library or a proxy chooses among those of the name.
    pub pinned_address: Option<SocketAddr>,
    pub liveness: RouteLiveness,
    _relay: Option<LoopbackRelay>,
}

impl HttpRoute {
    /// A route to any address of the storage's name. It keeps up to `pool_max` unused connections.
    pub fn by_name(location: &BucketLocation, proxy: &HttpProxy, pool_max: usize) -> Result<Self, StoreError> {
        let client = |roots| build_client(location, roots, proxy, pool_max);
        let http = if !location.uses_tls {
            client(TlsRootStore::WebPki)
        } else if location.ca_certificates.is_empty() {
            // The machine's own roots know a company's CA. A machine without any gets those of Mozilla.
            client(TlsRootStore::System).or_else(|_| client(TlsRootStore::WebPki))
        } else {
            client(TlsRootStore::Specific)
        };
        match http {
            Ok(http) => Ok(Self { http, pinned_address: None, liveness: RouteLiveness::default(), _relay: None }),
            Err(error) => invalid(format!("cannot create an HTTP client for {}: {error}", location.endpoint)),
        }
    }

    /// A route to one address. The HTTP library accepts an address only as that of a proxy.
    pub async fn pinned(location: &BucketLocation, address: SocketAddr, pool_max: usize) -> Result<Self, StoreError> {
        let (proxy, relay) = if location.uses_tls {
            let relay = LoopbackRelay::start(&address.to_string(), HttpProxy::NONE).await;
            let relay = relay.or_else(|error| invalid(format!("cannot listen on loopback: {error}")))?;
            (relay.proxy.clone(), Some(relay))
        } else {
            // Every server must accept the request form that is meant for proxies (RFC 9112, section 3.2.2).
            let uri = format!("http://{address}").parse().or_else(|error| invalid(format!("{address}: {error}")))?;
            (HttpProxy::at(uri, None), None)
        };
        Ok(Self { pinned_address: Some(address), _relay: relay, ..Self::by_name(location, &proxy, pool_max)? })
    }
}

fn build_client(
    location: &BucketLocation,
    roots: TlsRootStore,
    proxy: &HttpProxy,
    pool_max: usize,
) -> reqx::Result<Client> {
    let builder = proxy
        .apply(Client::builder(&location.origin))
        .client_name("nuthatch")
        // After a failed PUT, the caller checks whether the object exists before it retries.
        .retry_policy(RetryPolicy::disabled())
        .redirect_policy(RedirectPolicy::none())
        .default_status_policy(StatusPolicy::Response)
        .auto_accept_encoding(false)
        .connect_timeout(CONNECT_TIMEOUT)
        .pool_idle_timeout(POOL_IDLE_TIMEOUT)
        .pool_max_idle_per_host(pool_max)
        .tls_root_store(roots);
    let builder = if roots == TlsRootStore::System { node_host::tls_roots::trust_system(builder) } else { builder };
    location
        .ca_certificates
        .iter()
        .fold(builder, |builder, certificate| builder.tls_root_ca_der(certificate.clone()))
        .build()
}
