//! Stray commits: commit objects in the storage that are not snapshots in the ledger.
//!
//! Invariant: a commit that may be a snapshot which the ledger has lost stops a run, unless an admin gives it up.

use std::collections::BTreeSet;

use control::ledger::{DroppedCommits, StrayCommits};
use protocol::{
    failure::Failure,
    format::commit::CommitObject,
    ids::SnapshotId,
    limits,
    names::{ObjectKey, ObjectPrefix},
    replicated::PruneOptions,
};

use super::records;
use crate::{
    context::Context,
    index::store::{DomainStore, ObjectRead, retryable_failure, with_retries},
};

/// Finds the stray commits. A run may give up all but the unknown ones.
pub async fn find(context: &Context, store: &DomainStore) -> Result<StrayCommits, Failure> {
    crate::rollback::rule_out(context, &store.repository).await?;
    let dropped = dropped_commits_to_check(context, store);
    let listed = with_retries(&store.env, || list_unmatched(context, store, &dropped)).await?;
    context.log.catch_up().await?;
    let mut strays = context.log.ledger().read().stray_commits(&store.repository, &store.domain, &listed);
    strays.unknown.extend(listed.iter().filter(|key| dropped.may_hide(key)));
    for key in std::mem::take(&mut strays.interrupted) {
        if may_be_lost_snapshot(context, store, key).await? {
            strays.unknown.push(key)
        } else {
            strays.interrupted.push(key)
        }
    }
    if !strays.unknown.is_empty() {
        // A rebuilt ledger does not remember the commits that earlier runs gave up.
        let id = |key: &ObjectKey| SnapshotId(key.name.hash.0);
        let unrecorded = records::without_prune_record(store, strays.unknown.iter().map(id).collect()).await?;
        strays.abandoned.extend(strays.unknown.extract_if(.., |key| !unrecorded.contains(&id(key))));
    }
    Ok(strays)
}

/// There can be millions, so they are looked up in the prune records only after a copy has given a reason.
fn dropped_commits_to_check(context: &Context, store: &DomainStore) -> DroppedCommits {
    let ledger = context.log.ledger().read();
    if ledger.has_returned_backups(&store.repository) {
        ledger.dropped_commits(&store.repository)
    } else {
        DroppedCommits::default()
    }
}

/// Lists the commits of all domains, and keeps only those that the ledger does not explain yet.
async fn list_unmatched(
    context: &Context,
    store: &DomainStore,
    dropped: &DroppedCommits,
) -> Result<Vec<ObjectKey>, Failure> {
    let mut unmatched = BTreeSet::new();
    let mut visit = |path: &str, _: u64| {
        let Ok(key) = path.parse::<ObjectKey>() else { return };
        let ledger = context.log.ledger().read();
        let is_hidden = dropped.may_hide(&key) && !ledger.is_foreign_commit(&store.domain, &key);
        if is_hidden || ledger.may_be_stray(&store.repository, &store.domain, &key) {
            unmatched.insert(key);
        }
    };
    store.objects.list_each("client", &mut visit).await.map_err(|error| retryable_failure(&error))?;
    Ok(unmatched.into_iter().collect())
}

/// Whether a commit whose lease ended without it may be a snapshot that the ledger has lost, and not just an
/// interrupted backup. A commit that is missing or damaged at present counts as one.
async fn may_be_lost_snapshot(context: &Context, store: &DomainStore, key: ObjectKey) -> Result<bool, Failure> {
    let read = with_retries(&store.env, || store.read_verified(key)).await?;
    let ObjectRead::Sound(bytes) = read else { return Ok(true) };
    let ObjectPrefix::Snapshot(client) = key.prefix else { return Ok(true) };
    // The bytes match their hash, so a failure here is not damage: the client has uploaded an invalid commit.
    let Ok(body) = CommitObject::verify(&bytes, &store.commit_keys(&client)) else { return Ok(false) };
    let now = context.now();
    let created_at = body.at;
    let commit = body.facts(key.name);
    let ledger = context.log.ledger().read();
    Ok(commit.lease == key.name.lease
        && ledger.may_be_lost_snapshot((&client, &store.repository), (&commit, created_at), now))
}

/// Fails if there are unknown commits, because their data would look unneeded.
pub fn check_known(context: &Context, strays: &StrayCommits, options: PruneOptions) -> Result<(), Failure> {
    if options.ignore_unknown {
        return Ok(());
    }
    let Some(first) = strays.unknown.first() else { return Ok(()) };
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let owner = if let ObjectPrefix::Snapshot(client) = first.prefix { ledger.enrollment(&client) } else { None };
    let id = SnapshotId(first.name.hash.0).short();
    let first = owner.map_or_else(|| first.to_string(), |owner| format!("{id} of {:?}", records.client_name(owner)));
    Err(Failure::invalid(format!(
        "the storage holds {} commit(s) that the orchestrators do not know, such as {first}. If a backup was interrupted \
         at its very end, pruning continues once that backup has been repeated, or after {} days. If an orchestrator was \
         restored from an old disk, or the cluster was rebuilt, they may be successful backups, and even the newest: \
         restore what matters with --from-storage first. Only then run `nuthatch storage prune --ignore-unknown`, \
         which deletes their data, also from the copies",
        strays.unknown.len(),
        limits::ABANDON_UPLOADS_SECS / 86_400
    )))
}
