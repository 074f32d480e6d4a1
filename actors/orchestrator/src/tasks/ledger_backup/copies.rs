//! Ledger backups to copies. They follow the same schedule as those to storages, so no revocation waits behind data.
//!
//! Invariant: a failure is reported only to the copy's round. An offline copy neither raises the alert about ledger
//! backups nor delays a key rotation.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use control::ledger::backup::{LedgerFingerprint, is_backup_due, lacks_urgent_changes, transfer_time};
use protocol::{failure::Failure, ids::RepositoryId, record::Slot};
use tokio::task::{AbortHandle, JoinSet};

use super::{
    LedgerBackupTarget, NewestLedgerBackup, RETRY_DELAY,
    writing::{self, FailedLedgerBackup, LedgerBackupContent},
};
use crate::{
    context::Context, copy::backups::check_not_taken_over, index::store::with_retries, marker_check::VerifiedStore,
    state::CopyBackupState,
};

type CopyKey = (RepositoryId, Slot);

/// The state of the backups to all copies since this node became the leader.
#[derive(Default)]
pub struct CopyTargets {
    idle: BTreeMap<CopyKey, LedgerBackupTarget>,
    busy: BTreeMap<CopyKey, AbortHandle>,
    tasks: JoinSet<(CopyKey, LedgerBackupTarget)>,
}

impl CopyTargets {
    /// The copies to back up now. If a storage is due, all copies that are behind are backed up with it.
    pub fn due_copies(
        &mut self,
        context: &Context,
        fingerprint: &LedgerFingerprint,
        is_storage_due: bool,
        now: Duration,
    ) -> Vec<CopyKey> {
        self.busy.retain(|_, task| !task.is_finished());
        while let Some(joined) = self.tasks.try_join_next() {
            if let Ok((copy, target)) = joined {
                self.idle.insert(copy, target);
            }
        }
        let mut all_copies = BTreeSet::new();
        for storage in context.records.set().read().storages() {
            all_copies.extend(storage.copies().iter().map(|copy| (storage.repository, copy.slot)));
        }
        self.idle.retain(|copy, _| all_copies.contains(copy));
        let mut due = Vec::new();
        for copy in all_copies.into_iter().filter(|copy| !self.busy.contains_key(copy)) {
            let target = self.idle.entry(copy).or_default();
            if let Some(last) = &mut target.newest {
                last.chain.free_ledger_if_ended(now);
            }
            let last = target.newest_summary(now);
            let is_outdated = is_backup_due(last.as_ref(), fingerprint, false)
                || (is_storage_due && lacks_urgent_changes(last.as_ref(), fingerprint));
            let is_wanted = context.copy_backups.read().get(&copy) == Some(&CopyBackupState::Wanted);
            if is_wanted || (is_outdated && target.retry_at <= now) {
                due.push(copy);
            }
        }
        due
    }

    /// Starts a backup to a copy that is due.
    pub fn begin_backup(&mut self, context: &Context, copy: CopyKey, content: &Arc<LedgerBackupContent>) {
        let Some(mut target) = self.idle.remove(&copy) else { return };
        context.copy_backups.write(|backups| backups.remove(&copy));
        let context = context.clone();
        let content = content.clone();
        let task = self.tasks.spawn(async move {
            if let Err(FailedLedgerBackup { reason, bytes_uploaded: bytes }) =
                Box::pin(write_to_copy(&context, copy, &mut target, &content)).await
            {
                target.retry_at = context.env.clock.monotonic() + RETRY_DELAY.max(transfer_time(bytes));
                publish_result(&context, copy, CopyBackupState::Failed(reason.text));
            }
            (copy, target)
        });
        self.busy.insert(copy, task);
    }
}

async fn write_to_copy(
    context: &Context,
    copy: CopyKey,
    target: &mut LedgerBackupTarget,
    content: &LedgerBackupContent,
) -> Result<(), FailedLedgerBackup> {
    let began = context.env.clock.monotonic();
    let store = open_copy(context, copy).await.map_err(|failure| failure.message)?;
    let before = target.newest.as_ref().map(|last| &last.chain);
    let chain = writing::write(&context.env, &*store, &copy.0, content, before).await?;
    let head = chain.head;
    target.newest = Some(NewestLedgerBackup { fingerprint: content.fingerprint, began, chain });
    target.retry_at = Duration::ZERO;
    // Old backups are removed first, because a disk may be unplugged as soon as its round has ended.
    target.heads.delete_old(&context.env, &*store, &content.head.cluster, &head).await;
    publish_result(context, copy, CopyBackupState::Written(head, content.fingerprint));
    Ok(())
}

async fn open_copy(context: &Context, (repository, slot): CopyKey) -> Result<Arc<VerifiedStore>, Failure> {
    let store = context.secrets.location_store(&repository, Some(slot))?;
    with_retries(&context.env, || check_not_taken_over(context, &store)).await?;
    Ok(store)
}

/// Publishes a result, unless a round has asked for another backup since this one began.
fn publish_result(context: &Context, copy: CopyKey, result: CopyBackupState) {
    context.copy_backups.write(|backups| _ = backups.entry(copy).or_insert(result));
}
