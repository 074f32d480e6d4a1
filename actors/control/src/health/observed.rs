//! The inputs of a client's health that are not in the ledger: the state of its storage, and its running backup.

use std::collections::BTreeMap;

use protocol::{
    ids::{ClientId, RepositoryId},
    record::Storage,
    replicated::{Cause, Enrollment, HealthIssue},
    wire::{RunningBackup, StorageCopies},
};

use super::{HealthJudge, MachineFacts, table::describe_kind};
use crate::{Ledger, RecordSet, policy::SelectedPolicies, problem::machines};

/// An orchestrator's recent observations.
#[derive(Debug, Default)]
pub struct HealthObservations {
    /// The storages whose state is known.
    pub storages: BTreeMap<RepositoryId, StorageAvailability>,
    /// The free space of the storages that report it.
    pub free_bytes: BTreeMap<RepositoryId, u64>,
    /// The progress that clients have reported.
    pub running_backups: BTreeMap<ClientId, RunningBackup>,
    /// The storages that have copies.
    pub storages_with_copies: Vec<StorageCopies>,
}

/// Whether a storage accepts backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageAvailability {
    /// It reports free space.
    HasSpace,
    /// It refuses backups for lack of space.
    Full,
    /// No orchestrator reaches it.
    Unreachable,
}

/// Whether a client's issue only repeats an issue of its storage, which has one alert for all clients.
pub fn is_storage_issue(issue: &HealthIssue) -> bool {
    describe_kind(issue.kind.clone()).is_of_storage
}

impl HealthJudge {
    /// The bytes that a client can still store before its storage is full or a quota is reached. `None` if nothing is
    /// known to limit them.
    pub fn allowance(&self, records: &RecordSet, ledger: &Ledger, enrollment: &Enrollment) -> Option<u64> {
        let selection = SelectedPolicies::of(records, enrollment).ok()?;
        let storage = selection.storage(records).ok()?;
        let values = selection.layers().resolve().values();
        let limits = [
            self.observed.free_bytes.get(&storage.repository).copied(),
            storage.capacity.map(|limit| limit.saturating_sub(ledger.stored_bytes(&storage.repository))),
            values.quota.map(|limit| limit.saturating_sub(ledger.bytes_of_client(&enrollment.client))),
            values.domain_quota.map(|limit| limit.saturating_sub(ledger.bytes_of_domain(&enrollment.domain))),
        ];
        limits.into_iter().flatten().min()
    }
}

impl MachineFacts<'_> {
    /// The issue of a client whose storage accepts no backups.
    pub(super) fn blocked_storage_issue(
        &self,
        storage: &Storage,
        state: Option<StorageAvailability>,
    ) -> Option<HealthIssue> {
        match state {
            Some(StorageAvailability::Full) => Some(machines::storage_full(&storage.name)),
            Some(StorageAvailability::Unreachable) => Some(machines::storage_unreachable(&storage.name)),
            // A bucket shows that it is full only to those who upload. One client's word counts for that client alone.
            None if self.wait_cause() == Some(Cause::STORAGE_FULL) => Some(machines::uploads_refused(&storage.name)),
            Some(StorageAvailability::HasSpace) | None => None,
        }
    }

    /// The reason why the running backup waits.
    pub(super) fn wait_cause(&self) -> Option<Cause> {
        self.running_backup?.waits.map(|(cause, _)| cause)
    }
}
