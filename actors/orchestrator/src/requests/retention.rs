//! Handlers for calls about retention, pruning and usage.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use control::{policy::SelectedPolicies, retention};
use protocol::{
    failure::Failure,
    record::Subject,
    replicated::{Command, DispositionStatement, PruneAction, PruneOptions, PruneStatement, SnapshotRecord},
    wire,
};

use crate::{
    context::Context,
    prune::check_may_delete,
    reads::ClientReads,
    requests::{AuthorizedCaller, catch_up_and_propose},
    retention::{judged_facts, measured_history, pin_requests},
};

/// Separated machines that one review names.
const SEPARATED_MAX: usize = 20;
/// The time for which a review measures new snapshots, so that it is final also right after a backup.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(3);

/// A client's snapshots with their marks, and the retention policy's reasons if those are asked for.
pub async fn review(context: &Context, call: wire::ReviewSnapshots) -> Result<wire::SnapshotReview, Failure> {
    context.log.catch_up().await?;
    replica_review(context, call).await
}

/// Lists a page of a client's snapshots from the local replica, with their marks. If the call asks for it, this also
/// evaluates the retention policy, and gives the reasons for keeping each snapshot.
pub async fn replica_review(context: &Context, call: wire::ReviewSnapshots) -> Result<wire::SnapshotReview, Failure> {
    let mut rules = Vec::new();
    let mut hold = None;
    let mut reasons = BTreeMap::new();
    let mut requested_pins = BTreeSet::new();
    if let Some(overrides) = &call.retention {
        context.adopt_committed_policies().await?;
        let reads = ClientReads::unshared(&context.env);
        let history = measured_history(context, &call.client, overrides, MEASURE_TIMEOUT, &reads).await?;
        reasons = history.keep_reasons(&judged_facts(context, &history, &reads).await?);
        if overrides.iter().any(|(name, _)| name == retention::ACCEPT_IMPORTS) {
            requested_pins = pin_requests(context, &history, &reads).await?;
        }
        rules = history.rules.texts();
        hold = history.pause_reason;
    }
    let now = context.now();
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let reviewed = |snapshot: &SnapshotRecord| {
        let mut record = SnapshotRecord { at: ledger.corrected_time(snapshot.at), ..snapshot.clone() };
        record.commit.segments.clear();
        if requested_pins.contains(&snapshot.id) {
            record.more.set(SnapshotRecord::PIN_REQUESTED, &());
        }
        let keep = reasons.get(&snapshot.id).map(|reasons| reasons.iter().map(ToString::to_string).collect());
        wire::ReviewedSnapshot { record, disposition: ledger.disposition_of(snapshot), keep }
    };
    let all = ledger.history(&call.client);
    let start =
        call.after.and_then(|after| all.iter().position(|snapshot| snapshot.id == after)).map_or(0, |at| at + 1);
    let separated =
        ledger.enrollments().filter(|clone| clone.former.is_some_and(|former| former.client == call.client));
    Ok(wire::SnapshotReview {
        incarnation: ledger.incarnation(),
        statements: ledger.statement_count(&call.client),
        rules,
        hold,
        shares: ledger.shares(&call.client).shares.iter().filter(|share| share.expires > now).count() as u64,
        separated: separated.take(SEPARATED_MAX).map(|clone| records.client_name(clone).to_owned()).collect(),
        snapshots: wire::Page::of(all.into_iter().skip(start).map(reviewed)),
    })
}

/// Commits the caller's statement about snapshots.
pub async fn change_disposition(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: wire::MarkSnapshots,
) -> Result<(), Failure> {
    let key = caller.incoming.caller;
    if call.statement.author != key {
        return Err(Failure::denied("a statement must be sent by the person who signed it"));
    }
    DispositionStatement::verify(&call.statement)?.check_extensions()?;
    let person = context.records.set().read().winner(&Subject::Person(key)).map(|record| record.signed().clone());
    context.log.admit_newest_keyset(context.records.set()).await?;
    catch_up_and_propose(context, Command::MarkSnapshots { statement: call.statement, person }).await.map(drop)
}

/// Commits an admin's statement about pruning, unless the storage is not fit for it.
pub async fn order_prune(context: &Context, call: wire::OrderPrune) -> Result<(), Failure> {
    let PruneStatement { repository, action, .. } = PruneStatement::verify(&call.statement)?;
    context.log.catch_up().await?;
    let is_schedule_irreversible =
        context.log.ledger().read().prune_schedule(&repository).1.is_some_and(|schedule| schedule.irreversible);
    match action {
        PruneAction::Enable(options) => check_may_delete(context, &repository, options).await?,
        PruneAction::Run(options) => {
            let irreversible = options.irreversible || is_schedule_irreversible;
            check_may_delete(context, &repository, PruneOptions { irreversible, ..options }).await?;
        }
        PruneAction::Disable | PruneAction::Measure(_) | PruneAction::Reindex => {}
    }
    context.log.admit_newest_keyset(context.records.set()).await?;
    catch_up_and_propose(context, Command::OrderPrune { statement: call.statement }).await.map(drop)
}

/// The state of pruning in every storage.
pub async fn status(context: &Context) -> Result<wire::PruningStatus, Failure> {
    context.log.catch_up().await?;
    let now = context.now();
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let storages = records.storages().map(|storage| {
        let repository = storage.repository;
        let (statements, schedule) = ledger.prune_schedule(&storage.repository);
        let domains = ledger.dedup_states().filter(|((stored_in, _), _)| *stored_in == repository).filter_map(
            |((_, domain), _)| {
                let name = records.domain(domain).map_or_else(|| domain.short(), |domain| domain.name.clone());
                Some(wire::DomainPruning { name, ..ledger.prune_status(&repository, domain, now)? })
            },
        );
        wire::StoragePruning {
            repository,
            name: storage.name.clone(),
            statements,
            schedule,
            domains: domains.collect(),
        }
    });
    Ok(wire::PruningStatus {
        incarnation: ledger.incarnation(),
        has_retention: retention::any_policy_sets(&records, retention::is_keep_field),
        storages: storages.collect(),
    })
}

/// The measured usage of each client in one repository.
pub async fn list_usage(context: &Context, call: &wire::ListUsage) -> Result<wire::Page<wire::NamedUsage>, Failure> {
    context.log.catch_up().await?;
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let rows = ledger.enrollments_after(call.after).filter_map(|enrollment| {
        let usage = ledger.client_usage(&enrollment.client, &call.repository)?;
        let quota = SelectedPolicies::of(&records, enrollment)
            .ok()
            .and_then(|selection| selection.resolve_field("quota").quota);
        Some(wire::NamedUsage {
            client: enrollment.client,
            name: records.client_name(enrollment).into(),
            domain: enrollment.domain,
            usage,
            quota,
        })
    });
    Ok(wire::Page::of(rows))
}

/// The space that one repository has used on each day.
pub async fn usage_history(context: &Context, call: &wire::GetUsageHistory) -> Result<Vec<wire::UsageSample>, Failure> {
    context.log.catch_up().await?;
    let now = context.now();
    Ok(context.log.ledger().read().usage_history(&call.repository, now))
}

/// The number of snapshot records that the ledger has, and has dropped, for a repository.
pub async fn count_records(context: &Context, call: &wire::CountRecords) -> Result<wire::RecordCounts, Failure> {
    context.log.catch_up().await?;
    Ok(context.log.ledger().read().record_counts(&call.repository))
}
