//! Lists the backups that a copy returns to the primary and that the cluster lacks, or reports those that it cannot list.
//!
//! After a rebuild from the older of two disks, they are the newest backups of the lost cluster.

use std::collections::{BTreeMap, BTreeSet};

use control::{commits::chain, copies::LocationListing};
use protocol::{
    failure::Failure,
    format::commit::CommitObject,
    ids::SnapshotId,
    limits,
    names::{ObjectKey, ObjectPrefix},
    replicated::{CopyStep, ReturnedBackups},
};

use super::LocationTask;
use crate::{
    index::store::{DomainStore, ObjectRead, with_retries},
    prune::records::without_prune_record,
};

impl LocationTask {
    /// The commits among these objects that may belong to backups which the ledger does not list.
    pub(super) fn unlisted_commits(&self, objects: &LocationListing) -> Vec<ObjectKey> {
        let repository = self.repository();
        let domains = self.stored_domains();
        let ledger = self.context.log.ledger().read();
        let dropped = ledger.dropped_commits(&repository);
        let is_unlisted = |key: &ObjectKey| {
            dropped.may_hide(key)
                || ledger.is_forgotten_by_rebuild(&repository, key)
                || domains.iter().any(|domain| ledger.may_be_stray(&repository, domain, key))
        };
        objects.iter().filter_map(|(object, _)| object.key()).filter(is_unlisted).collect()
    }

    /// Makes snapshots of those of these commits that continue their clients' chains. The primary must have their data.
    pub(super) async fn list_returned(&self, commits: &[ObjectKey]) -> Result<(), Failure> {
        let repository = self.repository();
        let mut by_client = BTreeMap::<_, Vec<ObjectKey>>::new();
        for key in commits {
            if let ObjectPrefix::Snapshot(client) = key.prefix {
                by_client.entry(client).or_default().push(*key);
            }
        }
        for (client, keys) in by_client {
            let Some(owner) = self.context.log.ledger().read().enrollment(&client).cloned() else { continue };
            let store = DomainStore::open(&self.context, repository, owner.domain)?;
            let unpurged =
                without_prune_record(&store, keys.iter().map(|key| SnapshotId(key.name.hash.0)).collect()).await?;
            let mut records = Vec::new();
            for key in keys.into_iter().filter(|key| unpurged.contains(&SnapshotId(key.name.hash.0))) {
                let ObjectRead::Sound(bytes) = with_retries(&store.env, || store.read_verified(key)).await? else {
                    continue;
                };
                let Ok(body) = CommitObject::verify(&bytes, &store.commit_keys(&client)) else { continue };
                records.extend(chain::record_of(&body, key.name, &owner, repository));
            }

            let tip = self.context.log.ledger().read().history_in(&client, &repository).next().cloned();
            for record in chain::commits_after_tip(tip.as_ref(), records, self.context.now()) {
                // A commit that the ledger refuses is reported as unlisted.
                if let Err(failure) = self.commit_step(CopyStep::Relisted(Box::new(record))).await {
                    tracing::info!(client = client.short(), %failure, "cannot list a returned backup");
                    break;
                }
            }
        }
        Ok(())
    }

    /// Records the backups among these objects that a floor hides. Once the primary has them, nothing else would notice
    /// them, so this must precede their transfer.
    pub(super) async fn record_hidden(&self, objects: &LocationListing) -> Result<(), Failure> {
        let dropped = self.context.log.ledger().read().dropped_commits(&self.repository());
        let keys = objects.iter().filter_map(|(object, _)| object.key());
        self.record_returned(keys.filter(|key| dropped.may_hide(key)).collect()).await
    }

    /// Records those of these commits that are neither of an interrupted backup nor of a purged snapshot.
    pub(super) async fn record_returned(&self, mut commits: Vec<ObjectKey>) -> Result<(), Failure> {
        if commits.is_empty() {
            return Ok(());
        }
        let repository = self.repository();
        let id = |key: &ObjectKey| SnapshotId(key.name.hash.0);
        let dropped = self.context.log.ledger().read().dropped_commits(&repository);
        let mut ids: BTreeSet<SnapshotId> = commits.iter().filter(|key| dropped.may_hide(key)).map(id).collect();
        for domain in self.stored_domains() {
            let ledger = self.context.log.ledger().read();
            ids.extend(ledger.stray_commits(&repository, &domain, &commits).unknown.iter().map(id));
            ids.extend(commits.iter().filter(|key| ledger.is_forgotten_by_rebuild(&repository, key)).map(id));
        }
        for domain in self.stored_domains() {
            ids = without_prune_record(&DomainStore::open(&self.context, repository, domain)?, ids).await?;
        }
        commits.retain(|key| ids.contains(&id(key)));
        if commits.is_empty() {
            return Ok(());
        }

        let by_age: BTreeMap<_, _> = commits.iter().map(|key| (key.name, key)).collect();
        let newest = by_age.values().rev().take(limits::COPY_RETURNED_BACKUPS_MAX);
        let newest = newest.map(|key| (self.machine_of(key), id(key))).collect();
        let backups = ReturnedBackups { at: self.context.now(), count: by_age.len() as u64, newest };
        self.commit_step(CopyStep::Returned(backups)).await
    }

    /// The name of a commit's machine, or its id if it was enrolled after the ledger backup.
    fn machine_of(&self, commit: &ObjectKey) -> String {
        let ObjectPrefix::Snapshot(client) = commit.prefix else { return String::new() };
        let records = self.context.records.set().read();
        let ledger = self.context.log.ledger().read();
        ledger.enrollment(&client).map_or_else(|| client.short(), |enrollment| records.client_name(enrollment).into())
    }
}
