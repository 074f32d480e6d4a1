//! Handlers for fleet management: policy changes, client reports, orders and alerts.

use std::time::Duration;

use control::{
    ledger::{KeptOrder, check_report},
    orders::{self, Participation},
};
use env::notifier::Notice;
use protocol::{
    failure::Failure,
    record::{Channel, Order, Payload, Record, Selector, SignedRecord, Subject, Task},
    replicated::{Alert, Command, Condition, Enrollment, HealthIssue, Severity, cluster_version},
    wire,
};

use crate::{
    context::Context,
    requests::{Caller, await_cluster_version, propose_when_supported},
};

/// Short, so that the caller can try another orchestrator if this one has no quorum.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(2);
/// Shorter than the caller's timeout.
const TEST_TIMEOUT: Duration = Duration::from_secs(25);
/// The age after which an unchanged report is committed again.
const REPORT_SECS: u64 = 5 * 3600;
/// Clients that are named for one order.
const NAMED_MAX: usize = 50;

/// The base for the next policy change.
pub async fn policies(context: &Context) -> Result<wire::PolicyBase, Failure> {
    let synced = tokio::time::timeout(MAJORITY_TIMEOUT, context.log.sync()).await;
    synced.map_err(|_| Failure::retry("this orchestrator cannot reach a quorum"))??;
    let decided = context.serve_committed().await?.map(|index| index.hash());
    let index = context.records.set().read().winner(&Subject::Policies).map(|record| record.signed().clone());
    Ok(wire::PolicyBase { decided, index })
}

/// Commits a policy index, and distributes it.
pub async fn amend(context: &Context, call: wire::AmendPolicies) -> Result<(), Failure> {
    // Its author may have become an admin just now.
    context.log.admit_newest(context.records.set()).await?;
    propose_when_supported(context, Command::AmendPolicies { after: call.after, index: call.index }).await?;
    let records = context.serve_committed().await?.into_iter().collect();
    context.peers.broadcast(wire::Push { records }).await;
    Ok(())
}

pub async fn list_amendments(
    context: &Context,
    call: &wire::ListAmendments,
) -> Result<wire::Page<wire::Amendment>, Failure> {
    context.log.sync().await?;
    Ok(wire::Page::of(context.log.ledger().read().amendments(call.after).cloned()))
}

/// Commits a client's run report, unless it repeats a recent one.
pub async fn record_runs(context: &Context, caller: &Caller<'_>, call: wire::RecordRuns) -> Result<(), Failure> {
    let client = caller.client()?;
    check_report(&call.report)?;
    await_cluster_version(context, cluster_version::FLEET).await?;
    let known = context
        .log
        .ledger()
        .read()
        .reported(&client)
        .filter(|known| known.report == *call.report)
        .map(|known| known.at);
    if known.is_some_and(|at| context.now() < at.plus_secs(REPORT_SECS)) {
        return Ok(());
    }
    caller.propose(context, Command::RecordRuns { client, report: call.report }).await.map(drop)
}

/// A client's recent backups. Below cluster version 10 it fails as an older orchestrator does, so that the caller does
/// not take a list without failures for the whole history.
pub async fn list_runs(context: &Context, call: &wire::ListRuns) -> Result<wire::RunHistory, Failure> {
    context.log.sync().await?;
    let ledger = context.log.ledger().read();
    if ledger.cluster_version() < cluster_version::RUNS {
        return Err(Failure::invalid("the cluster keeps no history of runs until all orchestrators are upgraded"));
    }
    Ok(wire::RunHistory { runs: ledger.list_runs(&call.client), more: Default::default() })
}

/// Commits the caller's order.
pub async fn put_order(context: &Context, caller: &Caller<'_>, call: wire::PutOrder) -> Result<(), Failure> {
    if call.order.head.author != caller.incoming.caller {
        return Err(Failure::denied("an order must be sent by the person who signed it"));
    }
    check_restore_order(context, &call.order).await?;
    let person =
        context.records.set().read().winner(&Subject::Person(caller.incoming.caller)).map(|word| word.signed().clone());
    context.log.admit_newest(context.records.set()).await?;
    propose_when_supported(context, Command::AddOrder { order: call.order, person }).await?;
    context.notify_fleet();
    Ok(())
}

/// Refuses an order to restore that its client would never answer.
async fn check_restore_order(context: &Context, signed: &SignedRecord) -> Result<(), Failure> {
    let record = context.records.set().read().open(signed.clone());
    let Ok(Payload::Order(Order { task: Task::Restore, to: Selector::Client(client), .. })) =
        record.as_ref().map(Record::payload)
    else {
        return Ok(());
    };
    await_cluster_version(context, cluster_version::HISTORY).await?;
    if orders::is_too_old_to_restore(&context.log.ledger().read(), client) {
        return Err(Failure::invalid(
            "this client's version of nuthatch does not support ordered restores: upgrade it on the machine, and \
             restart its agent",
        ));
    }
    Ok(())
}

pub async fn list_orders(
    context: &Context,
    caller: &Caller<'_>,
    call: &wire::ListOrders,
) -> Result<wire::Page<wire::OrderStatus>, Failure> {
    context.log.sync().await?;
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let status = |kept: &KeptOrder| {
        let one = caller.owns().or(if let Selector::Client(client) = kept.order.to { Some(client) } else { None });
        let among: Vec<&Enrollment> =
            one.map_or_else(|| ledger.enrollments().collect(), |one| ledger.enrollment(&one).into_iter().collect());
        // Those that have failed, those that have not answered, and the rest.
        let mut groups = [(); 3].map(|()| Vec::new());
        for enrollment in among {
            match orders::participation(&records, &ledger, kept, enrollment) {
                Participation::None => {}
                Participation::Answered(answer) if answer.run.failed.is_some() => {
                    groups[0].push((enrollment, Some(answer)));
                }
                Participation::Waiting => groups[1].push((enrollment, None)),
                Participation::Answered(answer) => groups[2].push((enrollment, Some(answer))),
            }
        }
        let [failed, waiting, done] = groups.each_ref().map(|group| group.len() as u64);
        let named = groups.iter().flatten().take(NAMED_MAX);
        let clients: Vec<_> =
            named.map(|(who, answer)| (who.client, records.client_name(who).to_owned(), answer.clone())).collect();
        let is_shown = caller.owns().is_none() || !clients.is_empty();
        is_shown.then(|| wire::OrderStatus {
            id: kept.order.id,
            order: kept.record.clone(),
            done,
            failed,
            waiting,
            clients,
        })
    };
    let is_asked =
        |kept: &&KeptOrder| call.only.is_none_or(|id| id == kept.order.id) && call.after < Some(kept.order.id);
    Ok(wire::Page::of(ledger.orders().filter(is_asked).filter_map(status)))
}

pub async fn list_alerts(context: &Context, call: &wire::ListAlerts) -> Result<wire::Page<Alert>, Failure> {
    context.log.sync().await?;
    Ok(wire::Page::of(context.log.ledger().read().alerts(call.after).map(|(_, alert)| alert.clone())))
}

/// Sends a test alert from this node.
pub async fn test_alert(context: &Context, call: &wire::TestAlert) -> Result<(), Failure> {
    let (target, cluster, me) = {
        let records = context.records.set().read();
        let target = records.targets().map(|(target, _)| target).find(|target| target.name == call.target).cloned();
        let target = target.ok_or_else(|| Failure::not_found(format!("there is no alert target {:?}", call.target)))?;
        let me = records.roster().into_iter().find(|node| node.id() == context.me).map(|node| node.name);
        (target, records.keyset().map(|(_, keyset)| keyset.name.clone()).unwrap_or_default(), me.unwrap_or_default())
    };
    let text = "This is a test alert, sent on request to check that alerts are delivered.".into();
    let issue =
        HealthIssue { kind: "test".into(), severity: Severity::Info, text, advice: "No action is needed.".into() };
    let condition = Condition { client: None, about: me, tags: Vec::new(), notify: Vec::new(), issue };
    let since = context.now();
    let alert = Alert { condition, entry: since.0, since, over: None, notified: Vec::new() };
    let id = alert.id();
    let is_heartbeat = matches!(target.channel, Some(Channel::Heartbeat { .. }));
    let notice = Notice::of_alerts(id, cluster, if is_heartbeat { Vec::new() } else { vec![alert] });
    let sent = crate::delivery::send(context, &target, &notice, TEST_TIMEOUT).await;
    sent.map_err(|error| Failure::invalid(error.to_string()))
}
