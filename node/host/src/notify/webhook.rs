//! Delivery of alerts and heartbeats by HTTP.

use std::{error::Error, pin::pin};

use ::env::notifier::SendError;
use futures_util::future::{Either, select};
use hyper::{
    HeaderMap, Method, StatusCode, Uri,
    header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderName, HeaderValue, USER_AGENT},
};
use hyper_util::rt::TokioIo;
use reqx::prelude::RedirectPolicy;

use super::{
    services::WebhookRequest,
    trust::{self, CertificateTrust},
};
use crate::http_client;

/// The responses that are about the message itself, and not about the address, the login or the server's load.
const REFUSAL_STATUSES: [StatusCode; 3] =
    [StatusCode::BAD_REQUEST, StatusCode::PAYLOAD_TOO_LARGE, StatusCode::UNPROCESSABLE_ENTITY];

/// The bodies with which healthchecks.io answers HTTP 200 to a ping that it has ignored, each with its explanation.
const IGNORED_PINGS: [(&str, &str); 2] = [
    ("OK (not found)", "has no check with this address: copy the ping URL again"),
    ("OK (rate limited)", "has ignored the request, because it gets too many: use a longer --every"),
];
/// A longer body is none of those, and is not read.
const BODY_BYTES_MAX: usize = 64;

/// A request that is ready to be sent.
struct PreparedWebhook {
    origin: String,
    method: Method,
    url: String,
    headers: HeaderMap,
    body: Option<String>,
}

/// Sends the request for the message `id`. `certificates` are those that the target trusts, and `advice` ends the
/// message of a refusal.
pub(super) async fn send(
    request: WebhookRequest,
    id: &str,
    certificates: Vec<Vec<u8>>,
    advice: &str,
) -> Result<(), SendError> {
    let outgoing = PreparedWebhook::new(request, id)?;
    let origin = outgoing.origin.clone();
    let status = if certificates.is_empty() {
        outgoing.send().await?
    } else {
        let sent = outgoing.send_trusting(CertificateTrust::new(certificates)).await;
        sent.map_err(|error| {
            certificate_message(&origin, &*error).unwrap_or_else(|| format!("no answer from {origin}: {error}"))
        })?
    };
    if status.is_success() {
        Ok(())
    } else if REFUSAL_STATUSES.contains(&status) {
        Err(SendError::Refused(format!("{origin} refused the message with HTTP {status}: {advice}")))
    } else {
        Err(SendError::Failed(format!("{origin} responded with HTTP {status}")))
    }
}

/// Parses the headers of a target.
pub(super) fn parse_headers(given: &[(String, String)]) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for (name, value) in given {
        // Only the conversion from bytes accepts UTF-8, as in the header `Title: Büro`.
        let header = HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
        let (name, value) = header.ok_or_else(|| format!("the HTTP header {name:?} is invalid"))?;
        headers.insert(name, value);
    }
    Ok(headers)
}

/// The message for an error whose cause is the server's certificate.
fn certificate_message(origin: &str, error: &(dyn Error + 'static)) -> Option<String> {
    trust::explain_refusal(http_client::tls_error(error)?).map(|reason| format!("cannot send to {origin}: {reason}"))
}

impl PreparedWebhook {
    /// Chooses the method: GET without a body, PUT if the URL contains `{id}`, which becomes the id of the message, and
    /// otherwise POST.
    fn new(request: WebhookRequest, id: &str) -> Result<Self, String> {
        let method = match &request.body {
            None => Method::GET,
            Some(_) if request.url.contains("{id}") => Method::PUT,
            Some(_) => Method::POST,
        };
        let mut headers = parse_headers(&request.headers)?;
        if let Some(body) = &request.body {
            let is_json = serde_json::from_str::<serde_json::Value>(body).is_ok();
            let kind = if is_json { "application/json" } else { "text/plain; charset=utf-8" };
            headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static(kind));
        }
        let origin = http_client::origin(&request.url)?;
        Ok(Self { origin, method, url: request.url.replace("{id}", id), headers, body: request.body })
    }

    /// Sends the request, and returns the status. A body that is one of `IGNORED_PINGS` is an error despite its status.
    async fn send(self) -> Result<StatusCode, String> {
        let origin = &self.origin;
        let client = http_client::client(origin, RedirectPolicy::none()).await?;
        let mut request = client.request(self.method, self.url);
        for (name, value) in &self.headers {
            request = request.header(name.clone(), value.clone());
        }
        if let Some(body) = self.body {
            request = request.body(body);
        }
        let response = request.send_response_stream().await;
        let response = response.map_err(|error| {
            certificate_message(origin, &error).unwrap_or_else(|| http_client::describe_failure(origin, &error))
        })?;

        let status = response.status();
        let length = response.headers().get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
        if length.is_some_and(|length: usize| length <= BODY_BYTES_MAX) {
            let body = response.into_bytes_limited(BODY_BYTES_MAX).await.unwrap_or_default();
            if let Some((_, reason)) = IGNORED_PINGS.iter().find(|(text, _)| body.starts_with(text.as_bytes())) {
                return Err(format!("{origin} {reason}"));
            }
        }
        Ok(status)
    }

    /// Sends over a connection of its own, because the usual HTTP client cannot be given a verifier.
    async fn send_trusting(mut self, trust: CertificateTrust) -> Result<StatusCode, Box<dyn Error + Send + Sync>> {
        let uri: Uri = self.url.parse()?;
        let authority = uri.authority().ok_or("the address has no host")?;
        self.headers.entry(HOST).or_insert(authority.as_str().try_into()?);
        self.headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("nuthatch"));
        let path = uri.query().map_or_else(|| uri.path().to_owned(), |query| format!("{}?{query}", uri.path()));
        let mut request =
            hyper::Request::builder().method(self.method).uri(path).body(self.body.unwrap_or_default())?;
        *request.headers_mut() = self.headers;

        let stream = trust.connect(authority).await?;

        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let response = pin!(sender.send_request(request));
        let response = match select(response, Box::pin(connection)).await {
            Either::Left((response, _)) => response,
            // The server may close the connection together with its response.
            Either::Right((_, response)) => response.await,
        };
        Ok(response?.status())
    }
}
