//! An orchestrator's answers about itself, which are the input of the cluster's health checks.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use control::{CallerRole, Ledger, advice, health::issues};
use env::{run_blocking, store::StoreError};
use futures_util::{StreamExt as _, stream};
use protocol::{
    ids::ClientId,
    record::Storage,
    replicated::{HealthIssue, IssueKind},
    wire,
};

use super::storages::{self, RefreshScope};
use crate::{context::Context, marker_check::MarkerReading};

/// The timeout for a request to a storage. It is shorter than the caller's.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout when work moves to another orchestrator without an answer. A busy storage must not look unreachable.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// Targets that a status names as not reached.
const UNREACHED_MAX: usize = 16;

/// This node's readiness and, on the leader, the ledger backup and the storages that were full when last asked.
pub fn inspect(context: &Context) -> wire::Inspection {
    let full = storages::full_names(context);
    let ledger = context.log.ledger().read();
    wire::Inspection {
        agent: actors_net::AGENT.into(),
        voter: context.identity.voter_id(),
        readiness: wire::Readiness::Open,
        why: String::new(),
        incarnation: ledger.incarnation(),
        importing: ledger.is_importing() || context.awaits_rebuild(&ledger),
        backup: ledger_backup_status(context, &ledger).map(|backup| with_full_storages(backup, full)),
    }
}

/// Adds the storages that say they are full. The ledger's backups do not show that while they fit into a reserve.
fn with_full_storages(mut backup: wire::BackupStatus, full: Vec<String>) -> wire::BackupStatus {
    backup.full.extend(full);
    backup.full.sort();
    backup.full.dedup();
    backup
}

/// Answers `Inspect`. The storages are asked again for a person, but not for the regular checks of a peer.
pub async fn inspect_for(context: &Context, caller: &CallerRole) -> wire::Inspection {
    if context.log.is_leader() && !matches!(caller, CallerRole::Orchestrator(_)) {
        refresh_space(context).await;
    }
    inspect(context)
}

/// Answers `GetDiagnostics`. For a person, it reads every storage's marker and requests a ledger backup, which tests
/// writing.
pub async fn diagnostics_for(context: &Context, caller: &CallerRole) -> wire::NodeDiagnostics {
    let last = last_diagnostics(context).await;
    if matches!(caller, CallerRole::Orchestrator(_)) {
        return last;
    }
    context.is_backup_requested.store(true, Ordering::Relaxed);
    for store in storages::stores(context).iter() {
        store.request_expiry_check();
    }
    let (unreachable, ()) = tokio::join!(find_unreachable(context, STORAGE_TIMEOUT), refresh_space(context));
    context.health.has_status_missed_storage.write(|has_missed| *has_missed = !unreachable.is_empty());
    wire::NodeDiagnostics { unreachable, ..last }
}

/// The space on this node's disk, and the storages that did not answer when last asked.
pub async fn last_diagnostics(context: &Context) -> wire::NodeDiagnostics {
    let disk = context.env.disk.clone();
    let space = run_blocking(&*context.env.blocking, move || disk.space()).await.ok();
    wire::NodeDiagnostics {
        disk: space.map(|space| wire::DiskSpaceReport {
            directory: context.env.disk.location(),
            free: space.free,
            total: space.total,
        }),
        unreachable: storages::unreachable_primaries(context),
    }
}

/// Whether a request to a storage or a ledger backup has failed, so that `probe_storages` is worth its requests.
pub fn take_storage_trouble(context: &Context) -> bool {
    let has_status_failed = context.health.has_status_missed_storage.write(std::mem::take);
    let has_backup_failed =
        context.ledger_backup_status.borrow().as_ref().is_some_and(|backup| backup.trouble.is_some());
    has_status_failed || has_backup_failed || !storages::unreachable_primaries(context).is_empty()
}

/// Answers `ProbeStorages`.
pub async fn probe_storages(context: &Context) -> Vec<String> {
    find_unreachable(context, PROBE_TIMEOUT).await.into_iter().map(|unreachable| unreachable.storage).collect()
}

/// Reads the marker of every storage.
async fn find_unreachable(context: &Context, timeout: Duration) -> Vec<wire::Unreachable> {
    let all_storages: Vec<Storage> = context.records.set().read().storages().cloned().collect();
    let checks = all_storages.into_iter().map(|storage| async move {
        let why = check_reachable(context, &storage, timeout).await.err()?;
        Some(wire::Unreachable { storage: storage.name, why })
    });
    let results = stream::iter(checks).buffered(storages::PROBES_IN_FLIGHT).collect::<Vec<_>>().await;
    results.into_iter().flatten().collect()
}

/// Asks the online locations for their free space. The previous reading stays for one that does not answer in time.
async fn refresh_space(context: &Context) {
    let _ = tokio::time::timeout(STORAGE_TIMEOUT, storages::refresh(context, RefreshScope::Online)).await;
}

/// Reads a storage's marker. The error is a message for the user.
async fn check_reachable(context: &Context, storage: &Storage, timeout: Duration) -> Result<(), String> {
    let store = context.secrets.verified_store(&storage.repository).map_err(|failure| failure.message)?;
    match tokio::time::timeout(timeout, store.refresh_marker()).await {
        Ok(Ok(MarkerReading::Missing)) => Err(missing_marker_advice(storage)),
        Ok(Ok(marker)) => marker.objection().map_or(Ok(()), Err),
        // A built-in storage on a new disk has a new CA and credential, so its marker cannot even be asked for.
        Ok(Err(error @ (StoreError::Invalid { .. } | StoreError::Refused { .. }))) if !storage.copies().is_empty() => {
            Err(format!("{}. {}", error.to_string().trim_end_matches('.'), advice::refill_advice(storage)))
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the request timed out".into()),
    }
}

/// Explains a primary without its marker, and names the ways back with the least destructive first.
fn missing_marker_advice(storage: &Storage) -> String {
    let last_resort = if storage.copies().is_empty() {
        format!("If its data is permanently lost, run {}", advice::Cure::StartOver(storage))
    } else {
        advice::refill_advice(storage)
    };
    format!(
        "its marker is missing: check that its disk is mounted and that the bucket is right. {}{} {} {last_resort}",
        control::damage::Rescue::without_primary(storage),
        advice::undelete_advice(&storage.name),
        advice::restore_trash_advice()
    )
}

/// The ledger backup's status, if this node leads. Until it has written a backup, the log's record is used.
fn ledger_backup_status(context: &Context, ledger: &Ledger) -> Option<wire::BackupStatus> {
    let reported = context.ledger_backup_status.borrow().clone();
    let Some(recorded) = ledger.last_ledger_backup() else { return reported };
    if !context.log.is_leader() {
        return reported;
    }
    let reported = reported.unwrap_or_default();
    if reported.at.is_some() {
        return Some(reported);
    }
    Some(wire::BackupStatus {
        at: Some(recorded.at),
        applied: recorded.applied,
        clients: recorded.clients,
        snapshots: recorded.snapshots,
        ..reported
    })
}

/// The issue of a node that does not vote, because the peers that must rule out a rollback do not answer.
fn unconfirmed_disk_issue(context: &Context) -> Option<HealthIssue> {
    let is_suspected = *context.log.rollback_suspected().borrow();
    let silent = context.peers.others().into_iter().filter(|other| is_suspected && context.peers.is_silent(other.id()));
    let names: Vec<String> = silent.map(|other| other.name).collect();
    (!names.is_empty()).then(|| issues::unconfirmed_disk(&names))
}

/// The health issues that only this node can report.
fn own_issues(context: &Context, storages: &[wire::StorageHealth], has_cluster_time: bool) -> Vec<HealthIssue> {
    let mut all_issues = Vec::new();
    all_issues.extend(context.forgery_issue());
    all_issues.extend(context.rollback.evidence.borrow().as_deref().map(issues::rolled_back));
    for (node, address) in context.peers.duplicate_processes().iter() {
        all_issues.push(issues::cloned_orchestrator(&node.name, address));
    }
    if *context.health.clocks_disagree.read() && !has_cluster_time {
        all_issues.push(issues::clocks_disagree());
    }
    all_issues.extend(unconfirmed_disk_issue(context));
    all_issues.extend(super::limit_issues(context));
    all_issues.extend(context.integrity_issue.read().clone());

    // The issues of storages count only from the leader, which may be the one that fails to renew the locks.
    for (_, issue) in storages.iter().flat_map(|storage| &storage.issues) {
        if issue.kind == IssueKind::Lock {
            all_issues.push(issue.clone());
        }
    }
    if let Some(key) = context.scrubber.recently_archived(context.env.clock.monotonic()) {
        all_issues.push(issues::archived_objects(&key.to_string()));
    }
    for store in context.secrets.primary_stores().iter() {
        if let Some((_, issue)) = store.expiry_issue() {
            all_issues.push(issue);
        }
    }

    all_issues.extend(storages::renewal_issues(context));
    all_issues.extend(delivery_issues(context));
    all_issues
}

/// The issues of the targets that this node's alerts or reports have not reached.
fn delivery_issues(context: &Context) -> Vec<HealthIssue> {
    let mut all_issues = Vec::new();
    let unreached = context.unreached_alert_targets.read().clone();
    for target in unreached.iter().take(UNREACHED_MAX) {
        all_issues.push(issues::alerts_undelivered(target));
    }
    all_issues.extend(crate::delivery::rejection_issues(context));

    let unreported = context.unreached_report_targets.read().clone();
    let only_unreported = unreported.iter().filter(|target| !unreached.contains(target));
    for target in only_unreported.take(UNREACHED_MAX) {
        all_issues.push(issues::report_undelivered(target));
    }
    all_issues
}

/// The number of connected machines, and the bytes received on the open connections of clients.
fn connected_clients(context: &Context) -> (u64, u64) {
    // A machine has several connections while it backs up or restores.
    let mut machines = BTreeSet::<ClientId>::new();
    let mut bytes_received = 0;
    for (key, bytes) in context.connections.bytes_by_connection().iter() {
        let standing = context.standing(key);
        if matches!(standing, CallerRole::Client(_) | CallerRole::Unauthenticated) {
            bytes_received += *bytes;
        }
        machines.extend(standing.client());
    }
    (machines.len() as u64, bytes_received)
}

/// This node's view of the cluster.
pub fn node_status(context: &Context) -> wire::NodeStatus {
    let log = context.log.status();
    let quorum = context.log.quorum();
    let now = context.log.agreed_time();
    let mut alive = context.gossip.live_nodes();
    alive.retain(|node| *node == context.me || !context.peers.is_silent(*node));
    let (clients_connected, open_bytes) = connected_clients(context);
    let storages = storages::with_redundancy(context, storages::describe(context));
    let own_issues = own_issues(context, &storages, now.is_some());

    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let keyset = records.keyset().map_or(0, |(number, _)| number);
    let roster = records.roster();
    let peer = |other: &protocol::record::Orchestrator| wire::PeerStatus {
        node: other.id(),
        name: other.name.clone(),
        address: other.address.clone(),
        alive: other.id() == context.me || alive.contains(&other.id()),
        voter: log.voters.contains(&other.id()),
    };
    let stored_domains =
        || ledger.dedup_states().filter(|((repository, _), _)| !records.is_storage_removed(repository));
    let target_ids: Vec<_> =
        records.alert_targets().map(|(target, _)| protocol::record::Target::id_of(&target.name)).collect();

    wire::NodeStatus {
        node: context.me,
        keyset,
        leader: if quorum.has_quorum() { quorum.leader } else { None },
        term: log.term,
        applied: log.applied,
        decided: ledger.cluster_time(),
        clock: context.env.clock.now(),
        records: records.digest(),
        records_count: records.count() as u64,
        peers: roster.iter().map(peer).collect(),
        clients_connected,
        client_bytes_received: context.client_bytes.total() + open_bytes,
        leases_overdue: now.map_or(0, |now| ledger.overdue_leases(now).count() as u64),
        clients_shared: ledger.cloned_clients().filter(|client| !records.is_client_revoked(client)).count() as u64,
        time_ahead: now.and_then(|now| ledger.count_misdated(now)),
        tokens_overused: ledger.refused_redemptions().filter(|(token, _)| !records.is_token_revoked(token)).count()
            as u64,
        segments_waiting: stored_domains().map(|(_, reuse)| reuse.unpublished().len() as u64).sum(),
        suspect_objects: stored_domains()
            .map(|((repository, domain), _)| ledger.unresolved_suspects(repository, domain))
            .sum(),
        voters: log.voters,
        health_issues: own_issues,
        records_backed_up: Some(*context.records_backed_up.read()),
        storages: None,
        has_alert_target: Some(records.has_alert_target()),
        acknowledging_voters: Some(quorum.acknowledging.clone()),
        target_ids: None,
        more: Default::default(),
    }
    .with_storages(storages)
    .with_target_ids(&target_ids)
}
