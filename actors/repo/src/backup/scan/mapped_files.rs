//! Detects files that could change after they were read without any change to their timestamps.
//!
//! Times are all that tells the next backup that a file changed, and they say less than it
//! seems. They move by ticks, so a second change within one leaves no trace. And a store to a
//! file through a shared map moves them only if it is the first to a page that is clean: until
//! the kernel has written that page out, whatever else is stored to it moves nothing. Linux
//! writes after half a minute, by default, and after ten on machines that spare their disks.
//!
//! Invariant: a file is settled only if its last change was over a while before it was
//! opened, and no process that can be seen could store to it through a map made before.
//! A map that is made later starts with a store that moves the times.
//!
//! A file with holes has to rest longer: OpenZFS before 2.2.2 may show a hole for a moment where
//! something was just written, and compresses so that any file may seem to have some.
//!
//! What remains: maps of processes that cannot be seen (another user's, for who is not root;
//! another machine's, on a network file system); file systems in memory alone, and machines
//! told to keep pages for more than an hour: such pages are never clean.

use std::collections::BTreeSet;

use env::{Clock, Files, files::Metadata};
use protocol::time::UnixMillis;

/// A file that changed less than this before it was read may change again within the tick.
const TICK_MS: u64 = 2000;
/// After this long a file system has written down what it will show as holes: ZFS takes 5 s, unless told otherwise.
const HOLES_MS: u64 = 60_000;
/// After this long no page is still to be written out.
const WRITTEN_MS: u64 = 3600 * 1000;
/// Files that changed since maps were looked at last are not worth another look sooner.
const RESAMPLE_MS: u64 = 10_000;

/// What is known of maps.
#[derive(Default)]
pub struct Settling {
    looked: Option<MapsSample>,
}

/// Which files were mapped at some moment.
struct MapsSample {
    at: UnixMillis,
    /// None: nobody knows.
    mapped: Option<BTreeSet<u64>>,
}

impl Settling {
    /// Whether a file that was just opened, and is like this, can change only so that its times
    /// tell. `began` is a moment before it was opened.
    pub fn is_settled(&mut self, files: &dyn Files, clock: &dyn Clock, metadata: &Metadata, began: UnixMillis) -> bool {
        let changed_ms = i128::from(metadata.ctime.secs) * 1000 + i128::from(metadata.ctime.nanos / 1_000_000);
        let rested = |since: u64, until: UnixMillis| changed_ms + i128::from(since) <= i128::from(until.0);
        if metadata.allocated < metadata.len && !rested(HOLES_MS, began) {
            return false;
        }
        if !rested(TICK_MS, began) || rested(WRITTEN_MS, began) {
            return rested(TICK_MS, began);
        }
        let is_stale = |look: &MapsSample| {
            let age = began.0.checked_sub(look.at.0);
            // A look in the future was at a clock that was set since.
            age.is_none_or(|age| age >= RESAMPLE_MS && !rested(TICK_MS, look.at))
        };
        if self.looked.as_ref().is_none_or(is_stale) {
            // The moment comes first: a map that is made while others are looked at is a later one.
            let at = clock.now();
            self.looked = Some(MapsSample { at, mapped: files.mapped() });
        }
        let is_mapped = |look: &MapsSample| look.mapped.as_ref().is_none_or(|mapped| mapped.contains(&metadata.inode));
        self.looked.as_ref().is_some_and(|look| rested(TICK_MS, look.at) && !is_mapped(look))
    }
}
