//! An orchestrator's access to one storage. It holds the credential, issues tickets, and lists, stats and deletes
//! objects.
//!
//! Its own requests are pre-signed by the `s3` crate and sent through our HTTP client, because that crate's client
//! does not support a CA per storage.

use std::{
    collections::BTreeSet,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use ::env::{
    Blocking, Clock, ObjectStore, TicketedStore as _,
    disk::DiskSpace,
    locks::{LockError, LockReport, LockTask},
    run_blocking,
    store::{DeleteEffect, ListVisitor, StoreError, StoreSpace},
};
use bytes::Bytes;
use hyper::Method;
use protocol::{
    backoff::Backoff,
    ids::Sha256,
    limits::{OBJECT_BYTES_MAX, PUT_TICKET_SECS, STORE_LIST_BYTES_MAX},
    names::MARKER,
    time::UnixMillis,
    wire::{PutTicket, ReadTicket},
};

use super::{
    listing::{ListingPage, is_archive_class, parse_page},
    signers::{SignerSource, Signers},
};
use crate::client::{
    built_in,
    location::{BucketLocation, invalid},
    locks,
    tickets::ticketed_store::S3TicketedStore,
    transport::{
        body::{read_body, read_error_body},
        certificate_validity,
        connection::{ORCHESTRATOR_POOL_MAX, StorageConnection, StorageResponse},
        response::{failure_in, failure_of_s3_error, is_transient},
    },
    versioning::{deletion, lifecycle},
};

/// The page size of a listing, which every S3 server allows.
pub(crate) const PAGE_KEYS: u32 = 1000;
/// Pages in a row with nothing on them.
pub(crate) const EMPTY_PAGES_MAX: u32 = 10_000;

/// The time for which a store that retries repeats one request, and its first delay. Each delay is twice the one
/// before.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const RETRIES_MAX: u32 = 6;

/// Access to one storage with its credential.
#[derive(Clone)]
pub struct S3ObjectStore {
    pub(crate) connection: Arc<StorageConnection>,
    signer_source: Arc<SignerSource>,
    pub(crate) ticketed: S3TicketedStore,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) blocking: Arc<dyn Blocking>,
    /// The number of times that a request without a clear answer is repeated.
    retries_max: u32,
}

impl S3ObjectStore {
    /// Creates a store that connects on first use.
    pub fn new(
        location: Arc<BucketLocation>,
        signer_source: SignerSource,
        clock: Arc<dyn Clock>,
        blocking: Arc<dyn Blocking>,
    ) -> Result<Self, StoreError> {
        let connection = Arc::new(StorageConnection::new(location, clock.clone(), ORCHESTRATOR_POOL_MAX)?);
        Ok(Self {
            ticketed: S3TicketedStore(connection.clone()),
            connection,
            signer_source: Arc::new(signer_source),
            clock,
            blocking,
            retries_max: 0,
        })
    }

    /// The signers with the current credential. They are good for one request and its repetitions.
    pub(crate) async fn signers(&self) -> Result<Arc<Signers>, StoreError> {
        self.signer_source.ready(&self.connection.location).await
    }

    /// Makes the store repeat requests that get no clear answer, for a command that has no retry loop of its own.
    pub(crate) fn with_retries(self) -> Self {
        Self { retries_max: RETRIES_MAX, ..self }
    }

    /// Repeats a request while it gets no clear answer, if this store retries.
    pub(crate) async fn retry<T, A>(&self, request: impl Fn() -> A) -> Result<T, StoreError>
    where
        A: Future<Output = Result<T, StoreError>>,
    {
        self.retry_while(request, |_| false).await
    }

    /// Sends a request without a body. If this store retries, a transient status is repeated too. The last response is
    /// returned whatever its status.
    pub(crate) async fn send(
        &self,
        what: &str,
        method: Method,
        url: &str,
        len: u64,
    ) -> Result<StorageResponse, StoreError> {
        let attempt = || Box::pin(self.connection.send(what, method.clone(), url, &[], None, len));
        self.retry_while(attempt, |response| is_transient(response.status().as_u16())).await
    }

    /// Repeats a request with growing delays while it fails with `Unclear`, or `is_unclear` holds for its answer. After
    /// `retries_max` repetitions or `RETRY_TIMEOUT`, the last result is returned.
    pub(crate) async fn retry_while<T, A>(
        &self,
        request: impl Fn() -> A,
        is_unclear: fn(&T) -> bool,
    ) -> Result<T, StoreError>
    where
        A: Future<Output = Result<T, StoreError>>,
    {
        let deadline = self.clock.monotonic() + RETRY_TIMEOUT;
        let mut attempt = 0;
        loop {
            {
                let result = request().await;
                let should_retry = match &result {
                    Ok(answer) => is_unclear(answer),
                    Err(error) => matches!(error, StoreError::Unclear { .. }),
                };
                if !should_retry || attempt >= self.retries_max || self.clock.monotonic() >= deadline {
                    return result.map_err(|error| self.signer_source.handle_error(error));
                }
            }
            self.clock.sleep(Backoff::uncapped(FIRST_RETRY_DELAY).delay(attempt)).await;
            attempt += 1;
        }
    }

    /// Sends a request for a key, or for the bucket if the key is empty. The response has at most `len` bytes.
    pub(crate) async fn request(
        &self,
        what: &str,
        method: Method,
        key: &str,
        query: &[(&str, &str)],
        len: u64,
    ) -> Result<StorageResponse, StoreError> {
        let url = self.presigned_url(what, &method, key, query).await?;
        self.send(what, method, &url, len).await
    }

    /// Tries to overwrite an object, and returns whether that was allowed.
    pub(crate) async fn try_overwrite(&self, path: &str, body: Bytes) -> Result<bool, StoreError> {
        // A bucket that demands a checksum would refuse a pre-signed upload for that reason alone.
        let mut location = BucketLocation::clone(&self.connection.location);
        location.upload_form.has_if_none_match = false;
        let ticket = self.signers().await?.tickets.with_location(Arc::new(location)).sign_put(
            path,
            body.len() as u64,
            &Sha256::of(&body),
            self.clock.now(),
        )?;
        self.try_upload(&ticket, body).await
    }

    /// Sends a ticket as it is. Only a clear answer counts as a refusal: anything else is repeated, and then an error.
    pub(crate) async fn try_upload(&self, ticket: &PutTicket, body: Bytes) -> Result<bool, StoreError> {
        match self.retry(|| Box::pin(self.ticketed.upload_unchecked("a test object", ticket, body.clone(), None))).await
        {
            Ok(()) => Ok(true),
            Err(error @ (StoreError::Unclear { .. } | StoreError::Full { .. })) => Err(error),
            Err(_) => Ok(false),
        }
    }

    async fn presigned_url(
        &self,
        what: &str,
        method: &Method,
        key: &str,
        query: &[(&str, &str)],
    ) -> Result<String, StoreError> {
        let signers = self.signers().await?;
        // The validity of an upload ticket covers the permitted clock skew.
        let request = signers
            .presigner
            .objects()
            .presign(method.clone(), &*self.connection.location.bucket, key)
            .expires_in(signers.tickets.validity(PUT_TICKET_SECS, self.clock.now()));
        let request = query.iter().fold(request, |request, (name, value)| request.query_param(*name, *value));
        Ok(request.build().map_err(|error| failure_of_s3_error(what, &error))?.url.to_string())
    }

    /// Returns a successful response, and converts any other into the error that its status and body describe.
    pub(crate) async fn require_success(
        &self,
        what: &str,
        response: StorageResponse,
    ) -> Result<StorageResponse, StoreError> {
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let error = failure_in(what, status.as_u16(), &read_error_body(&self.connection, what, response).await);
        Err(self.signer_source.handle_error(error))
    }

    /// The repository's objects whose keys begin with this, sorted by path. Some servers list in an order of their own.
    async fn list_sorted(&self, prefix: String, with_archived: bool) -> Result<Vec<(String, u64)>, StoreError> {
        let mut objects: Vec<(String, u64)> = Vec::new();
        self.visit_objects(prefix, with_archived, &mut |name, len| objects.push((name.to_owned(), len))).await?;
        objects.sort_unstable();
        objects.dedup_by(|one, other| one.0 == other.0);
        Ok(objects)
    }

    /// Calls `visit` with the path and length of each object whose key begins with `prefix`, in the server's order.
    /// Fails if the server repeats a page or a continuation token, because the listing would never end.
    async fn visit_objects(
        &self,
        prefix: String,
        with_archived: bool,
        visit: &mut ListVisitor<'_>,
    ) -> Result<(), StoreError> {
        let location = &self.connection.location;
        let what = format!("the listing of {prefix:?}");
        let mut token = None;
        let mut seen_tokens = BTreeSet::new();
        let mut seen_first_keys = BTreeSet::new();
        let mut empty_pages = 0;
        loop {
            let page = self.fetch_page(&what, &prefix, token.as_deref()).await?;
            // Where much was deleted, pages may be empty, and others follow.
            empty_pages = if page.contents.is_empty() { empty_pages + 1 } else { 0 };
            let is_repeated_page =
                page.contents.first().is_some_and(|first| !seen_first_keys.insert(first.key.clone()));
            if is_repeated_page {
                return endless_listing_error(what);
            }
            for object in page.contents {
                let name = match object.key.strip_prefix(&location.key_prefix) {
                    Some(name) if object.key.starts_with(&prefix) => name,
                    _ => {
                        return invalid(format!(
                            "asked for objects below {prefix:?}, the storage lists {:?}",
                            object.key
                        ));
                    }
                };
                if with_archived || !object.storage_class.as_deref().is_some_and(is_archive_class) {
                    visit(name, object.size);
                }
            }
            match (page.is_truncated, page.next_continuation_token) {
                (false, _) => break,
                (true, Some(next)) if empty_pages <= EMPTY_PAGES_MAX && seen_tokens.insert(next.clone()) => {
                    token = Some(next)
                }
                (true, _) => return endless_listing_error(what),
            }
        }
        Ok(())
    }

    /// The prefix of all keys below a path.
    fn directory_prefix(&self, path: &str) -> Result<String, StoreError> {
        Ok(match path.trim_end_matches('/') {
            "" => self.connection.location.key_prefix.clone(),
            path => format!("{}/", self.connection.location.key_of(path)?),
        })
    }

    async fn fetch_page(&self, what: &str, prefix: &str, token: Option<&str>) -> Result<ListingPage, StoreError> {
        let max_keys = PAGE_KEYS.to_string();
        let mut query = vec![("list-type", "2"), ("max-keys", &max_keys), ("prefix", prefix)];
        query.extend(token.map(|token| ("continuation-token", token)));
        let response = self.request(what, Method::GET, "", &query, STORE_LIST_BYTES_MAX as u64).await?;
        let body = read_body(&self.connection, what, self.require_success(what, response).await?, STORE_LIST_BYTES_MAX)
            .await?;
        parse_page(&body).map_err(|reason| StoreError::unclear(what, format!("its page cannot be read: {reason}")))
    }
}

#[env::boxed]
impl ObjectStore for S3ObjectStore {
    fn mint_put(&self, path: &str, len: u64, hash: &Sha256, now: UnixMillis) -> Result<PutTicket, StoreError> {
        self.signer_source.current(&self.connection.location)?.tickets.sign_put(path, len, hash, now)
    }

    fn mint_get(&self, path: &str, now: UnixMillis) -> Result<ReadTicket, StoreError> {
        self.signer_source.current(&self.connection.location)?.tickets.sign_get(path, now)
    }

    async fn head(&self, path: &str) -> Result<u64, StoreError> {
        let response = self.request(path, Method::HEAD, &self.connection.location.key_of(path)?, &[], 0).await?;
        let response = self.require_success(path, response).await?;
        self.connection.note_expiration(path, response.headers());
        let class = response.headers().get("x-amz-storage-class").and_then(|class| class.to_str().ok());
        let may_be_archived =
            class.is_some_and(is_archive_class) || response.headers().contains_key("x-amz-archive-status");
        // Only a read shows whether it has been thawed. An archived marker still shows that the repository is there.
        if may_be_archived
            && path != MARKER
            && !self.connection.location.allows_archive
            && let Err(archived @ StoreError::Archived { .. }) = self.get_range(path, 0..1).await
        {
            return Err(archived);
        }
        let len = response.headers().get("content-length").and_then(|value| value.to_str().ok()?.parse().ok());
        len.ok_or_else(|| StoreError::unclear(path, "the response has no Content-Length"))
    }

    async fn get(&self, path: &str, len_max: usize) -> Result<Bytes, StoreError> {
        let ticket = self.signers().await?.tickets.sign_get(path, self.clock.now())?;
        self.retry(|| self.ticketed.read(&ticket, None, len_max)).await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        let ticket = self.signers().await?.tickets.sign_get(path, self.clock.now())?;
        self.retry(|| self.ticketed.read(&ticket, Some(range.clone()), OBJECT_BYTES_MAX)).await
    }

    async fn put_new(&self, path: &str, body: Bytes) -> Result<(), StoreError> {
        let hashed = body.clone();
        let hash = run_blocking(&*self.blocking, move || Sha256::of(&hashed)).await;
        self.put_hashed(path, body, &hash).await
    }

    async fn put_hashed(&self, path: &str, body: Bytes, hash: &Sha256) -> Result<(), StoreError> {
        // Use a ticket, because the s3 crate's put cannot send `If-None-Match`.
        let ticket = self.signers().await?.tickets.sign_put(path, body.len() as u64, hash, self.clock.now())?;
        let is_repeated = AtomicBool::new(false);
        let put = || async {
            match (is_repeated.swap(true, Relaxed), self.ticketed.put(&ticket, body.clone()).await) {
                // The attempt whose answer was lost has stored it.
                (true, Err(StoreError::Exists { .. })) => Ok(()),
                (_, done) => done,
            }
        };
        self.retry(put).await
    }

    async fn list(&self, path: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.list_sorted(self.directory_prefix(path)?, true).await
    }

    async fn list_each(&self, path: &str, visit: &mut ListVisitor<'_>) -> Result<(), StoreError> {
        self.visit_objects(self.directory_prefix(path)?, true, visit).await
    }

    async fn list_readable(&self, path: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.list_sorted(self.directory_prefix(path)?, self.connection.location.allows_archive).await
    }

    async fn list_prefix(&self, start: &str) -> Result<Vec<(String, u64)>, StoreError> {
        match self.list_sorted(self.connection.location.key_of(start)?, true).await {
            // A server that encrypts names can list only whole directories. It refuses other prefixes, or finds nothing.
            Err(StoreError::Refused { .. }) => {}
            Ok(listed) if listed.is_empty() => {}
            listed => return listed,
        }
        let mut listed = self.list(start.rsplit_once('/').unwrap_or_default().0).await?;
        listed.retain(|(path, _)| path.starts_with(start));
        Ok(listed)
    }

    async fn delete(&self, path: &str) -> Result<(), StoreError> {
        let response = self.request(path, Method::DELETE, &self.connection.location.key_of(path)?, &[], 0).await?;
        match self.require_success(path, response).await {
            Ok(_) | Err(StoreError::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn deletion(&self) -> Result<DeleteEffect, StoreError> {
        deletion::probe(self, &deletion::fresh_probe_path()).await
    }

    async fn expiry(&self) -> Result<Option<String>, StoreError> {
        lifecycle::expiry(self).await
    }

    async fn locks(&self, task: LockTask) -> Result<LockReport, LockError> {
        Box::pin(locks::run(&self.clone().with_retries(), task)).await
    }

    async fn certificate_validity(&self) -> Result<Option<Range<UnixMillis>>, StoreError> {
        certificate_validity::fetch(&self.connection.location).await
    }

    async fn is_full(&self) -> Result<bool, StoreError> {
        Ok(self.space().await?.is_full)
    }

    async fn space(&self) -> Result<StoreSpace, StoreError> {
        let response = self.request(MARKER, Method::HEAD, &self.connection.location.key_of(MARKER)?, &[], 0).await?;
        let response = self.require_success(MARKER, response).await?;
        let number = |name: &str| response.headers().get(name)?.to_str().ok()?.parse::<u64>().ok();
        let disk = number(built_in::FREE_HEADER).zip(number(built_in::CAPACITY_HEADER));
        Ok(StoreSpace {
            disk: disk.map(|(free, total)| DiskSpace { free, total }),
            is_full: response.headers().contains_key(built_in::FULL_HEADER),
        })
    }
}

pub(crate) fn endless_listing_error<T>(what: String) -> Result<T, StoreError> {
    Err(StoreError::unclear(what, "its pages repeat, or never end"))
}
