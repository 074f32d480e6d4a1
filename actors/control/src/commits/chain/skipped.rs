//! Lets a reader skip the commits that prune records name, and still order and check the others.
//!
//! A commit's name contains its lease, so a listing shows how many skipped commits lie between two that were read. In a
//! history without forks, that count explains the gap between their sequence numbers. Where it does not, more commits
//! are read. An abandoned commit can make up for a lost one in a count, so only reading all of them is an exact check.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{ids::SnapshotId, names::ObjectName, replicated::SnapshotRecord};

use super::{ClassifiedCommits, DateEvidence, sequence_gaps};

/// A reader's knowledge of a listed commit. One that it has failed to read is left out, like a lost one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitState {
    /// A prune record names it, and it has not been read.
    Skipped,
    /// It has been read.
    Read {
        /// Its sequence number.
        sequence: u64,
        /// Whether a prune record names it.
        is_purged: bool,
    },
}

/// The skipped commits to read next. Repeat the call with their results until it returns none.
pub fn commits_to_read(commits: &BTreeMap<ObjectName, CommitState>) -> Vec<ObjectName> {
    let mut wanted = Vec::new();
    let mut skipped_between: Vec<ObjectName> = Vec::new();
    let mut previous_sequence = 0;
    let mut is_previous_unpurged = false;
    for (name, state) in commits {
        let CommitState::Read { sequence, is_purged } = *state else {
            skipped_between.push(*name);
            continue;
        };
        let Some(distance) = sequence.checked_sub(previous_sequence) else {
            // After a rebuild or a rollback, any commit may decide about the order of the others.
            let skipped = commits.iter().filter(|(_, state)| **state == CommitState::Skipped);
            return skipped.map(|(name, _)| *name).collect();
        };
        let expected = distance.saturating_sub(1);
        let count = skipped_between.len() as u64;
        if count < expected {
            // A binary search finds the numbers of the lost commits.
            wanted.extend(skipped_between.get(skipped_between.len() / 2));
        } else if count > expected && is_previous_unpurged {
            // There is a commit too many, so one was abandoned. The next commit shows whether it is the previous one,
            // which would otherwise be listed as a snapshot.
            wanted.extend(skipped_between.first());
        }
        skipped_between.clear();
        previous_sequence = sequence;
        is_previous_unpurged = !is_purged;
    }
    wanted.extend(skipped_between.last());
    wanted
}

impl ClassifiedCommits {
    /// Classifies the commits that `commits_to_read` has chosen, and does not count as missing the sequence numbers
    /// that the `skipped` ones explain. Those must be in ascending order.
    pub fn with_skipped(mut commits: Vec<SnapshotRecord>, skipped: &[ObjectName], dates: &DateEvidence) -> Self {
        commits.sort_by_key(|commit| commit.commit.object);
        let explained = skipped_numbers(&commits, skipped);

        let mut chain = Self::classify(commits, dates);
        let mut numbers: BTreeSet<u64> = chain.snapshots.iter().map(|snapshot| snapshot.commit.sequence).collect();
        numbers.extend(explained);
        chain.missing_sequences = sequence_gaps(numbers);
        chain
    }
}

/// The sequence numbers that the skipped commits account for. Both lists are sorted by object name.
fn skipped_numbers(commits: &[SnapshotRecord], mut skipped: &[ObjectName]) -> Vec<u64> {
    let mut numbers = Vec::new();
    let mut previous_sequence = 0;
    for commit in commits.iter().map(|commit| &commit.commit) {
        let (between, later) = skipped.split_at(skipped.partition_point(|name| *name < commit.object));
        let count = between.len() as u64;
        let expected = commit.sequence.saturating_sub(previous_sequence).saturating_sub(1);
        if count >= expected {
            // The id of the predecessor is signed, so an abandoned commit cannot stand in for that one.
            let has_predecessor = between.iter().any(|name| commit.previous == Some(SnapshotId(name.hash.0)));
            let explained = if has_predecessor { expected } else { expected.saturating_sub(1) };
            numbers.extend((1..=explained).map(|step| previous_sequence + step));
        }
        if count > expected {
            // The previous commit may have been abandoned, and its retry skipped.
            numbers.push(previous_sequence);
        }
        previous_sequence = commit.sequence;
        skipped = later;
    }
    numbers
}
