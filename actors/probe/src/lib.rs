//! The simulator's instrumentation of the product: coverage points (`sometimes`), rare but legal behaviour (`buggify`)
//! and smaller sizes (`limit`).
//!
//! Invariant: without `debug_assertions` the three functions are constants, and code that they guard is optimized out.
//! With them, behaviour changes only when the simulator or a test enables it. The switches are global, so the simulator
//! runs one seed per process.
//!
//! Each name is used at only one site in the product, so that a report identifies the site.

#[cfg(not(debug_assertions))]
mod absent;
mod limit;
mod names;
mod point;
#[cfg(debug_assertions)]
mod switches;

#[cfg(not(debug_assertions))]
use absent as switches;
pub use limit::Limit;
pub use point::Point;
/// The simulator's switches and counters.
pub use switches::{buggified, enable_buggify, reached, shrink_limits};

/// Whether this build has probes at all.
pub const LIVE: bool = cfg!(debug_assertions);

/// A probability of 1, in parts per million.
pub const ALWAYS_PPM: u32 = 1_000_000;

/// The code paths that the simulations should cover. `sometimes` records each at one site.
pub const PATHS: &[&str] = &[
    "a client fails over",
    "another admin's rotation has come first",
    "another admin's change of the policies has come first",
    "an order was interrupted by a restart",
    "a chunk is waited for that is in no index segment yet",
    "a commit comes after its lease has ended",
    "a commit is proposed again after it was decided",
    "a lease is asked for again, by the same attempt",
    "a lease is closed, since its time is over",
    "a lease is refused, since another backup has begun",
    "a look at the leader is shared",
    "a machine takes a client's place again, with the same keys",
    "a pack that a dead lease left is adopted",
    "a rebuild begins in one more incarnation",
    "a rebuild finds that an earlier one has handed over everything",
    "a second process with an orchestrator's keys is shut out",
    "a stranger turns out to be known, after a look at the leader",
    "a token is redeemed again by the same keys",
    "a token is shown by more keys than it has uses",
    "a voter gets the ledger as a snapshot",
    "all orchestrators moved, and find each other by the storage",
    "an orchestrator that moved is found where it calls from",
    "an entry of the log has several commands",
    "an object becomes suspect",
    "a suspect object is in use again",
    "the storage has lost what is newest, and all of it is compared",
    "an object exists already when it is stored",
    "an object is tried again, after no clear answer",
    "entries that were never decided are cut off the log",
    "index segments are merged",
    "segments are published under a claim that has ended",
    "a backup of the ledger writes what has changed",
    "an old backup of the ledger is removed",
    "a database that a crash left unmade is made",
    "entries travel for longer than a heartbeat interval",
    "a database that a full disk stopped goes on",
    "an orchestrator sends clients elsewhere, since its clock is wrong",
    "a machine says again that it is there",
    "a machine separates again, with the same keys",
    "a mark uses a temporary file",
    "a cached table is dropped",
    "the records of purged snapshots are dropped",
    "a voter accepts that records were dropped",
    "a rewrite reuses the nodes of an earlier lease",
    "a rewrite skips an original that was forgotten meanwhile",
];

/// A path that no simulation may reach, because simulated leaders are honest.
pub const FORGERY: &str = "a voter is handed a ledger that contradicts its own";

/// Records that an interesting path was taken. `name` is one of `PATHS`, or `FORGERY`.
#[inline(always)]
pub fn sometimes(name: &'static str) {
    switches::reach(name);
}

/// Whether to take the rare but legal branch here. Each call is a new random draw.
#[must_use]
#[inline(always)]
pub fn buggify(point: Point) -> bool {
    switches::draw(point)
}

/// The size to use here: `usual`, unless a smaller one was set with `shrink`.
#[must_use]
#[inline(always)]
pub fn limit(limit: Limit, usual: usize) -> usize {
    usual.min(switches::ceiling(limit))
}

#[cfg(test)]
mod tests;
