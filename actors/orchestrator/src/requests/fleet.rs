//! Handlers for fleet management: policy changes, client reports, orders and alerts.

use std::time::Duration;

use control::{
    Ledger, RecordSet,
    ledger::{StoredOrder, check_new_report},
    orders::{self, OrderParticipation},
};
use env::notifier::Notice;
use protocol::{
    codec,
    failure::Failure,
    ids::ClientId,
    record::{Channel, Order, Selector, Subject},
    replicated::{Alert, Command, Condition, Enrollment, HealthIssue, Severity},
    wire,
};

use crate::{
    context::Context,
    requests::{AuthorizedCaller, catch_up_and_propose},
};

/// Short, so that the caller can try another orchestrator if this one has no quorum.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(2);
/// Shorter than the caller's timeout.
const TEST_TIMEOUT: Duration = Duration::from_secs(25);
/// The age after which an unchanged report is committed again.
const REPORT_REFRESH_SECS: u64 = 5 * 3600;
/// Clients that are named for one order.
const NAMED_CLIENTS_MAX: usize = 50;

/// The base for the next policy change.
pub async fn policy_base(context: &Context) -> Result<wire::PolicyBase, Failure> {
    let synced = tokio::time::timeout(MAJORITY_TIMEOUT, context.log.catch_up()).await;
    synced.map_err(|_| Failure::retry("this orchestrator cannot reach a quorum"))??;
    let decided = context.adopt_committed_policies().await?.map(|index| index.hash());
    let index = context.records.set().read().winner(&Subject::Policies).map(|record| record.signed().clone());
    Ok(wire::PolicyBase { decided, index })
}

/// Commits a policy index, and distributes it.
pub async fn amend_policies(context: &Context, call: wire::AmendPolicies) -> Result<(), Failure> {
    // Its author may have become an admin just now.
    context.log.admit_newest_keyset(context.records.set()).await?;
    catch_up_and_propose(context, Command::AmendPolicies { after: call.after, index: call.index }).await?;
    let records = context.adopt_committed_policies().await?.into_iter().collect();
    context.peers.broadcast(wire::Push { records }).await;
    Ok(())
}

pub async fn list_amendments(
    context: &Context,
    call: &wire::ListAmendments,
) -> Result<wire::Page<wire::Amendment>, Failure> {
    context.log.catch_up().await?;
    Ok(wire::Page::of(context.log.ledger().read().amendments_after(call.after).cloned()))
}

/// Commits a client's run report, unless it repeats a recent one.
pub async fn record_runs(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: wire::RecordRuns,
) -> Result<(), Failure> {
    let client = caller.client()?;
    check_new_report(&call.report)?;
    context.log.catch_up().await?;
    let same_report_at = context
        .log
        .ledger()
        .read()
        .last_report(&client)
        .filter(|last| last.report == *call.report)
        .map(|last| last.received_at);
    if same_report_at.is_some_and(|at| context.now() < at.plus_secs(REPORT_REFRESH_SECS)) {
        return Ok(());
    }
    caller.propose(context, Command::RecordRuns { client, report: call.report }).await.map(drop)
}

/// A client's recent backups.
pub async fn list_runs(context: &Context, call: &wire::ListRuns) -> Result<wire::RunHistory, Failure> {
    context.log.catch_up().await?;
    let ledger = context.log.ledger().read();
    Ok(wire::RunHistory { runs: ledger.list_runs(&call.client), more: Default::default() })
}

/// Commits the caller's order.
pub async fn put_order(context: &Context, caller: &AuthorizedCaller<'_>, call: wire::PutOrder) -> Result<(), Failure> {
    if call.order.head.author != caller.incoming.caller {
        return Err(Failure::denied("an order must be sent by the person who signed it"));
    }
    codec::decode::<Order>("order", &call.order.body.0)?.check_extensions()?;
    let subject = Subject::Person(caller.incoming.caller);
    let person = context.records.set().read().winner(&subject).map(|record| record.signed().clone());
    context.log.admit_newest_keyset(context.records.set()).await?;
    catch_up_and_propose(context, Command::AddOrder { order: call.order, person }).await?;
    context.wake_fleet_watchers();
    Ok(())
}

pub async fn list_orders(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: &wire::ListOrders,
) -> Result<wire::Page<wire::OrderStatus>, Failure> {
    context.log.catch_up().await?;
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let is_requested = |stored_order: &&StoredOrder| {
        call.only.is_none_or(|id| id == stored_order.order.id) && call.after < Some(stored_order.order.id)
    };
    let status = |stored_order: &StoredOrder| order_status(&records, &ledger, stored_order, caller.owned_client());
    Ok(wire::Page::of(ledger.orders().filter(is_requested).filter_map(status)))
}

/// Counts the answers to an order. `owned` restricts the result to the client that the caller owns, and gives `None` if
/// the order does not concern that client.
fn order_status(
    records: &RecordSet,
    ledger: &Ledger,
    stored_order: &StoredOrder,
    owned: Option<ClientId>,
) -> Option<wire::OrderStatus> {
    let addressed = if let Selector::Client(client) = stored_order.order.to { Some(client) } else { None };
    let enrollments: Vec<&Enrollment> = match owned.or(addressed) {
        Some(client) => ledger.enrollment(&client).into_iter().collect(),
        None => ledger.enrollments().collect(),
    };

    let mut failed = Vec::new();
    let mut waiting = Vec::new();
    let mut done = Vec::new();
    for enrollment in enrollments {
        match orders::participation(records, ledger, stored_order, enrollment) {
            OrderParticipation::NotAddressed => {}
            OrderParticipation::Answered(answer) if answer.run.failed.is_some() => {
                failed.push((enrollment, Some(answer)))
            }
            OrderParticipation::Answered(answer) => done.push((enrollment, Some(answer))),
            OrderParticipation::Waiting => waiting.push((enrollment, None)),
        }
    }

    let mut clients = Vec::new();
    for (enrollment, answer) in failed.iter().chain(&waiting).chain(&done).take(NAMED_CLIENTS_MAX) {
        clients.push((enrollment.client, records.client_name(enrollment).to_owned(), answer.clone()));
    }
    if owned.is_some() && clients.is_empty() {
        return None;
    }
    Some(wire::OrderStatus {
        id: stored_order.order.id,
        order: stored_order.record.clone(),
        done: done.len() as u64,
        failed: failed.len() as u64,
        waiting: waiting.len() as u64,
        clients,
    })
}

pub async fn list_alerts(context: &Context, call: &wire::ListAlerts) -> Result<wire::Page<Alert>, Failure> {
    context.log.catch_up().await?;
    Ok(wire::Page::of(context.log.ledger().read().alerts_after(call.after).map(|(_, alert)| alert.clone())))
}

/// Sends a test alert from this node.
pub async fn test_alert(context: &Context, call: &wire::TestAlert) -> Result<(), Failure> {
    let (target, cluster, own_name) = {
        let records = context.records.set().read();
        let Some((target, _)) = records.alert_targets().find(|(target, _)| target.name == call.target) else {
            return Err(Failure::not_found(format!("there is no alert target {:?}", call.target)));
        };
        let cluster = records.keyset().map(|(_, keyset)| keyset.name.clone()).unwrap_or_default();
        let own_entry = records.roster().into_iter().find(|node| node.id() == context.me);
        (target.clone(), cluster, own_entry.map(|node| node.name).unwrap_or_default())
    };

    let text = "This is a test alert, sent on request to check that alerts are delivered.".into();
    let issue =
        HealthIssue { kind: "test".into(), severity: Severity::Info, text, advice: "No action is needed.".into() };
    let condition = Condition { client: None, about: own_name, tags: Vec::new(), notify: Vec::new(), issue };
    let since = context.now();
    let alert = Alert { condition, entry: since.0, since, over: None, notified: Vec::new() };

    let id = alert.id();
    let is_heartbeat = matches!(target.channel, Some(Channel::Heartbeat { .. }));
    let notice = Notice::of_alerts(id, cluster, if is_heartbeat { Vec::new() } else { vec![alert] });
    let sent = crate::delivery::send(context, &target, &notice, TEST_TIMEOUT).await;
    sent.map_err(|error| Failure::invalid(error.to_string()))
}
