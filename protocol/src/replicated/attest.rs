//! Attestation results: orchestrators check, without a client's key, that the storage has all chunks of its snapshots.

use serde::{Deserialize, Serialize};

use crate::{
    codec,
    ids::{ClientId, RepositoryId, SnapshotId},
    limits,
};

/// The attestation result for a client's snapshots in a repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attest {
    /// The sequence number up to which snapshots have been checked.
    pub through: u64,
    /// The suspect epoch at the start of the check.
    pub epoch: u64,
    /// Whether to recheck the incomplete snapshots, because more chunks may have become available.
    pub again: bool,
    /// The snapshots with missing chunks.
    #[serde(deserialize_with = "codec::at_most::<{ limits::INCOMPLETE_SNAPSHOTS_MAX }, _, _>")]
    pub lacking: Vec<IncompleteSnapshot>,
}

/// A snapshot that cannot be restored whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncompleteSnapshot {
    /// The snapshot's id.
    pub snapshot: SnapshotId,
    /// A lower bound on the number of missing file and directory chunks.
    pub chunks: u64,
    /// Whether some were apparently never stored. The client cannot detect this, and must not use it as a parent.
    pub never_stored: bool,
}

/// An attestation result with its client and repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientAttest {
    /// The owner of the snapshots.
    pub client: ClientId,
    /// The repository that holds them.
    pub repository: RepositoryId,
    /// The result.
    pub attest: Attest,
}
