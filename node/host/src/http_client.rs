//! HTTP requests to user-supplied addresses, for alerts and releases.
//!
//! Invariant: messages name only a URL's origin, because a webhook's path may be a secret.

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

/// A client without retries that trusts the machine's CAs, or the bundled browser CAs if the machine has none.
pub fn client(origin: &str, redirects: RedirectPolicy) -> Result<Client, String> {
    let proxy = Proxy::for_origin(origin);
    let client = |roots| {
        let builder = Client::builder(origin).client_name("nuthatch").tls_root_store(roots).auto_accept_encoding(false);
        let builder = builder.retry_policy(RetryPolicy::disabled()).redirect_policy(redirects);
        proxy.apply(builder.default_status_policy(StatusPolicy::Response)).build()
    };
    client(TlsRootStore::System).or_else(|_| client(TlsRootStore::WebPki)).map_err(|error| failed(origin, &error))
}

/// Describes a failed request for the user.
pub fn failed(origin: &str, error: &reqx::Error) -> String {
    let cause = std::iter::successors(std::error::Error::source(error), |cause| cause.source()).last();
    format!("no answer from {origin}: {}", cause.map_or_else(|| format!("{:?}", error.code()), ToString::to_string))
}
