//! Tests against servers on loopback. The name `localhost` leads to the first, and the resolver lists them all.

use std::{convert::Infallible, sync::atomic::AtomicU64};

use ::env::store::StoreError;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{Method, Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use node_host::SystemClock;
use protocol::{ids::Sha256, record::StorageCredential, time::UnixMillis};
use rustls::{ServerConfig, pki_types::PrivateKeyDer};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::client::{
    BucketAddress,
    tickets::{ticket_signer::TicketSigner, ticketed_store::S3TicketedStore},
    transport::{body::read_body, connection::StorageConnection},
};

/// The behaviour of a server.
#[derive(Clone, Copy, PartialEq)]
enum State {
    Healthy,
    /// It answers nothing, on old connections and on new ones.
    Silent,
    /// It sends half of a response on its next connection, and is silent from then on.
    Dying,
    /// It answers pings, but no request for an object.
    Hanging,
    /// It closes every connection at once, as a proxy does whose server is down.
    Closing,
    /// It answers pings at once, and requests only after a check has ended.
    Busy,
    /// It answers with 503, as a node does that is cut off from its peers.
    CutOff,
    /// It answers with `SlowDown`, as every address of a provider does that limits its requests.
    Throttling,
    /// It does not know the key, as a node does that has not joined the others yet.
    Blank,
    /// It answers pings and requests only after a check would have given up on a fast link.
    Slow,
}

struct Node {
    state: Mutex<State>,
    /// The requests for objects that it has received.
    requests: AtomicUsize,
}

impl Node {
    fn state(&self) -> State {
        *lock(&self.state)
    }

    async fn listen(self: Arc<Self>, listener: TcpListener, tls: Option<TlsAcceptor>) {
        let mut connections = JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            if self.state() == State::Closing {
                continue;
            }
            let node = self.clone();
            let tls = tls.clone();
            connections.spawn(async move {
                node.hang_if_silent().await;
                let Some(tls) = tls else { return node.serve(stream).await };
                if let Ok(stream) = tls.accept(stream).await {
                    // The server prefers HTTP/2, over which all transfers would share one connection.
                    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
                    node.serve(stream).await;
                }
            });
        }
    }

    async fn serve(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) {
        if self.state() == State::Dying {
            *lock(&self.state) = State::Silent;
            tokio::io::AsyncReadExt::read_u8(&mut stream).await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nda").await.unwrap();
            self.hang_if_silent().await;
        }
        let service = service_fn(|request| self.answer(request));
        // Pings close their connections early.
        let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
    }

    async fn answer(&self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let is_ping = request.uri().path() == "/";
        if !is_ping {
            assert!(request.headers()["host"].to_str().unwrap().starts_with("localhost:"));
            self.requests.fetch_add(1, Relaxed);
        }
        if !is_ping && self.state() == State::Hanging {
            std::future::pending::<()>().await;
        }
        self.hang_if_silent().await;
        request.into_body().collect().await.unwrap();
        if self.state() == State::Slow {
            SystemClock::new().sleep(if is_ping { PING_GRACE + PROGRESS_INTERVAL } else { 4 * PING_GRACE }).await;
        }
        if self.state() == State::Busy && !is_ping {
            SystemClock::new().sleep(2 * IDLE_BEFORE_CHECK + PING_GRACE).await;
        }
        let (status, body) = match self.state() {
            State::CutOff => (503, ""),
            State::Throttling => (503, "<Error><Code>SlowDown</Code></Error>"),
            State::Blank => (403, "<Error><Code>AccessDenied</Code><Message>No such key: GK1</Message></Error>"),
            _ => (200, "data"),
        };
        Ok(Response::builder().status(status).body(Full::from(body)).unwrap())
    }

    async fn hang_if_silent(&self) {
        if self.state() == State::Silent {
            std::future::pending::<()>().await;
        }
    }
}

/// The system's clock, which a test can move ahead.
struct SkippingClock {
    clock: SystemClock,
    skipped_secs: AtomicU64,
}

#[env::boxed]
impl Clock for SkippingClock {
    fn now(&self) -> UnixMillis {
        self.clock.now()
    }

    fn monotonic(&self) -> Duration {
        self.clock.monotonic() + Duration::from_secs(self.skipped_secs.load(Relaxed))
    }

    async fn sleep(&self, duration: Duration) {
        self.clock.sleep(duration).await;
    }
}

/// Three servers under one name, and a client of them.
struct Site {
    nodes: Vec<Arc<Node>>,
    store: S3TicketedStore,
    signer: TicketSigner,
    clock: Arc<SkippingClock>,
    _servers: JoinSet<()>,
}

impl Site {
    async fn new(tls: bool, states: [State; 3]) -> Self {
        let (certificate, acceptor) = tls_identity();
        let mut nodes = Vec::new();
        let mut addresses = Vec::new();
        let mut servers = JoinSet::new();
        for state in states {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            addresses.push(listener.local_addr().unwrap());
            let node = Arc::new(Node { state: Mutex::new(state), requests: AtomicUsize::new(0) });
            servers.spawn(node.clone().listen(listener, tls.then(|| acceptor.clone())));
            nodes.push(node);
        }

        let endpoint = format!("{}://localhost:{}", if tls { "https" } else { "http" }, addresses[0].port());
        let mut storage =
            BucketAddress { endpoint, name: "bucket".into(), ..BucketAddress::default() }.into_storage("main");
        if tls {
            storage.ca_certificates.push(certificate);
        }
        let location = Arc::new(BucketLocation::of(&storage).unwrap());
        let clock = Arc::new(SkippingClock { clock: SystemClock::new(), skipped_secs: AtomicU64::new(0) });
        let mut connection = StorageConnection::new(location.clone(), clock.clone(), 4).unwrap();
        let failover = Arc::get_mut(connection.failover.as_mut().unwrap()).unwrap();
        failover.resolve = Box::new(move || Box::pin(std::future::ready(addresses.clone())));

        let signer = TicketSigner::new(location, &StorageCredential::new("access", "secret")).unwrap();
        Self { nodes, store: S3TicketedStore(Arc::new(connection)), signer, clock, _servers: servers }
    }

    fn set(&self, node: usize, state: State) {
        *lock(&self.nodes[node].state) = state;
    }

    /// The requests that each server has received since the last call.
    fn requests(&self) -> Vec<usize> {
        self.nodes.iter().map(|node| node.requests.swap(0, Relaxed)).collect()
    }

    async fn get(&self) -> Result<Bytes, StoreError> {
        self.store.read(&self.signer.sign_get("a", self.clock.now()).unwrap(), None, 100).await
    }

    async fn put(&self) -> Result<(), StoreError> {
        let ticket = self.signer.sign_put("a", 4, &Sha256::of(b"data"), self.clock.now()).unwrap();
        self.store.upload_unchecked("a", &ticket, "data".into(), None).await
    }

    /// Checks that reads and writes work, and returns the one server that gets them all.
    async fn server_in_use(&self) -> usize {
        self.requests();
        for _ in 0..3 {
            assert_eq!(self.get().await.unwrap(), "data");
            self.put().await.unwrap();
        }
        let requests = self.requests();
        assert_eq!(requests.iter().sum::<usize>(), 6, "{requests:?}");
        requests.iter().position(|count| *count == 6).unwrap()
    }
}

fn tls_identity() -> (Vec<u8>, TlsAcceptor) {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let mut config = ServerConfig::builder_with_provider(node_host::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key)
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    (identity.cert.der().to_vec(), TlsAcceptor::from(Arc::new(config)))
}

#[track_caller]
fn assert_abandoned(error: &StoreError) {
    let StoreError::Unclear { reason, .. } = error else { panic!("{error:?}") };
    assert!(reason.contains("has stopped answering"), "{reason}");
}

/// Runs a test over plain HTTP and over TLS, which are pinned in different ways.
async fn with_and_without_tls(test: impl AsyncFn(bool)) {
    tokio::join!(Box::pin(test(false)), Box::pin(test(true)));
}

#[tokio::test]
async fn read_skips_addresses_that_are_silent_from_the_start() {
    with_and_without_tls(async |tls| {
        let site = Site::new(tls, [State::Silent, State::Silent, State::Healthy]).await;
        assert_eq!(site.get().await.unwrap(), "data");
        assert_eq!(site.server_in_use().await, 2);
    })
    .await;
}

#[tokio::test]
async fn requests_leave_a_pooled_connection_that_falls_silent() {
    with_and_without_tls(async |tls| {
        let site = Site::new(tls, [State::Healthy; 3]).await;
        assert_eq!(site.server_in_use().await, 0);

        site.set(0, State::Silent);
        assert_abandoned(&site.put().await.unwrap_err());
        let second = site.server_in_use().await;
        assert_ne!(second, 0);

        site.set(second, State::Silent);
        assert_eq!(site.get().await.unwrap(), "data");
        assert_eq!(site.server_in_use().await, 3 - second);
    })
    .await;
}

#[tokio::test]
async fn download_is_abandoned_when_its_server_dies_halfway() {
    let site = Site::new(false, [State::Dying, State::Healthy, State::Healthy]).await;
    let connection = &site.store.0;
    let response = connection.send("a", Method::GET, "/bucket/a", &[], None, 4).await.unwrap();
    assert_abandoned(&read_body(connection, "a", response, 4).await.unwrap_err());
    assert_ne!(site.server_in_use().await, 0);
}

#[tokio::test]
async fn server_errors_move_requests_to_the_next_address() {
    with_and_without_tls(async |tls| {
        let site = Site::new(tls, [State::CutOff, State::CutOff, State::Healthy]).await;
        assert_eq!(site.get().await.unwrap(), "data");
        assert_eq!(site.server_in_use().await, 2);

        // An upload is not repeated, because its caller must first find out whether it was stored.
        site.set(0, State::Healthy);
        site.set(1, State::Healthy);
        site.set(2, State::CutOff);
        assert!(matches!(site.put().await, Err(StoreError::Unclear { .. })));
        assert_eq!(site.requests(), [0, 0, 1]);
        assert_ne!(site.server_in_use().await, 2);
    })
    .await;
}

#[tokio::test]
async fn slow_down_is_left_to_the_callers_pause_and_changes_no_address() {
    let site = Site::new(false, [State::Throttling; 3]).await;
    for error in [site.get().await.unwrap_err(), site.put().await.unwrap_err()] {
        assert!(matches!(&error, StoreError::Unclear { reason, .. } if reason.contains("SlowDown")), "{error}");
    }
    assert_eq!(site.requests(), [2, 0, 0]);
    assert_eq!(site.store.0.route().pinned_address, None);
}

#[tokio::test]
async fn an_unknown_key_is_reported_only_if_every_address_says_so() {
    let site = Site::new(false, [State::Blank, State::Blank, State::Healthy]).await;
    site.put().await.unwrap();
    assert_eq!(site.server_in_use().await, 2);

    site.set(0, State::Healthy);
    site.set(2, State::Blank);
    assert_eq!(site.get().await.unwrap(), "data");
    assert_eq!(site.server_in_use().await, 0);

    site.set(0, State::Blank);
    assert!(matches!(site.get().await, Err(StoreError::Refused { .. })));
    assert_eq!(site.requests().iter().sum::<usize>(), 3);
}

#[tokio::test]
async fn read_fails_with_the_servers_answer_when_every_address_does() {
    let site = Site::new(false, [State::CutOff; 3]).await;
    let error = site.get().await.unwrap_err();
    assert!(error.to_string().contains("503"), "{error}");
    assert_eq!(site.requests().iter().sum::<usize>(), 3);
}

#[tokio::test]
async fn caller_that_gives_up_on_a_hanging_server_gets_another_address() {
    let site = Site::new(false, [State::Hanging, State::Healthy, State::Healthy]).await;
    let mut attempts = 0;
    while timeout(CANCELLED_WAIT_MIN + IDLE_BEFORE_CHECK, Box::pin(site.get())).await.is_err() {
        attempts += 1;
        assert!(attempts < 5, "every attempt goes to the hanging server");
    }
    assert_ne!(site.server_in_use().await, 0);
}

#[tokio::test]
async fn requests_leave_an_address_that_accepts_connections_and_closes_them() {
    with_and_without_tls(async |tls| {
        let site = Site::new(tls, [State::Closing, State::Healthy, State::Closing]).await;
        assert_eq!(site.get().await.unwrap(), "data");
        assert_eq!(site.server_in_use().await, 1);
    })
    .await;
}

#[tokio::test]
async fn upload_to_a_busy_server_survives_the_failure_of_other_addresses() {
    let site = Site::new(false, [State::Busy, State::Silent, State::Closing]).await;
    site.put().await.unwrap();
    assert_eq!(site.requests(), [1, 0, 0]);
}

#[tokio::test]
async fn slow_link_keeps_its_requests_and_its_address() {
    let site = Site::new(false, [State::Slow; 3]).await;
    let (read, written) = tokio::join!(Box::pin(site.get()), Box::pin(site.put()));
    assert_eq!(read.unwrap(), "data");
    written.unwrap();
    assert_eq!(site.requests(), [2, 0, 0]);
    assert_eq!(site.store.0.route().pinned_address, None);
}

#[tokio::test]
async fn requests_return_to_the_name_when_the_pin_expires() {
    let site = Site::new(false, [State::CutOff, State::Healthy, State::Healthy]).await;
    site.get().await.unwrap();
    site.set(0, State::Healthy);
    assert_ne!(site.server_in_use().await, 0);

    site.clock.skipped_secs.store(PIN_LIFETIME.as_secs(), Relaxed);
    assert_eq!(site.server_in_use().await, 0);
}
