//! HTTP requests to user-supplied addresses, for alerts and releases.
//!
//! Invariant: messages name only a URL's origin, because a webhook's path may be a secret.

use std::{error::Error, io};

use reqx::{
    TlsRootStore,
    prelude::{Client, RedirectPolicy, RetryPolicy, StatusPolicy},
};

use crate::proxy::HttpProxy;

/// `https://host[:port]` of an address.
pub fn origin(url: &str) -> Result<String, String> {
    let uri = url.replace("{id}", "0").parse::<hyper::Uri>().ok();
    match uri.as_ref().and_then(|uri| uri.scheme_str().zip(uri.authority())) {
        Some((scheme @ ("http" | "https"), host)) if !host.as_str().contains('@') => Ok(format!("{scheme}://{host}")),
        _ => Err("the address must be http[s]://HOST/PATH; put a user name and password in a header".into()),
    }
}

/// A client without retries that trusts the machine's CAs, or the bundled browser CAs if the machine has none.
/// It bypasses a proxy that cannot be reached.
pub async fn client(origin: &str, redirects: RedirectPolicy) -> Result<Client, String> {
    let proxy = HttpProxy::for_origin(origin);
    let proxy = if proxy.is_reachable().await { proxy } else { HttpProxy::NONE };
    let client = |roots| {
        let builder = Client::builder(origin).client_name("nuthatch").tls_root_store(roots).auto_accept_encoding(false);
        let builder = if roots == TlsRootStore::System { crate::tls_roots::trust_system(builder) } else { builder };
        let builder = builder.retry_policy(RetryPolicy::disabled()).redirect_policy(redirects);
        proxy.apply(builder.default_status_policy(StatusPolicy::Response)).build()
    };
    client(TlsRootStore::System)
        .or_else(|_| client(TlsRootStore::WebPki))
        .map_err(|error| describe_failure(origin, &error))
}

/// Describes a failed request for the user.
pub fn describe_failure(origin: &str, error: &reqx::Error) -> String {
    let cause = std::iter::successors(Error::source(error), |&cause| cause.source()).last();
    let cause = cause.map_or_else(|| format!("{:?}", error.code()), ToString::to_string);
    match HttpProxy::for_origin(origin).address() {
        Some(proxy) => format!("no answer from {origin}, for which the proxy {proxy} is set: {cause}"),
        None => format!("no answer from {origin}: {cause}"),
    }
}

/// The first TLS error among the causes. An `io::Error` does not list the error that it wraps as its source, so that is
/// searched separately.
pub fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        let inner = inner.map(|inner| inner as &(dyn Error + 'static));
        let tls_cause = inner.and_then(tls_error).or_else(|| error.downcast_ref::<rustls::Error>());
        if tls_cause.is_some() {
            return tls_cause;
        }
        cause = error.source();
    }
    None
}
