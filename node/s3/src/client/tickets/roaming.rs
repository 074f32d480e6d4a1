//! A client's access to a storage that has a local and a public address.
//!
//! While requests run, a task probes the addresses and prefers the local one. When its choice or the machine's own
//! address changes, running requests fail at once, and their callers repeat them on new connections.
//!
//! Invariant: both addresses must present the endpoint's certificate. Another machine that has the local address on a
//! foreign network therefore never gets a ticket.

use std::{
    net::IpAddr,
    ops::Range,
    sync::{Arc, OnceLock},
    time::Duration,
};

use ::env::{
    Clock, Net as _, TicketedStore,
    store::{StoreError, Throttle},
};
use bytes::Bytes;
use futures_util::future::{Either, select};
use hyper::Method;
use node_host::{UdpNet, proxy::HttpProxy, tunnel::tcp};
use protocol::{
    record::Storage,
    wire::{PutTicket, ReadTicket},
};
use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
    time::timeout,
};

use super::ticketed_store::S3TicketedStore;
use crate::client::{
    S3Storages,
    location::BucketLocation,
    transport::{
        connection::{CLIENT_POOL_MAX, StorageConnection},
        relay::LoopbackRelay,
    },
};

/// The delay between probes, each of which costs a TLS handshake.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// The local address's head start, unless it is in use. Then it has to fail, so that congestion causes no change.
const LOCAL_HEAD_START: Duration = Duration::from_millis(250);

/// The address in use, or the reason why none has answered yet. It is `None` before the first probe.
type RoamingChoice = Option<Result<Arc<RoamingRoute>, String>>;

/// The connections to one of the addresses.
struct RoamingRoute {
    store: S3TicketedStore,
    /// Present for the public address.
    relay: Option<LoopbackRelay>,
}

/// A `TicketedStore` that uses whichever address answers.
pub struct RoamingStore {
    /// Only parses tickets.
    local: S3TicketedStore,
    prober: Arc<AddressProber>,
    prober_task: OnceLock<JoinSet<()>>,
}

struct AddressProber {
    location: Arc<BucketLocation>,
    public_address: String,
    clock: Arc<dyn Clock>,
    /// Requests notify it, so that an idle agent sends no probes.
    demand: Notify,
    choice: watch::Sender<RoamingChoice>,
}

impl RoamingStore {
    pub fn new(local: S3TicketedStore, public: String, clock: Arc<dyn Clock>) -> Self {
        let prober = Arc::new(AddressProber::new(local.0.location.clone(), public, clock));
        Self { local, prober, prober_task: OnceLock::new() }
    }

    /// Runs a request at the chosen address, until it ends or the choice changes.
    async fn request<T, F>(
        &self,
        ticket_address: &str,
        send: impl FnOnce(Arc<RoamingRoute>) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        self.prober_task.get_or_init(|| JoinSet::from_iter([self.prober.clone().run()]));
        let unclear = |reason: String| StoreError::unclear(self.object_at(ticket_address).unwrap_or_default(), reason);
        let mut choice = self.prober.choice.subscribe();
        self.prober.demand.notify_one();
        if !matches!(*choice.borrow_and_update(), Some(Ok(_))) {
            // The sender is a part of `self`, so this does not fail.
            let _ = choice.changed().await;
        }
        let chosen = choice.borrow_and_update().clone();
        let route = chosen.unwrap_or_else(|| Err("no address was tried".into())).map_err(unclear)?;
        let changed = async {
            while timeout(PROBE_INTERVAL / 2, choice.changed()).await.is_err() {
                self.prober.demand.notify_one();
            }
        };
        tokio::select! {
            done = send(route.clone()) => match (done, route.relay.as_ref().and_then(LoopbackRelay::last_error)) {
                (Err(StoreError::Unclear { .. }), Some(cause)) => Err(unclear(format!("{}: {cause}", self.prober.public_address))),
                (done, _) => done,
            },
            () = changed => Err(unclear("the network has changed".into())),
        }
    }
}

impl AddressProber {
    fn new(location: Arc<BucketLocation>, public: String, clock: Arc<dyn Clock>) -> Self {
        Self { location, public_address: public, clock, demand: Notify::new(), choice: watch::Sender::new(None) }
    }

    /// Probes the addresses whenever requests ask for it. It publishes a new route only if the other address has won,
    /// or if the address of this machine has changed.
    async fn run(self: Arc<Self>) {
        // Whether the public address is in use, and this machine's address when it was chosen.
        let mut current: Option<(bool, Option<IpAddr>)> = None;
        loop {
            self.demand.notified().await;
            let own_ip = UdpNet.own_ip();
            let is_local_in_use = current == Some((false, own_ip));
            let head_start = if is_local_in_use { PROBE_TIMEOUT } else { LOCAL_HEAD_START };
            match self.race_addresses(head_start).await {
                Ok(route) => {
                    let is_public = route.relay.is_some();
                    let winner = Some((is_public, own_ip));
                    if current != winner {
                        current = winner;
                        let address = if is_public { &self.public_address } else { &self.location.host };
                        tracing::info!(%address, "using this address of the storage");
                        self.choice.send_replace(Some(Ok(Arc::new(route))));
                    }
                }
                Err(reason) if current.is_none() => {
                    self.choice.send_replace(Some(Err(reason)));
                    // The callers back off before they ask again.
                    continue;
                }
                // Running transfers may be what delays the probes, and they have their own timeouts.
                Err(reason) => tracing::debug!(%reason, "no address of the storage answers"),
            }
            self.clock.sleep(PROBE_INTERVAL).await;
        }
    }

    /// Returns the route of the first address that answers. The public one is tried once the local one has failed or
    /// has had its `head_start`. The error has the reasons of both.
    async fn race_addresses(&self, head_start: Duration) -> Result<RoamingRoute, String> {
        let mut local = Box::pin(self.probe(None));
        let public = Box::pin(self.probe_public());
        let local_result = timeout(head_start, &mut local).await;
        let (first_reason, second) = match local_result {
            Ok(Ok(route)) => return Ok(route),
            Ok(Err(reason)) => (reason, public.await),
            Err(_) => match select(local, public).await {
                Either::Left((Ok(route), _)) | Either::Right((Ok(route), _)) => return Ok(route),
                Either::Left((Err(reason), public)) => (reason, public.await),
                Either::Right((Err(reason), local)) => (reason, local.await),
            },
        };
        second.map_err(|second| format!("{first_reason}; {second}"))
    }

    async fn probe_public(&self) -> Result<RoamingRoute, String> {
        let relay = LoopbackRelay::start(&self.public_address, tcp::proxy_for(&self.public_address)).await;
        let relay = relay.map_err(|error| format!("cannot listen on loopback: {error}"))?;
        self.probe(Some(relay)).await
    }

    /// Sends an unsigned request over a new connection. Any response will do, since TLS has identified the server.
    async fn probe(&self, relay: Option<LoopbackRelay>) -> Result<RoamingRoute, String> {
        let location = self.location.clone();
        let clock = self.clock.clone();
        let connection = match &relay {
            Some(relay) => StorageConnection::through_proxy(&relay.proxy, location, clock, CLIENT_POOL_MAX),
            None => StorageConnection::new(location, clock, CLIENT_POOL_MAX),
        };
        let mut connection = connection.map_err(|error| error.to_string())?;
        connection.is_roaming = true;
        connection.test_proxy().await;
        let address = if relay.is_some() { &self.public_address } else { &self.location.host };
        let route = connection.route();
        let answer = timeout(PROBE_TIMEOUT, Box::pin(route.http.request(Method::HEAD, "/").send_response())).await;
        let reason = match answer.map(|answer| answer.map_err(|error| connection.transport_error("a probe", &error))) {
            Ok(Ok(_)) => return Ok(RoamingRoute { store: S3TicketedStore(Arc::new(connection)), relay }),
            Ok(Err(StoreError::Unclear { reason, .. })) => reason,
            Ok(Err(_)) | Err(_) => match HttpProxy::for_origin(&format!("https://{address}")).address() {
                Some(proxy) => format!("no answer, with the proxy {proxy} set in HTTPS_PROXY"),
                None => "no answer".into(),
            },
        };
        Err(format!("{address}: {}", relay.as_ref().and_then(LoopbackRelay::last_error).unwrap_or(reason)))
    }
}

impl S3Storages {
    /// Tests whether `host:port` leads to a storage's server. The error names the address and the cause.
    #[env::boxed]
    pub async fn test_public_address(&self, storage: &Storage, address: &str) -> Result<(), String> {
        let location = BucketLocation::of(storage).map_err(|error| error.to_string())?;
        // A slow lookup would fail the one probe. Its answer is kept, and the probe reports any error.
        let _ = UdpNet.resolve(address).await;
        AddressProber::new(Arc::new(location), address.into(), self.clock.clone()).probe_public().await.map(drop)
    }
}

#[env::boxed]
impl TicketedStore for RoamingStore {
    async fn put(&self, ticket: &PutTicket, body: Bytes) -> Result<(), StoreError> {
        self.request(&ticket.path, |route| async move { route.store.put(ticket, body).await }).await
    }

    async fn put_throttled(
        &self,
        ticket: &PutTicket,
        body: Bytes,
        throttle: Arc<dyn Throttle>,
    ) -> Result<(), StoreError> {
        self.request(&ticket.path, |route| async move { route.store.put_throttled(ticket, body, throttle).await }).await
    }

    fn object_at(&self, address: &str) -> Option<String> {
        self.local.object_at(address)
    }

    async fn get(&self, ticket: &ReadTicket, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.request(&ticket.url, |route| async move { route.store.get(ticket, range).await }).await
    }
}
