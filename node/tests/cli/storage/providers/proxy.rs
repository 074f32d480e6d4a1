//! An HTTP proxy before the built-in storage that answers as the documentation of other providers describes.

use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    sync::{Arc, Mutex},
};

use env::Storages as _;
use node_s3::client::{BucketAddress, S3Storages};
use protocol::{record::StorageCredential, time::UnixMillis};

/// A provider's deviation from what Nuthatch would like.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Quirk {
    /// Backblaze B2 answers 501 to `If-None-Match`.
    NoConditional,
    /// Google with uniform access, and AWS across accounts, reject `x-amz-acl`.
    NoAcl,
    /// AWS with a default retention demands a checksum.
    ObjectLock,
    /// Storj lists in an order of its own, and only whole directories.
    Unsorted,
    /// Every fifth request is throttled, and every seventh connection is closed without an answer.
    Busy,
    /// The next request is told to wait for an hour.
    RetryAfter,
    /// nginx accepts 1 MB by default.
    BodyLimit,
    /// Garage reports its quota with 403.
    Quota,
    /// Garage names its region in the error.
    Region,
    /// Cloudflare R2 refuses the regions of AWS, except for `us-east-1`.
    OwnRegions,
    /// MinIO and SeaweedFS obey an unsigned `x-amz-copy-source`.
    CopySource,
    /// A lifecycle rule that the credential cannot read expires packs and test objects, but not the marker.
    Expiration,
    /// The rules can be read, and the one that `Expiration` announces expires only old versions, as on Ceph. The marker
    /// has the header too.
    OldVersionsRule,
    /// A bucket without versioning deletes at once.
    NoTrash,
    /// AWS accepts a temporary credential. Its token here is `SESSION_TOKEN`.
    SessionToken,
    /// The bucket says that it is versioned.
    Versioned,
    /// AWS answers 404 for some new objects after versioning is turned on. Here it is the third read, and the sixth.
    NewVersioning,
    /// Some servers of AWS do not know a new key yet. Here they get its second request, and its fourth.
    NewKey,
    /// The next upload reaches a server that does not know the key.
    UnknownKeyOnce,
    /// IAM refuses to create keys.
    NoNewKeys,
    /// The large packs may not be deleted, but all other objects may.
    UndeletablePacks,
}

pub const SESSION_TOKEN: &str = "the-session-token";

const OLD_VERSIONS_RULE: &str = "<LifecycleConfiguration><Rule><ID>old-backups</ID><Status>Enabled</Status>\
    <NoncurrentVersionExpiration><NoncurrentDays>14</NoncurrentDays></NoncurrentVersionExpiration></Rule>\
    </LifecycleConfiguration>";

#[derive(Default)]
struct State {
    quirks: BTreeSet<Quirk>,
    requests: u64,
    /// The paths of the large packs that were uploaded, and of those that a lifecycle rule has archived.
    packs: Vec<String>,
    archived: Vec<String>,
    copies: Vec<String>,
    pack_reads: PackReads,
    ticketed_reads_running: usize,
    /// The actions that IAM was asked for.
    iam_actions: Vec<String>,
    probe_reads: u32,
    /// The requests since IAM has created a key.
    new_key_requests: Option<u32>,
}

/// The GET requests for packs.
#[derive(Debug, Default)]
pub struct PackReads {
    pub requests: usize,
    /// The bytes of the answers, with their headers.
    pub bytes: usize,
    /// The most requests of clients at one time.
    pub ticketed_at_once: usize,
}

/// The proxy. Its threads end with the test process.
pub struct Proxy {
    pub endpoint: String,
    state: Arc<Mutex<State>>,
}

struct Request {
    method: String,
    target: String,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
}

impl Proxy {
    pub fn start(behind: &str, quirks: &[Quirk]) -> Self {
        let state = Arc::new(Mutex::new(State { quirks: quirks.iter().copied().collect(), ..State::default() }));
        let shared = state.clone();
        let behind = behind.replace("http://", "");
        let address = testkit::proxy::serve(move |mut stream| {
            let Some(request) = Request::read(&stream) else { return };
            let answer = refusal(&shared, &request).or_else(|| forward_and_count(&shared, &behind, request));
            let _ = stream.write_all(&answer.unwrap_or_default());
        });
        Self { endpoint: format!("http://{}", address.unwrap()), state }
    }

    pub fn set(&self, quirks: &[Quirk]) {
        self.state.lock().unwrap().quirks = quirks.iter().copied().collect();
    }

    /// Moves all data packs that exist to an archive class.
    pub fn archive(&self) {
        let mut state = self.state.lock().unwrap();
        state.archived = state.packs.clone();
        assert!(!state.archived.is_empty());
    }

    pub fn thaw(&self) {
        self.state.lock().unwrap().archived.clear();
    }

    pub fn requests(&self) -> u64 {
        self.state.lock().unwrap().requests
    }

    /// Returns the calls of IAM since the previous call, with spaces between them.
    pub fn take_iam_actions(&self) -> String {
        std::mem::take(&mut self.state.lock().unwrap().iam_actions).join(" ")
    }

    /// Returns the reads since the previous call.
    pub fn take_pack_reads(&self) -> PackReads {
        std::mem::take(&mut self.state.lock().unwrap().pack_reads)
    }
}

fn forward_and_count(state: &Mutex<State>, behind: &str, request: Request) -> Option<Vec<u8>> {
    if request.method != "GET" || !request.path().contains("/pack/") {
        return forward(state, behind, request);
    }
    let ticketed = usize::from(request.header("authorization").is_none());
    state.lock().unwrap().ticketed_reads_running += ticketed;
    let answer = forward(state, behind, request);

    let State { pack_reads, ticketed_reads_running, .. } = &mut *state.lock().unwrap();
    pack_reads.requests += 1;
    pack_reads.bytes += answer.as_ref().map_or(0, Vec::len);
    pack_reads.ticketed_at_once = pack_reads.ticketed_at_once.max(*ticketed_reads_running);
    *ticketed_reads_running -= ticketed;
    answer
}

impl Request {
    fn read(stream: &TcpStream) -> Option<Self> {
        let mut reader = BufReader::new(stream);
        let head: Vec<String> =
            (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let mut words = head.first()?.split(' ');
        let method = words.next()?.to_owned();
        let target = words.next()?;
        // A client that uses this as its HTTP proxy names the server too.
        let target = target.strip_prefix("http://").map_or(Some(target), |rest| Some(&rest[rest.find('/')?..]))?;
        let headers = head[1..].iter().filter_map(|line| line.split_once(": "));
        let headers = headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
        let mut request = Self { method, target: target.into(), headers, body: Vec::new() };
        request.body = vec![0; request.header("content-length").map_or(0, |len| len.parse().unwrap())];
        reader.read_exact(&mut request.body).ok().map(|()| request)
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(given, _)| given == name).map(|(_, value)| &**value)
    }

    fn path(&self) -> String {
        self.target.split('?').next().unwrap().to_owned()
    }

    /// The prefix that a listing asks for.
    fn prefix(&self) -> Option<&str> {
        self.target.split(['?', '&']).find_map(|pair| pair.strip_prefix("prefix="))
    }

    /// Signs an upload again without its session token, which the built-in storage refuses. None if it is no valid one.
    fn remove_session_token(&mut self) -> Option<()> {
        let endpoint = format!("http://{}", self.header("host")?);
        let storage = BucketAddress { endpoint, name: "bucket".into(), ..Default::default() }.into_storage("main");
        let path = self.path().strip_prefix("/bucket/")?.to_owned();
        let hash = self.header("x-amz-content-sha256")?.parse().ok()?;
        let signed_at = UnixMillis(self.header("x-amz-date")?.parse::<jiff::Timestamp>().ok()?.as_millisecond() as u64);
        let headers = |session_token: Option<&str>| {
            let mut credential = StorageCredential::new("the-access-key", "the-secret-key");
            credential.session_token = session_token.map(str::to_owned);
            let store = S3Storages::standalone().unwrap().store(&storage, &credential).unwrap();
            store.mint_put(&path, self.body.len() as u64, &hash, signed_at).ok().map(|ticket| ticket.headers)
        };
        let temporary = headers(Some(SESSION_TOKEN))?;
        let permanent = headers(None)?;
        if !temporary.iter().all(|header| self.headers.contains(header)) {
            return None;
        }
        self.headers.retain(|header| !temporary.contains(header));
        self.headers.extend(permanent);
        Some(())
    }

    fn answer(&self, status: u16, headers: &str, body: &str) -> Option<Vec<u8>> {
        let len = body.len();
        let body = if self.method == "HEAD" { "" } else { body };
        Some(format!("HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}content-length: {len}\r\n\r\n{body}").into())
    }

    fn error(&self, status: u16, code: &str, message: &str) -> Option<Vec<u8>> {
        self.answer(status, "", &format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
    }
}

/// The answer that the proxy gives by itself, if any.
fn refusal(state: &Mutex<State>, request: &Request) -> Option<Vec<u8>> {
    let mut state = state.lock().unwrap();
    state.requests += 1;
    let is_put = request.method == "PUT";
    let is_get = request.method == "GET";
    let path = request.path();
    let has = |name| request.header(name).is_some();
    if is_get && state.archived.contains(&path) {
        return request.error(403, "InvalidObjectState", "The operation is not valid for the object's storage class");
    }
    if is_get && state.copies.contains(&path) {
        return request.answer(200, "", "the bytes of another object");
    }
    if let Some(form) = request.body.strip_prefix(b"Action=") {
        return answer_as_iam(&mut state, request, str::from_utf8(form).ok()?.split('&').next()?);
    }
    let is_probe_read = !is_put && request.method != "DELETE" && path.contains("/probe/");
    state.probe_reads += u32::from(is_probe_read);
    state.new_key_requests = state.new_key_requests.map(|count| count + 1);
    let signature = format!("{}{}", request.target, request.header("authorization").unwrap_or_default());
    state.quirks.clone().into_iter().find_map(|quirk| match quirk {
        Quirk::NoConditional if is_put && has("if-none-match") => request.error(501, "NotImplemented", "a header"),
        Quirk::NoAcl if has("x-amz-acl") => request.error(400, "AccessControlListNotSupported", "no ACLs"),
        Quirk::ObjectLock if is_put && !has("x-amz-checksum-sha256") => {
            request.error(400, "InvalidRequest", "Content-MD5 OR x-amz-checksum- HTTP header is required")
        }
        Quirk::Unsorted
            if request.prefix().is_some_and(|prefix| !prefix.ends_with("%2F") && !prefix.ends_with('/')) =>
        {
            request.error(501, "NotImplemented", "a prefix must end with a slash")
        }
        Quirk::Busy if state.requests.is_multiple_of(5) => request.error(503, "SlowDown", "too many requests"),
        Quirk::Busy if state.requests.is_multiple_of(7) => Some(Vec::new()),
        Quirk::RetryAfter if state.quirks.remove(&quirk) => request.answer(503, "retry-after: 3600\r\n", ""),
        Quirk::BodyLimit if request.body.len() > 1 << 20 => request.answer(413, "", "<html></html>"),
        Quirk::Quota if is_put && path.contains("/pack/") => {
            request.error(403, "AccessDenied", "Forbidden: Bucket size quota is reached")
        }
        Quirk::Region if signature.contains("us-east-1") => {
            request.answer(400, "", "<Error><Code>AuthorizationHeaderMalformed</Code><Region>garage</Region></Error>")
        }
        Quirk::OwnRegions if signature.contains("eu-central-1") => {
            request.error(400, "InvalidRegionName", "The region name is not valid")
        }
        Quirk::NewVersioning if is_probe_read && matches!(state.probe_reads, 3 | 6) => {
            request.error(404, "NoSuchKey", "The specified key does not exist.")
        }
        Quirk::Versioned if request.target.contains("versioning") => {
            request.answer(200, "", "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
        }
        Quirk::NewKey if matches!(state.new_key_requests, Some(2 | 4)) => request.error(403, "InvalidAccessKeyId", ""),
        Quirk::UnknownKeyOnce if is_put && state.quirks.remove(&quirk) => request.error(403, "InvalidAccessKeyId", ""),
        Quirk::OldVersionsRule if request.target.contains("lifecycle") => request.answer(200, "", OLD_VERSIONS_RULE),
        Quirk::NoTrash if request.method == "DELETE" && path.contains("/probe/") => request.answer(204, "", ""),
        Quirk::UndeletablePacks if request.method == "DELETE" && state.packs.contains(&path) => {
            request.error(403, "AccessDenied", "Access Denied.")
        }
        Quirk::CopySource if has("x-amz-copy-source") => {
            state.copies.push(path.clone());
            request.answer(200, "", "")
        }
        _ => None,
    })
}

/// The key that IAM hands out is the built-in storage's own.
fn answer_as_iam(state: &mut State, request: &Request, action: &str) -> Option<Vec<u8>> {
    state.iam_actions.push(action.into());
    if action != "CreateAccessKey" {
        return request.answer(200, "", "");
    }
    if state.quirks.contains(&Quirk::NoNewKeys) {
        return request.error(403, "AccessDenied", "not authorized to perform iam:CreateAccessKey");
    }
    state.new_key_requests = Some(0);
    request.answer(
        200,
        "",
        "<AccessKeyId>the-access-key</AccessKeyId><SecretAccessKey>the-secret-key</SecretAccessKey>",
    )
}

#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "it is the outside world")]
fn forward(state: &Mutex<State>, behind: &str, mut request: Request) -> Option<Vec<u8>> {
    let path = request.path();
    let has = |quirk| state.lock().unwrap().quirks.contains(&quirk);
    if request.method == "PUT" && has(Quirk::NoConditional) {
        // The built-in storage insists on it, signed or not.
        request.headers.push(("if-none-match".into(), "*".into()));
    }
    let has_token = has(Quirk::SessionToken) && request.header("x-amz-security-token").is_some();
    if has_token && request.remove_session_token().is_none() {
        return request.error(403, "SignatureDoesNotMatch", "the signature is wrong");
    }
    if path.contains("/pack/") && request.body.len() > 128 << 10 {
        state.lock().unwrap().packs.push(path.clone());
    }
    let headers: String = request.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let head = format!("{} {} HTTP/1.1\r\n{headers}connection: close\r\n\r\n", request.method, request.target);
    let mut stream = TcpStream::connect(behind).ok()?;
    let mut answer = Vec::new();
    stream.write_all(&[head.as_bytes(), &request.body].concat()).ok()?;
    stream.read_to_end(&mut answer).ok()?;
    let end = answer.windows(4).position(|four| four == b"\r\n\r\n")? + 2;
    let archived = state.lock().unwrap().archived.clone();
    if request.prefix().is_some() && answer.starts_with(b"HTTP/1.1 200") {
        return request.answer(
            200,
            "",
            &listing(str::from_utf8(&answer[end + 2..]).ok()?, has(Quirk::Unsorted), &archived),
        );
    }
    let mut more = if archived.contains(&path) { "x-amz-storage-class: GLACIER\r\n" } else { "" }.to_owned();
    if has(Quirk::Expiration) && (path.contains("/pack/") || path.contains("/probe/") || has(Quirk::OldVersionsRule)) {
        more += "x-amz-expiration: expiry-date=\"Fri, 01 Jan 2100 00:00:00 GMT\", rule-id=\"old-backups\"\r\n";
    }
    more += if has(Quirk::BodyLimit) { "server: nginx\r\n" } else { "" };
    Some([&answer[..end], more.as_bytes(), &answer[end..]].concat())
}

/// A page of a listing with storage classes, and perhaps in reverse order.
fn listing(page: &str, is_reversed: bool, archived: &[String]) -> String {
    let (Some(start), Some(end)) = (page.find("<Contents>"), page.rfind("</Contents>")) else { return page.into() };
    let classify = |item: &str| {
        let is_archived = archived.iter().any(|path| item.contains(path.rsplit('/').next().unwrap()));
        format!("{item}<StorageClass>{}</StorageClass></Contents>", if is_archived { "GLACIER" } else { "STANDARD" })
    };
    let mut items: Vec<String> = page[start..end].split("</Contents>").map(classify).collect();
    if is_reversed {
        items.reverse();
    }
    format!("{}{}{}", &page[..start], items.concat(), &page[end + "</Contents>".len()..])
}
