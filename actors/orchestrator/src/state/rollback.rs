//! The progress and the result of the check in `crate::rollback`.

use std::{collections::BTreeMap, sync::Arc};

use control::RecordSet;
use protocol::{
    ids::{Hash, RepositoryId},
    record::Subject,
};
use tokio::sync::{Mutex, watch};

/// The state of the check. Clones share it.
#[derive(Clone)]
pub struct RollbackState {
    /// The last entry of the log on disk when this node started.
    pub log_end_at_start: u64,
    /// The storages to check. There are none if the node started with peers, which remember its log.
    pub storages: Arc<BTreeMap<RepositoryId, StorageCheck>>,
    /// The thing in a storage that the ledger does not know, once one is found.
    pub evidence: watch::Sender<Option<String>>,
}

/// The check of one storage.
pub struct StorageCheck {
    /// The hash of the storage's record when this node started.
    pub record_at_start: Option<Hash>,
    /// Whether the check has finished. The lock is held while it runs.
    pub is_done: Mutex<bool>,
}

impl RollbackState {
    /// The state at the start. `evidence` is that which an earlier run has found.
    pub fn new(records: &RecordSet, log_end_at_start: u64, evidence: Option<String>) -> Self {
        let mut storages = BTreeMap::new();
        if records.roster().len() == 1 {
            for storage in records.storages() {
                let record_at_start =
                    records.winner(&Subject::Storage(storage.repository)).map(|record| *record.hash());
                storages.insert(storage.repository, StorageCheck { record_at_start, is_done: Mutex::new(false) });
            }
        }
        Self { log_end_at_start, storages: Arc::new(storages), evidence: watch::Sender::new(evidence) }
    }
}
