//! Uploads and downloads that are authorized by tickets.
//!
//! Invariant: nothing is sent that the ticket did not sign, and nothing goes
//! anywhere but to the repository that this store is for. One call is one
//! attempt; it ends when no byte has moved for a while.

use std::{
    ops::Range,
    sync::{Arc, atomic::AtomicUsize},
};

use ::env::{
    TicketedStore,
    store::{StoreError, Throttle},
};
use bytes::Bytes;
use hyper::Method;
use protocol::{
    limits::{OBJECT_BYTES_MAX, STORE_ERROR_BYTES_MAX},
    wire::{PutTicket, ReadTicket},
};

use crate::client::{
    location::invalid,
    transport::{
        body::{read_body, read_error_body, read_range_body, slice_range, stream_in_slices},
        connection::{REROUTES_MAX, StorageConnection, transfer_timeout},
        failover::AddressState,
        response::{failure_in, upload_failure},
        route::HttpRoute,
    },
};

/// A client's access to one storage, by tickets.
#[derive(Clone)]
pub struct S3TicketedStore(pub Arc<StorageConnection>);

impl S3TicketedStore {
    /// Reads an object, or a range of it; refuses more than `len_max` bytes.
    pub async fn read(
        &self,
        ticket: &ReadTicket,
        range: Option<Range<u64>>,
        len_max: usize,
    ) -> Result<Bytes, StoreError> {
        let what = self.check_read_ticket(ticket)?;
        let wanted_bytes = range.as_ref().map_or(len_max as u64, |range| range.end.saturating_sub(range.start));
        if range.as_ref().is_some_and(Range::is_empty) {
            return Ok(Bytes::new());
        }
        let header = range.as_ref().map(|range| ("range".into(), format!("bytes={}-{}", range.start, range.end - 1)));
        let response = self.0.send(what, Method::GET, &ticket.url, header.as_slice(), None, wanted_bytes).await?;
        self.0.note_expiration(what, response.headers());
        match (response.status().as_u16(), range) {
            (200, None) => read_body(&self.0, what, response, len_max).await,
            // `rclone serve s3` sends a part with the status 200.
            (200, Some(range)) if response.headers().contains_key("content-range") => {
                read_range_body(&self.0, what, response, &range, len_max).await
            }
            // A server may ignore the range and send all.
            (200, Some(range)) => Ok(slice_range(read_body(&self.0, what, response, OBJECT_BYTES_MAX).await?, &range)),
            (206, Some(range)) => read_range_body(&self.0, what, response, &range, len_max).await,
            (416, Some(_)) => Ok(Bytes::new()),
            (status, _) => Err(match failure_in(what, status, &read_error_body(&self.0, what, response).await) {
                StoreError::Archived { what, .. } => {
                    StoreError::Archived { what, is_intended: self.0.location.allows_archive }
                }
                error => error,
            }),
        }
    }

    async fn check_and_upload(
        &self,
        ticket: &PutTicket,
        body: Bytes,
        throttle: Option<Arc<dyn Throttle>>,
    ) -> Result<(), StoreError> {
        let what = self.check_put_ticket(ticket, &body)?;
        self.upload_unchecked(what, ticket, body, throttle).await
    }

    /// Sends a ticket as it is, without checking it.
    pub(crate) async fn upload_unchecked(
        &self,
        what: &str,
        ticket: &PutTicket,
        body: Bytes,
        throttle: Option<Arc<dyn Throttle>>,
    ) -> Result<(), StoreError> {
        self.0.wait_for_turn().await;
        let mut reroutes = 0;
        let answer = loop {
            let bypassed_proxy = self.0.bypasses_proxy();
            let route = self.0.route();
            let answer = self.upload_once(what, &route, ticket, body.clone(), throttle.clone()).await?;
            let should_repeat = match &answer {
                Ok(response) => {
                    let state = AddressState::of(response.status(), response.headers(), response.body());
                    self.0.reroute_after_answer(&route, &Method::PUT, state).await
                }
                Err(error) => self.0.reroute_after_error(&route, bypassed_proxy, &Method::PUT, error).await,
            };
            if !should_repeat || reroutes == REROUTES_MAX {
                break answer;
            }
            reroutes += 1;
        };
        let response = answer.map_err(|error| self.0.transport_error(what, &error))?;
        self.0.note_retry_after(response.status(), response.headers());
        self.0.check_proxy_status(what, response.status())?;
        match response.status() {
            status if status.is_success() => Ok(()),
            status => Err(upload_failure(what, status.as_u16(), response.body())),
        }
    }

    /// Sends one request, and gives it up if it stalls. The inner error is the HTTP library's.
    async fn upload_once(
        &self,
        what: &str,
        route: &Arc<HttpRoute>,
        ticket: &PutTicket,
        body: Bytes,
        throttle: Option<Arc<dyn Throttle>>,
    ) -> Result<reqx::Result<reqx::Response>, StoreError> {
        let timeout = transfer_timeout(ticket.len);
        let mut request = route
            .http
            .put(ticket.path.clone())
            .timeout(timeout)
            .total_timeout(timeout)
            .max_response_body_bytes(STORE_ERROR_BYTES_MAX);
        // The HTTP library names the host.
        for (name, value) in ticket.headers.iter().filter(|(name, _)| name != "host") {
            request = request.try_header(name, value).map_err(|error| StoreError::Invalid {
                reason: format!("the ticket for {what} is damaged: {error}"),
            })?;
        }
        let sent_bytes = Arc::new(AtomicUsize::new(0));
        let len = body.len();
        let send = request.body_stream(stream_in_slices(body, sent_bytes.clone(), throttle)).send_response();
        tokio::select! {
            biased;
            answer = self.0.watch_transfer(what, route, &sent_bytes, self.0.until_stalled(&sent_bytes, len), Box::pin(send)) => answer,
            () = self.0.until_network_changes(&sent_bytes) => {
                Err(StoreError::unclear(what, "the network has changed"))
            }
        }
    }

    /// The path that a ticket is for, if it may be used here.
    fn check_put_ticket<'a>(&self, ticket: &'a PutTicket, body: &Bytes) -> Result<&'a str, StoreError> {
        let Some(what) = self.0.location.path_of(&ticket.path) else {
            return invalid(format!("the ticket for {:?} is not for this repository", ticket.path));
        };
        if let Some(name) = unsigned_header(ticket) {
            return invalid(format!("the ticket for {what} does not sign its header {name}"));
        }
        if body.is_empty() || body.len() as u64 != ticket.len {
            return invalid(format!("{what} has {} bytes, but its ticket is for {}", body.len(), ticket.len));
        }
        let mut required = vec![
            ("host", self.0.location.host.clone()),
            ("content-length", ticket.len.to_string()),
            ("x-amz-content-sha256", ticket.hash.to_string()),
        ];
        if self.0.location.upload_form.has_if_none_match {
            required.push(("if-none-match", "*".into()));
        }
        match required.iter().find(|(name, value)| ticket_header(ticket, name) != Some(value)) {
            Some((name, _)) => invalid(format!("the ticket for {what} has no matching header {name}")),
            None => Ok(what),
        }
    }

    fn path_of_url<'a>(&self, url: &'a str) -> Option<&'a str> {
        self.0.location.path_of(url.strip_prefix(&self.0.location.origin)?.split('?').next()?)
    }

    fn check_read_ticket<'a>(&self, ticket: &'a ReadTicket) -> Result<&'a str, StoreError> {
        match self.path_of_url(&ticket.url) {
            Some(what) => Ok(what),
            // The query is a signature: it does not belong into a message.
            None => invalid(format!(
                "the ticket for {} is not for this repository",
                ticket.url.split('?').next().unwrap_or("")
            )),
        }
    }
}

fn ticket_header<'a>(ticket: &'a PutTicket, name: &str) -> Option<&'a str> {
    ticket.headers.iter().find(|(given, _)| given == name).map(|(_, value)| value.as_str())
}

/// The name of a header of the ticket that its signature does not cover.
fn unsigned_header(ticket: &PutTicket) -> Option<&str> {
    let signed_names: Vec<&str> = ticket_header(ticket, "authorization")
        .and_then(|value| value.split_once("SignedHeaders="))
        .and_then(|(_, rest)| rest.split(',').next())
        .map(|names| names.split(';').collect())
        .unwrap_or_default();
    let mut names = ticket.headers.iter().map(|(name, _)| name.as_str());
    names.find(|name| *name != "authorization" && !signed_names.contains(name))
}

#[env::boxed]
impl TicketedStore for S3TicketedStore {
    async fn put(&self, ticket: &PutTicket, body: Bytes) -> Result<(), StoreError> {
        self.check_and_upload(ticket, body, None).await
    }

    async fn put_throttled(
        &self,
        ticket: &PutTicket,
        body: Bytes,
        throttle: Arc<dyn Throttle>,
    ) -> Result<(), StoreError> {
        self.check_and_upload(ticket, body, Some(throttle)).await
    }

    fn object_at(&self, address: &str) -> Option<String> {
        self.path_of_url(address).or_else(|| self.0.location.path_of(address)).map(str::to_owned)
    }

    async fn get(&self, ticket: &ReadTicket, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.read(ticket, range, OBJECT_BYTES_MAX).await
    }
}
