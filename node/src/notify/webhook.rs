//! Alerts and heartbeats by HTTP.
//!
//! Invariant: of an address, whose path may be its secret, only the host is ever said.

use reqx::{
    TlsRootStore,
    prelude::{Client, RedirectPolicy, RetryPolicy, StatusPolicy},
};

/// `https://host[:port]` of an address.
pub fn origin(url: &str) -> Result<String, String> {
    let uri = url.replace("{id}", "0").parse::<hyper::Uri>().ok();
    match uri.as_ref().and_then(|uri| uri.scheme_str().zip(uri.authority())) {
        Some((scheme @ ("http" | "https"), host)) if !host.as_str().contains('@') => Ok(format!("{scheme}://{host}")),
        _ => Err("an address is http[s]://HOST/PATH; a user and password go into a header".into()),
    }
}

/// Sends a body, or without one fetches the address.
pub async fn send(url: &str, id: &str, headers: &[(String, String)], body: Option<String>) -> Result<(), String> {
    let origin = origin(url)?;
    let client = |roots| {
        let builder = Client::builder(&origin).client_name("nuthatch").tls_root_store(roots);
        let builder = builder.retry_policy(RetryPolicy::disabled()).redirect_policy(RedirectPolicy::none());
        builder.default_status_policy(StatusPolicy::Response).build()
    };
    let failed = |error: reqx::Error| {
        let cause = std::iter::successors(std::error::Error::source(&error), |cause| cause.source()).last();
        format!("no answer from {origin}: {}", cause.map_or_else(|| format!("{:?}", error.code()), ToString::to_string))
    };
    let client = client(TlsRootStore::System).or_else(|_| client(TlsRootStore::WebPki)).map_err(failed)?;
    let address = url.replace("{id}", id);
    let mut request = match body {
        None => client.get(address),
        Some(body) => {
            let request = if url.contains("{id}") { client.put(address) } else { client.post(address) };
            let is_json = serde_json::from_str::<serde_json::Value>(&body).is_ok();
            let kind = if is_json { "application/json" } else { "text/plain; charset=utf-8" };
            request.try_header("content-type", kind).map_err(failed)?.body(body)
        }
    };
    for (name, value) in headers {
        request = request.try_header(name, value).map_err(|_| format!("the header {name:?} cannot be sent"))?;
    }
    match request.send_response_stream().await.map_err(failed)?.status() {
        status if status.is_success() => Ok(()),
        status => Err(format!("{origin} has answered {status}")),
    }
}
