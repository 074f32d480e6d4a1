//! Handlers for the index that clients read with, and for their reports of damaged objects.
//!
//! Invariant: a report alone makes nothing suspect. This orchestrator reads the object and must find it missing,
//! corrupt or forged. A missing object must be known to have existed (I16). A scrub outlives its caller, because a disk
//! may take longer to fail than the caller waits.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use actors_net::tasks::TaskGroup;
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
    consensus::unexpected_result,
    context::Context,
    damage::{
        in_copies,
        inventory::{self, InventoryHistory},
        prefetch::InventoryPrefetcher,
    },
    index::{store::DomainStore, suspect_quota::SuspectQuotas},
    requests::{AuthorizedCaller, BusyClients, check_or_catch_up, check_repository, not_caught_up},
    scrubber::ScrubVerdict,
};

/// The limit on concurrent scrubs.
const SCRUBS_IN_FLIGHT: usize = 2;

/// Running scrubs and earlier results. Clones share them.
#[derive(Clone)]
pub struct ReportScrubs {
    permits: Arc<Semaphore>,
    /// The clients with a report in progress.
    busy_clients: BusyClients,
    /// The clients for whose report the copies are being checked.
    checking_copies: BusyClients,
    /// The suspect objects for whose existence there is only one client's claim.
    suspect_quotas: Arc<Mutex<SuspectQuotas>>,
    /// Objects with a scheduled recheck.
    awaiting_recheck: Arc<Mutex<BTreeSet<ObjectKey>>>,
    /// Storage inventory checks.
    inventory_checks: InventoryChecks,
    /// Sends the requests of those checks ahead of time.
    prefetcher: InventoryPrefetcher,
    /// Tasks that outlive their callers and end when the gate closes. They must not hold a `ReportScrubs` or
    /// `RequestHandlers`, which would be a reference cycle.
    tasks: TaskGroup,
}

impl Default for ReportScrubs {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(SCRUBS_IN_FLIGHT)),
            busy_clients: BusyClients::default(),
            checking_copies: BusyClients::default(),
            suspect_quotas: Arc::default(),
            awaiting_recheck: Arc::default(),
            inventory_checks: InventoryChecks::default(),
            prefetcher: InventoryPrefetcher::default(),
            tasks: TaskGroup::default(),
        }
    }
}

/// Checks the storage for missing objects, and summarizes the suspect ones. Later calls reuse earlier results.
pub async fn check_storage(
    context: &Context,
    scrubs: &ReportScrubs,
    caller: &AuthorizedCaller<'_>,
    repository: RepositoryId,
) -> Result<wire::SuspectSummary, Failure> {
    let client = caller.client()?;
    check_repository(context, &client, &repository)?;

    let prefetch = Box::pin(async { Ok(scrubs.prefetcher.prefetch(context, repository, client).await) });
    let ((), prefetched) = try_join(inventory::require_marker(context, &repository), prefetch).await?;
    context.log.catch_up().await?;
    let domain = context.log.ledger().read().enrollment(&client).map(|enrollment| enrollment.domain);
    let domain = domain.ok_or_else(not_caught_up)?;

    let domain_key = (repository, domain);
    let shared = scrubs.inventory_checks.history(domain_key, None);
    let own_history = scrubs.inventory_checks.history(domain_key, Some(client));
    let task_context = context.clone();
    let suspect_quotas = scrubs.suspect_quotas.clone();
    let (answer, result_receiver) = oneshot::channel();
    let requested_at = context.env.clock.monotonic();
    scrubs.tasks.spawn(async move {
        let mut shared_history = shared.lock_owned().await;
        if answer.is_closed() {
            return;
        }
        let mut checked =
            inventory::check_shared(&task_context, domain_key, requested_at, &prefetched, &mut shared_history).await;
        drop(shared_history);

        if checked.is_ok() {
            // Checking one client's own segments must not block other clients.
            let original_client = task_context.log.ledger().read().original_client(&client);
            let charge = |objects: &[ObjectName]| lock(&suspect_quotas).try_charge(&original_client, objects);
            let mut own_history = own_history.lock().await;
            if answer.is_closed() {
                return;
            }
            checked =
                inventory::check_own(&task_context, domain_key, client, &prefetched, &mut own_history, &charge).await;
        }
        let _ = answer.send(checked);
    });

    result_receiver.await.map_err(|_| Failure::retry("this orchestrator is shutting down"))??;
    let view = context.log.ledger().read().current_view(&client, &repository);
    view.map(|view| wire::SuspectSummary::of(&view)).ok_or_else(not_caught_up)
}

/// Returns the index view that a client reads with.
pub async fn get_view(context: &Context, caller: &AuthorizedCaller<'_>, call: &wire::GetView) -> Result<View, Failure> {
    let client = caller.reads_as()?;
    check_repository(context, &client, &call.repository)?;
    refuse_lost_repository(context, &call.repository).await?;
    context.log.catch_up().await?;
    context.log.ledger().read().read_view(&client, &call.repository).ok_or_else(not_caught_up)
}

/// Fails if the storage answers, and does not hold the repository.
pub async fn refuse_lost_repository(context: &Context, repository: &RepositoryId) -> Result<(), Failure> {
    match inventory::require_marker(context, repository).await {
        Err(failure) if failure.code == Code::Unavailable => Err(failure),
        // The client may reach the storage though this orchestrator does not.
        _ => Ok(()),
    }
}

/// Scrubs the objects that a client reports, and returns those confirmed as bad.
pub async fn handle_report(
    context: &Context,
    scrubs: &ReportScrubs,
    caller: &AuthorizedCaller<'_>,
    call: wire::Report,
) -> Result<Vec<ObjectKey>, Failure> {
    let client = caller.client()?;
    check_repository(context, &client, &call.repository)?;
    context.log.check_clock()?;
    check_or_catch_up(context, || tickets::authorize_damage_report(&context.log.ledger().read(), &client, &call))
        .await?;
    let domain = context.log.ledger().read().enrollment(&client).map(|enrollment| enrollment.domain);
    let domain_key = (call.repository, domain.ok_or_else(not_caught_up)?);

    // Scrub one report at a time for each client, so that a single client cannot take all permits.
    let client_guard = scrubs.busy_clients.try_begin(client)?;
    let permits = scrubs.permits.clone();
    let suspect_quotas = scrubs.suspect_quotas.clone();
    let checks = scrubs.inventory_checks.clone();
    let checking_copies = scrubs.checking_copies.clone();
    let scrub = ReportScrub {
        context: context.clone(),
        client,
        domain_key,
        permits,
        suspect_quotas,
        awaiting_recheck: scrubs.awaiting_recheck.clone(),
    };

    let (answer, result_receiver) = oneshot::channel();
    scrubs.tasks.spawn(async move {
        let mut findings = scrub.scrub_objects(&call.objects).await;
        drop(client_guard);
        let unsettled = findings.as_mut().map(|findings| std::mem::take(&mut findings.to_recheck)).unwrap_or_default();
        let intact = findings.as_mut().map(|findings| std::mem::take(&mut findings.intact)).unwrap_or_default();
        let marked = scrub.mark_suspect(findings).await;
        let more_missing = marked.as_ref().is_ok_and(|(_, more_missing)| *more_missing);
        let _ = answer.send(marked.map(|(bad, _)| bad));

        // The client has its answer, and does not wait for the remaining work.
        if more_missing {
            checks.compare_with_listing(&scrub.context, domain_key).await;
        }
        if scrub.recheck(unsettled).await {
            checks.compare_with_listing(&scrub.context, domain_key).await;
        }
        if !intact.is_empty()
            && let Ok(_permit) = checking_copies.try_begin(client)
            && let Ok(primary) = DomainStore::open(&scrub.context, domain_key.0, domain_key.1)
        {
            Box::pin(in_copies::request_repairs(&scrub.context, &primary, &client, &intact)).await;
        }
    });
    result_receiver.await.map_err(|_| Failure::retry("this orchestrator is shutting down"))?
}

/// The scrub of one client's report.
struct ReportScrub {
    context: Context,
    client: ClientId,
    domain_key: (RepositoryId, DomainId),
    permits: Arc<Semaphore>,
    suspect_quotas: Arc<Mutex<SuspectQuotas>>,
    /// Objects with a scheduled recheck.
    awaiting_recheck: Arc<Mutex<BTreeSet<ObjectKey>>>,
}

#[derive(Default)]
struct ScrubFindings {
    /// Newly found bad objects.
    suspects: Vec<Suspect>,
    /// Objects that were already suspect.
    already_suspect: Vec<ObjectKey>,
    /// Objects that the primary has intact.
    intact: Vec<ObjectKey>,
    /// Objects to recheck, with their delays.
    to_recheck: BTreeMap<ObjectKey, Duration>,
}

impl ReportScrub {
    /// Scrubs these objects.
    async fn scrub_objects(&self, objects: &[ObjectKey]) -> Result<ScrubFindings, Failure> {
        let Self { context, client, domain_key: (repository, domain), .. } = self;
        let store = DomainStore::open(context, *repository, *domain)?;
        let mut findings = ScrubFindings::default();
        for key in objects {
            // An earlier scrub may have finished after its caller left. Repeating it could take minutes.
            if store.is_damaged(key) {
                findings.already_suspect.push(*key);
                continue;
            }
            let _permit =
                self.permits.acquire().await.map_err(|_| Failure::retry("this orchestrator is shutting down"))?;
            match store.scrub(*key).await {
                ScrubVerdict::Sound => {
                    tracing::info!(%key, client = client.short(), "an object that was reported as damaged is intact");
                    findings.intact.push(*key);
                }
                ScrubVerdict::Bad { suspect, reason } => {
                    tracing::warn!(%key, reason, client = client.short(), "an object is suspect");
                    findings.suspects.push(suspect);
                }
                ScrubVerdict::Inconclusive { reason, retry_after } => {
                    tracing::warn!(%key, reason, "cannot check an object");
                    findings.to_recheck.extend(retry_after.map(|retry_after| (*key, retry_after)));
                }
            }
        }

        let original_client = store.original_client(client);
        let charge = |object| lock(&self.suspect_quotas).try_charge(&original_client, &[object]);
        findings.suspects =
            inventory::retain_reusable(context, self.domain_key, client, findings.suspects, charge).await?;
        Ok(findings)
    }

    /// Marks the findings as suspect. Returns the bad objects, and whether packs or segments are newly missing.
    async fn mark_suspect(&self, findings: Result<ScrubFindings, Failure>) -> Result<(Vec<ObjectKey>, bool), Failure> {
        let ScrubFindings { suspects, already_suspect, .. } = findings?;
        let bad = suspects.iter().map(|suspect| suspect.key).chain(already_suspect).collect();
        if suspects.is_empty() {
            return Ok((bad, false));
        }

        let is_shared = |key: &ObjectKey| matches!(key.prefix, ObjectPrefix::Pack(_) | ObjectPrefix::Index(_));
        let is_missing = suspects.iter().any(|suspect| suspect.is_missing && is_shared(&suspect.key));
        let log = &self.context.log;
        let (repository, domain) = self.domain_key;
        let epoch = log.ledger().read().dedup_state(&repository, &domain).map_or(0, |reuse| reuse.suspect_epoch());
        match log.propose(Command::MarkSuspect { repository, domain, objects: suspects }).await? {
            Applied::SuspectMarked(new_epoch) => Ok((bad, is_missing && new_epoch > epoch)),
            other => Err(unexpected_result(&other)),
        }
    }

    /// Rechecks possibly transient failures until they are settled. Returns whether more objects are missing.
    async fn recheck(&self, mut unsettled: BTreeMap<ObjectKey, Duration>) -> bool {
        unsettled.retain(|key, _| lock(&self.awaiting_recheck).insert(*key));
        let waiting: Vec<ObjectKey> = unsettled.keys().copied().collect();
        let mut more_missing = false;
        while let Some(wait) = unsettled.values().max() {
            self.context.env.clock.sleep(*wait).await;
            let objects: Vec<ObjectKey> = unsettled.into_keys().collect();
            let mut findings = self.scrub_objects(&objects).await;
            unsettled = findings.as_mut().map(|findings| std::mem::take(&mut findings.to_recheck)).unwrap_or_default();
            match self.mark_suspect(findings).await {
                Ok((_, more)) => more_missing |= more,
                Err(failure) => tracing::warn!(%failure, "cannot recheck unreadable objects"),
            }
        }
        lock(&self.awaiting_recheck).retain(|key| !waiting.contains(key));
        more_missing
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Serializes inventory checks: one at a time for a domain's shared objects, and one for each member's own.
#[derive(Clone, Default)]
struct InventoryChecks {
    histories: Arc<Mutex<InventoryHistories>>,
    /// Domains with a queued full comparison.
    queued_comparisons: Arc<Mutex<BTreeSet<(RepositoryId, DomainId)>>>,
}

type InventoryHistories =
    BTreeMap<(RepositoryId, DomainId, Option<ClientId>), Arc<tokio::sync::Mutex<InventoryHistory>>>;

impl InventoryChecks {
    fn history(
        &self,
        (repository, domain): (RepositoryId, DomainId),
        client: Option<ClientId>,
    ) -> Arc<tokio::sync::Mutex<InventoryHistory>> {
        lock(&self.histories).entry((repository, domain, client)).or_default().clone()
    }

    /// Runs a full comparison, since one missing object suggests more. The next backup waits for it.
    async fn compare_with_listing(&self, context: &Context, domain_key: (RepositoryId, DomainId)) {
        if !lock(&self.queued_comparisons).insert(domain_key) {
            return;
        }
        let _guard = self.history(domain_key, None).lock_owned().await;
        // This comparison may miss later losses, so allow another to be queued.
        lock(&self.queued_comparisons).remove(&domain_key);
        let (repository, domain) = domain_key;
        if let Err(failure) = inventory::check_all(context, repository, domain).await {
            tracing::warn!(%failure, domain = domain.short(), "cannot check the storage for missing objects");
        }
    }
}
