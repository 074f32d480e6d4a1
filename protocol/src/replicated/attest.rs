//! Attestation results: orchestrators check, without a client's key, that the storage has all chunks of its snapshots.

use serde::{Deserialize, Serialize};

use crate::{
    codec,
    ids::{ClientId, RepositoryId, SnapshotId},
    limits,
};

/// What was found of a client's snapshots in a repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attest {
    /// All of them up to this place in the client's chain were looked at.
    pub through: u64,
    /// The epoch of doubt when that began.
    pub epoch: u64,
    /// Whether those that lack something are to be looked at again: more is there since, or may be.
    pub again: bool,
    /// Those that need what is not there.
    #[serde(deserialize_with = "codec::at_most::<{ limits::INCOMPLETE_SNAPSHOTS_MAX }, _, _>")]
    pub lacking: Vec<IncompleteSnapshot>,
}

/// A snapshot that cannot be restored whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncompleteSnapshot {
    /// Which.
    pub snapshot: SnapshotId,
    /// How many parts of files and directories are missing, at least.
    pub chunks: u64,
    /// Whether some of them were never stored, as far as anybody knows: its owner does not find that
    /// out by itself, and must not build upon it.
    pub never_stored: bool,
}

/// What was found of a client's snapshots, and whose they are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientAttest {
    /// Whose.
    pub client: ClientId,
    /// Where.
    pub repository: RepositoryId,
    /// What.
    pub attest: Attest,
}
