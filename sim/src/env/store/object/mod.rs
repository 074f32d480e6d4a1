//! The one object storage of a world, with S3's semantics.
//!
//! Invariant: an object is shown only after its length and hash were checked, it
//! is never overwritten by a request that says `If-None-Match: *`, and each
//! request takes effect at one moment, as a whole or not at all.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Mutex,
};

use bytes::Bytes;
use protocol::{
    ids::Sha256,
    record::{Storage, StorageCredential},
    time::UnixMillis,
};

use super::{
    disk::{Disk, Unreadable},
    gate::Gate,
    ticket,
};
use crate::{
    kernel::{
        fault::{Lapse, Method, Node},
        lock,
        rng::Stream,
    },
    points::sometimes,
};

/// The tickets per million that name the wrong object while orchestrators are compromised.
const MISLEADING_PPM: u32 = 300_000;

/// One request as it arrives.
#[derive(Debug, Clone)]
pub struct Request {
    /// The request method.
    pub method: Method,
    /// `host/bucket/key`.
    pub target: String,
    /// The query of a pre-signed request.
    pub query: Option<String>,
    /// Its headers.
    pub headers: Vec<(String, String)>,
    /// Its body.
    pub body: Bytes,
    /// The requested byte range.
    pub range: Option<Range<u64>>,
}

/// A response of the storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// HTTP's code.
    pub status: u16,
    /// The S3 error code.
    pub code: &'static str,
    /// The declared length of the body, or of the object for a HEAD.
    pub length: u64,
    /// The body.
    pub body: Bytes,
    /// The names and lengths in a listing.
    pub names: Vec<(String, u64)>,
}

impl Reply {
    fn status(status: u16, code: &'static str) -> Self {
        Self { status, code, length: 0, body: Bytes::new(), names: Vec::new() }
    }

    fn done() -> Self {
        Self::status(200, "")
    }
}

/// `host/bucket/prefix/path` of something in a storage.
pub fn address(storage: &Storage, path: &str) -> String {
    let host = storage.endpoint.split_once("://").map_or(storage.endpoint.as_str(), |(_, host)| host);
    let parts = [host.trim_end_matches('/'), &storage.bucket, &storage.prefix, path];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}

/// A credential's secret and permissions.
#[derive(Debug, Clone)]
struct Powers {
    secret: String,
    may_put: bool,
    may_delete: bool,
}

/// An active fault injection rule.
#[derive(Debug, Clone)]
pub struct Rule {
    /// The affected node, or None for all.
    pub node: Option<Node>,
    /// The affected method, or None for all.
    pub method: Option<Method>,
    /// The fault to inject.
    pub lapse: Lapse,
    /// The remaining number of injections.
    pub times: u32,
}

#[derive(Debug)]
struct Contents {
    disk: Disk,
    credentials: BTreeMap<String, Powers>,
    rules: Vec<Rule>,
    down: bool,
    /// Every credential is refused.
    refuses: bool,
    /// Orchestrators hand out tickets for other objects than they were asked for, now and then.
    misleads: bool,
    cut: BTreeSet<Node>,
    latency_ms: Range<u64>,
    stream: Stream,
    counts: BTreeMap<(Method, u16), u64>,
}

/// The storage.
#[derive(Debug)]
pub struct StorageServer(Mutex<Contents>, Gate);

impl StorageServer {
    /// An empty one, whose requests take so many milliseconds.
    pub fn new(latency_ms: Range<u64>, stream: Stream) -> Self {
        Self(
            Mutex::new(Contents {
                disk: Disk::default(),
                credentials: BTreeMap::new(),
                rules: Vec::new(),
                down: false,
                refuses: false,
                misleads: false,
                cut: BTreeSet::new(),
                latency_ms,
                stream,
                counts: BTreeMap::new(),
            }),
            Gate::default(),
        )
    }

    /// Returns the gate at which requests can be delayed.
    pub fn gate(&self) -> &Gate {
        &self.1
    }

    /// Makes a credential valid that may put, get and list.
    pub fn allow(&self, credential: &StorageCredential, may_delete: bool) {
        self.grant(credential, Powers { secret: credential.secret_key.clone(), may_put: true, may_delete });
    }

    /// Makes a credential valid that may get and list, and nothing else.
    pub fn allow_reading(&self, credential: &StorageCredential) {
        self.grant(credential, Powers { secret: credential.secret_key.clone(), may_put: false, may_delete: false });
    }

    fn grant(&self, credential: &StorageCredential, powers: Powers) {
        lock(&self.0).credentials.insert(credential.access_key.clone(), powers);
    }

    /// Makes a credential invalid.
    pub fn revoke(&self, access_key: &str) {
        lock(&self.0).credentials.remove(access_key);
    }

    /// Switches a lapse on.
    pub fn misbehave(&self, rule: Rule) {
        lock(&self.0).rules.push(rule);
    }

    /// Starts or ends an outage for all nodes.
    pub fn set_down(&self, down: bool) {
        lock(&self.0).down = down;
    }

    /// Disconnects or reconnects one node.
    pub fn set_cut(&self, node: Node, cut: bool) {
        let mut contents = lock(&self.0);
        if cut {
            contents.cut.insert(node);
        } else {
            contents.cut.remove(&node);
        }
    }

    /// Refuses every credential, or takes them again.
    pub fn set_refusing(&self, refuses: bool) {
        lock(&self.0).refuses = refuses;
    }

    /// Lets orchestrators lie in tickets, or not any more.
    pub fn set_misleading(&self, misleads: bool) {
        lock(&self.0).misleads = misleads;
    }

    /// Whether the next ticket is for something else.
    pub fn misleads(&self) -> bool {
        let mut contents = lock(&self.0);
        contents.misleads && contents.stream.chance(MISLEADING_PPM)
    }

    /// Changes what is on its disk, behind everyone's back.
    pub fn disk<T>(&self, change: impl FnOnce(&mut Disk) -> T) -> T {
        change(&mut lock(&self.0).disk)
    }

    /// Ends every lapse, cut and outage, at a time in milliseconds since 1970.
    pub fn calm(&self, at_ms: u64) {
        let mut contents = lock(&self.0);
        contents.disk.come_back(at_ms);
        contents.disk.len_max = None;
        contents.refuses = false;
        contents.misleads = false;
        contents.rules.clear();
        contents.cut.clear();
        contents.down = false;
    }

    /// Changes how long requests take, in milliseconds.
    pub fn set_latency(&self, latency_ms: Range<u64>) {
        lock(&self.0).latency_ms = latency_ms;
    }

    /// Whether packets pass between a node and the storage.
    pub fn is_reachable(&self, node: Node) -> bool {
        let contents = lock(&self.0);
        !contents.down && !contents.cut.contains(&node)
    }

    /// Draws a one-way latency, in microseconds.
    pub fn draw_leg_us(&self) -> u64 {
        let mut contents = lock(&self.0);
        let range = contents.latency_ms.start * 500..contents.latency_ms.end * 500;
        contents.stream.within(&range)
    }

    /// All objects and their lengths, by `host/bucket/key`.
    pub fn objects(&self) -> BTreeMap<String, u64> {
        lock(&self.0).disk.list("").into_iter().collect()
    }

    /// An object, as a checker sees it.
    pub fn object(&self, target: &str) -> Option<Bytes> {
        lock(&self.0).disk.get(target).cloned()
    }

    /// The number of requests with this method that got this status.
    pub fn answered(&self, method: Method, status: u16) -> u64 {
        lock(&self.0).counts.get(&(method, status)).copied().unwrap_or_default()
    }

    /// Executes a request immediately. Returns None if no reply is sent.
    pub fn execute(&self, node: Node, mut request: Request, now: UnixMillis) -> Option<Reply> {
        let mut contents = lock(&self.0);
        let lapse = contents.lapse(node, request.method);
        let reply = match lapse {
            Some(Lapse::Forbidden) => Reply::status(403, "AccessDenied"),
            Some(Lapse::NotFound) => Reply::status(404, "NoSuchKey"),
            Some(Lapse::Exists) => Reply::status(412, "PreconditionFailed"),
            Some(Lapse::Internal) => Reply::status(500, "InternalError"),
            Some(Lapse::Busy) => Reply::status(503, "SlowDown"),
            Some(Lapse::Full) => Reply::status(507, "InsufficientStorage"),
            Some(Lapse::LostRequest) => return None,
            Some(Lapse::LostAnswer) => {
                if contents.serve(node, &request, now).status == 200 && request.method == Method::Put {
                    sometimes("a PUT takes effect, and its answer is lost");
                }
                return None;
            }
            Some(Lapse::InternalAfter) => {
                contents.serve(node, &request, now);
                Reply::status(500, "InternalError")
            }
            Some(Lapse::Forgotten) => {
                let reply = contents.serve(node, &request, now);
                if request.method == Method::Put && reply.status == 200 {
                    sometimes("a PUT is acknowledged, and nothing is stored");
                    contents.disk.forget(&request.target);
                }
                reply
            }
            Some(Lapse::Truncated) => {
                request.body.truncate(request.body.len() / 2);
                let mut reply = contents.serve(node, &request, now);
                reply.body.truncate(reply.body.len() / 2);
                reply
            }
            Some(Lapse::Corrupt) => {
                let mut reply = contents.serve(node, &request, now);
                reply.body = contents.flip_a_bit(&reply.body);
                reply
            }
            None if contents.hangs(&request) => return None,
            None => contents.serve(node, &request, now),
        };
        *contents.counts.entry((request.method, reply.status)).or_default() += 1;
        Some(reply)
    }
}

impl Contents {
    fn lapse(&mut self, node: Node, method: Method) -> Option<Lapse> {
        let fits = |rule: &&mut Rule| {
            rule.times > 0 && rule.node.is_none_or(|n| n == node) && rule.method.is_none_or(|m| m == method)
        };
        let rule = self.rules.iter_mut().find(fits)?;
        rule.times -= 1;
        Some(rule.lapse)
    }

    fn hangs(&self, request: &Request) -> bool {
        let how = || self.disk.unreadable(&request.target, request.range.as_ref());
        request.method == Method::Get && how() == Some(Unreadable::Hangs)
    }

    fn flip_a_bit(&mut self, body: &Bytes) -> Bytes {
        let mut bytes = body.to_vec();
        let at = self.stream.below(bytes.len() as u64) as usize;
        if let Some(byte) = bytes.get_mut(at) {
            *byte ^= 1 << self.stream.below(8);
        }
        bytes.into()
    }

    fn serve(&mut self, node: Node, request: &Request, now: UnixMillis) -> Reply {
        let secret_of = |access: &str| self.credentials.get(access).map(|powers| powers.secret.as_str());
        let access = match ticket::check(request, now, secret_of) {
            Ok(_) if self.refuses => return Reply::status(403, "InvalidAccessKeyId"),
            Ok(access) => access,
            Err(refusal) => return Reply::status(403, refusal),
        };
        if let Some((status, code)) = self.disk.locations.refusal(request, &access) {
            return Reply::status(status, code);
        }
        let may = |power: fn(&Powers) -> bool| self.credentials.get(&access).is_some_and(power);
        match request.method {
            Method::Put if !may(|powers| powers.may_put) => Reply::status(403, "AccessDenied: this key may only read"),
            Method::Put => self.put(request, now),
            Method::Get => self.get(request),
            Method::Head => match self.disk.get(&request.target) {
                Some(bytes) => Reply { length: bytes.len() as u64, ..Reply::done() },
                None => Reply::status(404, "NoSuchKey"),
            },
            Method::List => Reply { names: self.disk.list_for(node, &request.target), ..Reply::done() },
            Method::Delete => {
                if !may(|powers| powers.may_delete) {
                    return Reply::status(403, "AccessDenied: this key may not delete");
                }
                self.disk.delete(node, &request.target);
                Reply::done()
            }
        }
    }

    fn put(&mut self, request: &Request, now: UnixMillis) -> Reply {
        let length = ticket::header(request, "content-length").and_then(|length| length.parse().ok());
        if length != Some(request.body.len()) {
            return Reply::status(400, "IncompleteBody");
        }
        let hash = Sha256::of(&request.body).to_string();
        if ticket::header(request, "x-amz-content-sha256") != Some(hash.as_str()) {
            return Reply::status(400, "XAmzContentSHA256Mismatch");
        }
        let only_new = ticket::header(request, "if-none-match") == Some("*");
        if only_new && self.disk.get(&request.target).is_some() {
            sometimes("a PUT finds that an earlier one took effect");
            return Reply::status(412, "PreconditionFailed");
        }
        // A copy: what the client's memory does later must not matter.
        self.disk.put(now.0, &request.target, Bytes::copy_from_slice(&request.body));
        Reply::done()
    }

    fn get(&self, request: &Request) -> Reply {
        let Some(bytes) = self.disk.get(&request.target) else { return Reply::status(404, "NoSuchKey") };
        match self.disk.unreadable(&request.target, request.range.as_ref()) {
            None => {}
            Some(Unreadable::Archived) => return Reply::status(403, "InvalidObjectState"),
            Some(_) => return Reply::status(500, "InternalError"),
        }
        let length = bytes.len() as u64;
        let range = request.range.clone().unwrap_or(0..length);
        if range.start >= length && request.range.is_some() {
            return Reply::status(416, "InvalidRange");
        }
        let body = bytes.slice(range.start as usize..range.end.clamp(range.start, length) as usize);
        Reply { length: body.len() as u64, body, ..Reply::done() }
    }
}

#[cfg(test)]
mod tests;
