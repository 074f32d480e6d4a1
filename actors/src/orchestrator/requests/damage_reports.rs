//! Handlers for the index that clients read with, and for their reports of damaged objects.
//!
//! Invariant: nothing is in doubt on a client's word: this orchestrator has read the
//! object itself, and found it lost, other than its name says, or false. What is lost must have
//! been there once, for all that others know (I16). A look goes on when its caller has gone: a
//! disk may take longer to fail than anybody waits.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use control::access::tickets;
use futures_util::future::try_join;
use protocol::{
    failure::{Code, Failure},
    ids::{ClientId, DomainId, RepositoryId},
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{Applied, Command, Suspect, View},
    wire,
};
use tokio::sync::{Semaphore, oneshot};

use crate::{
    consensus::unexpected,
    damage::{
        client_reports::Charged,
        inventory::{self, Compared},
        prefetch::Prefetcher,
        scrub::Verdict,
    },
    orchestrator::{
        context::Context,
        index::store::DomainStore,
        requests::{Busy, Caller, check_repository, checked, not_here_yet},
    },
    tasks::Tasks,
};

/// Objects said to be damaged that are looked at at the same time.
const AT_ONCE: usize = 2;

/// What is being looked at, and what came of earlier looks. Clones share it.
#[derive(Clone)]
pub struct ReportScrubs {
    /// Turns at looking at an object that is said to be damaged.
    turns: Arc<Semaphore>,
    /// Whose reports are being looked into.
    clients: Busy,
    /// What each client has put in doubt by its word alone.
    charged: Arc<Mutex<Charged>>,
    /// What somebody looks at again later.
    unsettled: Arc<Mutex<BTreeSet<ObjectKey>>>,
    /// Looks at what storages have.
    checks: Checks,
    /// Sends the requests of those checks ahead of time.
    prefetcher: Prefetcher,
    /// What goes on without its caller. It ends when the gate closes, so none of them may hold a
    /// `ReportScrubs` or `Requests`: it would keep itself alive.
    tasks: Tasks,
}

impl Default for ReportScrubs {
    fn default() -> Self {
        let turns = Arc::new(Semaphore::new(AT_ONCE));
        let (clients, charged, unsettled, checks, prefetcher, tasks) = Default::default();
        Self { turns, clients, charged, unsettled, checks, prefetcher, tasks }
    }
}

/// Compares the storage with what it should have, and tells the client what is in doubt. Who asks
/// next, or again, has what an earlier look found.
pub async fn check_storage(
    context: &Context,
    looks: &ReportScrubs,
    caller: &Caller<'_>,
    repository: RepositoryId,
) -> Result<wire::SuspectSummary, Failure> {
    let client = caller.client()?;
    check_repository(context, &client, &repository)?;
    let prefetch = Box::pin(async { Ok(looks.prefetcher.run(context, repository, client).await) });
    let ((), early) = try_join(inventory::in_order(context, &repository), prefetch).await?;
    context.log.sync().await?;
    let domain = context.log.ledger().read().enrollment(&client).map(|enrollment| enrollment.domain);
    let domain = domain.ok_or_else(not_here_yet)?;
    let place = (repository, domain);
    let (shared, own) = (looks.checks.turn(place, None), looks.checks.turn(place, Some(client)));
    let (checking, charged) = (context.clone(), looks.charged.clone());
    let (answer, answered) = oneshot::channel();
    let asked = context.env.clock.monotonic();
    looks.tasks.spawn(async move {
        let mut compared = shared.lock_owned().await;
        if answer.is_closed() {
            return;
        }
        let mut checked = inventory::check(&checking, place, asked, &early, &mut compared).await;
        drop(compared);
        if checked.is_ok() {
            // What one client says of itself keeps nobody else waiting.
            let eldest = checking.log.ledger().read().eldest(&client);
            let believe = |objects: &[ObjectName]| lock(&charged).charge(&eldest, objects);
            let mut own = own.lock().await;
            if answer.is_closed() {
                return;
            }
            checked = inventory::check_own(&checking, place, client, &early, &mut own, &believe).await;
        }
        let _ = answer.send(checked);
    });
    answered.await.map_err(|_| Failure::retry("this orchestrator is shutting down"))??;
    let view = context.log.ledger().read().survey(&client, &repository);
    view.map(|view| wire::SuspectSummary::of(&view)).ok_or_else(not_here_yet)
}

/// What a client reads by.
pub async fn survey(context: &Context, caller: &Caller<'_>, call: &wire::GetView) -> Result<View, Failure> {
    let client = caller.reads_as()?;
    check_repository(context, &client, &call.repository)?;
    match inventory::in_order(context, &call.repository).await {
        // The client may reach the storage though this orchestrator does not.
        Err(failure) if failure.code == Code::Unavailable => return Err(failure),
        _ => {}
    }
    context.log.sync().await?;
    context.log.ledger().read().reading(&client, &call.repository).ok_or_else(not_here_yet)
}

/// Looks at what a client says is damaged. Returns what is.
pub async fn report(
    context: &Context,
    looks: &ReportScrubs,
    caller: &Caller<'_>,
    call: wire::Report,
) -> Result<Vec<ObjectKey>, Failure> {
    let client = caller.client()?;
    check_repository(context, &client, &call.repository)?;
    context.log.check_clock()?;
    checked(context, || tickets::may_report(&context.log.ledger().read(), &client, &call)).await?;
    let domain = context.log.ledger().read().enrollment(&client).map(|enrollment| enrollment.domain);
    let place = (call.repository, domain.ok_or_else(not_here_yet)?);
    // One at a time for each client, so that a noisy one leaves others their turn.
    let turn = looks.clients.begin(client)?;
    let (turns, charged, checks) = (looks.turns.clone(), looks.charged.clone(), looks.checks.clone());
    let look =
        ReportScrub { context: context.clone(), client, place, turns, charged, waiting: looks.unsettled.clone() };
    let (answer, answered) = oneshot::channel();
    looks.tasks.spawn(async move {
        let mut found = look.at(&call.objects).await;
        drop(turn);
        let unsettled = found.as_mut().map(|found| std::mem::take(&mut found.unsettled)).unwrap_or_default();
        let decided = look.doubt(found).await;
        let more_missing = decided.as_ref().is_ok_and(|(_, more_missing)| *more_missing);
        let _ = answer.send(decided.map(|(bad, _)| bad));
        if more_missing {
            checks.compare(&look.context, place).await;
        }
        if look.again(unsettled).await {
            checks.compare(&look.context, place).await;
        }
    });
    answered.await.map_err(|_| Failure::retry("this orchestrator is shutting down"))?
}

/// A look at what one client says is damaged.
struct ReportScrub {
    context: Context,
    client: ClientId,
    place: (RepositoryId, DomainId),
    turns: Arc<Semaphore>,
    charged: Arc<Mutex<Charged>>,
    /// What somebody looks at again later.
    waiting: Arc<Mutex<BTreeSet<ObjectKey>>>,
}

/// What it found.
#[derive(Default)]
struct Found {
    /// What is bad.
    doubts: Vec<Suspect>,
    /// What was in doubt already.
    known: Vec<ObjectKey>,
    /// What is to be looked at again, and after how long.
    unsettled: BTreeMap<ObjectKey, Duration>,
}

impl ReportScrub {
    /// Looks at these objects.
    async fn at(&self, objects: &[ObjectKey]) -> Result<Found, Failure> {
        let Self { context, client, place: (repository, domain), .. } = self;
        let store = DomainStore::open(context, *repository, *domain)?;
        let mut found = Found::default();
        for key in objects {
            // Reading it again may take minutes: perhaps its look ended when its caller had gone.
            if store.is_damaged(key) {
                found.known.push(*key);
                continue;
            }
            let _turn = self.turns.acquire().await.map_err(|_| Failure::retry("this orchestrator is shutting down"))?;
            match store.look(*key).await {
                Verdict::Sound => {
                    tracing::info!(%key, client = client.short(), "an object that was reported as damaged is intact")
                }
                Verdict::Bad { doubt, reason } => {
                    tracing::warn!(%key, reason, client = client.short(), "an object is suspect");
                    found.doubts.push(doubt);
                }
                Verdict::Unknown { reason, again } => {
                    tracing::warn!(%key, reason, "cannot check an object");
                    found.unsettled.extend(again.map(|again| (*key, again)));
                }
            }
        }
        let eldest = store.eldest(client);
        let charge = |object| lock(&self.charged).charge(&eldest, &[object]);
        found.doubts = inventory::known(context, self.place, client, found.doubts, charge).await?;
        Ok(found)
    }

    /// Puts in doubt what was found. Returns what is bad, and whether packs or segments are missing
    /// that nobody missed before.
    async fn doubt(&self, found: Result<Found, Failure>) -> Result<(Vec<ObjectKey>, bool), Failure> {
        let Found { doubts, known, .. } = found?;
        let bad = doubts.iter().map(|doubt| doubt.key).chain(known).collect();
        if doubts.is_empty() {
            return Ok((bad, false));
        }
        let is_shared = |key: &ObjectKey| matches!(key.place, ObjectPrefix::Pack(_) | ObjectPrefix::Index(_));
        let is_missing = doubts.iter().any(|doubt| doubt.is_missing && is_shared(&doubt.key));
        let (log, (repository, domain)) = (&self.context.log, self.place);
        let epoch = log.ledger().read().reuse(&repository, &domain).map_or(0, |reuse| reuse.epoch());
        match log.propose(Command::MarkSuspect { repository, domain, objects: doubts }).await? {
            Applied::SuspectMarked(now) => Ok((bad, is_missing && now > epoch)),
            other => Err(unexpected(&other)),
        }
    }

    /// Looks again at what may have been a moment's trouble, until that is clear. Whether more is
    /// missing.
    async fn again(&self, mut unsettled: BTreeMap<ObjectKey, Duration>) -> bool {
        unsettled.retain(|key, _| lock(&self.waiting).insert(*key));
        let waiting: Vec<ObjectKey> = unsettled.keys().copied().collect();
        let mut more_missing = false;
        while let Some(wait) = unsettled.values().max() {
            self.context.env.clock.sleep(*wait).await;
            let objects: Vec<ObjectKey> = unsettled.into_keys().collect();
            let mut found = self.at(&objects).await;
            unsettled = found.as_mut().map(|found| std::mem::take(&mut found.unsettled)).unwrap_or_default();
            match self.doubt(found).await {
                Ok((_, more)) => more_missing |= more,
                Err(failure) => tracing::warn!(%failure, "cannot recheck unreadable objects"),
            }
        }
        lock(&self.waiting).retain(|key| !waiting.contains(key));
        more_missing
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Looks at what storages have: one at a time for what the members of a domain share, and for what
/// each of them alone knows.
#[derive(Clone, Default)]
struct Checks {
    turns: Arc<Mutex<Turns>>,
    /// Where all is about to be compared.
    waiting: Arc<Mutex<BTreeSet<(RepositoryId, DomainId)>>>,
}

type Turns = BTreeMap<(RepositoryId, DomainId, Option<ClientId>), Arc<tokio::sync::Mutex<Compared>>>;

impl Checks {
    fn turn(
        &self,
        (repository, domain): (RepositoryId, DomainId),
        client: Option<ClientId>,
    ) -> Arc<tokio::sync::Mutex<Compared>> {
        lock(&self.turns).entry((repository, domain, client)).or_default().clone()
    }

    /// Where one object is missing, more may be. Whoever backs up next waits for this.
    async fn compare(&self, context: &Context, place: (RepositoryId, DomainId)) {
        if !lock(&self.waiting).insert(place) {
            return;
        }
        let _turn = self.turn(place, None).lock_owned().await;
        // What is found missing from now on may be more than this sees.
        lock(&self.waiting).remove(&place);
        let (repository, domain) = place;
        if let Err(failure) = inventory::check_all(context, repository, domain).await {
            tracing::warn!(%failure, domain = domain.short(), "cannot check the storage for missing objects");
        }
    }
}
