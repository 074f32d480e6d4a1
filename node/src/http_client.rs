//! HTTP requests to user-supplied addresses, for alerts and releases.
//!
//! Invariant: what is said here of an address is its host alone: the path of a webhook may be its secret.

use reqx::{
    TlsRootStore,
    prelude::{Client, RedirectPolicy, RetryPolicy, StatusPolicy},
};

use crate::proxy::Proxy;

/// `https://host[:port]` of an address.
pub fn origin(url: &str) -> Result<String, String> {
    let uri = url.replace("{id}", "0").parse::<hyper::Uri>().ok();
    match uri.as_ref().and_then(|uri| uri.scheme_str().zip(uri.authority())) {
        Some((scheme @ ("http" | "https"), host)) if !host.as_str().contains('@') => Ok(format!("{scheme}://{host}")),
        _ => Err("the address must be http[s]://HOST/PATH; put a user name and password in a header".into()),
    }
}

/// What makes each request once, and believes the authorities of this machine; or, if it has none, those of browsers.
pub fn client(origin: &str, redirects: RedirectPolicy) -> Result<Client, String> {
    let proxy = Proxy::for_origin(origin);
    let client = |roots| {
        let builder = Client::builder(origin).client_name("nuthatch").tls_root_store(roots).auto_accept_encoding(false);
        let builder = builder.retry_policy(RetryPolicy::disabled()).redirect_policy(redirects);
        proxy.apply(builder.default_status_policy(StatusPolicy::Response)).build()
    };
    client(TlsRootStore::System).or_else(|_| client(TlsRootStore::WebPki)).map_err(|error| failed(origin, &error))
}

/// What went wrong with a request, for a person.
pub fn failed(origin: &str, error: &reqx::Error) -> String {
    let cause = std::iter::successors(std::error::Error::source(error), |cause| cause.source()).last();
    format!("no answer from {origin}: {}", cause.map_or_else(|| format!("{:?}", error.code()), ToString::to_string))
}
