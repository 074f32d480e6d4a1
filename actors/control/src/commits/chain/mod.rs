//! Orders a client's commits into snapshots without the ledger.
//!
//! Each commit signs its sequence number and the id of the snapshot before it. A commit that another one follows
//! was therefore accepted by the cluster, and a commit that the next snapshot leaves out of its history was not,
//! because its lease had ended.
//!
//! Invariant: every commit is classified, and one that cannot be judged counts as a snapshot. A client can upload a
//! commit with any sequence number, so a single commit never disproves one that has a successor. A forged commit can
//! still look like a retry of the newest snapshot, or like a backup after a rollback, so this classification must never
//! decide what is deleted.

mod continuation;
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

pub use self::continuation::{commits_after_tip, follows, record_of};
pub use self::{
    order::{DateEvidence, sort_oldest_first},
    skipped::{CommitState, commits_to_read},
};

/// A client's commits, ordered and classified.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClassifiedCommits {
    /// Its snapshots, oldest first.
    pub snapshots: Vec<SnapshotRecord>,
    /// Commits whose lease ended before the cluster accepted them, oldest first. Their data was fully uploaded, and may
    /// still be in the storage.
    pub unaccepted: Vec<SnapshotRecord>,
    /// The sequence numbers of snapshots whose commits were not found, ascending.
    pub missing_sequences: Vec<RangeInclusive<u64>>,
}

impl ClassifiedCommits {
    /// Classifies commits, given in any order.
    pub fn classify(commits: Vec<SnapshotRecord>, dates: &DateEvidence) -> Self {
        // Sequence numbers give no order: after a rebuild or a rollback, a client continues from an earlier snapshot.
        let commits = order::sort_oldest_first(commits, dates);
        let numbers: SequenceNumbers = commits.iter().map(|commit| (commit.id, commit.commit.sequence)).collect();
        let followed: BTreeSet<SnapshotId> = commits.iter().filter_map(|commit| commit.commit.previous).collect();
        let mut chain = Self::default();
        // Going backwards, the last snapshot found is the one that comes next in time.
        for commit in commits.into_iter().rev() {
            let next = chain.snapshots.last();
            let is_abandoned = !followed.contains(&commit.id)
                && next.is_some_and(|next| was_abandoned(&commit.commit, &next.commit, &numbers));
            if is_abandoned {
                chain.unaccepted.push(commit);
            } else {
                chain.snapshots.push(commit);
            }
        }
        chain.snapshots.reverse();
        chain.unaccepted.reverse();
        chain.missing_sequences =
            sequence_gaps(chain.snapshots.iter().map(|snapshot| snapshot.commit.sequence).collect());
        chain
    }

    /// Whether a later snapshot continues from before a commit that cannot be decrypted, as it does after a rebuild or
    /// a rollback. That commit is then none of the client's snapshots.
    pub fn has_left_behind(&self, client: ClientId, lease: LeaseId, sequence: u64) -> bool {
        let mut later =
            self.snapshots.iter().filter(|snapshot| snapshot.client == client && snapshot.commit.lease > lease);
        later.any(|snapshot| snapshot.commit.sequence <= sequence)
    }
}

/// The sequence numbers of all commits that were read.
type SequenceNumbers = BTreeMap<SnapshotId, u64>;

/// Whether the next snapshot shows that a commit, which no other follows, was never accepted.
fn was_abandoned(commit: &CommitFacts, next: &CommitFacts, numbers: &SequenceNumbers) -> bool {
    if next.lease <= commit.lease {
        // The ledger was rolled back between the two, and has forgotten whether it accepted the commit.
        return false;
    }
    let is_rebuilt = next.lease.incarnation > commit.lease.incarnation;
    match next.sequence.checked_sub(commit.sequence) {
        // The next snapshot has the same number or the following one, and does not name this commit. That proves nothing
        // about a complete commit from before a rebuild: the lost cluster may have accepted it.
        Some(0 | 1) => !(is_rebuilt && commit.complete),
        // The numbers have a gap. If the predecessor of the next snapshot is lost, it may have followed this commit.
        Some(_) => has_predecessor(next, numbers),
        // The numbering went back: the ledger was rebuilt, or one of the two has an invented number.
        None => !has_predecessor(commit, numbers),
    }
}

/// Whether the predecessor of a commit was read, and has the number before it.
fn has_predecessor(commit: &CommitFacts, numbers: &SequenceNumbers) -> bool {
    let previous = commit.previous.and_then(|previous| numbers.get(&previous));
    previous.is_some_and(|number| number.checked_add(1) == Some(commit.sequence))
}

/// The numbers from 1 up to the highest of these that are not among them.
fn sequence_gaps(numbers: BTreeSet<u64>) -> Vec<RangeInclusive<u64>> {
    let mut gaps = Vec::new();
    let mut previous = 0;
    for number in numbers {
        if number - previous > 1 {
            gaps.push(previous + 1..=number - 1);
        }
        previous = number;
    }
    gaps
}

#[cfg(test)]
mod skipped_tests;
#[cfg(test)]
mod tests;
