//! Voters' promises, as recorded by the peers that received them.
//!
//! By granting a vote, a voter promises not to vote lower; by acknowledging entries, it promises to keep them. A voter
//! whose disk was rolled back has forgotten some promises, which its peers can detect.
//!
//! Invariant: the recorded promise of a voter only increases. So does its own state: its vote only rises, and its log
//! only grows under one vote. A promise later than the disk's state therefore proves a rollback. Within a term, votes
//! are ordered by candidate id, because openraft allows several candidates to be elected in turn.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use protocol::{limits, wire::Promise};
use serde::{Deserialize, Serialize};

/// The latest promise of each voter that made one here.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterPromises(BTreeMap<u64, Promise>);

impl VoterPromises {
    /// Records a promise, and returns whether it is later than the known one. At the limit, the voters with the oldest
    /// promises are dropped, since they left long ago.
    pub fn record(&mut self, voter: u64, promise: Promise) -> bool {
        if self.0.get(&voter).is_some_and(|recorded| *recorded >= promise) {
            return false;
        }
        self.0.insert(voter, promise);
        while self.0.len() > limits::PROMISES_KEPT_MAX
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, promise)| **promise)
        {
            self.0.remove(&oldest);
        }
        true
    }

    /// The latest promise of a voter.
    pub fn latest_of(&self, voter: u64) -> Option<Promise> {
        self.0.get(&voter).copied()
    }
}

/// Whether a voter whose disk held `on_disk` at its start has forgotten a promise.
pub fn has_forgotten_promise(on_disk: Promise, promised: Option<Promise>) -> bool {
    promised.is_some_and(|promised| promised > on_disk)
}
