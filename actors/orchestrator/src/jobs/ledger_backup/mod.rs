//! The leader's job of backing up the ledger to every storage. `cluster rebuild` starts from these backups when all
//! orchestrators are lost.
//!
//! Invariant: a failed backup is retried and reported. No storage waits for another.

mod cleanup;
mod copies;
mod writing;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use control::{
    RecordSet,
    ledger::backup::{Fingerprint, Last, is_behind, is_due, time_for},
};
use protocol::{
    codec::extensions::Extensions,
    format::ledger::{Head, sealing_key},
    ids::{Hash, RepositoryId},
    record::{Committed, SecretId, Subject},
    replicated::{Command, LedgerBackup, cluster_version},
    wire::BackupStatus,
};
use tokio::{
    sync::watch,
    task::{self, JoinSet},
};

use self::{
    cleanup::Heads,
    copies::CopyTargets,
    writing::{Content, Failed, Reason, Written},
};
use crate::{context::Context, rounds};

const INTERVAL: Duration = Duration::from_secs(1);
/// The retry delay for a failed storage while no storage has a backup, for a full one, and for a missing secret.
const AFTER_TROUBLE: Duration = Duration::from_secs(10);
/// The retry delay for a failed storage once a backup exists.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// A failure is reported only after this time, because secrets are missing for a few seconds after a roster change.
const REPORT_AFTER: Duration = Duration::from_secs(30);

/// The status of the ledger backups. `None` unless this node is the leader.
pub type Report = watch::Receiver<Option<BackupStatus>>;

/// Creates the status channel.
pub fn report() -> (watch::Sender<Option<BackupStatus>>, Report) {
    watch::channel(None)
}

/// Runs the job.
pub async fn run(context: Context, report: watch::Sender<Option<BackupStatus>>) {
    let mut work = Work::new(context, report);
    loop {
        let pause = work.round().await;
        rounds::wait(&*work.context.env.clock, pause).await;
    }
}

struct Work {
    context: Context,
    report: watch::Sender<Option<BackupStatus>>,
    /// The idle storages.
    targets: BTreeMap<RepositoryId, BackupTarget>,
    /// The tasks of the other storages. `busy` maps each task to its storage.
    at_work: JoinSet<(BackupTarget, Done)>,
    busy: BTreeMap<task::Id, RepositoryId>,
    /// The newest backup in each storage, and the digest of its records.
    newest: BTreeMap<RepositoryId, (LedgerBackup, Hash)>,
    /// Current failures with their monotonic start times, by storage. The key `None` applies to all storages.
    troubles: BTreeMap<Option<RepositoryId>, (Duration, Reason)>,
    /// The next backup to record in the ledger. `noting` holds the proposal in progress.
    to_note: Option<LedgerBackup>,
    noting: JoinSet<()>,
    copies: CopyTargets,
}

/// The state of one storage's backups since this node became the leader.
#[derive(Default)]
struct BackupTarget {
    last: Option<Newest>,
    /// The monotonic time before which it is not retried.
    rests_until: Duration,
    /// The hash of the storage's record when it was last considered.
    record: Option<Hash>,
    heads: Heads,
}

/// The newest backup in a storage.
struct Newest {
    of: Fingerprint,
    /// The monotonic start time.
    began: Duration,
    written: Written,
}

/// The result of a storage's task.
enum Done {
    Written(LedgerBackup, Hash),
    Failed(Failed),
    Tidied,
}

impl BackupTarget {
    fn last(&self, now: Duration) -> Option<Last> {
        let Newest { of, began, written } = self.last.as_ref()?;
        Some(Last { of: *of, age: now.saturating_sub(*began), bytes: written.bytes_awaited() })
    }

    async fn write(mut self, context: &Context, storage: &RepositoryId, content: &Content) -> (Self, Done) {
        let began = context.env.clock.monotonic();
        let before = self.last.as_ref().map(|last| &last.written);
        let written = match context.secrets.store(storage) {
            Ok(store) => writing::write(&context.env, &*store, storage, content, before).await,
            Err(failure) => Err(failure.message.into()),
        };
        match written {
            Ok(written) => {
                let Head { at, applied, clients, snapshots, .. } = content.head;
                tracing::debug!(applied, bytes = written.bytes, "backed up the ledger");
                context.health.ledger_volumes.write(|volumes| *volumes = written.whole_volumes());
                self.last = Some(Newest { of: content.of, began, written });
                (self, Done::Written(LedgerBackup { at, applied, clients, snapshots }, content.of.records))
            }
            Err(failed) => (self, Done::Failed(failed)),
        }
    }
}

impl Work {
    fn new(context: Context, report: watch::Sender<Option<BackupStatus>>) -> Self {
        let (targets, busy, newest, troubles, copies) = Default::default();
        let at_work = JoinSet::new();
        let noting = JoinSet::new();
        let to_note = None;
        Self { context, report, targets, at_work, busy, newest, troubles, to_note, noting, copies }
    }

    /// Starts the backups that are due. Returns the delay before the next round.
    async fn round(&mut self) -> Duration {
        self.take_all_back();
        if !self.context.log.leads() {
            // Let running backups finish, since they are still valid. Then drop the state, which the next leader's
            // backups make stale.
            if self.at_work.is_empty() {
                *self = Self::new(self.context.clone(), self.report.clone());
            }
            self.report.send_replace(None);
            self.context.records_backed_up.write(|digest| *digest = None);
            return INTERVAL;
        }
        let now = self.context.env.clock.monotonic();
        self.targets.values_mut().filter_map(|target| target.last.as_mut()).for_each(|last| last.written.forget(now));
        let mut pause = INTERVAL;
        if let Some(state) = self.fingerprint() {
            let due = self.due(&state, now);
            let copies = self.copies.due(&self.context, &state, !due.is_empty(), now);
            if !due.is_empty() || !copies.is_empty() {
                match self.content(state, now) {
                    Some(content) => {
                        due.into_iter().for_each(|storage| self.begin(storage, &content));
                        copies.into_iter().for_each(|copy| self.copies.begin(&self.context, copy, &content));
                    }
                    None => pause = AFTER_TROUBLE,
                }
            }
        }
        self.publish_status(now);
        self.note();
        pause
    }

    fn take_all_back(&mut self) {
        while let Some(done) = self.at_work.try_join_next_with_id() {
            let id = done.as_ref().map_or_else(|error| error.id(), |(id, _)| *id);
            let Some(storage) = self.busy.remove(&id) else { continue };
            match done {
                Ok((_, (target, done))) => self.handle_result(storage, target, done),
                Err(error) => {
                    self.handle_result(storage, BackupTarget::default(), Done::Failed(error.to_string().into()))
                }
            }
        }
    }

    /// The storages to back up now. If a healthy one is due, all that are behind join it, so that each is equally good
    /// for a rebuild. Retries of a failing storage do not trigger the others.
    fn due(&mut self, state: &Fingerprint, now: Duration) -> Vec<RepositoryId> {
        let known: BTreeSet<RepositoryId> =
            self.context.records.set().read().storages().map(|storage| storage.repository).collect();
        let is_busy = |storage: &RepositoryId| self.busy.values().any(|busy| busy == storage);
        for storage in known.iter().filter(|storage| !is_busy(storage)) {
            self.targets.entry(*storage).or_default();
        }
        self.targets.retain(|storage, _| known.contains(storage));
        self.newest.retain(|storage, _| known.contains(storage));
        self.troubles.retain(|about, _| about.is_none_or(|storage| known.contains(&storage)));
        self.retry_changed_storages();
        let ready = self.targets.iter().filter(|(_, target)| target.rests_until <= now);
        let ready: Vec<(RepositoryId, Option<Last>)> =
            ready.map(|(storage, target)| (*storage, target.last(now))).collect();
        let is_well = |storage: &RepositoryId| !self.troubles.contains_key(&Some(*storage));
        let asks = self.context.backups_asked.load(Ordering::Relaxed);
        let all = ready.iter().any(|(storage, last)| is_well(storage) && is_due(last.as_ref(), state, asks));
        let is_due = |last: Option<&Last>| is_due(last, state, asks) || all && is_behind(last, state);
        ready.into_iter().filter(|(_, last)| is_due(last.as_ref())).map(|(storage, _)| storage).collect()
    }

    /// A changed record may name a new disk, which has no backup and must not wait for the failures of the old one.
    fn retry_changed_storages(&mut self) {
        let records = self.context.records.set().read();
        for (storage, target) in &mut self.targets {
            let record = records.winner(&Subject::Storage(*storage)).map(|record| *record.hash());
            if target.record != record {
                target.record = record;
                target.rests_until = Duration::ZERO;
                self.troubles.remove(&Some(*storage));
            }
        }
    }

    fn begin(&mut self, storage: RepositoryId, content: &Arc<Content>) {
        self.context.backups_asked.store(false, Ordering::Relaxed);
        let Some(target) = self.targets.remove(&storage) else { return };
        let context = self.context.clone();
        let content = content.clone();
        let task = self.at_work.spawn(async move { target.write(&context, &storage, &content).await });
        self.busy.insert(task.id(), storage);
    }

    /// Handles the result of a storage's task.
    fn handle_result(&mut self, storage: RepositoryId, mut target: BackupTarget, done: Done) {
        let now = self.context.env.clock.monotonic();
        match done {
            Done::Tidied => {}
            Done::Failed(Failed { why, bytes }) => {
                // Retry sooner while there is no backup at all, or while `status` would call the storage full.
                let rest = if self.newest.is_empty() || why.is_full { AFTER_TROUBLE } else { RETRY_DELAY };
                target.rests_until = now + rest.max(time_for(bytes));
                self.trouble(Some(storage), Some(why), now);
            }
            Done::Written(backup, records) => {
                self.newest.insert(storage, (backup, records));
                self.trouble(Some(storage), None, now);
                if let (Ok(store), Some(last)) = (self.context.secrets.store(&storage), &target.last) {
                    let env = self.context.env.clone();
                    let newest = last.written.head;
                    let cluster = *self.context.log.ledger().read().cluster();
                    let task = self.at_work.spawn(async move {
                        target.heads.tidy(&env, &*store, &cluster, &newest).await;
                        (target, Done::Tidied)
                    });
                    self.busy.insert(task.id(), storage);
                    return;
                }
            }
        }
        self.targets.insert(storage, target);
    }

    /// Sets or clears the failure of one storage, or with `None` of all.
    fn trouble(&mut self, about: Option<RepositoryId>, why: Option<Reason>, now: Duration) {
        let since = self.troubles.remove(&about).map_or(now, |(since, _)| since);
        self.troubles.extend(why.map(|why| (about, (since, why))));
    }

    /// Publishes the status: the newest backup that all healthy storages have reached, and any lasting failures.
    fn publish_status(&mut self, now: Duration) {
        let lasts = |(since, _): &(Duration, Reason)| now.saturating_sub(*since) >= REPORT_AFTER;
        let is_well = |storage: &RepositoryId| !self.troubles.get(&Some(*storage)).is_some_and(lasts);
        let (said, full, newest) = {
            let records = self.context.records.set().read();
            let name =
                |id: &RepositoryId| records.storage(id).map_or_else(|| id.to_string(), |storage| storage.name.clone());
            let lasting = || self.troubles.iter().filter(|(_, trouble)| lasts(trouble));
            let said = lasting().map(|(about, (_, why))| match about {
                Some(id) => format!("{}: {}", name(id), why.text),
                None => why.text.clone(),
            });
            let full = lasting().filter(|(_, (_, why))| why.is_full).filter_map(|(about, _)| about.as_ref().map(name));
            let well = records.storages().map(|storage| storage.repository).filter(is_well);
            let newest: Option<Vec<_>> = well.map(|storage| self.newest.get(&storage).copied()).collect();
            (said.collect::<Vec<_>>().join("; "), full.collect(), newest)
        };
        let before = self.report.borrow().clone().unwrap_or_default();
        let mut status = BackupStatus { trouble: (!said.is_empty()).then_some(said), full, ..before.clone() };
        let newest = newest.unwrap_or_default();
        let common = newest.first().map(|(_, records)| *records);
        let common = common.filter(|common| newest.iter().all(|(_, records)| records == common));
        self.context.records_backed_up.write(|digest| *digest = common);
        let oldest = newest.into_iter().map(|(backup, _)| backup).min_by_key(|backup| backup.applied);
        let is_news = |backup: &LedgerBackup| {
            before.at.is_none() || (backup.applied, Some(backup.at)) > (before.applied, before.at)
        };
        if let Some(backup) = oldest.filter(is_news) {
            let LedgerBackup { at, applied, clients, snapshots } = backup;
            status = BackupStatus { at: Some(at), applied, clients, snapshots, ..status };
            self.to_note = Some(backup);
        }
        if status != before {
            self.report.send_replace(Some(status));
        }
    }

    /// Records the last backup in the ledger for the next leader. Only one proposal runs at a time, because it is slow
    /// without a quorum.
    fn note(&mut self) {
        while self.noting.try_join_next().is_some() {}
        if !self.noting.is_empty()
            || self.context.log.ledger().read().cluster_version() < cluster_version::BACKUPS_NOTED
        {
            return;
        }
        let Some(backup) = self.to_note.take() else { return };
        let log = self.context.log.clone();
        self.noting.spawn(async move {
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
    fn fingerprint(&self) -> Option<Fingerprint> {
        let records = self.context.records.set().read();
        let ledger = self.context.log.ledger().read();
        records.storages().next()?;
        if ledger.is_importing() || self.context.is_rebuilt_later(&ledger) {
            return None;
        }
        Some(Fingerprint {
            records: records.digest(),
            clients: ledger.enrollments().len() as u64,
            key_changes: ledger.key_changes(),
            suspects: ledger.reuses().map(|(_, reuse)| reuse.suspects().count() as u64).sum(),
            applied: ledger.changed().unwrap_or_default(),
        })
    }

    /// Collects the content of a backup. Returns `None` while a missing secret may still arrive.
    fn content(&mut self, of: Fingerprint, now: Duration) -> Option<Arc<Content>> {
        let records = self.context.records.set().read().clone();
        let ledger = self.context.log.ledger().read().clone();
        let (secrets, missing) = self.secrets(&records);
        self.trouble(None, missing.clone().map(Reason::from), now);
        // A secret that stays missing may be lost, so back up the rest without it.
        let lasts = self.troubles.get(&None).is_some_and(|(since, _)| now.saturating_sub(*since) >= REPORT_AFTER);
        if missing.is_some() && !lasts {
            return None;
        }
        let head = Head {
            cluster: *ledger.cluster(),
            incarnation: ledger.incarnation(),
            applied: ledger.applied().unwrap_or_default(),
            level: ledger.cluster_version(),
            keyset: records.keyset_record()?.signed().clone(),
            at: self.context.env.clock.now(),
            clients: of.clients,
            snapshots: ledger.snapshots_total(),
            volumes: Vec::new(),
            more: Extensions::default(),
        };
        let root = sealing_key(records.root())
            .inspect_err(|error| tracing::warn!(%error, "cannot encrypt ledger backups for the root key"))
            .ok()?;
        let author = self.context.identity.signer();
        Some(Arc::new(Content { of, head, ledger, records, secrets, root, author }))
    }

    /// The shared secrets that this node can decrypt, and an error message for the rest.
    fn secrets(&self, records: &RecordSet) -> (BTreeMap<SecretId, Committed>, Option<String>) {
        let mut found = BTreeMap::new();
        let mut missing = Vec::new();
        for id in records.secrets() {
            match self.context.secrets.find(records, &id) {
                Ok(secret) => _ = found.insert(id, secret),
                Err(failure) => missing.push(failure.message),
            }
        }
        (found, (!missing.is_empty()).then(|| missing.join("; ")))
    }
}
