//! Delivery of alerts and heartbeats by HTTP.

use reqx::prelude::RedirectPolicy;

use crate::http_client;

/// Sends a body, or without one fetches the address.
pub async fn send(url: &str, id: &str, headers: &[(String, String)], body: Option<String>) -> Result<(), String> {
    let origin = http_client::origin(url)?;
    let client = http_client::client(&origin, RedirectPolicy::none())?;
    let failed = |error| http_client::failed(&origin, &error);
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
        request = request.try_header(name, value).map_err(|_| format!("the HTTP header {name:?} is invalid"))?;
    }
    match request.send_response_stream().await.map_err(failed)?.status() {
        status if status.is_success() => Ok(()),
        status => Err(format!("{origin} responded with HTTP {status}")),
    }
}
