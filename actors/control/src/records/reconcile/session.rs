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

use super::trie::{Hashed, Trie};

/// The order in which a session visits ranges. Two nodes that reconcile with each other concurrently should use
/// opposite directions, so that they do not duplicate work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the lowest hash.
    Up,
    /// From the highest.
    Down,
}

/// The differences found in one answer.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Found {
    /// Hashes that only the peer has.
    pub missing: Vec<Hash>,
    /// Hashes that only this node has.
    pub surplus: Vec<Hash>,
}

/// One reconciliation with one peer.
#[derive(Debug)]
pub struct Session {
    direction: Direction,
    /// A stack of the ranges that differ.
    differing: Vec<Prefix>,
    /// Ranges of the call under way, in order.
    asked: Vec<Prefix>,
    calls_left: usize,
}

impl Session {
    /// A reconciliation of these ranges, in order, which do not overlap.
    pub fn new(ranges: impl IntoIterator<Item = Prefix>, direction: Direction) -> Self {
        let mut session =
            Self { direction, differing: Vec::new(), asked: Vec::new(), calls_left: limits::RECONCILE_CALLS_MAX };
        session.push_ranges(ranges.into_iter().collect());
        session
    }

    /// The next probes, or `None` if the session is complete or has reached its call limit.
    pub fn ask<T: Hashed>(&mut self, own: &Trie<T>) -> Option<Vec<Probe>> {
        self.calls_left = self.calls_left.checked_sub(1)?;
        let mut probes = Vec::new();
        while probes.len() + FANOUT <= limits::PROBES_MAX
            && let Some(range) = self.differing.pop()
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
        self.asked = probes.iter().map(|probe| probe.range).collect();
        (!probes.is_empty()).then_some(probes)
    }

    /// Processes an answer. One that does not match the probes ends the session.
    pub fn take<T: Hashed>(&mut self, own: &Trie<T>, answer: Vec<Part>) -> Result<Found, Failure> {
        let mut asked = mem::take(&mut self.asked).into_iter();
        let mut difference = Found::default();
        let mut subranges = Vec::new();
        for Part { range, content } in answer {
            let was_asked = asked.any(|asked| asked == range);
            if !was_asked || !is_possible(range, &content) {
                self.differing.clear();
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
        if self.direction == Direction::Up {
            ranges.reverse();
        }
        self.differing.append(&mut ranges);
    }
}

/// Whether the content is well-formed for its range.
fn is_possible(range: Prefix, content: &Content) -> bool {
    match content {
        Content::Hashes(hashes) => {
            hashes.len() <= limits::RANGE_HASHES_MAX
                && hashes.is_sorted_by(|one, next| one < next)
                && hashes.iter().all(|hash| range.holds(hash))
        }
        Content::Parts(parts) => parts.len() == FANOUT && range.digits() < Prefix::DIGITS_MAX,
    }
}
