//! Answers calls to an orchestrator that belongs to a cluster.
//!
//! Invariant: every call is authorized by the caller's current role. A refusal that replica lag could explain is
//! returned only after a linearizable read (`catch_up`).

mod admin;
mod barrier;
mod commits;
mod configuration;
mod copies;
mod cut_off;
mod damage_reports;
mod fleet;
mod joining;
mod keys;
mod leases;
mod locks;
mod peer_records;
mod peers;
mod readers;
mod recovery_tokens;
mod replica;
mod retention;
mod rolled_back;
mod snapshots;
mod tickets;

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use actors_net::IncomingCall;
use control::{CallerRole, Ledger, RecordSet, access::rate_limit::CommandBudgets, authorize, policy::SelectedPolicies};
use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, RepositoryId},
    record::Role,
    replicated::{Applied, Command, Enrollment},
    wire::{self, Answer, Reply, Request},
};

use crate::{
    context::Context,
    health::{progress, status},
};

/// Answers calls. Clones share what is under way.
#[derive(Clone)]
pub struct RequestHandlers {
    pub context: Context,
    commit_reads: commits::CommitReadLimits,
    report_scrubs: damage_reports::ReportScrubs,
    /// Per-client rate limits on log proposals.
    budgets: Arc<Mutex<CommandBudgets>>,
    /// Held from the check of a new record's name until the record is inserted.
    naming_lock: Arc<tokio::sync::Mutex<()>>,
    /// The clients for which a copy is being listed.
    listing_clients: BusyClients,
}

impl RequestHandlers {
    pub fn new(context: Context) -> Self {
        Self {
            context,
            commit_reads: commits::CommitReadLimits::default(),
            report_scrubs: damage_reports::ReportScrubs::default(),
            budgets: Arc::default(),
            naming_lock: Default::default(),
            listing_clients: BusyClients::default(),
        }
    }

    /// Answers one call.
    #[env::boxed]
    pub async fn answer(&self, incoming: IncomingCall) -> Answer {
        let context = &self.context;
        let standing = authorize_caller(context, &incoming).await?;
        if let CallerRole::Orchestrator(node) = standing {
            context.peers.refuse_duplicate_process(node, incoming.process()).await?;
        }
        rolled_back::refuse(context, &incoming.request).await?;
        self.check_budget(&standing, &incoming.request)?;
        barrier::check_call(context, &incoming.request).await?;
        let caller = AuthorizedCaller { standing, incoming: &incoming };
        match incoming.request.clone() {
            Request::Hello(_) | Request::Adopt(_) | Request::GetVersions(_) | Request::GetReferral(_) => {
                Err(Failure::internal("a handshake request reached the wrong handler"))
            }
            Request::Redeem(call) => joining::redeem(context, &caller, call).await.map(Reply::Redeemed),
            Request::GetEnrollmentSecret(call) => {
                joining::get_enrollment_secret(context, &caller, call.token).map(Reply::EnrollmentSecret)
            }
            Request::Acknowledge(call) => {
                joining::acknowledge(context, &caller, call.token).await.map(Reply::Acknowledged)
            }
            Request::Configure(_) => configuration::configure(context, &caller).map(Reply::Configured),
            Request::Watch(call) => configuration::watch(context, &caller, &call).await.map(Reply::Watched),
            Request::Grant(call) => {
                let repository = call.repository;
                let grant = Box::pin(leases::grant(context, &caller, call));
                cut_off::unless_cut_off(context, repository, grant).await.map(Reply::Granted)
            }
            Request::MintPuts(call) => tickets::mint_puts(context, &caller, &call).await.map(Reply::MintedPuts),
            Request::MintGets(call) => tickets::mint_gets(context, &caller, &call, None).await.map(Reply::MintedGets),
            Request::MintCopyGets(call) => {
                tickets::mint_gets(context, &caller, &call.gets, Some(call.slot)).await.map(Reply::MintedCopyGets)
            }
            Request::ListCopySegments(call) => {
                copies::list_segments(context, &self.listing_clients, &caller, &call).await.map(Reply::CopySegments)
            }
            Request::GetCopies(_) => copies::status(context).await.map(Reply::Copies),
            Request::TestLocks(call) => locks::test(context, call).await.map(Reply::LocksTested),
            Request::RunCopy(call) => copies::request_run(context, call).await.map(Reply::CopyRequested),
            Request::Commit(call) => {
                let repository = call.repository;
                let commit = Box::pin(commits::commit(context, &self.commit_reads, &caller, call));
                cut_off::unless_cut_off(context, repository, commit).await.map(Reply::Committed)
            }
            Request::Close(call) => leases::close(context, &caller, call).await.map(Reply::Closed),
            Request::CheckStorage(call) => {
                let check =
                    Box::pin(damage_reports::check_storage(context, &self.report_scrubs, &caller, call.repository));
                cut_off::unless_cut_off(context, call.repository, check).await.map(Reply::CheckedStorage)
            }
            Request::GetView(call) => damage_reports::get_view(context, &caller, &call).await.map(Reply::Surveyed),
            Request::Report(call) => {
                damage_reports::handle_report(context, &self.report_scrubs, &caller, call).await.map(Reply::Reported)
            }
            Request::RecordPresence(call) => {
                leases::record_presence(context, &caller, call).await.map(Reply::PresenceRecorded)
            }
            Request::Separate(call) => leases::separate_clone(context, &caller, call).await.map(Reply::Separated),
            Request::StoreKeeperKey(call) => {
                snapshots::store_keeper_key(context, &caller, call).await.map(Reply::KeeperKeyStored)
            }
            Request::ListAttests(call) => snapshots::list_attests(context, &caller, call).await.map(Reply::Attests),
            Request::DepositKeyRing(call) => keys::deposit_key_ring(context, &caller, call).await.map(Reply::Deposited),
            Request::FindClient(call) => {
                keys::find_client(context, &caller, &call).await.map(Box::new).map(Reply::FoundClient)
            }
            Request::FindByToken(call) => {
                recovery_tokens::find(context, &caller, &call).await.map(Box::new).map(Reply::FoundByToken)
            }
            Request::ReplaceKeys(call) => keys::replace_keys(context, &caller, call).await.map(Reply::KeysReplaced),
            Request::AdmitReader(call) => readers::admit(context, &caller, call).await.map(Reply::ReaderAdmitted),
            Request::ListTenures(call) => keys::list_tenures(context, &call).await.map(Reply::Tenures),
            Request::GetSecrets(_) => keys::later_secrets(context, &caller).map(Reply::Secrets),
            Request::Rotate(call) => keys::rotate(context, call).await.map(Reply::Rotated),
            Request::PutShare(call) => keys::put_share(context, call).await.map(Reply::ShareUpdated),
            Request::ListShares(_) => keys::list_shares(context, &caller).await.map(Reply::Shares),
            Request::ListSnapshots(call) => {
                snapshots::list_snapshots(context, &caller, &call).await.map(Reply::Snapshots)
            }
            Request::ReadReplica(call) => replica::read(context, &caller, call).await.map(Reply::ReplicaRead),
            Request::Submit(call) => {
                admin::submit_records(context, &self.naming_lock, call).await.map(Reply::Submitted)
            }
            Request::PutEnrollmentSecret(call) => {
                joining::put_enrollment_secret(context, &caller, call).await.map(Reply::EnrollmentSecretStored)
            }
            Request::Status(_) => Ok(Reply::StatusIs(status::node_status(context))),
            Request::Inspect(_) => Ok(Reply::Inspected(status::inspect_for(context, &standing).await)),
            Request::GetDiagnostics(_) => Ok(Reply::Diagnostics(status::diagnostics_for(context, &standing).await)),
            Request::ReportProgress(call) => {
                progress::record_backups(context, &standing, call).map(Reply::ProgressReported)
            }
            Request::ReportRestores(call) => {
                progress::record_restores(context, &standing, call).map(Reply::RestoresReported)
            }
            Request::ListRuns(call) => fleet::list_runs(context, &call).await.map(Reply::Runs),
            Request::ListAudit(call) => admin::list_audit(context, &call).await.map(Reply::Audit),
            Request::BeginRebuild(call) => {
                admin::commit_rebuild_step(context, Command::BeginRebuild { charter: call.charter })
                    .await
                    .map(Reply::RebuildBegun)
            }
            Request::Import(call) => {
                let wire::Import { from, items } = call;
                admin::commit_rebuild_step(context, Command::ImportItems { from, items }).await.map(Reply::Imported)
            }
            Request::SetTime(call) => admin::set_time(context, call).await.map(Reply::TimeSet),
            Request::ListClients(call) => admin::list_clients(context, &caller, &call).await.map(Reply::Clients),
            Request::ListTokens(call) => admin::list_tokens(context, &call).await.map(Reply::Tokens),
            Request::GetRecords(call) => Ok(Reply::Records(admin::get_records(context, &caller, &call))),
            Request::GetPolicies(_) => fleet::policy_base(context).await.map(Reply::Policies),
            Request::AmendPolicies(call) => fleet::amend_policies(context, call).await.map(Reply::Amended),
            Request::ListAmendments(call) => fleet::list_amendments(context, &call).await.map(Reply::Amendments),
            Request::RecordRuns(call) => fleet::record_runs(context, &caller, call).await.map(Reply::RunsRecorded),
            Request::PutOrder(call) => fleet::put_order(context, &caller, call).await.map(Reply::OrderAdded),
            Request::ListOrders(call) => fleet::list_orders(context, &caller, &call).await.map(Reply::Orders),
            Request::ListAlerts(call) => fleet::list_alerts(context, &call).await.map(Reply::Alerts),
            Request::TestAlert(call) => fleet::test_alert(context, &call).await.map(Reply::Tested),
            Request::ReviewSnapshots(call) => retention::review(context, call).await.map(Reply::ReviewedSnapshots),
            Request::MarkSnapshots(call) => {
                retention::change_disposition(context, &caller, call).await.map(Reply::MarkedSnapshots)
            }
            Request::OrderPrune(call) => retention::order_prune(context, call).await.map(Reply::OrderedPrune),
            Request::GetPruning(_) => retention::status(context).await.map(Reply::Pruning),
            Request::ListUsage(call) => retention::list_usage(context, &call).await.map(Reply::Usages),
            Request::CountRecords(call) => retention::count_records(context, &call).await.map(Reply::CountedRecords),
            Request::GetUsageHistory(call) => retention::usage_history(context, &call).await.map(Reply::UsageHistory),
            Request::GetReport(call) => {
                crate::report::page(context, &call).await.map(Box::new).map(Reply::FleetReported)
            }
            Request::Raft(call) => peers::handle_raft(context, &caller, &call).await.map(Reply::RaftResponse),
            Request::GetPromise(call) => Ok(Reply::Recalled(context.log.promise_of(call.voter))),
            Request::Propose(call) => context.log.handle_proposals(call.commands).await.map(Reply::Proposed),
            Request::ReadIndex(_) => context.log.read_index().await.map(Reply::ReadIndexIs),
            Request::GetAcknowledgements(_) => Ok(Reply::Acknowledgements(context.log.own_acknowledgements())),
            Request::ProbeStorages(_) => Ok(Reply::UnreachableStorages(status::probe_storages(context).await)),
            Request::TakeOver(_) => peers::take_over(context, &caller).await.map(Reply::TookOver),
            Request::Push(call) => context.records.verify_and_insert(call.records).await.map(Reply::Pushed),
            Request::Reconcile(call) => context.records.answer_reconcile(&call).map(Reply::Reconciled),
            Request::Fetch(call) => context.records.answer_fetch(&call).map(Reply::Fetched),
            Request::Moved(call) => peers::handle_moved(context, &caller, call).await.map(Reply::Noted),
        }
    }
}

impl RequestHandlers {
    /// Refuses a client that exceeds its rate limit on proposals.
    fn check_budget(&self, standing: &CallerRole, request: &Request) -> Result<(), Failure> {
        let Some(client) = standing.client() else { return Ok(()) };
        if !is_replicated(request) {
            return Ok(());
        }
        // A client that retries through an outage must not use up the budget for its next backup.
        if self.context.log.is_cut_off() {
            return Ok(());
        }
        let now = self.context.env.clock.monotonic();
        let taken = self.budgets.lock().unwrap_or_else(PoisonError::into_inner).spend(&client, now);
        taken.map_err(|wait| {
            tracing::warn!(client = client.short(), call = request.name(), "rate-limiting a client");
            Failure::retry(format!("this client has sent too many requests: try again in {} s", wait.as_secs() + 1))
        })
    }
}

/// Whether a client's request causes a log proposal.
fn is_replicated(request: &Request) -> bool {
    matches!(
        request,
        Request::Redeem(_)
            | Request::Acknowledge(_)
            | Request::Grant(_)
            | Request::Commit(_)
            | Request::Close(_)
            | Request::Report(_)
            | Request::RecordPresence(_)
            | Request::Separate(_)
            | Request::StoreKeeperKey(_)
            | Request::DepositKeyRing(_)
            | Request::PutShare(_)
            | Request::RecordRuns(_)
    )
}

/// Authorizes a call, and returns the caller's role. An unknown caller may be a client whose enrollment is not applied
/// here yet, which a linearizable read settles.
async fn authorize_caller(context: &Context, incoming: &IncomingCall) -> Result<CallerRole, Failure> {
    let standing = context.standing(&incoming.caller);
    if matches!(standing, CallerRole::Client(_) | CallerRole::Unauthenticated) {
        check_clients_are_known(context)?;
    }

    let permitted = match authorize(&standing, &incoming.request) {
        Err(_) if standing == CallerRole::Unauthenticated => {
            context.log.catch_up().await?;
            let standing = context.standing(&incoming.caller);
            if standing != CallerRole::Unauthenticated {
                probe::sometimes("a stranger turns out to be known, after a look at the leader");
            }
            authorize(&standing, &incoming.request).map(|()| standing)
        }
        permitted => permitted.map(|()| standing),
    }?;

    match permitted {
        CallerRole::Guest(_) => check_share_is_valid(context, incoming)?,
        CallerRole::Person(_) => check_role_is_valid(context, incoming)?,
        CallerRole::Reader(client) if !matches!(incoming.request, Request::AdmitReader(_)) => {
            readers::check(context, &client, &incoming.caller).await?;
        }
        _ => {}
    }
    Ok(permitted)
}

/// Fails while this node's ledger lacks the enrollments.
fn check_clients_are_known(context: &Context) -> Result<(), Failure> {
    // A new node without the log knows no clients. Fail at once, so that the caller tries another.
    if !context.log.is_member() {
        return Err(not_caught_up());
    }
    let ledger = context.log.ledger().read();
    if ledger.is_importing() || context.awaits_rebuild(&ledger) {
        return Err(Failure::retry("the cluster's ledger is being rebuilt from its backup: try again soon"));
    }
    Ok(())
}

fn check_share_is_valid(context: &Context, incoming: &IncomingCall) -> Result<(), Failure> {
    context.log.check_clock()?;
    let now = context.env.clock.now();
    let ledger = context.log.ledger().read();
    if ledger.share_of_guest(&incoming.caller).is_none_or(|(_, share)| share.expires <= now) {
        return Err(Failure::denied("the share has expired"));
    }
    Ok(())
}

fn check_role_is_valid(context: &Context, incoming: &IncomingCall) -> Result<(), Failure> {
    context.log.check_clock()?;
    let expires = context.records.set().read().person(&incoming.caller).map(|person| person.expires);
    if expires.is_none_or(|expires| expires <= context.env.clock.now()) {
        return Err(Failure::denied("your role has expired: ask an admin to renew it with `nuthatch person add`"));
    }
    Ok(())
}

/// Runs `check` against the local replica. A failure may be due to lag, so the check is then repeated after a
/// linearizable read.
pub async fn check_or_catch_up(context: &Context, check: impl Fn() -> Result<(), Failure>) -> Result<(), Failure> {
    if check().is_ok() {
        return Ok(());
    }
    context.log.catch_up().await?;
    check()
}

/// Checks that a client may read a repository: its domain has stored data there, it has a lease there, or its policy
/// names that storage.
pub fn check_repository(context: &Context, client: &ClientId, repository: &RepositoryId) -> Result<(), Failure> {
    let domain = domain_of(context, client)?;
    let is_used = {
        let ledger = context.log.ledger().read();
        ledger.has_stored(repository, &domain) || ledger.lease(client, repository).is_some()
    };
    if is_used { Ok(()) } else { check_policy_storage(context, client, repository) }
}

/// Checks that a client's policy names the storage of this repository, which is the only one that it may write to.
pub fn check_policy_storage(context: &Context, client: &ClientId, repository: &RepositoryId) -> Result<(), Failure> {
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let selection = SelectedPolicies::of(&records, ledger.enrollment(client).ok_or_else(not_caught_up)?)?;
    let storage = selection.storage(&records)?;
    match selection.revision {
        _ if storage.repository == *repository => Ok(()),
        0 if records.storage(repository).is_none() => {
            Err(Failure::denied(format!("repository {repository} does not belong to this client's domain")))
        }
        // The client or this orchestrator may not have received a change of the policy yet.
        _ => Err(Failure::retry(format!(
            "this client's policy names another storage, {:?}: if this persists, update nuthatch on the client",
            storage.name
        ))),
    }
}

/// Proposes a command once a quorum has answered, so that it cannot take effect long after its caller was refused.
pub async fn catch_up_and_propose(context: &Context, command: Command) -> Result<Applied, Failure> {
    context.log.catch_up().await?;
    context.log.propose(command).await
}

/// The domain of a client.
pub fn domain_of(context: &Context, client: &ClientId) -> Result<DomainId, Failure> {
    let ledger = context.log.ledger().read();
    ledger.enrollment(client).map(|enrollment| enrollment.domain).ok_or_else(not_caught_up)
}

pub fn client_status(
    summaries: &control::health::ClientSummaries,
    records: &RecordSet,
    ledger: &Ledger,
    enrollment: &Enrollment,
    connected: bool,
) -> wire::ClientStatus {
    let client = &enrollment.client;
    let revoked = records.are_keys_revoked(client, enrollment.certificate_number);
    let escrow_boxes = ledger.key_ring(client).into_iter().flat_map(|ring| &ring.escrow);
    wire::ClientStatus {
        revoked,
        connected,
        snapshots: summaries.totals(ledger, client).snapshots,
        newest: ledger.last_taken_at(client),
        lease: ledger.open_leases_of(client).next().map(|lease| lease.id),
        machines: ledger.active_clones(client),
        custody: ledger.custody(client),
        is_recoverable: revoked && !records.is_client_revoked(client),
        escrow_algorithms: escrow_boxes.map(|sealed| sealed.algorithm).collect(),
        ..wire::ClientStatus::new(Enrollment { name: records.client_name(enrollment).into(), ..enrollment.clone() })
    }
}

/// An authorized call and its caller's role.
pub struct AuthorizedCaller<'a> {
    pub standing: CallerRole,
    pub incoming: &'a IncomingCall,
}

impl AuthorizedCaller<'_> {
    /// The client that calls, if it is one.
    pub fn client(&self) -> Result<ClientId, Failure> {
        self.standing.client().ok_or_else(|| Failure::denied("only an enrolled client may make this request"))
    }

    /// Proposes a client's command, which is rejected if the caller's keys have been replaced by then.
    pub async fn propose(&self, context: &Context, command: Command) -> Result<Applied, Failure> {
        context.log.propose_for(&self.incoming.caller, command).await
    }

    /// The client to which the caller's access is limited, if the caller is a person with the owner role.
    pub fn owned_client(&self) -> Option<ClientId> {
        match self.standing {
            CallerRole::Person(Role::Owner(client)) => Some(client),
            _ => None,
        }
    }

    /// The calling client, or the client whose snapshots a guest or a reader reads.
    pub fn reads_as(&self) -> Result<ClientId, Failure> {
        self.standing.readable_client().ok_or_else(|| Failure::denied("only an enrolled client may make this request"))
    }
}

/// The retryable error for state that this node's replica has not received yet.
pub fn not_caught_up() -> Failure {
    Failure::retry("this orchestrator has not caught up with the cluster yet: try again, or try another orchestrator")
}

/// Limits each client to one request of a kind at a time.
#[derive(Clone, Default)]
pub struct BusyClients(Arc<Mutex<BTreeSet<ClientId>>>);

/// A client's turn; it ends when this is dropped.
pub struct BusyGuard(BusyClients, ClientId);

impl BusyClients {
    fn clients(&self) -> MutexGuard<'_, BTreeSet<ClientId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks a client as busy until the result is dropped. Fails with a retryable error if it is busy already.
    pub fn try_begin(&self, client: ClientId) -> Result<BusyGuard, Failure> {
        if self.clients().insert(client) {
            Ok(BusyGuard(self.clone(), client))
        } else {
            Err(Failure::retry("an earlier request of the same kind from this client is still in progress"))
        }
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.clients().remove(&self.1);
    }
}
