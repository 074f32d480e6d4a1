//! Handlers for admin calls, and for orchestrators that read each other's records.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
    time::Duration,
};

use control::{
    Ledger, Standing,
    access::authorization::may_see,
    health::{Judge, issues},
};
use env::run_blocking;
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    ids::{NodeId, PublicKey, RepositoryId, TokenId},
    record::{Payload, Record, SecretId, SignedRecord, Storage, Subject, TokenTerms},
    replicated::{Applied, Command, Enrollment, audit::AuditEntry},
    time::UnixMillis,
    wire,
};

use crate::{
    consensus::unexpected,
    orchestrator::{
        context::Context,
        marker_check::Marker,
        requests::{Caller, client_status, not_here_yet},
    },
};

/// The timeout for reading a storage's marker. It is shorter than the caller's.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of storages checked concurrently.
const STORAGES_AT_A_TIME: usize = 16;
/// Targets that a status names as not reached.
const UNREACHED_MAX: usize = 16;

/// Takes records from an admin, and passes them on.
pub async fn submit(context: &Context, naming: &tokio::sync::Mutex<()>, call: wire::Submit) -> Result<(), Failure> {
    let records = context.records.open(call.records)?;
    let is_act = |record: &&Record| {
        !matches!(record.payload(), Payload::Address(_) | Payload::MemberSecrets(_) | Payload::Policy(_))
    };
    let acts = records.iter().filter(is_act).map(|record| record.signed().clone()).collect();
    check_authors(context, &records)?;
    let push = wire::Push { records: records.iter().map(|record| record.signed().clone()).collect() };
    let keyset = records.iter().any(|record| matches!(record.payload(), Payload::Keyset(_)));
    let turn = naming.lock().await;
    check_names(context, &records)?;
    context.records.insert(records).await?;
    drop(turn);
    context.acts.note(acts);
    // The next request may go to any orchestrator, so push to all reachable ones first. The others pull later.
    let (told, ()) =
        tokio::join!(context.peers.broadcast(push), context.acts.try_flush(&context.log, context.records.set()));
    let kept = told.len() + 1;
    // The next keyset is made from this one, so it must not be lost with one disk.
    let voters = context.log.status().voters.len();
    if keyset && kept <= voters / 2 {
        return Err(Failure::retry(format!(
            "only {kept} of {voters} orchestrators stored the new keyset: try again when the cluster has a quorum"
        )));
    }
    Ok(())
}

/// Refuses a new domain or storage whose name is in use. A rebuild hands over what there was, duplicates included.
fn check_names(context: &Context, records: &[Record]) -> Result<(), Failure> {
    let (set, ledger) = (context.records.set().read(), context.log.ledger().read());
    if ledger.is_importing() || context.is_rebuilt_later(&ledger) {
        return Ok(());
    }
    records.iter().try_for_each(|record| set.check_name_is_free(record))
}

/// Rejects records that would be dropped because of their author, so that the sender gets an error.
fn check_authors(context: &Context, records: &[Record]) -> Result<(), Failure> {
    let set = context.records.set().read();
    let (number, keyset) = set.keyset().ok_or_else(not_here_yet)?;
    // Admins relay the address records that orchestrators sign themselves. The author may have been removed since.
    let is_own =
        |record: &Record| matches!(record.subject(), Subject::Address(node) if NodeId::of_key(record.author()) == node);
    let acts: Vec<Record> = records.iter().filter(|record| !is_own(record)).cloned().collect();
    let Some(refused) = set.refused(&acts) else { return Ok(()) };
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

pub async fn list_clients(
    context: &Context,
    caller: &Caller<'_>,
    call: &wire::ListClients,
) -> Result<wire::Page<wire::ClientStatus>, Failure> {
    context.log.sync().await?;
    let connected: BTreeSet<PublicKey> = context.connections.open().into_iter().map(|(key, _)| key).collect();
    let (records, ledger) = (context.records.set().read(), context.log.ledger().read());
    let (mut judge, now) = (Judge::default(), context.now());
    let status = |enrollment: &Enrollment| {
        let mut status = client_status(&records, &ledger, enrollment, connected.contains(&enrollment.keys.tls));
        if let Some((health, _)) = judge.health(&records, &ledger, enrollment, now) {
            status.more.set(wire::ClientStatus::HEALTH, &health);
        }
        status.more.set(wire::ClientStatus::ACTIVITY, &ledger.activity(&enrollment.client, now));
        status
    };
    let is_shown = |enrollment: &&Enrollment| caller.owns().is_none_or(|own| own == enrollment.client);
    Ok(wire::Page::of(ledger.enrollments_after(call.after).filter(is_shown).map(status)))
}

pub async fn list_tokens(context: &Context, call: &wire::ListTokens) -> Result<wire::Page<wire::TokenStatus>, Failure> {
    context.log.sync().await?;
    let (records, ledger) = (context.records.set().read(), context.log.ledger().read());
    let refused: BTreeMap<_, _> = ledger.refused_redemptions().collect();
    let status = |terms: &TokenTerms| wire::TokenStatus {
        token: terms.token,
        name: terms.name.clone(),
        domain: terms.domain,
        uses: terms.uses,
        redeemed: ledger.redeemed(&terms.token),
        expires: terms.expires,
        revoked: records.token_revoked(&terms.token),
        refused: refused.get(&terms.token).map(|refusals| wire::TokenRefusals {
            count: refusals.count,
            last_at: refusals.last_at,
            last_name: refusals.last_name.clone(),
        }),
    };
    let after = call.after.unwrap_or(TokenId([0; 32]));
    Ok(wire::Page::of(records.tokens_after(&after).map(status)))
}

pub fn get_records(context: &Context, caller: &Caller<'_>, call: &wire::GetRecords) -> wire::Page<SignedRecord> {
    let records = context.records.set().read();
    let is_rest = |record: &&Record| match call.after {
        Some(after) if call.all => record.subject_and_author() > after,
        // Another one may win by now.
        Some((subject, _)) => record.subject() > subject,
        None => true,
    };
    let page = |found: &mut dyn Iterator<Item = &Record>| {
        wire::Page::of(
            found
                .filter(is_rest)
                .filter(|record| may_see(&caller.standing, &record.subject()))
                .map(|record| record.signed().clone()),
        )
    };
    if call.subjects.is_empty() {
        let is_public = |record: &&Record| !matches!(record.subject(), Subject::Secret(SecretId::StorageMinting(_)));
        return match call.all {
            true => page(&mut records.iter().filter(is_public)),
            // There is one for each client, and for each change of a policy.
            false => page(
                &mut records
                    .winners()
                    .filter(is_public)
                    .filter(|record| !matches!(record.subject(), Subject::MemberSecrets(_) | Subject::Policy(_))),
            ),
        };
    }
    let subjects: BTreeSet<Subject> = call.subjects.iter().copied().collect();
    match call.all {
        true => page(&mut subjects.into_iter().flat_map(|subject| records.about(subject))),
        false => page(&mut subjects.iter().filter_map(|subject| records.winner(subject))),
    }
}

pub fn inspect(context: &Context) -> wire::Inspection {
    let ledger = context.log.ledger().read();
    wire::Inspection {
        agent: crate::AGENT.into(),
        voter: context.identity.voter(),
        readiness: wire::Readiness::Open,
        why: String::new(),
        incarnation: ledger.incarnation(),
        importing: ledger.is_importing() || context.is_rebuilt_later(&ledger),
        backup: backup_status(context, &ledger),
    }
}

/// Adds the storages that say they are full. The ledger's backups do not show that while they fit into a reserve.
pub async fn with_full_storages(context: &Context, mut inspection: wire::Inspection) -> wire::Inspection {
    let Some(backup) = &mut inspection.backup else { return inspection };
    let storages: Vec<Storage> = context.records.set().read().storages().cloned().collect();
    let checks = storages.into_iter().map(|storage| async move {
        let store = context.secrets.store(&storage.repository).ok()?;
        store.is_full().await.ok()?.then_some(storage.name)
    });
    let checks = stream::iter(checks).buffer_unordered(STORAGES_AT_A_TIME);
    let full: Vec<_> = checks.take_until(context.env.clock.sleep(STORAGE_TIMEOUT)).collect().await;
    backup.full.extend(full.into_iter().flatten());
    backup.full.sort();
    backup.full.dedup();
    inspection
}

/// Checks this node's disk and every storage's marker, and requests a ledger backup, which tests writing.
pub async fn diagnostics(context: &Context) -> wire::NodeDiagnostics {
    context.backups_asked.store(true, Ordering::Relaxed);
    let disk = context.env.disk.clone();
    let room = run_blocking(&*context.env.blocking, move || disk.space()).await.ok();
    let place = || context.env.disk.location();
    let storages: Vec<Storage> = context.records.set().read().storages().cloned().collect();
    let looks = storages.into_iter().map(|storage| async move {
        let why = reach(context, &storage.repository).await.err()?;
        Some(wire::Unreachable { storage: storage.name, why })
    });
    let looks: Vec<_> = stream::iter(looks).buffered(STORAGES_AT_A_TIME).collect().await;
    wire::NodeDiagnostics {
        disk: room.map(|room| wire::DiskSpaceReport { place: place(), free: room.free, total: room.total }),
        unreachable: looks.into_iter().flatten().collect(),
    }
}

/// Reads a storage's marker. The error is a message for the user.
async fn reach(context: &Context, repository: &RepositoryId) -> Result<(), String> {
    let store = context.secrets.verified_store(repository).map_err(|failure| failure.message)?;
    store.request_expiry_check();
    match tokio::time::timeout(STORAGE_TIMEOUT, store.marker()).await {
        Ok(Ok(Marker::Missing)) => {
            Err("its marker is missing: check that its disk is mounted and that the bucket is right. If its data is \
                 permanently lost, run `nuthatch storage add` with --start-over"
                .into())
        }
        Ok(Ok(marker)) => marker.objection().map_or(Ok(()), Err),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the request timed out".into()),
    }
}

/// The ledger backup's status, if this node leads. Until it has written a backup, the log's record is used.
fn backup_status(context: &Context, ledger: &Ledger) -> Option<wire::BackupStatus> {
    let told = context.backups.borrow().clone();
    let noted = ledger.backup().filter(|_| context.log.leads());
    match (told, noted) {
        (told, Some(noted)) if told.as_ref().is_none_or(|told| told.at.is_none()) => Some(wire::BackupStatus {
            at: Some(noted.at),
            applied: noted.applied,
            clients: noted.clients,
            snapshots: noted.snapshots,
            trouble: told.as_ref().and_then(|told| told.trouble.clone()),
            full: told.map(|told| told.full).unwrap_or_default(),
        }),
        (told, _) => told,
    }
}

pub async fn set_time(context: &Context, call: wire::SetTime) -> Result<UnixMillis, Failure> {
    match context.log.propose(Command::SetTime { check: call.check }).await? {
        Applied::TimeSet(decided) => Ok(decided),
        other => Err(unexpected(&other)),
    }
}

pub fn status(context: &Context) -> wire::NodeStatus {
    let (log, now) = (context.log.status(), context.log.time());
    let alive = context.gossip.alive();
    let open = context.connections.open();
    let clients: Vec<u64> = open
        .iter()
        .filter(|(key, _)| matches!(context.standing(key), Standing::Client(_) | Standing::Unauthenticated))
        .map(|(_, bytes)| *bytes)
        .collect();
    let mut own: Vec<_> = context.forgery().into_iter().collect();
    own.extend(context.peers.copies().iter().map(|(node, at)| issues::copied_orchestrator(&node.name, at)));
    own.extend(context.audit_finding.read().clone());
    own.extend(context.scrubber.archived(context.env.clock.monotonic()).map(|key| issues::archived(&key.to_string())));
    own.extend(context.secrets.stores().iter().filter_map(|store| store.expiry_issue()).map(|(_, issue)| issue));
    own.extend(context.unreached.read().iter().take(UNREACHED_MAX).map(|target| issues::unreached(target)));
    let (records, ledger) = (context.records.set().read(), context.log.ledger().read());
    let (number, roster) = (records.keyset().map_or(0, |(number, _)| number), records.roster());
    let peer = |other: &protocol::record::Orchestrator| wire::PeerStatus {
        node: other.id(),
        name: other.name.clone(),
        address: other.address.clone(),
        alive: other.id() == context.me || alive.contains(&other.id()),
        voter: log.voters.contains(&other.id()),
    };
    let stored = || ledger.reuses().filter(|((repository, _), _)| !records.is_storage_removed(repository));
    wire::NodeStatus {
        node: context.me,
        keyset: number,
        leader: log.leader,
        term: log.term,
        applied: log.applied,
        decided: ledger.cluster_time(),
        clock: context.env.clock.now(),
        records: records.digest(),
        records_count: records.count() as u64,
        peers: roster.iter().map(peer).collect(),
        clients_connected: clients.len() as u64,
        client_bytes_received: context.client_bytes.closed() + clients.iter().sum::<u64>(),
        leases_overdue: now.map_or(0, |now| ledger.overdue_leases(now).count() as u64),
        clients_shared: ledger.cloned_clients().filter(|client| !records.client_revoked(client)).count() as u64,
        time_ahead: now.and_then(|now| ledger.misdated(now)),
        tokens_overused: ledger.refused_redemptions().filter(|(token, _)| !records.token_revoked(token)).count() as u64,
        segments_waiting: stored().map(|(_, reuse)| reuse.own().len() as u64).sum(),
        objects_doubted: stored().map(|(_, reuse)| reuse.suspects().count() as u64).sum(),
        voters: log.voters,
        more: Default::default(),
    }
    .with_health_issues(&own)
    .with_records_backed_up(*context.records_backed_up.read())
}

/// Commits a command that starts or continues a rebuild.
pub async fn commit_rebuild_step(context: &Context, command: Command) -> Result<u64, Failure> {
    match context.log.propose(command).await? {
        Applied::Imported(count) => Ok(count),
        other => Err(unexpected(&other)),
    }
}

pub async fn list_audit(context: &Context, call: &wire::ListAudit) -> Result<wire::Page<AuditEntry>, Failure> {
    context.log.sync().await?;
    Ok(wire::Page::of(context.log.ledger().read().audit(call.after).cloned()))
}
