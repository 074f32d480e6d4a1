//! The connection from a client or operator to the cluster, with failover between orchestrators.
//!
//! Invariant: a node is trusted as an orchestrator only if its key is in a root-signed keyset that is no older than any
//! seen before. Calls are idempotent, so they can be retried at another orchestrator.

mod cluster_version;
mod first_dial;
mod reachability;
mod replica;
mod roster;
mod route;
mod trust;

use std::{
    convert::Infallible,
    sync::{Arc, Mutex, PoisonError, atomic::AtomicBool},
    time::Duration,
};

use control::advice::sentences;
use control::network::{
    address_book::AddressBook,
    addresses,
    failover::{Candidates, Next},
};
use env::{Disk, Env};
use probe::{Limit, Point};
use protocol::{
    backoff::Backoff,
    failure::{Code, Failure},
    ids::ClusterId,
    limits,
    record::Orchestrator,
    replicated::Enrollment,
    wire::{Answer, Call, Hello, Inspect, Page, Readiness, Request},
};

use self::reachability::Reachability;
pub use self::{
    route::{LastRoute, ROUTE},
    trust::Trust,
};
use crate::{AGENT, Endpoint, Pace, Peer, endpoint::first_of, peer::reply_to, tasks::Tasks};

/// Short enough to try two dead orchestrators and reach a third within five seconds.
const DIAL_TIMEOUT: Duration = Duration::from_millis(1500);
/// The timeout of one attempt. The connection's idle timeout detects a dead orchestrator sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The total time for a call, across all orchestrators.
const RETRY_BUDGET: Duration = Duration::from_secs(45);
/// The timeout and retry budget of calls that make the orchestrator read the storage, which may be slow.
const SCRUB_TIMEOUT: Duration = Duration::from_secs(55);
const SCRUB_RETRY_BUDGET: Duration = Duration::from_secs(120);
/// The retry budget before the first connection. It allows several tries per orchestrator, but reports a mistyped
/// address or a missing network quickly.
const FIRST_RETRY_BUDGET: Duration = Duration::from_secs(12);
/// The delay before the first warning that a call is still waiting. It doubles after each warning.
const NOTICE: Duration = Duration::from_secs(5);
/// The delay after a retryable failure.
const PAUSE: Duration = Duration::from_millis(150);
/// The delays after refusals by the rate limit, which admits one request in ten seconds.
const RATE_LIMIT_BACKOFF: Backoff = Backoff::new(PAUSE, Duration::from_secs(5));

/// A link's state and statistics.
#[derive(Debug, Clone, Default)]
pub struct LinkReport {
    /// The orchestrator in use.
    pub connected: Option<Orchestrator>,
    /// The number of connections made after the first.
    pub failovers: u64,
    /// The monotonic time at which the last failover finished.
    pub failover_done: Option<Duration>,
    /// Bytes sent to orchestrators in all, on the wire.
    pub bytes_sent: u64,
    /// Bytes received from orchestrators in all, on the wire.
    pub bytes_received: u64,
}

/// The ways to recover when all orchestrators have moved, or were rebuilt.
#[derive(Clone, Copy)]
pub struct Remedy {
    /// Advice for the user after a move.
    pub text: &'static str,
    /// Advice after a rebuild from a backup that is older than the caller's trust anchors.
    pub rebuilt: &'static str,
    /// Reads the addresses that another command may have saved meanwhile.
    pub read_saved: fn(&dyn Disk) -> Option<Trust>,
}

/// A connection that fails over. Clones share it.
#[derive(Clone)]
pub struct Link(Arc<Inner>);

struct Inner {
    env: Env,
    endpoint: Endpoint,
    pace: Pace,
    cluster: ClusterId,
    trust: Mutex<Trust>,
    candidates: Mutex<Candidates>,
    /// Locked while connecting, so that concurrent callers share one dial.
    current: tokio::sync::Mutex<Option<Connected>>,
    report: Mutex<Accounts>,
    /// Locked before `trust` and `candidates`, and for the whole of each change to their addresses.
    book: Mutex<AddressBook>,
    remedy: Remedy,
    /// The addresses that the link began with, until its first connection has tried them.
    given: Mutex<Vec<String>>,
    /// Whether the first dial goes to all orchestrators.
    races: AtomicBool,
    /// The state of reads that need no quorum.
    replica_reads: Mutex<replica::ReplicaReads>,
    /// An additional cap on each call's retry budget.
    tries_for: Mutex<Duration>,
    /// Looks for a better route while a fallback is in use.
    returning: Tasks,
}

#[derive(Clone)]
struct Connected {
    /// Its entry in `candidates`.
    address: String,
    peer: Peer,
}

#[derive(Default)]
struct Accounts {
    report: LinkReport,
    open: Option<Peer>,
    ever: bool,
}

impl Link {
    /// A link that connects when it is first used.
    pub fn new(env: &Env, endpoint: Endpoint, trust: Trust, pace: Pace, remedy: Remedy) -> Self {
        let candidates = Candidates::new(&trust.addresses, u64::from_le_bytes(env.rng.array()));
        Self(Arc::new(Inner {
            env: env.clone(),
            races: AtomicBool::new(endpoint.is_persons),
            endpoint,
            pace,
            cluster: trust.cluster(),
            given: Mutex::new(trust.addresses.clone()),
            tries_for: Mutex::new(Duration::MAX),
            trust: Mutex::new(trust),
            candidates: Mutex::new(candidates),
            current: tokio::sync::Mutex::new(None),
            report: Mutex::default(),
            book: Mutex::default(),
            replica_reads: Mutex::default(),
            returning: Tasks::new(),
            remedy,
        }))
    }

    /// Caps the retry budget of later calls. An attempt in progress is not cut short.
    pub fn try_for(&self, timeout: Duration) {
        *lock(&self.0.tries_for) = timeout;
    }

    /// Calls an orchestrator, and others if it does not answer.
    pub async fn call<C: Call + Sync>(&self, call: C) -> Result<C::Reply, Failure> {
        reply_to::<C>(self.ask(call.into()).await)
    }

    #[env::boxed]
    async fn ask(&self, request: Request) -> Answer {
        if let Some(query) = self.replica_query(&request) {
            return Ok(self.best_answer(query).await?.data.into_reply());
        }
        self.exchange(|peer| ask_peer(peer, &request, CALL_TIMEOUT)).await
    }

    /// Like `call`, for results too important to trust one orchestrator with. A second one, if there is one, must
    /// confirm with the same tags, because those select the client's policies.
    pub async fn call_twice<C: Call<Reply = Enrollment> + Sync>(&self, call: C) -> Result<Enrollment, Failure> {
        let first = self.call(call.clone()).await?;
        self.fail_over(&self.report()).await;
        let second = self.call(call).await?;
        if first.tags == second.tags {
            Ok(second)
        } else {
            Err(Failure::retry(
                "two orchestrators report different tags for this client: one of them may be compromised",
            ))
        }
    }

    /// Like `call`, with longer timeouts for calls that read the storage.
    pub async fn call_to_scrub<C: Call + Sync>(&self, call: C) -> Result<C::Reply, Failure> {
        reply_to::<C>(self.ask_to_scrub(call.into()).await)
    }

    #[env::boxed]
    async fn ask_to_scrub(&self, request: Request) -> Answer {
        let silence = "the orchestrators are still checking the storage";
        self.exchange_for(SCRUB_RETRY_BUDGET, silence, |peer| ask_peer(peer, &request, SCRUB_TIMEOUT)).await
    }

    /// Like `call`, but validates the reply, and fails over if `check` returns `Retry`.
    pub async fn call_checked<C: Call + Sync>(
        &self,
        call: C,
        check: impl Fn(&C::Reply) -> Result<(), Failure>,
    ) -> Result<C::Reply, Failure> {
        self.exchange(|peer| {
            let call = call.clone();
            let check = &check;
            async move {
                let reply = peer.call(call, CALL_TIMEOUT).await?;
                check(&reply).map(|()| reply)
            }
        })
        .await
    }

    /// Like `call`, for a request that depends on the connection.
    pub async fn exchange<T, F, A>(&self, attempt: F) -> Result<T, Failure>
    where
        F: Fn(Peer) -> A,
        A: Future<Output = Result<T, Failure>>,
    {
        self.exchange_for(
            RETRY_BUDGET,
            "no orchestrator responds: check the network, and that the orchestrators are running",
            attempt,
        )
        .await
    }

    /// Repeats an attempt, with failover, until it gives an answer that is not retryable or the time is over.
    ///
    /// `silence` is the error message until an attempt has produced its own.
    async fn exchange_for<T, F, A>(&self, timeout: Duration, silence: &str, attempt: F) -> Result<T, Failure>
    where
        F: Fn(Peer) -> A,
        A: Future<Output = Result<T, Failure>>,
    {
        let last = Mutex::new(Failure::retry(silence));
        let began = self.0.env.clock.monotonic();
        let first_contact_deadline = began + FIRST_RETRY_BUDGET;
        let tries_for = *lock(&self.0.tries_for);
        let attempts = async {
            let mut pause = Duration::ZERO;
            loop {
                match self.once(&attempt).await {
                    Err(failure) if failure.code == Code::Retry => *lock(&last) = failure,
                    done => return Some(done),
                }
                self.reload_addresses();
                let now = self.0.env.clock.monotonic();
                let has_ever_connected = lock(&self.0.report).ever;
                let is_unreachable = !has_ever_connected && now >= first_contact_deadline;
                if is_unreachable || now.saturating_sub(began) >= tries_for {
                    return None;
                }
                let is_rate_limited = sentences::is_rate_limited(&lock(&last));
                pause = if is_rate_limited { RATE_LIMIT_BACKOFF.after(pause) } else { PAUSE };
                self.0.env.clock.sleep(pause).await;
            }
        };

        let done = tokio::select! {
            done = tokio::time::timeout(timeout, attempts) => done.ok().flatten(),
            never = self.warn_while_waiting(began, timeout.min(tries_for), &last) => match never {},
        };
        match done {
            Some(done) => done,
            None => {
                let reach = self.reachability().await;
                Err(reach.explain(lock(&last).clone(), self.0.remedy.text))
            }
        }
    }

    /// Makes one attempt at the current orchestrator, and disconnects after a retryable failure. For calls that outlast
    /// the timeout of `call`; the caller handles retries.
    pub async fn once<T, F, A>(&self, attempt: F) -> Result<T, Failure>
    where
        F: Fn(Peer) -> A,
        A: Future<Output = Result<T, Failure>>,
    {
        let connected = self.connected().await?;
        let outcome = attempt(connected.peer.clone()).await;
        if matches!(&outcome, Err(failure) if self.needs_failover(failure)) {
            self.leave(connected).await;
        }
        outcome
    }

    /// Whether a failure is a reason to disconnect. A new connection to the only orchestrator meets the same rate
    /// limit, and the agent would take the gap for an outage.
    fn needs_failover(&self, failure: &Failure) -> bool {
        let has_alternative = lock(&self.0.candidates).addresses().count() > 1;
        failure.code == Code::Retry && (has_alternative || !sentences::is_rate_limited(failure))
    }

    /// Periodically warns the user that a call is still waiting, and why.
    #[env::boxed]
    async fn warn_while_waiting(&self, began: Duration, timeout: Duration, last: &Mutex<Failure>) -> Infallible {
        let mut pause = NOTICE;
        loop {
            self.0.env.clock.sleep(pause).await;
            pause = Backoff::uncapped(NOTICE).after(pause);
            // An agent has no waiting user, and a whole fleet must not probe the remaining orchestrators.
            if matches!(self.0.pace, Pace::Idle) {
                continue;
            }
            let reach = self.reachability().await;
            let timeout = if lock(&self.0.report).ever { timeout } else { FIRST_RETRY_BUDGET };
            let left = (began + timeout).saturating_sub(self.0.env.clock.monotonic());
            tracing::warn!("{}; retrying for another {} s", reach.waits_for(&lock(last)), left.as_secs());
        }
    }

    /// Probes all orchestrators concurrently.
    #[env::boxed]
    async fn reachability(&self) -> Reachability {
        let addresses: Vec<String> = lock(&self.0.candidates).addresses().map(str::to_owned).collect();
        let probes = addresses.into_iter().map(|address| async move {
            let reached = self.introduce(&address).await.map(|(peer, _)| peer.close());
            (address, reached)
        });
        Reachability::of(&*self.0.env.net, futures_util::future::join_all(probes).await).await
    }

    /// Fetches a whole list. `call` asks for the page after an item.
    pub async fn list<C, T>(&self, call: impl Fn(Option<&T>) -> C) -> Result<Vec<T>, Failure>
    where
        C: Call<Reply = Page<T>> + Sync,
    {
        let mut list: Vec<T> = Vec::new();
        loop {
            let page = self.call(call(list.last())).await?;
            let taken = probe::limit(Limit::PageItems, page.items.len());
            let more = page.more && taken > 0 || taken < page.items.len();
            list.extend(page.items.into_iter().take(taken));
            if list.len() > limits::LIST_ITEMS_MAX {
                return Err(Failure::invalid(format!("a list has more than {} items", limits::LIST_ITEMS_MAX)));
            }
            if !more {
                return Ok(list);
            }
        }
    }

    /// The link's state and statistics.
    pub fn report(&self) -> LinkReport {
        let accounts = lock(&self.0.report);
        let mut report = accounts.report.clone();
        if let Some(peer) = &accounts.open {
            let stats = peer.connection().stats();
            report.bytes_sent += stats.udp_tx.bytes;
            report.bytes_received += stats.udp_rx.bytes;
        }
        report
    }

    /// The connection in use, for a call whose failure should not cause a failover.
    pub fn peer(&self) -> Option<Peer> {
        lock(&self.0.report).open.clone()
    }

    /// The current trust anchors and addresses, for the caller to save.
    pub fn trust(&self) -> Trust {
        lock(&self.0.trust).clone()
    }

    /// Closes the connection and the endpoint.
    #[env::boxed]
    pub async fn close(&self) {
        if let Some(connected) = self.0.current.lock().await.take() {
            self.settle();
            connected.peer.close();
        }
        self.0.endpoint.close().await;
    }

    /// The open connection, or a new one.
    #[env::boxed]
    async fn connected(&self) -> Result<Connected, Failure> {
        let mut current = self.0.current.lock().await;
        if let Some(connected) = current.as_ref() {
            if connected.peer.is_open() && !probe::buggify(Point::LinkLeaves) {
                return Ok(connected.clone());
            }
            self.failed(&connected.address);
            *current = None;
        }
        self.settle();
        let address = self.next_address().await?;
        match Box::pin(self.introduce_any(&address)).await {
            Ok((address, peer, orchestrator)) => {
                Box::pin(self.try_given_addresses()).await;
                // The keyset that it sent may have changed its entry in `candidates`.
                let lists_peer = |known: &&String| addresses::each(known).any(|one| one == peer.address());
                let address = lock(&self.0.trust).addresses.iter().find(lists_peer).cloned().unwrap_or(address);
                lock(&self.0.candidates).worked(&address);
                let connected = Connected { address, peer };
                *current = Some(connected.clone());
                self.note(&connected, orchestrator);
                self.record_route(connected.peer.route());
                Ok(connected)
            }
            Err(failure) => {
                self.failed(&address);
                Box::pin(self.record_problem(&address, &failure)).await;
                Err(failure)
            }
        }
    }

    /// Makes the next call use another orchestrator, unless a failover has happened since the report `since`.
    #[env::boxed]
    pub async fn fail_over(&self, since: &LinkReport) {
        if self.report().failovers == since.failovers {
            let connected = self.0.current.lock().await.clone();
            if let Some(connected) = connected {
                self.leave(connected).await;
            }
        }
    }

    /// Gives up a connection, unless someone else already has.
    #[env::boxed]
    async fn leave(&self, from: Connected) {
        let mut current = self.0.current.lock().await;
        if current.as_ref().is_some_and(|now| now.peer.connection().stable_id() == from.peer.connection().stable_id()) {
            self.failed(&from.address);
            *current = None;
            self.settle();
            from.peer.close();
        }
    }

    fn failed(&self, address: &str) {
        let jitter = u64::from_le_bytes(self.0.env.rng.array());
        lock(&self.0.candidates).failed(address, self.0.env.clock.monotonic(), jitter);
    }

    /// Chooses the orchestrator to dial next, and waits if all are in backoff. Fails if no address is known.
    async fn next_address(&self) -> Result<String, Failure> {
        loop {
            let now = self.0.env.clock.monotonic();
            let wait = match lock(&self.0.candidates).next(now) {
                Next::Try(address) => return Ok(address.to_owned()),
                Next::WaitUntil(when) => when.saturating_sub(now),
                Next::Nobody => return Err(Failure::invalid("no orchestrator address is known")),
            };
            self.0.env.clock.sleep(wait).await;
        }
    }

    /// Connects and verifies that the callee is an orchestrator. All of its addresses are verified concurrently,
    /// because another node may answer at an old one.
    #[env::boxed]
    async fn introduce(&self, address: &str) -> Result<(Peer, Orchestrator), Failure> {
        first_of(addresses::each(address).map(|single| self.introduce_at(single))).await
    }

    /// Dials a single address, verifies the keyset that the node sends, and checks that this keyset lists the node as
    /// an orchestrator. The keyset and the address are then remembered.
    async fn introduce_at(&self, address: &str) -> Result<(Peer, Orchestrator), Failure> {
        let peer = self.0.endpoint.dial(address, None, self.0.pace, DIAL_TIMEOUT).await?;
        // The dialer's TLS handshake succeeds even if the callee then refuses it, so only a reply proves the
        // connection.
        let welcome = peer.call(Hello { agent: AGENT.into() }, DIAL_TIMEOUT).await?;
        let Some(keyset) = welcome.keyset else { return Err(why_idle(&peer, address).await) };
        let keyset = self.verify_keyset(keyset)?;
        let orchestrator = keyset.orchestrators.iter().find(|orchestrator| orchestrator.key == *peer.key());
        let orchestrator = orchestrator.cloned().ok_or_else(|| {
            Failure::retry(format!("the node at {address} is not an orchestrator of this cluster and is ignored"))
        })?;
        self.update_addresses(|book| {
            book.note_keyset(&keyset.orchestrators);
            book.note_proof(peer.key(), address);
        });
        Ok((peer, Orchestrator { address: address.to_owned(), ..orchestrator }))
    }

    /// Verifies that an orchestrator is at `address`, and remembers the address.
    #[env::boxed]
    pub async fn find(&self, address: &str) -> Result<Orchestrator, Failure> {
        self.0.endpoint.extend_to(&[address.to_owned()])?;
        let (peer, orchestrator) = self.0.endpoint.despite_slow_dns(address, || self.introduce(address)).await?;
        peer.close();
        Ok(orchestrator)
    }

    /// Adds the traffic of the abandoned connection to the totals.
    fn settle(&self) {
        let mut accounts = lock(&self.0.report);
        if let Some(peer) = accounts.open.take() {
            let stats = peer.connection().stats();
            accounts.report.bytes_sent += stats.udp_tx.bytes;
            accounts.report.bytes_received += stats.udp_rx.bytes;
            accounts.report.connected = None;
        }
    }

    /// Records a new connection in the link's report. Every connection after the first counts as a failover.
    fn note(&self, connected: &Connected, orchestrator: Orchestrator) {
        let mut accounts = lock(&self.0.report);
        accounts.open = Some(connected.peer.clone());
        accounts.report.connected = Some(orchestrator);
        if accounts.ever {
            probe::sometimes("a client fails over");
            accounts.report.failovers += 1;
            accounts.report.failover_done = Some(self.0.env.clock.monotonic());
        }
        accounts.ever = true;
    }
}

async fn ask_peer(peer: Peer, request: &Request, timeout: Duration) -> Answer {
    peer.ask(request.clone(), timeout).await?
}

/// Explains why a node has no keyset.
async fn why_idle(peer: &Peer, address: &str) -> Failure {
    let seen = peer.call(Inspect {}, DIAL_TIMEOUT).await;
    let is_unfit = seen.is_ok_and(|seen| seen.readiness == Readiness::Unfit);
    Failure::retry(if is_unfit {
        format!(
            "the node at {address} is running, but cannot join the cluster with its current data directory: see \
                 its log"
        )
    } else {
        format!("the node at {address} does not belong to a cluster yet")
    })
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
