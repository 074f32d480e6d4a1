//! The connection from a client or operator to the cluster, with failover between orchestrators.
//!
//! Invariant: an orchestrator is believed to be one because a keyset that the root
//! signed, no older than any seen before, names its key. Calls are made so that
//! repeating them at another orchestrator loses and repeats nothing.

mod cluster_version;
mod reachability;
mod roster;
mod trust;

use std::{
    convert::Infallible,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use control::network::{
    addresses,
    failover::{Candidates, Next},
};
use env::{Disk, Env};
use probe::{Limit, Point};
use protocol::{
    failure::{Code, Failure},
    ids::{ClusterId, PublicKey},
    limits,
    record::Orchestrator,
    replicated::Enrollment,
    wire::{Call, Hello, Inspect, Page, Readiness},
};

use self::reachability::Reachability;
pub use self::trust::Trust;
use crate::{
    AGENT,
    net::{Endpoint, Pace, Peer, endpoint::first_of},
};

/// How long one orchestrator may take to answer a dial: two dead ones and the third
/// fit in five seconds.
const DIAL_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long one orchestrator may take to answer a call. A dead one is noticed
/// sooner, by the silence of its connection.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a call is tried at all orchestrators in turn.
const RETRY_BUDGET: Duration = Duration::from_secs(45);
/// The same for a call for which an orchestrator looks into the storage, which may be slow.
const SCRUB_TIMEOUT: Duration = Duration::from_secs(55);
const SCRUB_RETRY_BUDGET: Duration = Duration::from_secs(120);
/// How long, if none has ever answered: each can be tried several times, and a person
/// who mistyped an address or is offline hears of it soon.
const FIRST_RETRY_BUDGET: Duration = Duration::from_secs(12);
/// After this time without an answer, a person is told what is waited for; and again after
/// twice as long each time.
const NOTICE: Duration = Duration::from_secs(5);
/// Between attempts after an orchestrator asked to try again.
const PAUSE: Duration = Duration::from_millis(150);

/// How a link has fared.
#[derive(Debug, Clone, Default)]
pub struct LinkReport {
    /// The orchestrator in use.
    pub connected: Option<Orchestrator>,
    /// How often another orchestrator had to be found.
    pub failovers: u64,
    /// When the last of them had been found, by the monotonic clock.
    pub failover_done: Option<Duration>,
    /// Bytes sent to orchestrators in all, on the wire.
    pub bytes_sent: u64,
    /// Bytes received from orchestrators in all, on the wire.
    pub bytes_received: u64,
}

/// What a person can do when all orchestrators have moved.
#[derive(Clone, Copy)]
pub struct Remedy {
    /// In words.
    pub text: &'static str,
    /// Where they are, as another command has found them meanwhile.
    pub told: fn(&dyn Disk) -> Option<Trust>,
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
    /// Held while a connection is looked for, so that callers look together.
    current: tokio::sync::Mutex<Option<Connected>>,
    report: Mutex<Accounts>,
    /// Who answered last, and where.
    reached: Mutex<Option<(PublicKey, String)>>,
    remedy: Remedy,
    /// What it was told last.
    told: Mutex<Vec<String>>,
    /// After this time no call is tried again.
    tries_for: Mutex<Duration>,
}

#[derive(Clone)]
struct Connected {
    /// As it stands among the candidates.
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
            endpoint,
            pace,
            cluster: trust.cluster(),
            told: Mutex::new(trust.addresses.clone()),
            tries_for: Mutex::new(Duration::MAX),
            trust: Mutex::new(trust),
            candidates: Mutex::new(candidates),
            current: tokio::sync::Mutex::new(None),
            report: Mutex::default(),
            reached: Mutex::default(),
            remedy,
        }))
    }

    /// From now on no call is tried again after so long. One that is under way is waited for.
    pub fn try_for(&self, timeout: Duration) {
        *lock(&self.0.tries_for) = timeout;
    }

    /// Calls an orchestrator, and others if it does not answer.
    pub async fn call<C: Call + Sync>(&self, call: C) -> Result<C::Reply, Failure> {
        self.exchange(|peer| {
            let call = call.clone();
            async move { peer.call(call, CALL_TIMEOUT).await }
        })
        .await
    }

    /// Like `call`, where too much depends on the answer to believe one orchestrator: another has to answer as well, if
    /// there is one, and with the same tags: these select the client's policies.
    pub(crate) async fn call_twice<C: Call<Reply = Enrollment> + Sync>(&self, call: C) -> Result<Enrollment, Failure> {
        let first = self.call(call.clone()).await?;
        self.look_elsewhere(&self.report()).await;
        let second = self.call(call).await?;
        match first.tags == second.tags {
            true => Ok(second),
            false => Err(Failure::retry(
                "two orchestrators report different tags for this client: one of them may be compromised",
            )),
        }
    }

    /// Like `call`, where the storage must be looked into for an answer.
    pub async fn call_to_scrub<C: Call + Sync>(&self, call: C) -> Result<C::Reply, Failure> {
        self.exchange_for(SCRUB_RETRY_BUDGET, "the orchestrators are still checking the storage", |peer| {
            let call = call.clone();
            async move { peer.call(call, SCRUB_TIMEOUT).await }
        })
        .await
    }

    /// Like `call`, where a reply may be wrong: then another orchestrator is asked, if `check`
    /// says `Retry`.
    pub async fn call_checked<C: Call + Sync>(
        &self,
        call: C,
        check: impl Fn(&C::Reply) -> Result<(), Failure>,
    ) -> Result<C::Reply, Failure> {
        self.exchange(|peer| {
            let (call, check) = (call.clone(), &check);
            async move {
                let reply = peer.call(call, CALL_TIMEOUT).await?;
                check(&reply).map(|()| reply)
            }
        })
        .await
    }

    /// Like `call`, for a call that is made anew for each connection.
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

    /// `silence` is what it means that there is no answer yet.
    async fn exchange_for<T, F, A>(&self, timeout: Duration, silence: &str, attempt: F) -> Result<T, Failure>
    where
        F: Fn(Peer) -> A,
        A: Future<Output = Result<T, Failure>>,
    {
        let last = Mutex::new(Failure::retry(silence));
        let began = self.0.env.clock.monotonic();
        let (hopeless, tries_for) = (began + FIRST_RETRY_BUDGET, *lock(&self.0.tries_for));
        let attempts = async {
            loop {
                match self.once(&attempt).await {
                    Err(failure) if failure.code == Code::Retry => *lock(&last) = failure,
                    done => return Some(done),
                }
                self.look_where_told();
                let now = self.0.env.clock.monotonic();
                if !lock(&self.0.report).ever && now >= hopeless || now.saturating_sub(began) >= tries_for {
                    return None;
                }
                self.0.env.clock.sleep(PAUSE).await;
            }
        };
        let done = tokio::select! {
            done = tokio::time::timeout(timeout, attempts) => done.ok().flatten(),
            never = self.tell_waiting(began, timeout.min(tries_for), &last) => match never {},
        };
        match done {
            Some(done) => done,
            None => {
                let reach = self.reach().await;
                Err(reach.explain(lock(&last).clone(), self.0.remedy.text))
            }
        }
    }

    /// One attempt, at the orchestrator in use. One that asks to try again is left, and
    /// whether to try is the caller's to say: for calls that take longer than `call` would wait.
    pub(crate) async fn once<T, F, A>(&self, attempt: F) -> Result<T, Failure>
    where
        F: Fn(Peer) -> A,
        A: Future<Output = Result<T, Failure>>,
    {
        let connected = self.connected().await?;
        let outcome = attempt(connected.peer.clone()).await;
        if matches!(&outcome, Err(failure) if failure.code == Code::Retry) {
            self.leave(connected).await;
        }
        outcome
    }

    /// Tells a person, now and then, what a call waits for.
    async fn tell_waiting(&self, began: Duration, timeout: Duration, last: &Mutex<Failure>) -> Infallible {
        let mut pause = NOTICE;
        loop {
            self.0.env.clock.sleep(pause).await;
            pause *= 2;
            // A resident client has nobody who waits, and a fleet of them must not
            // knock at what is left of the orchestrators.
            if matches!(self.0.pace, Pace::Idle) {
                continue;
            }
            let reach = self.reach().await;
            let timeout = if lock(&self.0.report).ever { timeout } else { FIRST_RETRY_BUDGET };
            let left = (began + timeout).saturating_sub(self.0.env.clock.monotonic());
            tracing::warn!("{}; retrying for another {} s", reach.waits_for(&lock(last)), left.as_secs());
        }
    }

    /// Looks which orchestrators can be reached, all at the same time.
    async fn reach(&self) -> Reachability {
        let addresses: Vec<String> = lock(&self.0.candidates).addresses().map(str::to_owned).collect();
        let looks = addresses.into_iter().map(|address| async move {
            let reached = self.introduce(&address).await.map(|(peer, _)| peer.close());
            (address, reached)
        });
        Reachability(futures_util::future::join_all(looks).await)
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

    /// How the link has fared.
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

    /// What the link believes now: to be kept for the next time.
    pub fn trust(&self) -> Trust {
        lock(&self.0.trust).clone()
    }

    /// Says goodbye.
    pub async fn close(&self) {
        if let Some(connected) = self.0.current.lock().await.take() {
            self.settle();
            connected.peer.close();
        }
        self.0.endpoint.close().await;
    }

    /// The open connection, or a new one.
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
        match self.introduce(&address).await {
            Ok((peer, orchestrator)) => {
                // What was learnt with it may have given it another place among the candidates.
                let is_its = |known: &&String| addresses::each(known).any(|one| one == peer.address());
                let address = lock(&self.0.trust).addresses.iter().find(is_its).cloned().unwrap_or(address);
                lock(&self.0.candidates).worked(&address);
                let connected = Connected { address, peer };
                *current = Some(connected.clone());
                self.note(&connected, orchestrator);
                Ok(connected)
            }
            Err(failure) => {
                self.failed(&address);
                Err(failure)
            }
        }
    }

    /// Has the next call go to another orchestrator, unless that was so since a report of the link.
    pub(crate) async fn look_elsewhere(&self, since: &LinkReport) {
        if self.report().failovers == since.failovers {
            let connected = self.0.current.lock().await.clone();
            if let Some(connected) = connected {
                self.leave(connected).await;
            }
        }
    }

    /// Gives up a connection, unless someone else already has.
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

    /// Dials, says hello, and checks that the callee is an orchestrator: at all the places where
    /// one may be, since somebody else may answer where it was.
    async fn introduce(&self, address: &str) -> Result<(Peer, Orchestrator), Failure> {
        first_of(addresses::each(address).map(|single| self.introduce_at(single))).await
    }

    async fn introduce_at(&self, address: &str) -> Result<(Peer, Orchestrator), Failure> {
        let peer = self.0.endpoint.dial(address, None, self.0.pace, DIAL_TIMEOUT).await?;
        // TLS succeeds for the dialer even if the callee then refuses it: only a first
        // reply shows that the connection stands.
        let welcome = peer.call(Hello { agent: AGENT.into() }, DIAL_TIMEOUT).await?;
        let Some(keyset) = welcome.keyset else { return Err(why_idle(&peer, address).await) };
        let keyset = self.believe(keyset)?;
        let orchestrator = keyset.orchestrators.iter().find(|orchestrator| orchestrator.key == *peer.key());
        let orchestrator = orchestrator.cloned().ok_or_else(|| {
            Failure::retry(format!("the node at {address} is not an orchestrator of this cluster and is ignored"))
        })?;
        *lock(&self.0.reached) = Some((*peer.key(), address.to_owned()));
        self.note_keyset(&keyset);
        Ok((peer, Orchestrator { address: address.to_owned(), ..orchestrator }))
    }

    /// Looks whether an orchestrator is at an address, and remembers it.
    pub async fn find(&self, address: &str) -> Result<Orchestrator, Failure> {
        let (peer, orchestrator) = self.introduce(address).await?;
        peer.close();
        Ok(orchestrator)
    }

    /// Books what a connection that is no longer used has carried.
    fn settle(&self) {
        let mut accounts = lock(&self.0.report);
        if let Some(peer) = accounts.open.take() {
            let stats = peer.connection().stats();
            accounts.report.bytes_sent += stats.udp_tx.bytes;
            accounts.report.bytes_received += stats.udp_rx.bytes;
            accounts.report.connected = None;
        }
    }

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

/// Why a node shows no keyset.
async fn why_idle(peer: &Peer, address: &str) -> Failure {
    let seen = peer.call(Inspect {}, DIAL_TIMEOUT).await;
    let is_unfit = seen.is_ok_and(|seen| seen.readiness == Readiness::Unfit);
    Failure::retry(match is_unfit {
        true => {
            format!(
                "the node at {address} is running, but cannot join the cluster with its current data directory: see \
                 its log"
            )
        }
        false => format!("the node at {address} does not belong to a cluster yet"),
    })
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
