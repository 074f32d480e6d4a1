//! The type configuration for openraft.

use protocol::{ids::NodeId, replicated};
use serde::{Deserialize, Serialize};

/// A member of the log's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftMember {
    /// The node behind the voter id.
    pub node: NodeId,
}

/// openraft wants a default; no member has it.
impl Default for RaftMember {
    fn default() -> Self {
        Self { node: NodeId([0; 16]) }
    }
}

openraft::declare_raft_types!(
    /// The log's types.
    pub TypeConfig:
        D = replicated::Entry,
        R = Vec<replicated::Outcome>,
        NodeId = u64,
        Node = RaftMember,
        SnapshotData = super::raft_snapshot::RaftSnapshot,
);

/// The log of this cluster.
pub type Raft = openraft::Raft<TypeConfig>;
/// A log entry.
pub type RaftEntry = openraft::Entry<TypeConfig>;
/// An error of the log storage or the state machine.
pub type RaftStorageError = openraft::StorageError<u64>;
/// The log position and membership of a Raft snapshot.
pub type SnapshotMeta = openraft::SnapshotMeta<u64, RaftMember>;
/// The voters and learners.
pub type LogMembership = openraft::StoredMembership<u64, RaftMember>;
/// A log position.
pub type LogId = openraft::LogId<u64>;
