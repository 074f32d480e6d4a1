//! The state of a snapshot: the presence of its data, and its standing under the retention policy.

use protocol::{
    replicated::{ClientAttest, Disposition, SnapshotRecord},
    wire::ReviewedSnapshot,
};

/// The result of the orchestrators' check that the storage holds every chunk of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataState {
    /// The snapshot has not been checked yet.
    Unchecked,
    /// No chunk is known to be missing.
    Present,
    /// The snapshot cannot be restored completely.
    Missing {
        /// A lower bound on the number of missing chunks.
        chunks: u64,
    },
}

impl DataState {
    /// The state of a snapshot according to the orchestrators' attestations.
    pub fn of(snapshot: &SnapshotRecord, attests: &[ClientAttest]) -> Self {
        let incomplete = attests.iter().flat_map(|entry| &entry.attest.lacking);
        let chunks: u64 = incomplete.filter(|entry| entry.snapshot == snapshot.id).map(|entry| entry.chunks).sum();
        if chunks > 0 {
            return Self::Missing { chunks };
        }
        match attests.iter().find(|entry| (entry.client, entry.repository) == (snapshot.client, snapshot.repository)) {
            Some(entry) if snapshot.commit.sequence <= entry.attest.through => Self::Present,
            _ => Self::Unchecked,
        }
    }

    /// The stable name that scripts match on.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unchecked => "stored",
            Self::Present => "present",
            Self::Missing { .. } => "lacking",
        }
    }

    /// The number of chunks that are known to be missing.
    pub fn missing_chunks(self) -> u64 {
        match self {
            Self::Missing { chunks } => chunks,
            Self::Unchecked | Self::Present => 0,
        }
    }
}

/// The standing of a snapshot under the retention policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetentionState {
    /// A rule keeps it, or no rule was evaluated.
    Keep,
    /// No rule keeps it, and it is still visible.
    Expire,
    /// No rule keeps it, and it is already hidden.
    Expired,
    /// It is hidden regardless of the rules.
    Forgotten,
}

impl RetentionState {
    /// The state of a snapshot in a review.
    pub fn of(snapshot: &ReviewedSnapshot) -> Self {
        match (snapshot.keep.as_deref(), snapshot.disposition.as_ref().and_then(Disposition::forgotten)) {
            (Some([]), None) => Self::Expire,
            (Some([]), Some(_)) => Self::Expired,
            (None, Some(_)) => Self::Forgotten,
            (Some(_), _) | (None, None) => Self::Keep,
        }
    }

    /// The stable name that scripts match on.
    pub fn name(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Expire => "expire",
            Self::Expired => "expired",
            Self::Forgotten => "forgotten",
        }
    }
}
