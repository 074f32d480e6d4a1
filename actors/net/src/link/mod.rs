//! The connection from a client or operator to the cluster, with failover between orchestrators.
//!
//! Invariant: a node is trusted as an orchestrator only if its key is in a root-signed keyset that is no older than any
//! seen before. Calls are idempotent, so they can be retried at another orchestrator.

mod cluster_version;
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
use control::network::{address_book::AddressBook, failover::Candidates};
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

use self::{connect::Connected, reachability::Reachability, report::Accounts};
pub use self::{
    report::LinkReport,
    route::{LastRoute, ROUTE},
    trust::Trust,
};
use crate::{Endpoint, Pace, Peer, peer::reply_to, tasks::Tasks};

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

impl Link {
    /// A link that connects when it is first used.
    pub fn new(env: &Env, endpoint: Endpoint, trust: Trust, pace: Pace, advice: Remedy) -> Self {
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
            remedy: advice,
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
        let default_message = "the orchestrators are still checking the storage";
        self.exchange_for(SCRUB_RETRY_BUDGET, default_message, |peer| ask_peer(peer, &request, SCRUB_TIMEOUT)).await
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
    /// `default_message` is the error message until an attempt has produced its own.
    async fn exchange_for<T, F, A>(&self, timeout: Duration, default_message: &str, attempt: F) -> Result<T, Failure>
    where
        F: Fn(Peer) -> A,
        A: Future<Output = Result<T, Failure>>,
    {
        let last_failure = Mutex::new(Failure::retry(default_message));
        let began = self.0.env.clock.monotonic();
        let first_contact_deadline = began + FIRST_RETRY_BUDGET;
        let budget_cap = *lock(&self.0.tries_for);
        let attempts = async {
            let mut delay = Duration::ZERO;
            loop {
                match self.once(&attempt).await {
                    Err(failure) if failure.code == Code::Retry => *lock(&last_failure) = failure,
                    done => return Some(done),
                }
                self.reload_addresses();
                let now = self.0.env.clock.monotonic();
                let has_ever_connected = lock(&self.0.report).ever;
                let is_unreachable = !has_ever_connected && now >= first_contact_deadline;
                if is_unreachable || now.saturating_sub(began) >= budget_cap {
                    return None;
                }
                let is_rate_limited = sentences::is_rate_limited(&lock(&last_failure));
                delay = if is_rate_limited { RATE_LIMIT_BACKOFF.after(delay) } else { PAUSE };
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
                let reachability = self.reachability().await;
                Err(reachability.explain(lock(&last_failure).clone(), self.0.remedy.text))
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
    async fn warn_while_waiting(
        &self,
        began: Duration,
        timeout: Duration,
        last_failure: &Mutex<Failure>,
    ) -> Infallible {
        let mut delay = NOTICE;
        loop {
            self.0.env.clock.sleep(delay).await;
            delay = Backoff::uncapped(NOTICE).after(delay);
            // An agent has no waiting user, and a whole fleet must not probe the remaining orchestrators.
            if matches!(self.0.pace, Pace::Idle) {
                continue;
            }
            let reachability = self.reachability().await;
            let timeout = if lock(&self.0.report).ever { timeout } else { FIRST_RETRY_BUDGET };
            let time_left = (began + timeout).saturating_sub(self.0.env.clock.monotonic());
            tracing::warn!(
                "{}; retrying for another {} s",
                reachability.waits_for(&lock(last_failure)),
                time_left.as_secs()
            );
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
}

async fn ask_peer(peer: Peer, request: &Request, timeout: Duration) -> Answer {
    peer.ask(request.clone(), timeout).await?
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
