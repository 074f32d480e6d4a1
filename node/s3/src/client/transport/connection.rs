//! The HTTP client that this process uses for all requests to one storage.
//!
//! Invariant: each attempt is answered or given up within a time that follows from its length, and only a read or a request
//! that had no effect is ever repeated here.
//!
//! A route is one way to the server, with its own connections: by name, through a proxy, or pinned to one address.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use ::env::{Clock, Net as _, store::StoreError};
use bytes::Bytes;
use hyper::{HeaderMap, Method, StatusCode};
use node_host::{UdpNet, proxy::HttpProxy, tunnel::PORTAL_ADVICE};
use protocol::limits::{STORE_BYTES_PER_SEC_MIN, STORE_ERROR_BYTES_MAX, STORE_STALL_SECS_MAX};
use reqx::{ResponseStream, TransportErrorKind};
use tokio::io::AsyncReadExt as _;

use super::{
    certificate_errors,
    failover::{AddressFailover, AddressState, UnansweredGuard},
    proxy_fallback::ProxyFallback,
    response::{connect_error, unclear_error},
    route::HttpRoute,
};
use crate::client::{
    location::{BucketLocation, invalid},
    versioning::lifecycle::EXPIRATION_HEADER,
};

/// Unused connections that a client keeps, so that a full window needs no new handshakes.
pub const CLIENT_POOL_MAX: usize = protocol::limits::TRANSFERS_MAX;
/// Unused connections that an orchestrator keeps, because the checks before and after a backup send many requests at
/// once. The pools of nine orchestrators still fit into the built-in storage's `STORAGE_CONNECTIONS_MAX`.
pub const ORCHESTRATOR_POOL_MAX: usize = 24;
/// The other routes on which one request is repeated. That reaches every node of a storage on three machines.
pub const REROUTES_MAX: u32 = 2;
/// Longest wait for a byte.
const STALL_TIMEOUT: Duration = Duration::from_secs(STORE_STALL_SECS_MAX);
/// The bytes of a body that HTTP, TLS and the kernel may buffer before any reach the server.
const BUFFERED_BYTES_MAX: usize = 1 << 20;

/// The interval at which an upload checks this machine's address.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The longest `Retry-After` that is obeyed. A request waits for it with its ticket in hand, which must not expire.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(120);

/// A response whose body is yet to be read.
pub struct StorageResponse {
    pub stream: ResponseStream,
    /// The route on which the body arrives.
    pub route: Arc<HttpRoute>,
    /// The body of an error, which has been taken from the stream already.
    pub error_document: Option<Bytes>,
}

impl StorageResponse {
    pub fn status(&self) -> StatusCode {
        self.stream.status()
    }

    pub fn headers(&self) -> &HeaderMap {
        self.stream.headers()
    }
}

/// The connection pool for one storage.
pub struct StorageConnection {
    pub location: Arc<BucketLocation>,
    route_by_name: Arc<HttpRoute>,
    /// Present if the storage has a host name and no proxy. A proxy chooses among the addresses by itself.
    pub(super) failover: Option<Arc<AddressFailover>>,
    /// Present if the environment names a proxy.
    proxy_fallback: Option<ProxyFallback>,
    /// Whether a wrong certificate may only mean that this machine has moved to another network.
    pub is_roaming: bool,
    clock: Arc<dyn Clock>,
    /// The time before which the storage wants no request, by the monotonic clock.
    not_before: Mutex<Duration>,
    expiring_path: Mutex<Option<String>>,
}

impl StorageConnection {
    /// Connects when there is something to send, and keeps up to `pool_max` unused connections.
    pub fn new(location: Arc<BucketLocation>, clock: Arc<dyn Clock>, pool_max: usize) -> Result<Self, StoreError> {
        Self::preferring_proxy(HttpProxy::for_origin(&location.origin), location, clock, pool_max)
    }

    /// Creates a connection that uses `proxy`, and bypasses it while it cannot be reached.
    pub fn preferring_proxy(
        proxy: HttpProxy,
        location: Arc<BucketLocation>,
        clock: Arc<dyn Clock>,
        pool_max: usize,
    ) -> Result<Self, StoreError> {
        let mut connection = Self::through_proxy(&proxy, location.clone(), clock.clone(), pool_max)?;
        if proxy.address().is_some() {
            let direct = Arc::new(HttpRoute::by_name(&location, &HttpProxy::NONE, pool_max)?);
            connection.proxy_fallback = Some(ProxyFallback::new(proxy, direct, clock));
        }
        Ok(connection)
    }

    /// Creates a connection that always uses `proxy`. With `HttpProxy::NONE`, it fails over between the addresses of the
    /// name.
    pub fn through_proxy(
        proxy: &HttpProxy,
        location: Arc<BucketLocation>,
        clock: Arc<dyn Clock>,
        pool_max: usize,
    ) -> Result<Self, StoreError> {
        let by_name = Arc::new(HttpRoute::by_name(&location, proxy, pool_max)?);
        let failover = match proxy.address() {
            None => AddressFailover::new(location.clone(), by_name.clone(), pool_max, clock.clone()).map(Arc::new),
            Some(_) => None,
        };
        Ok(Self {
            location,
            route_by_name: by_name,
            failover,
            proxy_fallback: None,
            is_roaming: false,
            clock,
            not_before: Mutex::default(),
            expiring_path: Mutex::default(),
        })
    }

    /// The route for the next request.
    pub fn route(&self) -> Arc<HttpRoute> {
        match &self.failover {
            Some(failover) => failover.route(),
            None => self
                .proxy_fallback
                .as_ref()
                .and_then(ProxyFallback::bypass_route)
                .unwrap_or(&self.route_by_name)
                .clone(),
        }
    }

    /// Whether requests bypass the proxy now.
    pub fn bypasses_proxy(&self) -> bool {
        self.proxy_fallback.as_ref().is_some_and(|fallback| fallback.bypass_route().is_some())
    }

    /// Tests the proxy, if there is one, and returns whether it is bypassed from now on.
    pub async fn test_proxy(&self) -> bool {
        let Some(fallback) = &self.proxy_fallback else { return false };
        Box::pin(fallback.test_proxy()).await
    }

    /// Changes the route after a failed request, if another may help. Returns whether to repeat the request there.
    pub async fn reroute_after_error(
        &self,
        route: &Arc<HttpRoute>,
        bypassed_proxy: bool,
        method: &Method,
        error: &reqx::Error,
    ) -> bool {
        if self.proxy_fallback.is_some() {
            // Repeat the request only if the test has switched between the proxy and the direct route.
            return is_connect_failure(error) && self.test_proxy().await != bypassed_proxy;
        }
        match error {
            reqx::Error::Transport { kind: TransportErrorKind::Dns, .. } => false,
            reqx::Error::Transport { kind, .. } => {
                let is_unsent = matches!(kind, TransportErrorKind::Connect | TransportErrorKind::Tls);
                self.leave_route(route).await && (is_read(method) || is_unsent)
            }
            _ => {
                // A request that has timed out is not repeated, but the next should not wait for the same server.
                self.leave_route(route).await;
                false
            }
        }
    }

    /// Changes the route if an answer may be that of one node alone. Returns whether to repeat the request there.
    pub async fn reroute_after_answer(&self, route: &Arc<HttpRoute>, method: &Method, state: AddressState) -> bool {
        state != AddressState::Healthy && self.leave_route(route).await && state.allows_repeat(is_read(method))
    }

    /// Reads the document of an error, as far as it arrives. A successful answer keeps its body in the stream.
    async fn read_error_document(
        &self,
        what: &str,
        mut stream: ResponseStream,
        route: Arc<HttpRoute>,
    ) -> StorageResponse {
        if stream.status().is_success() {
            return StorageResponse { stream, route, error_document: None };
        }
        let mut document = Vec::new();
        let mut limited = (&mut stream).take(STORE_ERROR_BYTES_MAX as u64);
        let _ = self.with_stall_timeout(what, &route, limited.read_to_end(&mut document)).await;
        StorageResponse { stream, route, error_document: Some(document.into()) }
    }

    /// Moves new requests away from a failed route, and returns whether they have another one now.
    async fn leave_route(&self, route: &Arc<HttpRoute>) -> bool {
        let Some(failover) = &self.failover else { return false };
        Box::pin(failover.leave_route(route)).await
    }

    /// Sends a request that has no body worth watching and whose answer has at most `response_bytes_max` bytes.
    ///
    /// A read is sent once more if its connection closes before the answer begins. A server may close a pooled connection
    /// without notice, as MinIO does after it has refused to overwrite an object.
    pub async fn send(
        &self,
        what: &str,
        method: Method,
        url: &str,
        headers: &[(String, String)],
        body: Option<&Bytes>,
        response_bytes_max: u64,
    ) -> Result<StorageResponse, StoreError> {
        let mut may_resend_read = true;
        let mut reroutes = 0;
        loop {
            self.wait_for_turn().await;
            let bypassed_proxy = self.bypasses_proxy();
            let route = self.route();
            let mut request = route.http.request(method.clone(), url);
            for (name, value) in headers {
                request = request.try_header(name, value).or_else(|error| invalid(error.to_string()))?;
            }
            if let Some(body) = body {
                request = request.body(body.clone());
            }
            let request = request
                .timeout(transfer_timeout(response_bytes_max))
                .total_timeout(transfer_timeout(response_bytes_max));

            let unanswered = self.failover.as_ref().map(|failover| UnansweredGuard::new(failover, &route));
            let answer = self.with_stall_timeout(what, &route, Box::pin(request.send_response_stream())).await;
            if let Some(unanswered) = unanswered {
                unanswered.disarm();
            }

            let (result, should_repeat) = match answer {
                Ok(Ok(stream)) => {
                    self.note_retry_after(stream.status(), stream.headers());
                    self.check_proxy_status(what, stream.status())?;
                    let response = Box::pin(self.read_error_document(what, stream, route.clone())).await;
                    let document = response.error_document.as_deref().unwrap_or_default();
                    let state = AddressState::of(response.status(), response.headers(), document);
                    let should_repeat = self.reroute_after_answer(&route, &method, state).await;
                    (Ok(response), should_repeat)
                }
                Ok(Err(error)) if may_resend_read && is_unanswered_read(&error) => {
                    may_resend_read = false;
                    continue;
                }
                Ok(Err(error)) => {
                    let should_repeat = self.reroute_after_error(&route, bypassed_proxy, &method, &error).await;
                    (Err(self.transport_error(what, &error)), should_repeat)
                }
                // The wait has stalled. A write may have taken effect, so only a read is repeated.
                Err(error) => (Err(error), route.liveness.is_silent() && is_read(&method)),
            };
            if !should_repeat || reroutes == REROUTES_MAX {
                return result;
            }
            reroutes += 1;
        }
    }

    /// Fails if a status is that of a proxy which cannot reach the storage. Within TLS, only the storage can answer.
    pub fn check_proxy_status(&self, what: &str, status: StatusCode) -> Result<(), StoreError> {
        let is_proxied = self.proxy_fallback.is_some() && !self.bypasses_proxy();
        if is_proxied && !self.location.uses_tls && matches!(status.as_u16(), 502 | 504) {
            let reason = format!("no answer from {} (HTTP {})", self.location.origin, status.as_u16());
            return Err(self.with_proxy_note(StoreError::unclear(what, reason)));
        }
        Ok(())
    }

    /// Waits until the time that the storage has named in `Retry-After`, and returns to a proxy that is back.
    pub async fn wait_for_turn(&self) {
        if let Some(fallback) = &self.proxy_fallback {
            fallback.retest_if_due().await;
        }
        let not_before = *self.not_before.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(delay) = not_before.checked_sub(self.clock.monotonic()) {
            self.clock.sleep(delay).await;
        }
    }

    /// Delays all requests to this storage, if an answer asks for that.
    pub fn note_retry_after(&self, status: StatusCode, headers: &HeaderMap) {
        if !matches!(status.as_u16(), 429 | 503) {
            return;
        }
        let value = headers.get("retry-after").and_then(|value| value.to_str().ok());
        if let Some(delay) = value.and_then(|value| parse_retry_after(value, self.clock.now().0)) {
            let mut not_before = self.not_before.lock().unwrap_or_else(PoisonError::into_inner);
            *not_before = (self.clock.monotonic() + delay.min(RETRY_AFTER_MAX)).max(*not_before);
        }
    }

    /// Remembers an object if the answer says that a lifecycle rule will delete it.
    pub fn note_expiration(&self, path: &str, headers: &HeaderMap) {
        if headers.contains_key(EXPIRATION_HEADER) {
            *self.expiring_path.lock().unwrap_or_else(PoisonError::into_inner) = Some(path.into());
        }
    }

    /// The path of the last such object. A rule may match packs and not the marker.
    pub fn expiring_path(&self) -> Option<String> {
        self.expiring_path.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Awaits the next bytes from a route, with a timeout of `STALL_TIMEOUT`.
    pub async fn with_stall_timeout<T>(
        &self,
        what: &str,
        route: &Arc<HttpRoute>,
        transfer: impl Future<Output = T>,
    ) -> Result<T, StoreError> {
        self.watch_transfer(what, route, &AtomicUsize::new(0), self.clock.sleep(STALL_TIMEOUT), transfer).await
    }

    /// Awaits a transfer that counts its `progress`. It fails when `stalled` returns, or the route is found silent.
    pub async fn watch_transfer<T>(
        &self,
        what: &str,
        route: &Arc<HttpRoute>,
        progress: &AtomicUsize,
        stalled: impl Future<Output = ()>,
        transfer: impl Future<Output = T>,
    ) -> Result<T, StoreError> {
        let silence = async {
            let Some(failover) = &self.failover else { return std::future::pending().await };
            failover.until_silent(route, progress).await;
        };
        let reason = tokio::select! {
            biased;
            done = transfer => return Ok(done),
            () = stalled => {
                self.leave_route(route).await;
                format!("no data was transferred for {STORE_STALL_SECS_MAX} seconds")
            }
            () = silence => format!("an address of {} has stopped answering", self.location.host),
        };
        Err(self.with_proxy_note(StoreError::unclear(what, reason)))
    }

    /// Converts a transport error.
    pub fn transport_error(&self, what: &str, error: &(dyn std::error::Error + 'static)) -> StoreError {
        let error = match certificate_errors::explain(&self.location, error) {
            Some(reason) if self.is_roaming => {
                let reason = format!("TLS failed: {PORTAL_ADVICE}. Otherwise: {reason}");
                StoreError::unclear(what, reason)
            }
            Some(reason) => StoreError::Invalid { reason },
            None if is_connect_failure(error) => {
                // The outer errors only name the layers of the HTTP client.
                let cause = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
                connect_error(what, &format!("cannot connect to {}: {cause}", self.location.origin))
            }
            None => unclear_error(what, error),
        };
        self.with_proxy_note(error)
    }

    /// Names the proxy in a transport error, if there is one.
    fn with_proxy_note(&self, mut error: StoreError) -> StoreError {
        if let (Some(fallback), StoreError::Unclear { reason, .. } | StoreError::Invalid { reason }) =
            (&self.proxy_fallback, &mut error)
        {
            *reason = format!("{reason} ({})", fallback.describe());
        }
        error
    }

    /// Returns when this machine has another address, and `progress` stands still. The connection is then dead, which
    /// nothing else would show for minutes.
    pub async fn until_network_changes(&self, progress: &AtomicUsize) {
        let own_ip = UdpNet.own_ip();
        loop {
            let before = progress.load(Relaxed);
            self.clock.sleep(ADDRESS_CHECK_INTERVAL).await;
            if progress.load(Relaxed) == before && UdpNet.own_ip() != own_ip {
                return;
            }
        }
    }

    /// Returns when `progress`, which ends at `len`, has not moved for `STALL_TIMEOUT`. The last buffered bytes get
    /// extra time to drain over a slow link.
    pub async fn until_stalled(&self, progress: &AtomicUsize, len: usize) {
        let mut before = progress.load(Relaxed);
        loop {
            let is_all_buffered = before >= len;
            self.clock
                .sleep(if is_all_buffered {
                    transfer_timeout(len.min(BUFFERED_BYTES_MAX) as u64)
                } else {
                    STALL_TIMEOUT
                })
                .await;
            let after = progress.load(Relaxed);
            if after == before {
                return;
            }
            before = after;
        }
    }
}

/// Whether a request failed before it had a connection.
fn is_connect_failure(error: &(dyn std::error::Error + 'static)) -> bool {
    use TransportErrorKind::{Connect, Dns};
    matches!(error.downcast_ref::<reqx::Error>(), Some(reqx::Error::Transport { kind: Connect | Dns, .. }))
}

fn is_read(method: &Method) -> bool {
    *method == Method::GET || *method == Method::HEAD
}

/// Whether a GET or HEAD request lost its connection before the answer began.
fn is_unanswered_read(error: &reqx::Error) -> bool {
    matches!(error, reqx::Error::Transport { kind: TransportErrorKind::Read, method, .. } if is_read(method))
}

/// The delay that a `Retry-After` header asks for, in seconds or as a date.
fn parse_retry_after(value: &str, now_ms: u64) -> Option<Duration> {
    value.trim().parse().map(Duration::from_secs).ok().or_else(|| {
        let date = httpdate::parse_http_date(value).ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
        date.checked_sub(Duration::from_millis(now_ms))
    })
}

/// The total timeout for a transfer of `len` bytes.
pub fn transfer_timeout(len: u64) -> Duration {
    STALL_TIMEOUT + Duration::from_secs(len / STORE_BYTES_PER_SEC_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_read_as_seconds_or_as_a_date() {
        let date = "Thu, 01 Jan 2026 00:00:00 GMT";
        let at_ms = 1_767_225_600_000;
        assert_eq!(parse_retry_after("7", 0), Some(Duration::from_secs(7)));
        assert_eq!(parse_retry_after(date, at_ms - 3000), Some(Duration::from_secs(3)));
        assert_eq!(
            [parse_retry_after(date, at_ms + 1), parse_retry_after("soon", 0), parse_retry_after("-1", 0)],
            [None; 3]
        );
    }
}
