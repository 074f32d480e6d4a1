//! The in-memory state that requests and tasks share through `Context`. It is all safe to lose.
//!
//! The code that fills and reads it needs a `Context`, and so lives in the modules above.

pub mod address;
pub mod health;
pub mod rescues;
pub mod rollback;

use std::collections::BTreeMap;

use actors_net::shared::SingleWriter;
use control::ledger::backup::LedgerFingerprint;
use protocol::{
    ids::RepositoryId,
    names::ObjectName,
    record::{Slot, Target},
};

/// The last ledger backup in each copy. A copy has no entry while the backup that it wanted is being written.
pub type CopyBackupStates = BTreeMap<(RepositoryId, Slot), CopyBackupState>;

/// The state of a copy's ledger backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopyBackupState {
    /// A round waits for a new backup.
    Wanted,
    /// The backup with this head holds this state.
    Written(ObjectName, LedgerFingerprint),
    Failed(String),
}

/// The targets whose last message from this node reached only some recipients, by name, each with the reason.
#[derive(Clone)]
pub struct RejectedRecipients(pub SingleWriter<BTreeMap<String, (Target, String)>>);

impl Default for RejectedRecipients {
    fn default() -> Self {
        Self(SingleWriter::new(BTreeMap::new()))
    }
}
