//! The leader's task that backs up the ledger to every storage. `cluster rebuild` starts from these backups when all
//! orchestrators are lost.
//!
//! Invariant: a failed backup is retried and reported. No storage waits for another.

mod cleanup;
mod copies;
mod status;
mod writing;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use control::{
    RecordSet,
    ledger::backup::{LastLedgerBackup, LedgerFingerprint, is_backup_due, lacks_urgent_changes, transfer_time},
};
use protocol::{
    codec::extensions::Extensions,
    format::ledger::{LedgerBackupHead, encryption_key},
    ids::{Hash, RepositoryId},
    record::{Committed, SecretId, Subject},
    replicated::{Command, LedgerBackup},
    wire::BackupStatus,
};
use tokio::{
    sync::watch,
    task::{self, JoinSet},
};

use self::{
    cleanup::BackupHeads,
    copies::CopyTargets,
    status::OngoingFailure,
    writing::{FailedLedgerBackup, LedgerBackupContent, WriteFailureReason, WrittenBackupChain},
};
use crate::{context::Context, rollback, rounds};

const INTERVAL: Duration = Duration::from_secs(1);
/// The retry delay for a failed storage while no storage has a backup, for a full one, and for a missing secret.
const SHORT_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The retry delay for a failed storage once a backup exists.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// The time for which the first backup waits for the rollback check. A rebuild would prefer a copy's backup of a
/// rolled-back ledger for its later date, but the copies also need backups while a primary is down.
const ROLLBACK_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The status of the ledger backups. `None` unless this node is the leader.
pub type BackupStatusReceiver = watch::Receiver<Option<BackupStatus>>;

/// Creates the status channel.
pub fn status_channel() -> (watch::Sender<Option<BackupStatus>>, BackupStatusReceiver) {
    watch::channel(None)
}

/// Runs the task.
pub async fn run(context: Context, status: watch::Sender<Option<BackupStatus>>) {
    rollback::await_checks(&context, ROLLBACK_CHECK_TIMEOUT).await;
    let mut task = LedgerBackupTask::new(context, status);
    loop {
        let delay = task.round().await;
        rounds::wait(&*task.context.env.clock, delay).await;
    }
}

struct LedgerBackupTask {
    context: Context,
    status: watch::Sender<Option<BackupStatus>>,
    /// The idle storages.
    targets: BTreeMap<RepositoryId, LedgerBackupTarget>,
    /// The tasks of the other storages. `busy` maps each task to its storage.
    writes: JoinSet<(LedgerBackupTarget, BackupStepResult)>,
    busy: BTreeMap<task::Id, RepositoryId>,
    /// The newest backup in each storage, and the digest of its records.
    newest: BTreeMap<RepositoryId, (LedgerBackup, Hash)>,
    /// The current failures by storage. The key `None` applies to all storages.
    failures: BTreeMap<Option<RepositoryId>, OngoingFailure>,
    /// The next backup to record in the ledger. `recording` holds the proposal in progress.
    to_record: Option<LedgerBackup>,
    recording: JoinSet<()>,
    copies: CopyTargets,
}

/// The state of one storage's backups since this node became the leader.
#[derive(Default)]
struct LedgerBackupTarget {
    newest: Option<NewestLedgerBackup>,
    /// The monotonic time before which it is not retried.
    retry_at: Duration,
    /// The hash of the storage's record when it was last considered.
    record_hash: Option<Hash>,
    heads: BackupHeads,
}

/// The newest backup in a storage.
struct NewestLedgerBackup {
    fingerprint: LedgerFingerprint,
    /// The monotonic start time.
    began: Duration,
    chain: WrittenBackupChain,
}

/// The result of a storage's task.
enum BackupStepResult {
    Written(LedgerBackup, Hash),
    Failed(FailedLedgerBackup),
    CleanedUp,
}

impl LedgerBackupTarget {
    fn newest_summary(&self, now: Duration) -> Option<LastLedgerBackup> {
        let NewestLedgerBackup { fingerprint, began, chain } = self.newest.as_ref()?;
        Some(LastLedgerBackup {
            fingerprint: *fingerprint,
            age: now.saturating_sub(*began),
            bytes: chain.bytes_for_delay(),
        })
    }

    async fn write(
        mut self,
        context: &Context,
        storage: &RepositoryId,
        content: &LedgerBackupContent,
    ) -> (Self, BackupStepResult) {
        let began = context.env.clock.monotonic();
        let before = self.newest.as_ref().map(|last| &last.chain);
        let checked = rollback::rule_out(context, storage).await;
        let chain = match checked.and_then(|()| context.secrets.primary_store(storage)) {
            Ok(store) => writing::write(&context.env, &*store, storage, content, before).await,
            Err(failure) => Err(failure.message.into()),
        };
        match chain {
            Ok(chain) => {
                let LedgerBackupHead { at, applied, clients, snapshots, .. } = content.head;
                tracing::debug!(applied, bytes = chain.last_bytes, "backed up the ledger");
                context.health.ledger_volumes.write(|volumes| *volumes = chain.full_volumes);
                self.newest = Some(NewestLedgerBackup { fingerprint: content.fingerprint, began, chain });
                let backup = LedgerBackup { at, applied, clients, snapshots };
                (self, BackupStepResult::Written(backup, content.fingerprint.records))
            }
            Err(failed) => (self, BackupStepResult::Failed(failed)),
        }
    }
}

impl LedgerBackupTask {
    fn new(context: Context, status: watch::Sender<Option<BackupStatus>>) -> Self {
        Self {
            context,
            status,
            targets: BTreeMap::new(),
            writes: JoinSet::new(),
            busy: BTreeMap::new(),
            newest: BTreeMap::new(),
            failures: BTreeMap::new(),
            to_record: None,
            recording: JoinSet::new(),
            copies: CopyTargets::default(),
        }
    }

    /// Starts the backups that are due. Returns the delay before the next round.
    async fn round(&mut self) -> Duration {
        self.collect_finished_tasks();
        if !self.context.log.is_leader() {
            // Let running backups finish, since they are still valid. Then drop the state, which the next leader's
            // backups make stale.
            if self.writes.is_empty() {
                *self = Self::new(self.context.clone(), self.status.clone());
            }
            self.status.send_replace(None);
            self.context.records_backed_up.write(|digest| *digest = None);
            return INTERVAL;
        }
        let now = self.context.env.clock.monotonic();
        for last in self.targets.values_mut().filter_map(|target| target.newest.as_mut()) {
            last.chain.free_ledger_if_ended(now);
        }
        let delay = self.begin_due_backups(now);
        self.publish_status(now);
        self.record_in_ledger();
        delay
    }

    /// Returns the delay before the next round, which is longer while a secret is missing.
    fn begin_due_backups(&mut self, now: Duration) -> Duration {
        let Some(fingerprint) = self.fingerprint() else { return INTERVAL };
        self.update_targets();
        let storages = self.due_storages(&fingerprint, now);
        let copies = self.copies.due_copies(&self.context, &fingerprint, !storages.is_empty(), now);
        if storages.is_empty() && copies.is_empty() {
            return INTERVAL;
        }

        let Some(content) = self.collect_content(fingerprint, now) else { return SHORT_RETRY_DELAY };
        for storage in storages {
            self.begin_backup(storage, &content);
        }
        for copy in copies {
            self.copies.begin_backup(&self.context, copy, &content);
        }
        INTERVAL
    }

    fn collect_finished_tasks(&mut self) {
        while let Some(joined) = self.writes.try_join_next_with_id() {
            let (task, (target, result)) = match joined {
                Ok(finished) => finished,
                // The task has panicked, and the state of its storage is lost.
                Err(error) => {
                    (error.id(), (LedgerBackupTarget::default(), BackupStepResult::Failed(error.to_string().into())))
                }
            };
            if let Some(storage) = self.busy.remove(&task) {
                self.handle_result(storage, target, result);
            }
        }
    }

    /// Adds the storages that are new, and drops the state of those that were removed.
    fn update_targets(&mut self) {
        let current: BTreeSet<RepositoryId> =
            self.context.records.set().read().storages().map(|storage| storage.repository).collect();
        for storage in &current {
            let is_busy = self.busy.values().any(|busy| busy == storage);
            if !is_busy {
                self.targets.entry(*storage).or_default();
            }
        }
        self.targets.retain(|storage, _| current.contains(storage));
        self.newest.retain(|storage, _| current.contains(storage));
        self.failures.retain(|about, _| about.is_none_or(|storage| current.contains(&storage)));
        self.retry_changed_storages();
    }

    /// The storages to back up now. If a healthy one is due, all that are behind join it, so that each is equally good
    /// for a rebuild. Retries of a failing storage do not trigger the others.
    fn due_storages(&self, fingerprint: &LedgerFingerprint, now: Duration) -> Vec<RepositoryId> {
        let is_requested = self.context.is_backup_requested.load(Ordering::Relaxed);
        let mut due = Vec::new();
        let mut due_or_behind = Vec::new();
        for (storage, target) in &self.targets {
            if now < target.retry_at {
                continue;
            }
            let last = target.newest_summary(now);
            if is_backup_due(last.as_ref(), fingerprint, is_requested) {
                due.push(*storage);
                due_or_behind.push(*storage);
            } else if lacks_urgent_changes(last.as_ref(), fingerprint) {
                due_or_behind.push(*storage);
            }
        }

        let is_healthy = |storage: &RepositoryId| !self.failures.contains_key(&Some(*storage));
        if due.iter().any(is_healthy) { due_or_behind } else { due }
    }

    /// Clears the retry delay and the failure of each storage whose record has changed. The record may name a new disk,
    /// which has no backup and must not wait for the failures of the old one.
    fn retry_changed_storages(&mut self) {
        let records = self.context.records.set().read();
        for (storage, target) in &mut self.targets {
            let record = records.winner(&Subject::Storage(*storage)).map(|record| *record.hash());
            if target.record_hash != record {
                target.record_hash = record;
                target.retry_at = Duration::ZERO;
                self.failures.remove(&Some(*storage));
            }
        }
    }

    fn begin_backup(&mut self, storage: RepositoryId, content: &Arc<LedgerBackupContent>) {
        self.context.is_backup_requested.store(false, Ordering::Relaxed);
        let Some(target) = self.targets.remove(&storage) else { return };
        let context = self.context.clone();
        let content = content.clone();
        let task = self.writes.spawn(async move { target.write(&context, &storage, &content).await });
        self.busy.insert(task.id(), storage);
    }

    /// Handles the result of a storage's task. After a written backup, the storage stays busy while old backups are
    /// deleted.
    fn handle_result(&mut self, storage: RepositoryId, mut target: LedgerBackupTarget, result: BackupStepResult) {
        let now = self.context.env.clock.monotonic();
        match result {
            BackupStepResult::CleanedUp => {}
            BackupStepResult::Failed(FailedLedgerBackup { reason, bytes_uploaded: bytes }) => {
                // Retry sooner while there is no backup at all, or while `status` would call the storage full.
                let delay = if self.newest.is_empty() || reason.is_full { SHORT_RETRY_DELAY } else { RETRY_DELAY };
                target.retry_at = now + delay.max(transfer_time(bytes));
                self.set_failure(Some(storage), Some(reason), now);
            }
            BackupStepResult::Written(backup, records) => {
                self.newest.insert(storage, (backup, records));
                self.set_failure(Some(storage), None, now);
                if let Ok(store) = self.context.secrets.primary_store(&storage)
                    && let Some(last) = &target.newest
                {
                    let env = self.context.env.clone();
                    let newest = last.chain.head;
                    let cluster = *self.context.log.ledger().read().cluster();
                    let task = self.writes.spawn(async move {
                        target.heads.delete_old(&env, &*store, &cluster, &newest).await;
                        (target, BackupStepResult::CleanedUp)
                    });
                    self.busy.insert(task.id(), storage);
                    return;
                }
            }
        }
        self.targets.insert(storage, target);
    }

    /// Records the last backup in the ledger for the next leader. Only one proposal runs at a time, because it is slow
    /// without a quorum.
    fn record_in_ledger(&mut self) {
        while self.recording.try_join_next().is_some() {}
        if !self.recording.is_empty() {
            return;
        }
        let Some(backup) = self.to_record.take() else { return };
        let log = self.context.log.clone();
        self.recording.spawn(async move {
            if let Err(failure) = log.propose(Command::NoteBackup { backup }).await {
                tracing::debug!(
                    %failure,
                    "cannot record this ledger backup in the ledger; the next one will be recorded"
                );
            }
        });
    }

    /// The ledger's current fingerprint. `None` if there is no storage, or the ledger is being imported or was
    /// superseded.
    fn fingerprint(&self) -> Option<LedgerFingerprint> {
        let records = self.context.records.set().read();
        let ledger = self.context.log.ledger().read();
        let has_storage = records.storages().next().is_some();
        if !has_storage || ledger.is_importing() || self.context.awaits_rebuild(&ledger) {
            return None;
        }
        Some(LedgerFingerprint {
            records: records.digest(),
            clients: ledger.enrollments().len() as u64,
            urgent_changes: ledger.urgent_changes(),
            suspects: ledger.dedup_states().map(|(_, reuse)| reuse.suspects().count() as u64).sum(),
            applied_index: ledger.last_changed_index().unwrap_or_default(),
        })
    }

    /// Collects the content of a backup. Returns `None` while a missing secret may still arrive.
    fn collect_content(&mut self, fingerprint: LedgerFingerprint, now: Duration) -> Option<Arc<LedgerBackupContent>> {
        let records = self.context.records.set().read().clone();
        let ledger = self.context.log.ledger().read().clone();
        let (secrets, missing) = self.decrypt_secrets(&records);
        self.set_failure(None, missing.clone().map(WriteFailureReason::from), now);
        // A secret that stays missing may be lost, so back up the rest without it.
        let is_lasting = self.failures.get(&None).is_some_and(|failure| failure.is_lasting(now));
        if missing.is_some() && !is_lasting {
            return None;
        }
        let head = LedgerBackupHead {
            cluster: *ledger.cluster(),
            incarnation: ledger.incarnation(),
            applied: ledger.applied_index().unwrap_or_default(),
            level: ledger.cluster_version(),
            keyset: records.keyset_record()?.signed().clone(),
            at: self.context.env.clock.now(),
            clients: fingerprint.clients,
            snapshots: ledger.snapshots_total(),
            volumes: Vec::new(),
            more: Extensions::default(),
        };
        let root = encryption_key(records.root())
            .inspect_err(|error| tracing::warn!(%error, "cannot encrypt ledger backups for the root key"))
            .ok()?;
        let author = self.context.identity.signer();
        Some(Arc::new(LedgerBackupContent { fingerprint, head, ledger, records, secrets, root_key: root, author }))
    }

    /// The shared secrets that this node can decrypt, and an error message for the rest.
    fn decrypt_secrets(&self, records: &RecordSet) -> (BTreeMap<SecretId, Committed>, Option<String>) {
        let mut decrypted = BTreeMap::new();
        let mut missing = Vec::new();
        for id in records.secret_ids() {
            match self.context.secrets.decrypt_from(records, &id) {
                Ok(secret) => _ = decrypted.insert(id, secret),
                Err(failure) => missing.push(failure.message),
            }
        }
        (decrypted, (!missing.is_empty()).then(|| missing.join("; ")))
    }
}
