//! Linearizability checker: tests whether a history can be explained by operations that took effect one at a time, each
//! between its request and its response.
//!
//! It uses the search of Wing and Gong ("Testing and verifying concurrent objects", 1993) with Lowe's memoization
//! ("Testing for linearizability", 2017).
//!
//! Invariant: an operation with an unclear outcome may take effect at any time after its request, or never. A rejected
//! history therefore has no valid order under any outcome.

use std::collections::BTreeSet;

/// The search gives up after visiting this many states.
const STATES_MAX: usize = 200_000;

/// One operation.
#[derive(Debug, Clone)]
pub struct Op<A> {
    /// The times of the request and the response.
    pub during: (u64, u64),
    /// Whether the outcome is unknown, so that the operation may have had no effect.
    pub may_vanish: bool,
    /// The operation and its result, as input to the model.
    pub act: A,
}

/// The result of the search.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A valid sequential order exists.
    Linearizable,
    /// No valid sequential order exists.
    Not {
        /// The index of the first operation that cannot extend the longest order found.
        stuck_at: usize,
    },
    /// The search exceeded `STATES_MAX`.
    TooTangled,
}

/// Searches for a valid sequential order. `apply` is the model: it returns the state after an operation, or `None` if
/// the operation's result is impossible in the given state.
pub fn linearize<S, A>(ops: &[Op<A>], first: S, apply: impl Fn(&S, &A) -> Option<S>) -> Verdict
where
    S: Clone + Ord,
{
    let mut tried: BTreeSet<(Vec<bool>, S)> = BTreeSet::new();
    let mut waiting = vec![(vec![false; ops.len()], first)];
    let mut best = 0;
    let mut stuck_at = 0;
    while let Some((taken, state)) = waiting.pop() {
        let open = || (0..ops.len()).filter(|number| !taken[*number]);
        let must = open().filter(|number| !ops[*number].may_vanish);
        if must.clone().next().is_none() {
            return Verdict::Linearizable;
        }
        // An operation can be next only if it started before the earliest response among those that remain.
        let first_answer = must.clone().map(|number| ops[number].during.1).min().unwrap_or(u64::MAX);
        if ops.len() - open().count() >= best {
            best = ops.len() - open().count();
            stuck_at = must.min_by_key(|number| ops[*number].during.1).unwrap_or_default();
        }
        for number in open().filter(|number| ops[*number].during.0 <= first_answer) {
            let Some(after) = apply(&state, &ops[number].act) else { continue };
            let mut taken = taken.clone();
            taken[number] = true;
            let next = (taken, after);
            if tried.insert(next.clone()) {
                waiting.push(next);
            }
        }
        if tried.len() > STATES_MAX {
            return Verdict::TooTangled;
        }
    }
    Verdict::Not { stuck_at }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Operations on a register.
    #[derive(Debug, Clone, Copy)]
    enum Act {
        Write(u8),
        Read(u8),
    }

    fn judge(ops: &[(u64, u64, Act)], vanishing: usize) -> Verdict {
        let op = |(number, (from, to, act)): (usize, &(u64, u64, Act))| Op {
            during: (*from, *to),
            may_vanish: number < vanishing,
            act: *act,
        };
        let ops: Vec<Op<Act>> = ops.iter().enumerate().map(op).collect();
        linearize(&ops, 0_u8, |state, act| match act {
            Act::Write(value) => Some(*value),
            Act::Read(value) => (value == state).then_some(*state),
        })
    }

    #[test]
    fn read_must_see_earlier_writes_and_may_see_concurrent_ones() {
        use Act::{Read, Write};
        assert_eq!(judge(&[(0, 5, Write(1)), (6, 7, Read(1))], 0), Verdict::Linearizable);
        assert_eq!(judge(&[(0, 5, Write(1)), (6, 7, Read(0))], 0), Verdict::Not { stuck_at: 1 });
        for seen in [0, 1] {
            assert_eq!(judge(&[(0, 5, Write(1)), (3, 7, Read(seen))], 0), Verdict::Linearizable);
        }
        // Once a read has seen the write, later reads must see it too.
        let back = [(0, 9, Write(1)), (1, 2, Read(1)), (3, 4, Read(0))];
        assert_eq!(judge(&back, 0), Verdict::Not { stuck_at: 2 });
    }

    #[test]
    fn unanswered_write_may_take_effect_at_any_time_or_never() {
        use Act::{Read, Write};
        for seen in [0, 1] {
            assert_eq!(judge(&[(0, u64::MAX, Write(1)), (50, 51, Read(seen))], 1), Verdict::Linearizable);
        }
        let twice = [(0, u64::MAX, Write(1)), (5, 6, Read(1)), (7, 8, Read(0))];
        assert_eq!(judge(&twice, 1), Verdict::Not { stuck_at: 2 });
    }
}
