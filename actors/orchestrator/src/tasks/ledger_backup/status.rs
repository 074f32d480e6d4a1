//! Tracks the failures of ledger backups, and publishes the status that commands and health checks read.

use std::time::Duration;

use control::RecordSet;
use protocol::{
    ids::{Hash, RepositoryId},
    replicated::LedgerBackup,
    wire::BackupStatus,
};

use super::{LedgerBackupTask, writing::WriteFailureReason};

/// A failure is reported only after this time, because secrets are missing for a few seconds after a roster change.
const REPORT_AFTER: Duration = Duration::from_secs(30);

/// A failure that no later backup has cleared.
pub struct OngoingFailure {
    /// The monotonic time of the first failed attempt.
    since: Duration,
    reason: WriteFailureReason,
}

impl OngoingFailure {
    pub fn is_lasting(&self, now: Duration) -> bool {
        now.saturating_sub(self.since) >= REPORT_AFTER
    }
}

impl LedgerBackupTask {
    /// Sets or clears the failure of one storage, or with `None` of all.
    pub(super) fn set_failure(
        &mut self,
        about: Option<RepositoryId>,
        reason: Option<WriteFailureReason>,
        now: Duration,
    ) {
        let since = self.failures.remove(&about).map_or(now, |earlier| earlier.since);
        if let Some(reason) = reason {
            self.failures.insert(about, OngoingFailure { since, reason });
        }
    }

    /// Publishes the status: the newest backup that all healthy storages have reached, and any lasting failures.
    pub(super) fn publish_status(&mut self, now: Duration) {
        let records = self.context.records.set().read();
        let (trouble, full) = self.describe_lasting_failures(&records, now);
        let backups = self.backups_of_healthy_storages(&records, now);
        drop(records);

        let first_digest = backups.first().map(|(_, digest)| *digest);
        let common_digest = first_digest.filter(|first| backups.iter().all(|(_, digest)| digest == first));
        self.context.records_backed_up.write(|digest| *digest = common_digest);

        let before = self.status.borrow().clone().unwrap_or_default();
        let mut status = BackupStatus { trouble, full, ..before.clone() };
        let oldest = backups.into_iter().map(|(backup, _)| backup).min_by_key(|backup| backup.applied);
        if let Some(backup) = oldest {
            let LedgerBackup { at, applied, clients, snapshots } = backup;
            let is_newer = before.at.is_none() || (applied, Some(at)) > (before.applied, before.at);
            if is_newer {
                status = BackupStatus { at: Some(at), applied, clients, snapshots, ..status };
                self.to_record = Some(backup);
            }
        }
        if status != before {
            self.status.send_replace(Some(status));
        }
    }

    /// Returns one message for all lasting failures, and the names of the storages that fail because they are full.
    fn describe_lasting_failures(&self, records: &RecordSet, now: Duration) -> (Option<String>, Vec<String>) {
        let mut messages = Vec::new();
        let mut full = Vec::new();
        for (about, failure) in &self.failures {
            if !failure.is_lasting(now) {
                continue;
            }
            let Some(id) = about else {
                messages.push(failure.reason.text.clone());
                continue;
            };
            let name = records.storage(id).map_or_else(|| id.to_string(), |storage| storage.name.clone());
            messages.push(format!("{name}: {}", failure.reason.text));
            if failure.reason.is_full {
                full.push(name);
            }
        }
        let message = messages.join("; ");
        ((!message.is_empty()).then_some(message), full)
    }

    /// The newest backup of each storage without a lasting failure. The list is empty until all of them have one.
    fn backups_of_healthy_storages(&self, records: &RecordSet, now: Duration) -> Vec<(LedgerBackup, Hash)> {
        let mut backups = Vec::new();
        for storage in records.storages() {
            let failure = self.failures.get(&Some(storage.repository));
            if failure.is_some_and(|failure| failure.is_lasting(now)) {
                continue;
            }
            let Some(backup) = self.newest.get(&storage.repository) else { return Vec::new() };
            backups.push(*backup);
        }
        backups
    }
}
