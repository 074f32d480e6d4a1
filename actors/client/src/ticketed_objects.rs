//! Reads and writes the data plane's objects with tickets.
//!
//! Invariant: an object counts as stored only if the storage acknowledged exactly these bytes, or already has an object
//! of that name with the same tail. The destination of every ticket is verified.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use actors_net::link::Link;
use async_trait::async_trait;
use bytes::Bytes;
use env::{
    Env, TicketedStore,
    store::{StoreError, Throttle},
};
use probe::Point;
use protocol::{
    backoff::Backoff,
    failure::{Code, Failure},
    ids::{LeaseId, RepositoryId},
    names::ObjectKey,
    record::{Location, Slot},
    wire::{CheckStorage, GetView, MintCopyGets, MintGets, MintPuts, PutRequest, PutTicket, ReadTicket, Report},
};
use repo::{ExpectedObject, Kind, Objects, Progress, RepoError, Transfer, not_found};
use tokio::sync::Semaphore;

use super::{
    Configuration,
    damage::read_failures::{ReadFailures, out_of_order},
    metered_upload, policy,
};

/// Attempts at one object before the storage is given up: about a minute of pauses.
pub(super) const ATTEMPTS_MAX: u32 = 10;
/// Attempts at one object when another location may have it.
const BRIEF_ATTEMPTS_MAX: u32 = 3;
/// The time after which no further one of those is made.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(5);
/// No further attempt is made after this long: attempts that stall are slow to fail.
pub(super) const TIMEOUT: Duration = Duration::from_secs(180);
/// Retries with a fresh ticket, in case the last had expired. Beyond these, only a backup that may wait continues.
const REFUSALS_MAX: u32 = 2;
/// Bytes at the end of an object by which it is recognised.
const TAIL_LEN: usize = 64;
const PAUSE_FIRST: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// A read ticket is not used in its last minute: the storage's clock may differ.
const EXPIRY_MARGIN_MS: u64 = 60_000;
/// Read tickets kept; beyond that all are forgotten and minted anew.
const READ_TICKETS_MAX: usize = 4096;

/// A backup's upload settings.
pub struct Writing {
    pub lease: LeaseId,
    /// The time to wait for an unreachable storage or cluster.
    pub timeout: Duration,
    /// Receives the reason for a wait.
    pub progress: Arc<Progress>,
    pub throttle: Option<Arc<dyn Throttle>>,
}

/// Objects of one repository, reached with tickets from orchestrators.
pub struct TicketedObjects {
    env: Env,
    link: Link,
    ticketed: Arc<dyn TicketedStore>,
    repository: RepositoryId,
    /// The copy that is read instead of the primary.
    copy: Option<Slot>,
    /// That copy's name, for messages.
    copy_name: Option<String>,
    /// Whether that copy only stands in for the primary, so that the user has not named it.
    is_fallback: bool,
    writing: Option<Writing>,
    /// Whether a read-only job has logged its wait.
    is_wait_logged: AtomicBool,
    read_tickets: Mutex<BTreeMap<ObjectKey, ReadTicket>>,
    readable: ReadFailures,
    /// A permit for each read that the policy allows at the same time.
    downloads: Arc<Semaphore>,
    retries: AtomicU64,
    /// Serializes damage reports, because an orchestrator scrubs one at a time for each client.
    reporting: tokio::sync::Mutex<()>,
}

impl TicketedObjects {
    /// Objects of a repository. Without `writing` nothing can be written.
    pub fn new(
        env: &Env,
        link: Link,
        ticketed: Arc<dyn TicketedStore>,
        repository: RepositoryId,
        writing: Option<Writing>,
    ) -> Self {
        let read_tickets = Mutex::default();
        let readable = ReadFailures::default();
        let reporting = tokio::sync::Mutex::default();
        let is_logged = AtomicBool::new(false);
        Self {
            env: env.clone(),
            link,
            ticketed,
            repository,
            copy: None,
            copy_name: None,
            is_fallback: false,
            writing,
            is_wait_logged: is_logged,
            read_tickets,
            readable,
            downloads: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            retries: AtomicU64::new(0),
            reporting,
        }
    }

    /// Makes no more reads at the same time than the policy allows.
    pub fn bounded_by(self, configuration: &Configuration) -> Self {
        match policy::transfers(&configuration.followed.layers.resolve()) {
            Some(transfers) => Self { downloads: Arc::new(Semaphore::new(transfers)), ..self },
            None => self,
        }
    }

    /// The objects in a copy of a storage, which can only be read.
    pub fn of_copy(env: &Env, link: Link, copy: &Location) -> Result<Self, RepoError> {
        let ticketed = env.storages.ticketed(&copy.storage)?;
        let copy_name = Some(copy.storage.name.clone());
        Ok(Self { copy: Some(copy.slot), copy_name, ..Self::new(env, link, ticketed, copy.storage.repository, None) })
    }

    /// The same for a copy that is read because this primary fails.
    pub fn fallback(&self, copy: &Location) -> Result<Self, RepoError> {
        let downloads = self.downloads.clone();
        Ok(Self { is_fallback: true, downloads, ..Self::of_copy(&self.env, self.link.clone(), copy)? })
    }

    /// Reads with few retries, for a caller that has other locations to try.
    pub async fn get_briefly(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        let tries = Tries { max: BRIEF_ATTEMPTS_MAX, unclear_for: BRIEF_TIMEOUT, refused_for: Duration::ZERO };
        self.persist_for(tries, || self.get_once(key, range.clone())).await.map_err(Attempt::error)
    }

    async fn upload(&self, key: ObjectKey, body: Bytes, transfer: Option<&Transfer>) -> Result<(), RepoError> {
        let unwritable = || Failure::internal("cannot upload without a lease");
        let lease = self.writing.as_ref().ok_or_else(unwritable)?.lease;
        self.persist(|| self.put_once(lease, key, &body, transfer)).await
    }

    async fn put_once(
        &self,
        lease: LeaseId,
        key: ObjectKey,
        body: &Bytes,
        transfer: Option<&Transfer>,
    ) -> Result<(), Attempt> {
        let objects = vec![PutRequest { key, len: body.len() as u64 }];
        let call = MintPuts { lease, repository: self.repository, objects };
        let tickets = self.link.call_checked(call, |tickets| self.check(&key, body.len(), tickets)).await;
        let tickets = tickets.map_err(|failure| self.failed(failure))?;
        let ticket = tickets.first().ok_or_else(|| self.failed(no_ticket()))?;
        let throttle = self.writing.as_ref().and_then(|writing| writing.throttle.clone());
        let stored = metered_upload::put(&*self.ticketed, ticket, body.clone(), throttle, transfer).await;
        if let (Some(writing), Err(error)) = (&self.writing, &stored) {
            writing.progress.set_wait_cause(match error {
                StoreError::Full { .. } => Some(protocol::replicated::Cause::STORAGE_FULL),
                StoreError::Refused { .. } => Some(protocol::replicated::Cause::REFUSED),
                _ => None,
            });
        }
        match stored {
            Ok(()) => Ok(()),
            Err(StoreError::Exists { .. }) => self.verify_existing(&key, body).await,
            Err(error) => Err(Attempt::of_put(error)),
        }
    }

    /// Verifies that the ticket matches the request, since an upload to another path would be lost. A mismatch causes
    /// failover.
    fn check(&self, key: &ObjectKey, len: usize, tickets: &[PutTicket]) -> Result<(), Failure> {
        let fits = |ticket: &PutTicket| is_for(ticket, self.ticketed.object_at(&ticket.path).as_deref(), key, len);
        match tickets {
            [ticket] if fits(ticket) => Ok(()),
            _ => Err(elsewhere(key)),
        }
    }

    /// Verifies an object that already exists. The usual cause is a lost response, but it may be a truncated upload.
    async fn verify_existing(&self, key: &ObjectKey, body: &Bytes) -> Result<(), Attempt> {
        probe::sometimes("an object exists already when it is stored");
        let (range, expected) = tail(body);
        // It uses the upload's turn. The reads that hold the others may be waiting for this upload.
        match self.get_in_turn(key, Some(range)).await {
            Ok(found) if found == expected => Ok(()),
            Ok(_) => Err(Attempt::Final(RepoError::corrupt(format!(
                "the storage holds different content under the name {key} and refuses to replace it: contact its \
                 administrator"
            )))),
            Err(Attempt::Final(error)) if error.kind == Kind::NotFound => Err(Attempt::Again(RepoError::new(
                Kind::Retry,
                format!("the storage reports that {key} exists, but cannot return it"),
            ))),
            Err(error) => Err(error),
        }
    }

    async fn get_once(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, Attempt> {
        // The semaphore is never closed.
        let _turn = self.downloads.acquire().await;
        self.get_in_turn(key, range).await
    }

    async fn get_in_turn(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, Attempt> {
        let ticket = self.read_ticket(key).await.map_err(|failure| self.failed(failure))?;
        match self.ticketed.get(&ticket, range).await {
            Ok(bytes) => {
                self.readable.note(key);
                Ok(bytes)
            }
            Err(StoreError::NotFound { .. })
                if !self.readable.is_gone(key, |known| self.reads(known), self.is_in_order()).await =>
            {
                Err(Attempt::Again(out_of_order(key)))
            }
            Err(error) => {
                if matches!(error, StoreError::Refused { .. }) {
                    self.tickets(|tickets| tickets.remove(key));
                }
                Err(Attempt::of(error))
            }
        }
    }

    /// Reads once. Returns None if no ticket is available.
    async fn read_now(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Option<Result<Bytes, StoreError>> {
        let ticket = self.read_ticket(key).await.ok()?;
        Some(self.ticketed.get(&ticket, range).await)
    }

    /// Whether an object that was read before can be read now.
    async fn reads(&self, key: ObjectKey) -> bool {
        self.read_now(&key, Some(0..1)).await.is_some_and(|read| read.is_ok())
    }

    /// Whether an orchestrator finds an object lost or damaged, too.
    async fn is_bad(&self, key: &ObjectKey) -> bool {
        // Several parts of it may have been asked for at the same time.
        let _turn = self.reporting.lock().await;
        if self.readable.is_unreadable(key) {
            return true;
        }
        let report = Report { repository: self.repository, objects: vec![*key] };
        self.copy.is_none() && self.link.call_to_scrub(report).await.is_ok_and(|bad| bad.contains(key))
    }

    /// Whether an orchestrator says that the storage shows the repository.
    async fn is_in_order(&self) -> bool {
        self.copy.is_some() || self.link.call(GetView { repository: self.repository }).await.is_ok()
    }

    fn tickets<R>(&self, access: impl FnOnce(&mut BTreeMap<ObjectKey, ReadTicket>) -> R) -> R {
        access(&mut self.read_tickets.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn read_ticket(&self, key: &ObjectKey) -> Result<ReadTicket, Failure> {
        let fresh_until = self.env.clock.now().0 + EXPIRY_MARGIN_MS;
        let kept = self.tickets(|tickets| tickets.get(key).cloned());
        let is_good = |ticket: &ReadTicket| ticket.expires.0 > fresh_until && !probe::buggify(Point::TicketForgotten);
        if let Some(ticket) = kept.filter(is_good) {
            return Ok(ticket);
        }
        let call = MintGets { repository: self.repository, objects: vec![*key] };
        // Another object would make this one look damaged, or there while it is not.
        let leads = |ticket: &ReadTicket| self.ticketed.object_at(&ticket.url).as_deref() == Some(&*key.to_string());
        let check = |tickets: &Vec<ReadTicket>| match &tickets[..] {
            [ticket] if leads(ticket) => Ok(()),
            _ => Err(elsewhere(key)),
        };
        let minted = match self.copy {
            Some(slot) => self.link.call_checked(MintCopyGets { slot, gets: call }, check).await,
            None => self.link.call_checked(call, check).await,
        };
        let ticket = minted?.pop().ok_or_else(no_ticket)?;
        self.tickets(|tickets| {
            if tickets.len() >= READ_TICKETS_MAX {
                tickets.clear();
            }
            tickets.insert(*key, ticket.clone());
        });
        Ok(ticket)
    }

    /// Retries until success, a permanent error or the timeout.
    async fn persist<T, A>(&self, attempt: impl Fn() -> A) -> Result<T, RepoError>
    where
        A: Future<Output = Result<T, Attempt>>,
    {
        let refused_for = self.timeout();
        let tries = if refused_for > TIMEOUT {
            Tries { max: u32::MAX, unclear_for: refused_for, refused_for }
        } else {
            Tries { max: ATTEMPTS_MAX, unclear_for: TIMEOUT, refused_for }
        };
        self.persist_for(tries, attempt).await.map_err(Attempt::error)
    }

    /// The backup's outage timeout, or zero for a read-only job.
    fn timeout(&self) -> Duration {
        self.writing.as_ref().map_or(Duration::ZERO, |writing| writing.timeout)
    }

    async fn persist_for<T, A>(&self, tries: Tries, attempt: impl Fn() -> A) -> Result<T, Attempt>
    where
        A: Future<Output = Result<T, Attempt>>,
    {
        let mut failures = 0;
        let mut refusals = 0;
        let began = self.env.clock.monotonic();
        let give_up = began + tries.unclear_for;
        let give_up_refused = began + tries.refused_for;
        loop {
            let link = self.link.report();
            let error = match attempt().await {
                Ok(done) => {
                    if failures + refusals > 0 {
                        self.wait_for(None);
                    }
                    return Ok(done);
                }
                Err(Attempt::Final(error)) => return Err(Attempt::Final(error)),
                Err(Attempt::Refused(error)) => {
                    refusals += 1;
                    // An orchestrator whose clock is wrong gives tickets that no storage takes.
                    if refusals == REFUSALS_MAX {
                        self.link.fail_over(&link).await;
                    }
                    // Keep waiting until the deadline, because an admin may be replacing the credential.
                    if refusals > REFUSALS_MAX && self.env.clock.monotonic() >= give_up_refused {
                        return Err(Attempt::Refused(error));
                    }
                    error
                }
                Err(Attempt::Again(error)) => {
                    failures += 1;
                    self.retries.fetch_add(1, Relaxed);
                    if failures >= tries.max || self.env.clock.monotonic() >= give_up {
                        return Err(Attempt::Again(error));
                    }
                    probe::sometimes("an object is tried again, after no clear answer");
                    error
                }
            };
            tracing::debug!(%error, "retrying");
            self.wait_for(Some(error.full_message()));
            pause(&self.env, failures + refusals - 1).await;
        }
    }

    /// Classifies a failed orchestrator call. The link has already retried, so only a backup retries further.
    fn failed(&self, failure: Failure) -> Attempt {
        match self.writing {
            Some(_) if matches!(failure.code, Code::Retry | Code::Unavailable) => Attempt::Again(failure.into()),
            _ => Attempt::Final(failure.into()),
        }
    }

    fn wait_for(&self, what: Option<String>) {
        match &self.writing {
            Some(writing) => writing.progress.wait_for(what),
            None if self.is_wait_logged.swap(what.is_some(), Relaxed) => {}
            None => what.iter().for_each(|what| self.log_wait(what)),
        }
    }

    fn log_wait(&self, what: &str) {
        match &self.copy_name {
            Some(name) if self.is_fallback => tracing::warn!("the copy {name:?} does not answer: {what}"),
            Some(name) => tracing::warn!(
                "waiting for the copy {name:?}: {what}. If the copy is a disk that is mounted on this machine, stop \
                 this command, and give --from-storage MOUNT_POINT instead of --from-copy and --orchestrator"
            ),
            None => tracing::warn!("waiting for the storage: {what}"),
        }
    }
}

/// Sleeps with exponential backoff and jitter, so that clients do not retry together.
pub(super) async fn pause(env: &Env, attempt: u32) {
    let longest = Backoff::new(PAUSE_FIRST, PAUSE_MAX).delay(attempt);
    let share = f64::from(u32::from_le_bytes(env.rng.array())) / f64::from(u32::MAX);
    env.clock.sleep(longest.mul_f64(0.5 + share / 2.0)).await;
}

/// Retry limits.
struct Tries {
    /// The maximum number of attempts with transient errors.
    max: u32,
    /// The time limit for transient errors.
    unclear_for: Duration,
    /// The time limit for refusals.
    refused_for: Duration,
}

/// The error of one attempt.
enum Attempt {
    /// It may work the next time.
    Again(RepoError),
    /// It may work with a fresh ticket.
    Refused(RepoError),
    /// It will not work.
    Final(RepoError),
}

impl Attempt {
    fn error(self) -> RepoError {
        let (Self::Again(error) | Self::Refused(error) | Self::Final(error)) = self;
        error
    }

    /// Classifies a PUT error. `NotFound` is retried: the storage's disk is unmounted or being replaced.
    fn of_put(error: StoreError) -> Self {
        match error {
            StoreError::NotFound { what } => Self::Again(RepoError::new(
                Kind::Retry,
                format!("the storage cannot find the location for {what}: check that its disk is mounted"),
            )),
            error => Self::of(error),
        }
    }

    fn of(error: StoreError) -> Self {
        match error {
            // A full storage is retried, so that the backup resumes once space is freed.
            StoreError::Unclear { .. } | StoreError::Full { .. } => Self::Again(error.into()),
            StoreError::Refused { .. } => Self::Refused(error.into()),
            _ => Self::Final(error.into()),
        }
    }
}

/// The range and bytes that identify an object. The range extends one byte past the end to detect a longer object.
fn tail(body: &[u8]) -> (Range<u64>, &[u8]) {
    let start = body.len().saturating_sub(TAIL_LEN);
    (start as u64..body.len() as u64 + 1, body.get(start..).unwrap_or_default())
}

fn elsewhere(key: &ObjectKey) -> Failure {
    Failure::retry(format!("an orchestrator sent a missing or mismatched ticket for {key}"))
}

fn no_ticket() -> Failure {
    Failure::internal("the orchestrator sent no ticket")
}

#[async_trait]
impl Objects for TicketedObjects {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.upload(key, body, None).await
    }

    async fn put_metered(&self, key: ObjectKey, body: Bytes, transfer: &Transfer) -> Result<(), RepoError> {
        self.upload(key, body, Some(transfer)).await
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        if let Some(error) = self.readable.given_up(key, self.env.clock.monotonic()) {
            return Err(error);
        }
        let give_up = self.env.clock.monotonic() + self.timeout();
        loop {
            let tries =
                Tries { max: self.readable.attempts_max(key), unclear_for: TIMEOUT, refused_for: Duration::ZERO };
            let error = match self.persist_for(tries, || self.get_once(key, range.clone())).await {
                Ok(read) => return Ok(read),
                Err(Attempt::Final(error)) => return Err(error),
                Err(Attempt::Again(error)) => error,
                Err(Attempt::Refused(error)) => {
                    // Old tickets may be good where new ones are not: `is_alone` is to ask with new ones.
                    self.tickets(BTreeMap::clear);
                    error
                }
            };
            // The cause may have been a network or storage outage that is now over.
            if self.readable.is_alone(key, |known| self.reads(known), self.is_bad(key)).await
                && let Some(last) = self.read_now(key, range.clone()).await
            {
                self.wait_for(None);
                return self.readable.record_retry(key, last, self.env.clock.monotonic());
            }
            if self.env.clock.monotonic() >= give_up {
                return Err(error);
            }
            self.wait_for(Some(error.full_message()));
            // One that could not be read before is tried once each time.
            pause(&self.env, ATTEMPTS_MAX).await;
        }
    }

    fn retries(&self) -> u64 {
        self.retries.load(Relaxed)
    }

    async fn gone(&self, objects: &[ExpectedObject]) -> Result<Vec<ExpectedObject>, RepoError> {
        let missing = not_found(self, objects).await?;
        if missing.is_empty() {
            return Ok(missing);
        }
        // The disk may be briefly offline. The check succeeds once it is back.
        let check = || self.link.call_to_scrub(CheckStorage { repository: self.repository });
        self.persist(|| async { check().await.map_err(|failure| self.failed(failure)) }).await?;
        not_found(self, &missing).await
    }
}

/// Whether a ticket, whose destination is `to`, matches this object and length.
fn is_for(ticket: &PutTicket, to: Option<&str>, key: &ObjectKey, len: usize) -> bool {
    to == Some(&*key.to_string()) && ticket.hash == key.name.hash && ticket.len == len as u64
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::{DomainId, LeaseId, Sha256},
        names::{ObjectName, ObjectPrefix},
        time::UnixMillis,
    };

    use super::*;

    #[test]
    fn tail_matches_only_the_exact_object() {
        for len in [0, 10, TAIL_LEN, 10 * TAIL_LEN] {
            let body: Vec<u8> = (0..len).map(|offset| offset as u8).collect();
            let (range, expected) = tail(&body);
            let is_known = |stored: &[u8]| {
                let end = stored.len().min(range.end as usize);
                stored.get(range.start as usize..end).unwrap_or_default() == expected
            };
            assert!(is_known(&body), "{len}");
            assert!(!is_known(&[&body[..], b"x"].concat()), "{len}: more");
            assert!(len == 0 || !is_known(&body[..len - 1]), "{len}: less");
        }
    }

    #[test]
    fn a_storage_whose_disk_is_away_is_waited_for() {
        let missing = || StoreError::NotFound { what: "a pack".into() };
        assert!(matches!(Attempt::of_put(missing()), Attempt::Again(error) if error.kind == Kind::Retry));
        assert!(matches!(Attempt::of(missing()), Attempt::Final(error) if error.kind == Kind::NotFound));
    }

    #[test]
    fn a_ticket_for_something_else_is_not_used() {
        let name = |hash| ObjectName { lease: LeaseId { incarnation: 1, index: 2 }, hash: Sha256([hash; 32]) };
        let key = ObjectPrefix::Pack(DomainId([3; 16])).object(name(4));
        let own = key.to_string();
        let other = ObjectPrefix::Pack(DomainId([3; 16])).object(name(5)).to_string();
        let ticket =
            PutTicket { path: own.clone(), len: 10, hash: key.name.hash, headers: Vec::new(), expires: UnixMillis(0) };
        assert!(is_for(&ticket, Some(&own), &key, 10));
        assert!(!is_for(&ticket, Some(&other), &key, 10) && !is_for(&ticket, None, &key, 10));
        assert!(!is_for(&ticket, Some(&own), &key, 11));
        assert!(!is_for(&PutTicket { hash: Sha256([5; 32]), ..ticket }, Some(&own), &key, 10));
    }
}
