//! The connection from a client or operator to the cluster, with failover between orchestrators.
//!
//! Invariant: a node is trusted as an orchestrator only if its key is in a root-signed keyset that is no older than any
//! seen before. Calls are idempotent, so they can be retried at another orchestrator.

mod connect;
mod first_dial;
mod reachability;
mod replica;
mod report;
mod roster;
mod route;
mod trust;

use std::{
    convert::Infallible,
    sync::{Arc, Mutex, PoisonError, atomic::AtomicBool},
    time::Duration,
};

use control::advice::sentences;
use control::network::{address_book::AddressBook, failover::FailoverCandidates};
use env::{Disk, Env};
use probe::Limit;
use protocol::{
    backoff::Backoff,
    failure::{Code, Failure},
    ids::ClusterId,
    limits,
    replicated::Enrollment,
    wire::{Answer, Call, Page, Request},
};

pub use self::reachability::MOVE_GUESS;
use self::{connect::CurrentConnection, reachability::Reachability, report::LinkHistory};
pub use self::{report::LinkReport, trust::TrustAnchors};
pub use crate::endpoint::last_route::{LastRoute, ROUTE};
use crate::{KeepAlivePace, PeerConnection, QuicEndpoint, peer::typed_reply, tasks::TaskGroup};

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
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(5);
/// The delay after a retryable failure.
const RETRY_DELAY: Duration = Duration::from_millis(150);
/// The delays after refusals by the rate limit, which admits one request in ten seconds.
const RATE_LIMIT_BACKOFF: Backoff = Backoff::new(RETRY_DELAY, Duration::from_secs(5));

/// The ways to recover when all orchestrators have moved, or were rebuilt.
#[derive(Clone, Copy)]
pub struct ReconnectAdvice {
    /// Advice for the user after a move.
    pub after_move: &'static str,
    /// Advice after a rebuild from a backup that is older than the caller's trust anchors.
    pub after_rebuild: &'static str,
    /// Reads the addresses that another command may have saved meanwhile.
    pub read_saved_trust: fn(&dyn Disk) -> Option<TrustAnchors>,
}

/// A connection that fails over. Clones share it.
#[derive(Clone)]
pub struct ClusterLink(Arc<LinkState>);

struct LinkState {
    env: Env,
    endpoint: QuicEndpoint,
    pace: KeepAlivePace,
    cluster: ClusterId,
    trust: Mutex<TrustAnchors>,
    candidates: Mutex<FailoverCandidates>,
    /// Locked while connecting, so that concurrent callers share one dial.
    current: tokio::sync::Mutex<Option<CurrentConnection>>,
    history: Mutex<LinkHistory>,
    /// Locked before `trust` and `candidates`, and for the whole of each change to their addresses.
    address_book: Mutex<AddressBook>,
    advice: ReconnectAdvice,
    /// The addresses that the link began with, until its first connection has tried them.
    initial_addresses: Mutex<Vec<String>>,
    /// Whether the first dial goes to all orchestrators.
    races_first_dial: AtomicBool,
    /// The state of reads that need no quorum.
    replica_reads: Mutex<replica::ReplicaReads>,
    /// An additional cap on each call's retry budget.
    retry_budget_cap: Mutex<Duration>,
    /// Looks for a better route while a fallback is in use.
    route_search: TaskGroup,
}

impl ClusterLink {
    /// A link that connects when it is first used.
    pub fn new(
        env: &Env,
        endpoint: QuicEndpoint,
        trust: TrustAnchors,
        pace: KeepAlivePace,
        advice: ReconnectAdvice,
    ) -> Self {
        let candidates = FailoverCandidates::new(&trust.addresses, u64::from_le_bytes(env.rng.array()));
        Self(Arc::new(LinkState {
            env: env.clone(),
            races_first_dial: AtomicBool::new(endpoint.is_operator),
            endpoint,
            pace,
            cluster: trust.cluster(),
            initial_addresses: Mutex::new(trust.addresses.clone()),
            retry_budget_cap: Mutex::new(Duration::MAX),
            trust: Mutex::new(trust),
            candidates: Mutex::new(candidates),
            current: tokio::sync::Mutex::new(None),
            history: Mutex::default(),
            address_book: Mutex::default(),
            replica_reads: Mutex::default(),
            route_search: TaskGroup::new(),
            advice,
        }))
    }

    /// Caps the retry budget of later calls. An attempt in progress is not cut short.
    pub fn limit_retry_budget(&self, timeout: Duration) {
        *lock(&self.0.retry_budget_cap) = timeout;
    }

    /// Calls an orchestrator, and others if it does not answer.
    pub async fn call<C: Call + Sync>(&self, call: C) -> Result<C::Reply, Failure> {
        typed_reply::<C>(self.send_request(call.into()).await)
    }

    #[env::boxed]
    async fn send_request(&self, request: Request) -> Answer {
        if let Some(query) = self.replica_query(&request) {
            return Ok(self.best_answer(query).await?.data.into_reply());
        }
        self.with_failover(|peer| ask_peer(peer, &request, CALL_TIMEOUT)).await
    }

    /// Like `call`, for results too important to trust one orchestrator with. A second one, if there is one, must
    /// confirm with the same tags, because those select the client's policies.
    pub async fn call_and_confirm<C: Call<Reply = Enrollment> + Sync>(&self, call: C) -> Result<Enrollment, Failure> {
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
    pub async fn call_with_scrub_timeout<C: Call + Sync>(&self, call: C) -> Result<C::Reply, Failure> {
        typed_reply::<C>(self.send_scrub_request(call.into()).await)
    }

    #[env::boxed]
    async fn send_scrub_request(&self, request: Request) -> Answer {
        let default_message = "the orchestrators are still checking the storage";
        self.with_failover_within(SCRUB_RETRY_BUDGET, default_message, |peer| ask_peer(peer, &request, SCRUB_TIMEOUT))
            .await
    }

    /// Like `call`, but validates the reply, and fails over if `check` returns `Retry`.
    pub async fn call_checked<C: Call + Sync>(
        &self,
        call: C,
        check: impl Fn(&C::Reply) -> Result<(), Failure>,
    ) -> Result<C::Reply, Failure> {
        self.with_failover(|peer| {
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
    pub async fn with_failover<T, F, A>(&self, attempt: F) -> Result<T, Failure>
    where
        F: Fn(PeerConnection) -> A,
        A: Future<Output = Result<T, Failure>>,
    {
        self.with_failover_within(
            RETRY_BUDGET,
            "no orchestrator responds: check the network, and that the orchestrators are running",
            attempt,
        )
        .await
    }

    /// Repeats an attempt, with failover, until it gives an answer that is not retryable or the time is over.
    ///
    /// `default_message` is the error message until an attempt has produced its own.
    async fn with_failover_within<T, F, A>(
        &self,
        timeout: Duration,
        default_message: &str,
        attempt: F,
    ) -> Result<T, Failure>
    where
        F: Fn(PeerConnection) -> A,
        A: Future<Output = Result<T, Failure>>,
    {
        let last_failure = Mutex::new(Failure::retry(default_message));
        let began = self.0.env.clock.monotonic();
        let first_contact_deadline = began + FIRST_RETRY_BUDGET;
        let budget_cap = *lock(&self.0.retry_budget_cap);
        let attempts = async {
            let mut delay = Duration::ZERO;
            loop {
                match self.attempt_once(&attempt).await {
                    Err(failure) if failure.code == Code::Retry => *lock(&last_failure) = failure,
                    done => return Some(done),
                }
                self.reload_addresses();
                let now = self.0.env.clock.monotonic();
                let has_ever_connected = lock(&self.0.history).has_ever_connected;
                let is_unreachable = !has_ever_connected && now >= first_contact_deadline;
                if is_unreachable || now.saturating_sub(began) >= budget_cap {
                    return None;
                }
                let is_rate_limited = sentences::is_rate_limited(&lock(&last_failure));
                delay = if is_rate_limited { RATE_LIMIT_BACKOFF.after(delay) } else { RETRY_DELAY };
                self.0.env.clock.sleep(delay).await;
            }
        };

        let done = tokio::select! {
            done = tokio::time::timeout(timeout, attempts) => done.ok().flatten(),
            never = self.warn_while_waiting(began, timeout.min(budget_cap), &last_failure) => match never {},
        };
        match done {
            Some(done) => done,
            None => {
                let reachability = self.probe_orchestrators().await;
                Err(reachability.final_error(lock(&last_failure).clone(), self.0.advice.after_move))
            }
        }
    }

    /// Makes one attempt at the current orchestrator, and disconnects after a retryable failure. For calls that outlast
    /// the timeout of `call`; the caller handles retries.
    pub async fn attempt_once<T, F, A>(&self, attempt: F) -> Result<T, Failure>
    where
        F: Fn(PeerConnection) -> A,
        A: Future<Output = Result<T, Failure>>,
    {
        let connected = self.ensure_connected().await?;
        let outcome = attempt(connected.peer.clone()).await;
        if matches!(&outcome, Err(failure) if self.needs_failover(failure)) {
            self.abandon_connection(connected).await;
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
    async fn warn_while_waiting(
        &self,
        began: Duration,
        timeout: Duration,
        last_failure: &Mutex<Failure>,
    ) -> Infallible {
        let mut delay = FIRST_WARNING_DELAY;
        loop {
            self.0.env.clock.sleep(delay).await;
            delay = Backoff::uncapped(FIRST_WARNING_DELAY).after(delay);
            // An agent has no waiting user, and a whole fleet must not probe the remaining orchestrators.
            if matches!(self.0.pace, KeepAlivePace::Idle) {
                continue;
            }
            let reachability = self.probe_orchestrators().await;
            let timeout = if lock(&self.0.history).has_ever_connected { timeout } else { FIRST_RETRY_BUDGET };
            let time_left = (began + timeout).saturating_sub(self.0.env.clock.monotonic());
            tracing::warn!(
                "{}; retrying for another {} s",
                reachability.describe_wait(&lock(last_failure)),
                time_left.as_secs()
            );
        }
    }

    /// Probes all orchestrators concurrently.
    #[env::boxed]
    async fn probe_orchestrators(&self) -> Reachability {
        let addresses: Vec<String> = lock(&self.0.candidates).addresses().map(str::to_owned).collect();
        let probes = addresses.into_iter().map(|address| async move {
            let reached = self.dial_and_verify(&address).await.map(|(peer, _)| peer.close());
            (address, reached)
        });
        Reachability::of(&*self.0.env.net, futures_util::future::join_all(probes).await).await
    }

    /// Fetches a whole list. `call` asks for the page after an item.
    pub async fn list_all_pages<C, T>(&self, call: impl Fn(Option<&T>) -> C) -> Result<Vec<T>, Failure>
    where
        C: Call<Reply = Page<T>> + Sync,
    {
        let mut list: Vec<T> = Vec::new();
        loop {
            let page = self.call(call(list.last())).await?;
            let taken = probe::limit(Limit::PageItems, page.items.len());
            // Only the simulator takes a part of a page. An empty page ends the list, or the call would repeat forever.
            let is_cut_short = taken < page.items.len();
            let has_more = is_cut_short || (page.more && taken > 0);
            list.extend(page.items.into_iter().take(taken));
            if list.len() > limits::LIST_ITEMS_MAX {
                return Err(Failure::invalid(format!("a list has more than {} items", limits::LIST_ITEMS_MAX)));
            }
            if !has_more {
                return Ok(list);
            }
        }
    }

    /// The current trust anchors and addresses, for the caller to save.
    pub fn trust(&self) -> TrustAnchors {
        lock(&self.0.trust).clone()
    }

    /// Closes the connection and the endpoint.
    #[env::boxed]
    pub async fn close(&self) {
        if let Some(connected) = self.0.current.lock().await.take() {
            self.record_disconnection();
            connected.peer.close();
        }
        self.0.endpoint.close().await;
    }
}

async fn ask_peer(peer: PeerConnection, request: &Request, timeout: Duration) -> Answer {
    peer.send_request(request.clone(), timeout).await?
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
