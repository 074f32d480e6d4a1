//! Handlers for admin calls, and for orchestrators that read each other's records.

use std::collections::{BTreeMap, BTreeSet};

use control::{
    CallerRole, Ledger, RecordSet, access::authorization::may_see_records, copies, health::verdict::without_texts,
};
use protocol::{
    failure::Failure,
    ids::{NodeId, PublicKey, TokenId},
    record::{Payload, Record, SecretId, SignedRecord, Subject, TokenTerms},
    replicated::{Applied, Command, Enrollment, audit::AuditEntry},
    time::UnixMillis,
    wire,
};

use crate::{
    consensus::unexpected_result,
    context::Context,
    health,
    requests::{AuthorizedCaller, client_status, not_caught_up},
};

/// Stores an admin's records, pushes them to the other orchestrators, and queues them for the audit trail. If they
/// include a keyset, it fails with `Retry` unless a majority has stored them.
pub async fn submit_records(
    context: &Context,
    naming_lock: &tokio::sync::Mutex<()>,
    call: wire::Submit,
) -> Result<(), Failure> {
    let records = context.records.verify(call.records)?;
    let is_audited = |record: &&Record| {
        !matches!(record.payload(), Payload::Address(_) | Payload::MemberSecrets(_) | Payload::Policy(_))
    };
    let to_audit = records.iter().filter(is_audited).map(|record| record.signed().clone()).collect();
    check_authors(context, &records)?;
    super::barrier::check_records(context, &records).await?;
    let push = wire::Push { records: records.iter().map(|record| record.signed().clone()).collect() };
    let has_keyset = records.iter().any(|record| matches!(record.payload(), Payload::Keyset(_)));
    let naming_guard = naming_lock.lock().await;
    check_names(context, &records)?;
    super::copies::check_location_changes(context, &records)?;
    context.records.insert(records).await?;
    drop(naming_guard);
    context.audit_queue.enqueue(to_audit);
    // The next request may go to any orchestrator, so push to all reachable ones first. The others pull later.
    let (response, ()) =
        tokio::join!(context.peers.broadcast(push), context.audit_queue.try_flush(&context.log, context.records.set()));
    // The count includes this orchestrator.
    let stored_count = response.len() + 1;
    // The next keyset is made from this one, so it must not be lost with one disk.
    let voters = context.log.status().voters.len();
    if has_keyset && stored_count <= voters / 2 {
        return Err(Failure::retry(format!(
            "only {stored_count} of {voters} orchestrators stored the new keyset: try again when the cluster has a \
             quorum"
        )));
    }
    Ok(())
}

/// Refuses a new domain or storage whose name is in use. During a rebuild, duplicate names are accepted, because the
/// lost cluster may have had them.
fn check_names(context: &Context, records: &[Record]) -> Result<(), Failure> {
    let set = context.records.set().read();
    let ledger = context.log.ledger().read();
    if ledger.is_importing() || context.awaits_rebuild(&ledger) {
        return Ok(());
    }
    records.iter().try_for_each(|record| set.check_name_is_free(record))
}

/// Rejects records that would be dropped because of their author, so that the sender gets an error.
fn check_authors(context: &Context, records: &[Record]) -> Result<(), Failure> {
    let set = context.records.set().read();
    let (number, keyset) = set.keyset().ok_or_else(not_caught_up)?;
    // Admins relay the address records that orchestrators sign themselves. The author may have been removed since.
    let is_own =
        |record: &Record| matches!(record.subject(), Subject::Address(node) if NodeId::of_key(record.author()) == node);
    let acts: Vec<Record> = records.iter().filter(|record| !is_own(record)).cloned().collect();
    let Some(refused) = set.first_refused(&acts) else { return Ok(()) };
    let is_admin = keyset.admins.iter().any(|admin| admin.key == *refused.author());
    Err(match refused.payload() {
        Payload::Unknown(..) => {
            Failure::invalid("this orchestrator does not support a required record type: upgrade nuthatch on it first")
        }
        Payload::Keyset(_) => Failure::denied("a keyset is not signed by this cluster's root key"),
        _ if !is_admin => Failure::denied("a record's author is not an admin of this cluster"),
        Payload::Secret(_) if refused.version().keyset <= number => {
            Failure::retry("this orchestrator has not received the record to which that secret belongs yet: try again")
        }
        _ => Failure::retry("this orchestrator has not received the newest keyset yet: try again"),
    })
}

/// Returns one page of clients with their health and activity. A machine, or a person who owns one, sees only that
/// machine. A machine gets its health without the texts, which may be about other machines.
pub async fn list_clients(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: &wire::ListClients,
) -> Result<wire::Page<wire::ClientStatus>, Failure> {
    context.log.catch_up().await?;
    let calling_machine = if let CallerRole::Client(client) = caller.standing { Some(client) } else { None };
    if calling_machine.is_some() {
        // Without the free space, its allowance would let in a disk of any size.
        health::storages::refresh(context, health::storages::RefreshScope::StartingPrimaries).await;
    }
    let mut judge = health::judge_with_copies(context);
    let now = context.now();
    let connected_keys: BTreeSet<PublicKey> =
        context.connections.bytes_by_connection().into_iter().map(|(key, _)| key).collect();
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let status = |enrollment: &Enrollment| {
        let summaries = &context.health.summaries;
        let is_connected = connected_keys.contains(&enrollment.keys.tls);
        let mut status = client_status(summaries, &records, &ledger, enrollment, is_connected);
        let health = judge.health(&records, &ledger, enrollment, now).map(|(health, _)| health);
        let activity = summaries.activity(&ledger, &enrollment.client, health.as_ref(), now);
        if let Some(health) = health {
            let health = health::progress::add_to_health(health, context, &enrollment.client);
            let health = if calling_machine.is_some() { without_texts(health) } else { health };
            status.health = Some(health);
        }
        status.activity = Some(activity);
        if !status.revoked {
            status.shares = ledger.open_shares(&enrollment.client, now);
        }
        status.kept_checks = Some(ledger.passed_checks(&enrollment.client));
        status.has_returned_backups = calling_machine.is_some() && has_returned_backups(&records, &ledger, &status);
        status.allowance = calling_machine.and_then(|_| judge.allowance(&records, &ledger, enrollment));
        status
    };
    let only_visible_client = calling_machine.or(caller.owned_client());
    Ok(match only_visible_client {
        Some(own) => {
            let enrollment = if call.after < Some(own) { ledger.enrollment(&own) } else { None };
            wire::Page::of(enrollment.map(status))
        }
        None => wire::Page::of(ledger.enrollments_after(call.after).map(status)),
    })
}

fn has_returned_backups(records: &RecordSet, ledger: &Ledger, status: &wire::ClientStatus) -> bool {
    let storages = copies::location_statuses(records, ledger);
    let mut all =
        storages.iter().flat_map(|storage| &storage.copies).filter_map(|copy| copy.state.returned_backups.as_ref());
    all.any(|backups| control::snapshots::returned::may_be_newest_of(backups, &status.enrollment.name, status.newest))
}

pub async fn list_tokens(context: &Context, call: &wire::ListTokens) -> Result<wire::Page<wire::TokenStatus>, Failure> {
    context.log.catch_up().await?;
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let refused: BTreeMap<_, _> = ledger.refused_redemptions().collect();
    let status = |terms: &TokenTerms| wire::TokenStatus {
        token: terms.token,
        name: terms.name.clone(),
        domain: terms.domain,
        uses: terms.uses,
        redeemed: ledger.token_use_count(terms),
        expires: terms.expires,
        revoked: records.is_token_revoked(&terms.token),
        refused: refused.get(&terms.token).map(|refusals| wire::TokenRefusals {
            count: refusals.count,
            last_at: refusals.last_at,
            last_name: refusals.last_name.clone(),
        }),
    };
    let after = call.after.unwrap_or(TokenId([0; 32]));
    Ok(wire::Page::of(records.tokens_after(&after).map(status)))
}

/// Returns one page of the records that the caller may see. With `call.all`, it includes those that lost against
/// another record of their subject. Storage credentials are returned only if the call names their subjects.
pub fn get_records(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: &wire::GetRecords,
) -> wire::Page<SignedRecord> {
    let records = context.records.set().read();
    let is_after_cursor = |record: &&Record| match call.after {
        Some(after) if call.all => record.subject_and_author() > after,
        // Another record of that subject may win by now, so the whole subject is skipped.
        Some((subject, _)) => record.subject() > subject,
        None => true,
    };
    let page = |candidates: &mut dyn Iterator<Item = &Record>| {
        let visible =
            candidates.filter(is_after_cursor).filter(|record| may_see_records(&caller.standing, &record.subject()));
        wire::Page::of(visible.map(|record| record.signed().clone()))
    };

    if call.subjects.is_empty() {
        let is_public = |record: &&Record| {
            !matches!(record.subject(), Subject::Secret(SecretId::StorageMinting(_) | SecretId::StorageLocation(..)))
        };
        if call.all {
            return page(&mut records.iter().filter(is_public));
        }
        // There is one of these for each client, and for each change of a policy.
        let is_numerous = |record: &Record| matches!(record.subject(), Subject::MemberSecrets(_) | Subject::Policy(_));
        return page(&mut records.winners().filter(is_public).filter(|record| !is_numerous(record)));
    }

    let subjects: BTreeSet<Subject> = call.subjects.iter().copied().collect();
    if call.all {
        page(&mut subjects.into_iter().flat_map(|subject| records.all_about(subject)))
    } else {
        page(&mut subjects.iter().filter_map(|subject| records.winner(subject)))
    }
}

pub async fn set_time(context: &Context, call: wire::SetTime) -> Result<UnixMillis, Failure> {
    match context.log.propose(Command::SetTime { check: call.check }).await? {
        Applied::TimeSet(decided) => Ok(decided),
        other => Err(unexpected_result(&other)),
    }
}

/// Commits a command that starts or continues a rebuild.
pub async fn commit_rebuild_step(context: &Context, command: Command) -> Result<u64, Failure> {
    match context.log.propose(command).await? {
        Applied::Imported(count) => Ok(count),
        other => Err(unexpected_result(&other)),
    }
}

pub async fn list_audit(context: &Context, call: &wire::ListAudit) -> Result<wire::Page<AuditEntry>, Failure> {
    context.log.catch_up().await?;
    Ok(wire::Page::of(context.log.ledger().read().audit_entries_after(call.after).cloned()))
}
