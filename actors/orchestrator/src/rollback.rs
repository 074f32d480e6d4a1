//! Rollback detection for an only orchestrator. No peer remembers its log, so its storages are the witnesses: a commit
//! or a ledger backup that is ahead of the ledger proves a rollback. Only orchestrators can cause either to be written.
//!
//! Invariant: after a start, a storage gets no lease, ledger backup or prune before it has been checked, and none after
//! a rollback is found. New backups would fork the history, and a rebuild can list only one branch of it.

use std::time::Duration;

use actors_net::small_file;
use control::advice::Cure;
use env::{Env, ObjectStore, store::StoreError};
use futures_util::future::{BoxFuture, join_all};
use protocol::{
    failure::Failure,
    format::ledger::{HEADS_PREFIX, LedgerBackupHead},
    ids::{ClientId, LeaseId, RepositoryId, SnapshotId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    record::{Record, Subject},
};

use crate::{context::Context, damage::inventory, index::store::retryable_failure};

/// Exists once a rollback is found, and holds the evidence. The log goes on growing, and would soon hide it.
const EVIDENCE_FILE: &str = "rolled-back";
/// The delays between two attempts to check a storage. The first is short, because it may be starting too.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// The timeout for one attempt. It allows for the listing of a million commits. A slower storage is not checked,
/// because it would block all backups for ever.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(600);
/// The time for which a read waits for the check. A copy can serve it while the primary is down.
const READ_DELAY_MAX: Duration = Duration::from_secs(2);
/// The most ledger backups that are read, so that junk with late names cannot delay the check for long.
const HEADS_READ_MAX: usize = 8;

/// The evidence that an earlier run has found.
pub fn load_evidence(env: &Env) -> Result<Option<String>, Failure> {
    small_file::read(&*env.disk, EVIDENCE_FILE)
}

/// Fails if a rollback was found.
pub fn refuse_if_found(context: &Context) -> Result<(), Failure> {
    if context.rollback.evidence.borrow().is_none() {
        return Ok(());
    }
    Err(Failure::denied(format!(
        "the server was rolled back to an earlier state, and its storage has newer data: an admin must run {} on the \
         server",
        Cure::RebuildInPlace
    )))
}

/// Checks a storage unless that is done. Fails if it cannot be checked now, or if a rollback was found.
#[env::boxed]
pub async fn rule_out(context: &Context, repository: &RepositoryId) -> Result<(), Failure> {
    if let Some(check) = context.rollback.storages.get(repository) {
        let mut is_done = check.is_done.lock().await;
        if !*is_done {
            let record =
                context.records.set().read().winner(&Subject::Storage(*repository)).map(|record| *record.hash());
            let search = find_evidence(context, repository, record == check.record_at_start);
            let found = tokio::time::timeout(ATTEMPT_TIMEOUT, search).await;
            let found = found.unwrap_or_else(|_| {
                tracing::warn!(
                    "the listing of a storage takes too long, so a rollback of this server is not ruled out"
                );
                Ok(None)
            });
            if let Some(evidence) = found? {
                record_evidence(context, evidence);
            }
            *is_done = true;
        }
    }
    refuse_if_found(context)
}

/// Waits until every storage is checked, but at most for `timeout`.
#[env::boxed]
pub async fn await_checks(context: &Context, timeout: Duration) {
    let checks = context.rollback.storages.keys().map(|repository| check_until_done(context, repository));
    let _ = tokio::time::timeout(timeout, join_all(checks)).await;
}

/// Delays a read while the first check runs, so that it does not pass an old snapshot off as the newest.
pub async fn await_running_checks(context: &Context) {
    let checks = context.rollback.storages.values().map(|check| async { drop(check.is_done.lock().await) });
    let _ = tokio::time::timeout(READ_DELAY_MAX, join_all(checks)).await;
}

/// The task that checks all storages.
pub async fn run(context: Context) {
    join_all(context.rollback.storages.keys().map(|repository| check_until_done(&context, repository))).await;
    std::future::pending().await
}

/// Runs a task that trusts the ledger, and suspends it for good once a rollback is found.
pub async fn until_found(context: Context, task: BoxFuture<'static, ()>) {
    let mut evidence = context.rollback.evidence.subscribe();
    tokio::select! {
        biased;
        _ = evidence.wait_for(Option::is_some) => {}
        () = task => return,
    }
    std::future::pending().await
}

/// Checks one client's commits again. A virtual machine that is reverted with its memory never restarts this program.
#[env::boxed]
pub async fn check_client(context: &Context, client: &ClientId) {
    for repository in context.rollback.storages.keys() {
        let Ok(store) = context.secrets.primary_store(repository) else { continue };
        let directory = format!("client/{client}");
        if let Ok(Some(evidence)) = find_lost_commit(context, repository, &*store, &directory).await
            && has_own_ledger(context)
        {
            record_evidence(context, evidence);
        }
    }
}

async fn check_until_done(context: &Context, repository: &RepositoryId) {
    let mut delay = RETRY_DELAY_MIN;
    while rule_out(context, repository).await.is_err() && refuse_if_found(context).is_ok() {
        context.env.clock.sleep(delay).await;
        delay = RETRY_DELAY_MAX.min(2 * delay);
    }
}

fn record_evidence(context: &Context, evidence: String) {
    if let Err(failure) = small_file::write(&*context.env.disk, EVIDENCE_FILE, &evidence) {
        tracing::warn!(%failure, "cannot record the rollback");
    }
    tracing::error!("this server was rolled back, and does not know {evidence}: run {}", Cure::RebuildInPlace);
    context.rollback.evidence.send_replace(Some(evidence));
}

/// Whether this node is still the only orchestrator, and no rebuild is filling its ledger.
fn has_own_ledger(context: &Context) -> bool {
    let is_alone = context.records.set().read().roster().len() == 1;
    let ledger = context.log.ledger().read();
    is_alone && !ledger.is_importing() && !context.awaits_rebuild(&ledger)
}

/// `is_same_primary` says that the storage's record has not changed since the start. A promoted copy has the ledger
/// backups that this node has written since then.
async fn find_evidence(
    context: &Context,
    repository: &RepositoryId,
    is_same_primary: bool,
) -> Result<Option<String>, Failure> {
    context.log.catch_up().await?;
    let is_removed = context.records.set().read().storage(repository).is_none();
    if is_removed || !has_own_ledger(context) {
        return Ok(None);
    }
    // The empty mount point of a missing disk would be a witness that knows nothing.
    inventory::require_marker(context, repository).await?;

    let store = context.secrets.primary_store(repository)?;
    let log_end = if is_same_primary { context.rollback.log_end_at_start } else { u64::MAX };
    let found = match find_lost_commit(context, repository, &*store, "client").await {
        Ok(None) => find_later_ledger_backup(context, &*store, log_end).await,
        found => found,
    };
    match found {
        // A credential that may not list still serves backups.
        Err(StoreError::Refused { .. }) => Ok(None),
        found => found.map_err(|error| retryable_failure(&error)),
    }
}

async fn find_lost_commit(
    context: &Context,
    repository: &RepositoryId,
    store: &dyn ObjectStore,
    directory: &str,
) -> Result<Option<String>, StoreError> {
    let mut lost = None;
    let mut visit = |path: &str, _: u64| {
        if let Ok(key) = path.parse::<ObjectKey>()
            && let ObjectPrefix::Snapshot(client) = key.prefix
            && context.log.ledger().read().is_commit_of_ungranted_lease(repository, &key)
        {
            lost = Some((client, SnapshotId(key.name.hash.0)));
        }
    };
    store.list_each(directory, &mut visit).await?;

    let Some((client, snapshot)) = lost else { return Ok(None) };
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let name = ledger.enrollment(&client).map(|enrollment| records.client_name(enrollment));
    Ok(name.map(|name| format!("snapshot {} of {name:?}", snapshot.short())))
}

/// Looks for a ledger backup that this node wrote beyond `log_end`, or that a later rebuild of the cluster has written.
async fn find_later_ledger_backup(
    context: &Context,
    store: &dyn ObjectStore,
    log_end: u64,
) -> Result<Option<String>, StoreError> {
    let (cluster, incarnation) = {
        let ledger = context.log.ledger().read();
        (*ledger.cluster(), ledger.incarnation())
    };
    let own_end = LeaseId { incarnation, index: log_end };
    let is_later = |path: &String| {
        let name = path.rsplit('/').next().and_then(|name| name.parse::<ObjectName>().ok());
        name.is_some_and(|name| name.lease > own_end)
    };
    let heads = store.list(HEADS_PREFIX).await?;

    for path in heads.into_iter().map(|(path, _)| path).filter(is_later).take(HEADS_READ_MAX) {
        let bytes = match store.get(&path, limits::OBJECT_BYTES_MAX).await {
            Err(error @ StoreError::Unclear { .. }) => return Err(error),
            read => read.unwrap_or_default(),
        };
        let Ok((author, head)) = LedgerBackupHead::verify(&bytes, &cluster) else { continue };
        let is_own = author == context.identity.key() && head.incarnation == incarnation && head.applied > log_end;
        let records = context.records.set().read();
        let is_later_keyset = |keyset: Record| {
            let is_later = records.keyset().is_some_and(|(own_number, _)| keyset.version().keyset > own_number);
            is_later && keyset.keyset_trusted_by(records.root()).is_some()
        };
        let is_rebuilt =
            head.incarnation > incarnation && Record::verify(head.keyset, &cluster).is_ok_and(is_later_keyset);
        if is_own || is_rebuilt {
            return Ok(Some(format!("the ledger backup of {}", head.at.utc())));
        }
    }
    Ok(None)
}
