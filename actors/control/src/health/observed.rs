//! The inputs of a client's health that are not in the ledger: the state of its storage, and its running backup.

use std::collections::BTreeMap;

use protocol::{
    ids::{ClientId, RepositoryId},
    record::Storage,
    replicated::{Cause, HealthIssue},
    wire::{RunningBackup, StorageCopies},
};

use super::{Case, table::describe};
use crate::problem::machines;

/// An orchestrator's recent observations.
#[derive(Debug, Default)]
pub struct Observed {
    /// The storages whose state is known.
    pub storages: BTreeMap<RepositoryId, StorageState>,
    /// The progress that clients have reported.
    pub running: BTreeMap<ClientId, RunningBackup>,
    /// The storages that have copies.
    pub copies: Vec<StorageCopies>,
}

/// Whether a storage accepts backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageState {
    /// It reports free space.
    HasSpace,
    /// It refuses backups for lack of space.
    Full,
    /// No orchestrator reaches it.
    Unreachable,
}

/// Whether a client's issue only repeats an issue of its storage, which has one alert for all clients.
pub fn is_of_storage(issue: &HealthIssue) -> bool {
    describe(issue.kind.clone()).is_of_storage
}

impl Case<'_> {
    /// The issue of a client whose storage accepts no backups.
    pub(super) fn blocked(&self, storage: &Storage, state: Option<StorageState>) -> Option<HealthIssue> {
        match state {
            Some(StorageState::Full) => Some(machines::storage_full(&storage.name)),
            Some(StorageState::Unreachable) => Some(machines::storage_unreachable(&storage.name)),
            // A bucket shows that it is full only to those who upload. One client's word counts for that client alone.
            None if self.waits_for() == Some(Cause::STORAGE_FULL) => Some(machines::uploads_refused(&storage.name)),
            Some(StorageState::HasSpace) | None => None,
        }
    }

    /// The reason why the running backup waits.
    pub(super) fn waits_for(&self) -> Option<Cause> {
        self.running?.waits.map(|(cause, _)| cause)
    }
}
