//! The statements in a client's signed commits that retention needs. The ledger does not have them.

use std::collections::BTreeMap;

use protocol::{format::commit::CommitBody, ids::SnapshotId, replicated::TornPaths, time::UnixMillis};

/// The facts in commit objects whose signatures were verified. A commit that is lost or damaged has none.
pub type SignedCommits = BTreeMap<SnapshotId, SignedFacts>;

/// The statements of one commit.
#[derive(Debug, Clone)]
pub struct SignedFacts {
    /// The time of the backup by the client's clock.
    pub taken_at: UnixMillis,
    /// Whether it imports a snapshot that was pinned.
    pub requests_pin: bool,
    /// The paths that it has stored torn.
    pub torn_paths: TornPaths,
    /// Whether it is a backup of files that belongs to neither the policy nor a job.
    pub is_by_hand: bool,
}

impl SignedFacts {
    /// The facts of a verified commit.
    pub fn of(commit: &CommitBody) -> Self {
        Self {
            taken_at: commit.taken_at(),
            requests_pin: commit.requests_pin,
            torn_paths: commit.torn_paths.clone(),
            is_by_hand: commit.is_by_hand,
        }
    }

    /// The facts of an ordinary backup.
    #[cfg(test)]
    pub(crate) fn at(taken_at: UnixMillis) -> Self {
        Self { taken_at, requests_pin: false, torn_paths: TornPaths::default(), is_by_hand: false }
    }
}
