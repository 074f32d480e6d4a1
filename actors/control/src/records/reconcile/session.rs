//! The caller's side of a reconciliation.
//!
//! Invariant: an answered range leads to at most sixteen ranges, each with a longer prefix. The work list therefore
//! stays small, and a lying peer can waste only this one session.

use std::mem;

use protocol::{
    failure::Failure,
    ids::Hash,
    limits,
    record::reconcile::{Content, FANOUT, Part, Prefix, Probe},
};

use super::trie::{Hashed, MerkleTrie};

/// The order in which a session visits ranges. Two nodes that reconcile with each other concurrently should use
/// opposite directions, so that they do not duplicate work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanDirection {
    /// From the lowest hash.
    Up,
    /// From the highest.
    Down,
}

/// The differences found in one answer.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct HashDifference {
    /// Hashes that only the peer has.
    pub missing: Vec<Hash>,
    /// Hashes that only this node has.
    pub surplus: Vec<Hash>,
}

/// One reconciliation with one peer.
#[derive(Debug)]
pub struct ReconcileSession {
    direction: ScanDirection,
    /// A stack of the ranges that differ.
    differing_ranges: Vec<Prefix>,
    /// Ranges of the call under way, in order.
    probed_ranges: Vec<Prefix>,
    calls_left: usize,
}

impl ReconcileSession {
    /// A reconciliation of these ranges, in order, which do not overlap.
    pub fn new(ranges: impl IntoIterator<Item = Prefix>, direction: ScanDirection) -> Self {
        let mut session = Self {
            direction,
            differing_ranges: Vec::new(),
            probed_ranges: Vec::new(),
            calls_left: limits::RECONCILE_CALLS_MAX,
        };
        session.push_ranges(ranges.into_iter().collect());
        session
    }

    /// The next probes, or `None` if the session is complete or has reached its call limit.
    pub fn next_probes<T: Hashed>(&mut self, own: &MerkleTrie<T>) -> Option<Vec<Probe>> {
        self.calls_left = self.calls_left.checked_sub(1)?;
        let mut probes = Vec::new();
        while probes.len() + FANOUT <= limits::PROBES_MAX
            && let Some(range) = self.differing_ranges.pop()
        {
            match own.content(range) {
                // Probe the subranges directly, which halves the number of calls.
                Content::Parts(parts) => {
                    let parts = range.children().zip(parts);
                    probes.extend(parts.map(|(range, fingerprint)| Probe { range, fingerprint }));
                }
                Content::Hashes(_) => probes.push(Probe { range, fingerprint: own.fingerprint(range) }),
            }
        }
        self.probed_ranges = probes.iter().map(|probe| probe.range).collect();
        (!probes.is_empty()).then_some(probes)
    }

    /// Processes an answer. One that does not match the probes ends the session.
    pub fn process_answer<T: Hashed>(
        &mut self,
        own: &MerkleTrie<T>,
        answer: Vec<Part>,
    ) -> Result<HashDifference, Failure> {
        let mut asked = mem::take(&mut self.probed_ranges).into_iter();
        let mut difference = HashDifference::default();
        let mut subranges = Vec::new();
        for Part { range, content } in answer {
            let was_asked = asked.any(|asked| asked == range);
            if !was_asked || !is_well_formed(range, &content) {
                self.differing_ranges.clear();
                return Err(Failure::corrupt(
                    "a peer's records could not be compared: its reply does not match the request",
                ));
            }
            match content {
                Content::Hashes(theirs) => {
                    let surplus = own.range(range).map(Hashed::hash);
                    difference.surplus.extend(surplus.filter(|hash| theirs.binary_search(hash).is_err()));
                    difference.missing.extend(theirs.into_iter().filter(|hash| own.get(hash).is_none()));
                }
                Content::Parts(theirs) => {
                    let parts = range.children().zip(theirs);
                    let differing = parts.filter(|(part, fingerprint)| own.fingerprint(*part) != *fingerprint);
                    subranges.extend(differing.map(|(part, _)| part));
                }
            }
        }
        self.push_ranges(subranges);
        Ok(difference)
    }

    /// Queues these ranges to be visited next.
    fn push_ranges(&mut self, mut ranges: Vec<Prefix>) {
        if self.direction == ScanDirection::Up {
            ranges.reverse();
        }
        self.differing_ranges.append(&mut ranges);
    }
}

/// Whether the content is well-formed for its range.
fn is_well_formed(range: Prefix, content: &Content) -> bool {
    match content {
        Content::Hashes(hashes) => {
            hashes.len() <= limits::RANGE_HASHES_MAX
                && hashes.is_sorted_by(|one, next| one < next)
                && hashes.iter().all(|hash| range.contains(hash))
        }
        Content::Parts(parts) => parts.len() == FANOUT && range.digits() < Prefix::DIGITS_MAX,
    }
}
