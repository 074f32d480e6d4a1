//! Calls between orchestrators.

use serde::{Deserialize, Serialize};

use crate::{
    codec,
    crypto::sign::Signed,
    ids::Hash,
    limits,
    record::{SignedRecord, reconcile::Probe},
    replicated::{Command, Outcome, cluster_version::ClusterVersions},
};

/// An encoded Raft message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Raft {
    /// The recipient's voter id. A node that has lost its disk has a new one.
    pub to: u64,
    /// The message.
    #[serde(with = "serde_bytes")]
    pub message: Vec<u8>,
}

/// Commands for the log's leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Propose {
    /// At most `limits::COMMANDS_PER_ENTRY_MAX`.
    #[serde(deserialize_with = "codec::at_most::<{ limits::COMMANDS_PER_ENTRY_MAX }, _, _>")]
    pub commands: Vec<Command>,
}

/// The results of proposed commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalResult {
    /// The log index at which they were committed. A replica that has applied it reflects them.
    pub index: u64,
    /// One outcome for each command, in order.
    #[serde(deserialize_with = "codec::at_most::<{ limits::COMMANDS_PER_ENTRY_MAX }, _, _>")]
    pub outcomes: Vec<Outcome>,
}

/// Asks the leader for its commit index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadIndex {}

/// Asks the leader which voters have recently acknowledged it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetAcknowledgements {}

/// Asks a possible successor of the leader which storages it cannot reach.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeStorages {}

/// Hands the leadership to a voter that has the whole log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeOver {}

/// Fresh records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Push {
    /// The records.
    pub records: Vec<SignedRecord>,
}

/// Asks for the ranges in which the callee's records differ (`record::reconcile`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reconcile {
    /// At most `limits::PROBES_MAX` fingerprints. The callee answers those that differ, in the same order.
    pub probes: Vec<Probe>,
}

/// Asks for records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// Their hashes, at most `limits::RECORDS_PER_FRAME_MAX`. Those that the callee has
    /// are given in this order, up to `limits::RECORDS_BYTES_MAX` bytes; one is always given.
    pub hashes: Vec<Hash>,
}

/// Asks for the last promise that the callee has received from the caller, to detect a rolled-back disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPromise {
    /// The caller's voter id.
    pub voter: u64,
}

/// A voter's Raft promise: not to vote below this term and candidate, and to keep that leader's log up to `index`.
/// Promises are ordered by term, then candidate, then index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Promise {
    /// The term.
    pub term: u64,
    /// The candidate, or leader, of that term: a voter id.
    pub candidate: u64,
    /// Index of the last entry that it acknowledged to that one; 0 if none.
    pub index: u64,
}

/// Tells an orchestrator that moved where the caller reaches it now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moved {
    /// `host:port`.
    pub to: String,
}

/// Asks which cluster versions a node supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetVersions {}

/// The cluster versions that a node supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupportedVersions {
    /// The range that its program supports.
    pub levels: ClusterVersions,
    /// The cluster version of its ledger, or `None` if it is not in a cluster.
    pub active: Option<u8>,
    /// Its signed `cluster_version::Statement`, if it is in a cluster.
    pub statement: Option<Signed>,
}
