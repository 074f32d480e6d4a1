//! Orders a client's commits into snapshots without the ledger.
//!
//! Each commit signs its sequence number and the id of the snapshot before it. A commit that another one follows
//! was therefore accepted by the cluster, and a commit that the next snapshot bypasses was not: its lease had ended.
//!
//! Invariant: no commit is left out, and one that cannot be judged counts as a snapshot. A client can upload a commit
//! with any number, so a single commit never discredits one that another follows. It can still pass for a retry of
//! the newest snapshot, or with a later date for a backup after a rollback, so this classification must never decide
//! what is deleted.

mod order;
mod skipped;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use protocol::{
    format::commit::CommitFacts,
    ids::{ClientId, LeaseId, SnapshotId},
    replicated::SnapshotRecord,
};

pub use self::{
    order::{Dates, sorted},
    skipped::{CommitState, commits_to_read},
};

/// A client's commits, ordered and classified.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Chain {
    /// Its snapshots, oldest first.
    pub snapshots: Vec<SnapshotRecord>,
    /// Commits whose lease ended before the cluster accepted them, oldest first. Their data was fully uploaded, and may
    /// still be in the storage.
    pub undecided: Vec<SnapshotRecord>,
    /// The sequence numbers of snapshots whose commits were not found, ascending.
    pub missing: Vec<RangeInclusive<u64>>,
}

impl Chain {
    /// Classifies commits, given in any order.
    pub fn of(commits: Vec<SnapshotRecord>, dates: &Dates) -> Self {
        // Sequence numbers give no order: after a rebuild or a rollback, a client continues from an earlier snapshot.
        let commits = order::sorted(commits, dates);
        let numbers: Numbers = commits.iter().map(|commit| (commit.id, commit.commit.sequence)).collect();
        let followed: BTreeSet<SnapshotId> = commits.iter().filter_map(|commit| commit.commit.previous).collect();
        let mut chain = Self::default();
        for commit in commits.into_iter().rev() {
            let is_snapshot = followed.contains(&commit.id)
                || chain.snapshots.last().is_none_or(|next| !bypasses(&next.commit, &commit.commit, &numbers));
            if is_snapshot { &mut chain.snapshots } else { &mut chain.undecided }.push(commit);
        }
        chain.snapshots.reverse();
        chain.undecided.reverse();
        chain.missing = gaps(chain.snapshots.iter().map(|snapshot| snapshot.commit.sequence).collect());
        chain
    }

    /// Whether a later snapshot continues from before a commit that cannot be decrypted, as it does after a rebuild or
    /// a rollback. That commit is then none of the client's snapshots.
    pub fn has_left_behind(&self, client: ClientId, lease: LeaseId, sequence: u64) -> bool {
        let mut later = self.snapshots.iter().filter(|it| it.client == client && it.commit.lease > lease);
        later.any(|snapshot| snapshot.commit.sequence <= sequence)
    }
}

/// The sequence numbers of all commits that were read.
type Numbers = BTreeMap<SnapshotId, u64>;

/// Whether the next snapshot shows that a commit, which no other follows, was never accepted.
fn bypasses(next: &CommitFacts, commit: &CommitFacts, numbers: &Numbers) -> bool {
    if next.lease <= commit.lease {
        // The ledger was rolled back between the two, and has forgotten whether it accepted the commit.
        return false;
    }
    let is_rebuilt = next.lease.incarnation > commit.lease.incarnation;
    match next.sequence.checked_sub(commit.sequence) {
        // A cluster that was rebuilt from an older copy never knew whether the lost one had accepted the commit.
        Some(0 | 1) => !(is_rebuilt && commit.complete),
        // If the predecessor of the next one is lost, this commit may have come before that.
        Some(_) => is_linked(next, numbers),
        // The numbering went back: the ledger was rebuilt, or one of the two has an invented number.
        None => !is_linked(commit, numbers),
    }
}

/// Whether the predecessor of a commit was read, and has the number before it.
fn is_linked(commit: &CommitFacts, numbers: &Numbers) -> bool {
    let previous = commit.previous.and_then(|previous| numbers.get(&previous));
    previous.is_some_and(|number| number.checked_add(1) == Some(commit.sequence))
}

/// The numbers from 1 up to the highest of these that are not among them.
fn gaps(numbers: BTreeSet<u64>) -> Vec<RangeInclusive<u64>> {
    let before = std::iter::once(&0).chain(&numbers);
    let apart = before.zip(&numbers).filter(|(before, number)| *number - *before > 1);
    apart.map(|(before, number)| before + 1..=number - 1).collect()
}

#[cfg(test)]
mod skipped_tests;
#[cfg(test)]
mod tests;
