//! The difference between a ledger and a lagging replica, found by comparing fingerprints of their parts.
//!
//! Invariant: after applying the changes, the replica equals the sender, whatever it held before.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    codec::{self, DecodeError, blob::Blob},
    ids::Hash,
};
use serde::{Deserialize, Serialize};

use crate::ledger::{Ledger, PartKey};

/// The fingerprint of a part: a 128-bit hash of its key and its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartHash([u8; 16]);

impl PartHash {
    fn of(key: &PartKey, part: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&codec::encode(key)).update(part);
        let mut half = [0; 16];
        hasher.finalize_xof().fill(&mut half);
        Self(half)
    }
}

/// One change that a lagging replica must apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartChange {
    /// Adds a part that the replica lacks.
    Add(PartKey, Blob),
    /// Removes a part that was deleted or has changed.
    Remove(PartHash),
    /// Ends the stream, with a hash of all of the sender's fingerprints in key order.
    End(Hash),
}

/// Changes that have arrived.
#[derive(Debug, Default)]
pub struct ReceivedChanges {
    added: BTreeMap<PartKey, Vec<u8>>,
    removed: BTreeSet<PartHash>,
    expected_hash: Option<Hash>,
}

impl ReceivedChanges {
    /// Adds a received change.
    pub fn add(&mut self, change: PartChange) {
        match change {
            PartChange::Add(key, Blob(part)) => _ = self.added.insert(key, part),
            PartChange::Remove(fingerprint) => _ = self.removed.insert(fingerprint),
            PartChange::End(hash) => self.expected_hash = Some(hash),
        }
    }

    /// Whether the end of the stream has arrived.
    pub fn are_complete(&self) -> bool {
        self.expected_hash.is_some()
    }
}

impl Ledger {
    /// The fingerprints of all parts.
    pub fn part_hashes(&self) -> impl Iterator<Item = PartHash> {
        self.parts().map(|(key, part)| PartHash::of(&key, &part))
    }

    /// The changes for a replica with the fingerprints `replica`. Yields `None` for each part that it already has.
    pub fn changes_for(&self, mut replica: BTreeSet<PartHash>) -> impl Iterator<Item = Option<PartChange>> {
        let mut parts = self.parts();
        let mut hasher = blake3::Hasher::new();
        let mut is_finished = false;
        std::iter::from_fn(move || {
            if let Some((key, part)) = parts.next() {
                let fingerprint = PartHash::of(&key, &part);
                hasher.update(&fingerprint.0);
                let is_in_replica = replica.remove(&fingerprint);
                return Some(if is_in_replica { None } else { Some(PartChange::Add(key, Blob(part))) });
            }
            // The fingerprints that remain belong to parts that this ledger does not have.
            if let Some(fingerprint) = replica.pop_first() {
                return Some(Some(PartChange::Remove(fingerprint)));
            }
            if is_finished {
                return None;
            }
            is_finished = true;
            Some(Some(PartChange::End(Hash(*hasher.finalize().as_bytes()))))
        })
    }

    /// Builds the sender's ledger in `empty` from this one and the changes, and verifies the result.
    pub fn with_changes(&self, changes: ReceivedChanges, mut empty: Self) -> Result<Self, DecodeError> {
        let ReceivedChanges { added: parts, removed: gone, expected_hash: whole } = changes;
        let mut all_parts: BTreeMap<PartKey, Vec<u8>> =
            self.parts().filter(|(key, part)| !gone.contains(&PartHash::of(key, part))).collect();
        all_parts.extend(parts);
        let mut hasher = blake3::Hasher::new();
        for (key, part) in all_parts {
            hasher.update(&PartHash::of(&key, &part).0);
            empty.load_part(&key, &part)?;
        }
        if whole == Some(Hash(*hasher.finalize().as_bytes())) {
            Ok(empty)
        } else {
            Err(DecodeError::Forged { what: "ledger", reason: "its parts do not match the sender's" })
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::replicated::Command;

    use super::*;
    use crate::testing::*;

    fn sent(from: &Ledger, to: &Ledger) -> (usize, Ledger) {
        let all: Vec<PartChange> = from.changes_for(to.part_hashes().collect()).flatten().collect();
        let take = |some: &[PartChange]| {
            let mut changes = ReceivedChanges::default();
            for change in some.iter().cloned() {
                changes.add(change);
            }
            changes
        };
        let (last, others) = all.split_last().unwrap();
        assert!(take(&all).are_complete() && !take(others).are_complete());
        assert!(to.with_changes(take(others), empty()).is_err());
        if let [_, rest @ ..] = others {
            let without_first = [rest, std::slice::from_ref(last)].concat();
            assert!(to.with_changes(take(&without_first), empty()).is_err(), "one change was lost");
        }
        (others.len(), to.with_changes(take(&all), empty()).unwrap())
    }

    #[test]
    fn lagging_replica_catches_up_from_changed_parts() {
        let old = enrolled(40);
        let mut new = old.clone();
        let lease = grant(&mut new, 3, 1);
        apply(&mut new, 9, Command::Commit { client: client(3), commit: commit_of(&lease, true) }).unwrap();
        for (from, to) in [(&new, &old), (&old, &new), (&new, &empty()), (&empty(), &new), (&new, &new)] {
            let (count, now) = sent(from, to);
            assert_eq!(now, *from);
            assert!(to.applied_index().is_none() || from.applied_index().is_none() || count < 20, "{count}");
        }
        assert_eq!(sent(&new, &new).0, 0);
    }
}
