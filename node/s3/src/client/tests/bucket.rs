//! A versioned bucket with Object Lock on loopback, in which a test can make chosen requests fail.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, UNIX_EPOCH},
};

use ::env::Clock;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use node_host::SystemClock;
use protocol::{
    ids::{LeaseId, Sha256},
    names::ObjectName,
    record::{Storage, StorageCredential},
    time::UnixMillis,
};
use tokio::{net::TcpListener, task::JoinSet};

use crate::client::{
    BucketAddress, S3Storages,
    locks::{TEST_DELAY, retention::VersionLock},
    transport::response::xml_element,
};

/// The time of the bucket and of its client.
pub const NOW: UnixMillis = UnixMillis(1_767_225_600_000);

/// The path below `directory` of the object that has these bytes.
pub fn object_path(directory: &str, body: &str) -> String {
    let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256::of(body.as_bytes()) };
    format!("{directory}/{name}")
}

#[derive(Debug, Clone, PartialEq)]
pub struct Version {
    pub path: String,
    id: String,
    /// None for a delete marker.
    body: Option<Bytes>,
    written_at: UnixMillis,
    pub lock: Option<VersionLock>,
}

#[derive(Default)]
pub struct BucketState {
    /// The oldest comes first.
    pub versions: Vec<Version>,
    next_id: u64,
    pub retention_days: u32,
    pub page_size: usize,
    /// The requests that fail: the start of `METHOD SUBRESOURCE PATH`, a status and an error code.
    pub failures: Vec<(String, u16, &'static str)>,
    /// Whether it accepts new locks without keeping them.
    pub drops_locks: bool,
    /// Whether it lists no version as the current one, as after a delete at Google Cloud Storage.
    pub has_only_old_versions: bool,
}

impl BucketState {
    fn add(&mut self, path: &str, body: Option<Bytes>, written_at: UnixMillis, lock: Option<VersionLock>) {
        self.next_id += 1;
        self.versions.push(Version { path: path.into(), id: self.next_id.to_string(), body, written_at, lock });
    }

    fn latest(&self, path: &str) -> Option<&Version> {
        self.versions.iter().rfind(|version| version.path == path)
    }

    fn answer(&mut self, request: &Request<Bytes>) -> (u16, Bytes) {
        let query: BTreeMap<String, String> =
            form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()).into_owned().collect();
        let key = query.get("prefix").map_or(request.uri().path(), String::as_str);
        let path = key.split_once("fleet/").map_or("", |(_, path)| path);
        let has_checksum = request.headers().contains_key("x-amz-checksum-sha256");
        let subresources = ["object-lock", "versioning", "versions", "retention", "versionId"];
        let subresource = subresources.into_iter().find(|name| query.contains_key(*name));
        let subresource = subresource.unwrap_or(if has_checksum { "object-with-checksum" } else { "object" });
        let method = request.method().as_str();
        let line = format!("{method} {subresource} {path}");
        if let Some((_, status, code)) = self.failures.iter().find(|(start, ..)| line.starts_with(start.as_str())) {
            return error(*status, code);
        }

        let index = self.versions.iter().position(|version| query.get("versionId") == Some(&version.id));
        let found = |body: Option<Bytes>| body.map_or_else(|| error(404, "NoSuchKey"), |body| (200, body));
        match (method, subresource, index) {
            ("GET", "object-lock", _) => document(format!(
                "<ObjectLockEnabled>Enabled</ObjectLockEnabled><Mode>COMPLIANCE</Mode><Days>{}</Days>",
                self.retention_days
            )),
            ("GET", "versioning", _) => document("<Status>Enabled</Status>".into()),
            ("GET", "versions", _) => document(self.listing(path, query.get("version-id-marker"))),
            ("GET", "retention", Some(index)) => match self.versions[index].lock {
                Some(lock) => document(format!(
                    "<Retention><Mode>{}</Mode><RetainUntilDate>{}</RetainUntilDate></Retention>",
                    if lock.is_compliance { "COMPLIANCE" } else { "GOVERNANCE" },
                    timestamp(lock.until)
                )),
                None => error(404, "NoSuchObjectLockConfiguration"),
            },
            ("PUT", "retention", Some(index)) => self.set_lock(index, &String::from_utf8_lossy(request.body())),
            ("GET", "versionId", Some(index)) => found(self.versions[index].body.clone()),
            ("DELETE", "versionId", Some(index)) => {
                self.versions.remove(index);
                (204, Bytes::new())
            }
            ("GET", "object", _) => found(self.latest(path).and_then(|version| version.body.clone())),
            ("PUT", "object" | "object-with-checksum", _) => {
                self.add(path, Some(request.body().clone()), NOW, None);
                (200, Bytes::new())
            }
            ("DELETE", "object", _) => {
                self.add(path, None, NOW, None);
                (204, Bytes::new())
            }
            _ => error(400, "InvalidRequest"),
        }
    }

    /// Refuses to shorten a lock or to change its mode, as S3 does.
    fn set_lock(&mut self, index: usize, request: &str) -> (u16, Bytes) {
        let until: jiff::Timestamp = xml_element(request, "RetainUntilDate").unwrap().parse().unwrap();
        let until = UnixMillis(u64::try_from(until.as_millisecond()).unwrap());
        let is_compliance = request.contains("COMPLIANCE");
        if self.versions[index].lock.is_some_and(|lock| lock.until > until || lock.is_compliance != is_compliance) {
            return error(403, "AccessDenied");
        }
        if !self.drops_locks {
            self.versions[index].lock = Some(VersionLock { is_compliance, until });
        }
        (200, Bytes::new())
    }

    fn listing(&self, prefix: &str, after_id: Option<&String>) -> String {
        let mut listed: Vec<&Version> =
            self.versions.iter().rev().filter(|version| version.path.starts_with(prefix)).collect();
        listed.sort_by(|one, other| one.path.cmp(&other.path));
        let start = listed.iter().position(|version| Some(&version.id) == after_id).map_or(0, |index| index + 1);
        let end = listed.len().min(start + self.page_size);

        let mut page = format!("<IsTruncated>{}</IsTruncated>", end < listed.len());
        if end < listed.len() {
            let Version { path, id, .. } = listed[end - 1];
            page +=
                &format!("<NextKeyMarker>fleet/{path}</NextKeyMarker><NextVersionIdMarker>{id}</NextVersionIdMarker>");
        }
        for Version { path, id, body, written_at, .. } in listed[start..end].iter().copied() {
            let is_latest = !self.has_only_old_versions && self.latest(path).unwrap().id == *id;
            let time = timestamp(*written_at);
            let fields = format!(
                "<Key>fleet/{path}</Key><VersionId>{id}</VersionId><IsLatest>{is_latest}</IsLatest>\
                 <LastModified>{time}</LastModified>"
            );
            page += &match body {
                Some(body) => {
                    format!("<Version>{fields}<Size>{}</Size><ETag>{}</ETag></Version>", body.len(), Sha256::of(body))
                }
                None => format!("<DeleteMarker>{fields}</DeleteMarker>"),
            };
        }
        format!("<ListVersionsResult>{page}</ListVersionsResult>")
    }
}

fn timestamp(time: UnixMillis) -> jiff::Timestamp {
    jiff::Timestamp::from_millisecond(i64::try_from(time.0).unwrap()).unwrap()
}

fn document(text: String) -> (u16, Bytes) {
    (200, text.into())
}

fn error(status: u16, code: &str) -> (u16, Bytes) {
    (status, format!("<Error><Code>{code}</Code></Error>").into())
}

/// A wall clock that stands still. Timeouts are real, and only the delay of a lock test is skipped.
struct StoppedClock(SystemClock);

#[env::boxed]
impl Clock for StoppedClock {
    fn now(&self) -> UnixMillis {
        NOW
    }

    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }

    async fn sleep(&self, duration: Duration) {
        if duration != TEST_DELAY {
            self.0.sleep(duration).await;
        }
    }
}

/// A running bucket, with a repository at the prefix `fleet`. Its listings have two versions on each page.
pub struct Bucket {
    state: Arc<Mutex<BucketState>>,
    pub storages: S3Storages,
    pub storage: Storage,
    pub credential: StorageCredential,
    _server: JoinSet<()>,
}

impl Bucket {
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let state = Arc::new(Mutex::new(BucketState { retention_days: 21, page_size: 2, ..BucketState::default() }));
        let mut server = JoinSet::new();
        server.spawn(listen(listener, state.clone()));
        let address = BucketAddress { endpoint, name: "bucket".into(), prefix: "fleet".into(), virtual_host: false };
        Self {
            state,
            storages: S3Storages::new(Arc::new(StoppedClock(SystemClock::new())), Arc::new(testkit::Inline(1))),
            storage: address.into_storage("main"),
            credential: StorageCredential::new("access", "secret"),
            _server: server,
        }
    }

    pub fn state(&self) -> MutexGuard<'_, BucketState> {
        self.state.lock().unwrap()
    }

    pub fn put(&self, path: &str, body: impl AsRef<[u8]>, at_ms: u64) {
        self.state().add(path, Some(Bytes::copy_from_slice(body.as_ref())), UnixMillis(at_ms), None);
    }

    /// Adds an old version with this lock.
    pub fn put_locked(&self, path: &str, lock: Option<VersionLock>) {
        let mut state = self.state();
        let written_at = UnixMillis(state.next_id);
        state.add(path, Some(Bytes::from_static(b"data")), written_at, lock);
    }

    pub fn delete(&self, path: &str, at_ms: u64) {
        self.state().add(path, None, UnixMillis(at_ms), None);
    }

    /// The bytes of the current version.
    pub fn get(&self, path: &str) -> Option<Bytes> {
        self.state().latest(path)?.body.clone()
    }

    /// Makes the requests fail that start with this, and no others.
    pub fn fail(&self, request: &str, status: u16, code: &'static str) {
        self.state().failures = vec![(request.into(), status, code)];
    }
}

async fn listen(listener: TcpListener, state: Arc<Mutex<BucketState>>) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let state = state.clone();
        connections.spawn(async move {
            let service = service_fn(move |request| respond(state.clone(), request));
            // The client may close a connection at any time.
            let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
        });
    }
}

async fn respond(
    state: Arc<Mutex<BucketState>>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map(|collected| collected.to_bytes()).unwrap_or_default();
    let (status, answer) = state.lock().unwrap().answer(&Request::from_parts(head, body));
    let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(NOW.0));
    Ok(Response::builder().status(status).header("date", date).body(Full::new(answer)).unwrap())
}
