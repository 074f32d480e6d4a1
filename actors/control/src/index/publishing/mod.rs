//! Plans the publisher's next step: the index segments to publish, merge or replace.
//!
//! Segments of one publication are a *run*: one sorted row of chunk ids. Runs of
//! about one size are merged into one when there are too many of them, as in a
//! log-structured merge tree (O'Neil, Cheng, Gawlick, O'Neil, 1996): each row is
//! rewritten once for each size class, and what a lookup must ask grows with the
//! logarithm of what is stored.
//!
//! Invariant: a function of the ledger, and of what this publisher left aside, so that whoever leads
//! next goes on where this one stopped.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use protocol::{
    ids::{ClientId, LeaseId},
    limits,
    names::ObjectName,
    record::Trust,
};

use super::deferred::{Deferred, Piece, Turn};
use crate::ledger::{Published, Reuse};

/// Runs below this many rows are one class: they are small whatever they are.
const SMALL_ROWS: u64 = 8 << 10;
/// Runs of one class that are merged before anything else is done: however much waits, what a
/// lookup must ask stays bounded.
const RUNS_PRESSING: usize = 8 * limits::RUNS_PER_CLASS_MAX;
/// Segments that one merge replaces: their names fit in a command.
const MERGED_MAX: usize = 2048;

/// The next piece of work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Chore {
    /// Clients' own segments are to be checked and published.
    Publish {
        /// For whom.
        scope: Option<ClientId>,
        /// Whose, and which: at most `limits::PUBLISH_OWN_MAX`, oldest first for each client.
        own: Vec<(ClientId, ObjectName)>,
    },
    /// Runs are to be made one.
    Merge {
        /// For whom.
        scope: Option<ClientId>,
        /// The segments of each, in order of their ids.
        runs: Vec<Vec<ObjectName>>,
    },
    /// What was stored under leases is to be indexed again.
    Mend {
        /// For whom.
        scope: Option<ClientId>,
        /// Whose leases, and which: at most `limits::PUBLISH_OWN_MAX`.
        lost: Vec<(ClientId, LeaseId)>,
    },
}

/// The next piece of work in one repository and domain; none if all is done. What is left aside has its
/// turn when nothing else is to be done, the longest first.
pub fn next(reuse: &Reuse, trust: Trust, aside: &Deferred, now: Duration) -> Option<Chore> {
    let may_merge = |runs: &[Vec<ObjectName>]| {
        let first = runs.iter().flatten().next();
        first.is_some_and(|first| aside.turn(Piece::Runs(*first), now) != Turn::Later)
    };
    if let Some(merge) = merge(reuse, RUNS_PRESSING, may_merge) {
        return Some(merge);
    }
    let lost = reuse.lost().iter().map(|(client, lease)| Piece::Lost(*client, *lease));
    let own = reuse.own().iter().map(|(client, name)| Piece::Own(*client, *name));
    let (mut due, mut last) = (Vec::new(), Vec::new());
    for piece in lost.chain(own) {
        match aside.turn(piece, now) {
            Turn::Now => due.push(piece),
            Turn::Last(since) => last.push((since, piece)),
            Turn::Later => {}
        }
    }
    last.sort_unstable();
    together(due, trust)
        .or_else(|| merge(reuse, limits::RUNS_PER_CLASS_MAX, may_merge))
        .or_else(|| together(last.into_iter().map(|(_, piece)| piece).collect(), trust))
}

/// The first of these pieces, with those that may be published together with it.
fn together(pieces: Vec<Piece>, trust: Trust) -> Option<Chore> {
    let scope_of = |client: ClientId| match trust {
        Trust::Trusting => None,
        Trust::Untrusting => Some(client),
    };
    let (mut first, mut own, mut lost) = (None, Vec::new(), Vec::new());
    for piece in pieces {
        let (Piece::Own(client, _) | Piece::Lost(client, _)) = piece else { continue };
        let scope = scope_of(client);
        if *first.get_or_insert(scope) != scope {
            continue;
        }
        match piece {
            Piece::Own(client, name) if lost.is_empty() => own.push((client, name)),
            Piece::Lost(client, lease) if own.is_empty() => lost.push((client, lease)),
            _ => {}
        }
    }
    own.truncate(limits::PUBLISH_OWN_MAX);
    lost.truncate(limits::PUBLISH_OWN_MAX);
    first.map(|scope| if lost.is_empty() { Chore::Publish { scope, own } } else { Chore::Mend { scope, lost } })
}

/// Who may use a segment. None: every member of the domain.
type Scope = Option<ClientId>;

/// Runs of one size class, if there are more than `most`.
fn merge(reuse: &Reuse, most: usize, may: impl Fn(&[Vec<ObjectName>]) -> bool) -> Option<Chore> {
    let mut runs: BTreeMap<(Scope, LeaseId), Vec<(ObjectName, Published)>> = BTreeMap::new();
    // What is in doubt stays as it is: who reads may find in it what was merged nowhere.
    for (name, segment) in reuse.published().iter().filter(|(name, _)| !reuse.is_segment_suspect(name)) {
        runs.entry((segment.scope, segment.run)).or_default().push((*name, *segment));
    }
    let mut classes: BTreeMap<(Scope, u32), Vec<Vec<ObjectName>>> = BTreeMap::new();
    for ((scope, _), mut segments) in runs {
        // Where two begin alike, the one that ends sooner comes first.
        segments.sort_by_key(|(name, segment)| (segment.first, segment.last, *name));
        let rows = segments.iter().map(|(_, segment)| segment.rows).sum();
        let names = segments.into_iter().map(|(name, _)| name).collect();
        classes.entry((scope, class(rows))).or_default().push(names);
    }
    let ((scope, _), runs) = classes.into_iter().find(|(_, runs)| runs.len() > most && may(runs))?;
    Some(Chore::Merge { scope, runs: fitting(runs) })
}

/// The oldest of these runs, as far as the names of one command go; two at least.
fn fitting(mut runs: Vec<Vec<ObjectName>>) -> Vec<Vec<ObjectName>> {
    runs.truncate(2 * limits::RUNS_PER_CLASS_MAX);
    while runs.len() > 2 && runs.iter().map(Vec::len).sum::<usize>() > MERGED_MAX {
        runs.pop();
    }
    runs
}

/// Eight times the rows, one class more.
fn class(rows: u64) -> u32 {
    (rows / SMALL_ROWS).checked_ilog2().map_or(0, |log| log / 3 + 1)
}
