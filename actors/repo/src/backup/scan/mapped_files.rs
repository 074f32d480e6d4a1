//! Detects files that could change after they were read without any change to their timestamps.
//!
//! The next backup relies on timestamps, which can miss changes. Two changes within one clock tick share a timestamp. A
//! write through a shared mmap updates it only if the page was clean, so later writes go unnoticed until write-back.
//! Linux writes back after 30 seconds by default, and after ten minutes in laptop mode.
//!
//! Invariant: a file is settled only if it last changed some time before it was opened, and no visible process had a
//! writable mapping of it. The first write through a later mapping updates the timestamps.
//!
//! Sparse files need a longer delay: OpenZFS before 2.2.2 can briefly report new data as a hole, and its compression
//! can make any file appear sparse.
//!
//! Not covered: mappings of invisible processes (other users' without root, or other machines' on a network file
//! system), in-memory file systems, and systems that keep pages dirty for more than an hour.

use std::collections::BTreeSet;

use env::{Clock, Files, files::Metadata};
use protocol::time::UnixMillis;

/// A file that changed less than this before it was read may change again within the tick.
const TICK_MS: u64 = 2000;
/// The delay after which holes are reported reliably. ZFS needs 5 s by default.
const HOLES_MS: u64 = 60_000;
/// The delay after which all dirty pages are assumed to be written back.
const WRITTEN_MS: u64 = 3600 * 1000;
/// The minimum interval between samples of the mappings.
const RESAMPLE_MS: u64 = 10_000;

/// Caches the latest sample of memory mappings.
#[derive(Default)]
pub struct Settling {
    last_sample: Option<MapsSample>,
}

/// The inodes that were mapped for writing at one time.
struct MapsSample {
    at: UnixMillis,
    /// `None` if they could not be determined.
    mapped: Option<BTreeSet<u64>>,
}

impl Settling {
    /// Whether any later change to a newly opened file will show in its timestamps. `began` precedes the open.
    pub fn is_settled(&mut self, files: &dyn Files, clock: &dyn Clock, metadata: &Metadata, began: UnixMillis) -> bool {
        let changed_ms = i128::from(metadata.ctime.secs) * 1000 + i128::from(metadata.ctime.nanos / 1_000_000);
        let rested = |since: u64, until: UnixMillis| changed_ms + i128::from(since) <= i128::from(until.0);
        // A snapshot has the content of its own time, however much later it is read.
        let content_at = files.snapshot_time().map_or(began, |taken| taken.min(began));
        if metadata.allocated < metadata.len && !rested(HOLES_MS, content_at) {
            return false;
        }
        if !rested(TICK_MS, content_at) || rested(WRITTEN_MS, content_at) {
            return rested(TICK_MS, content_at);
        }
        let is_stale = |look: &MapsSample| {
            let age = began.0.checked_sub(look.at.0);
            // A sample from the future means that the clock was set back.
            age.is_none_or(|age| age >= RESAMPLE_MS && !rested(TICK_MS, look.at))
        };
        if self.last_sample.as_ref().is_none_or(is_stale) {
            // Take the time first, so that a mapping created during the scan counts as later.
            let at = clock.now();
            self.last_sample = Some(MapsSample { at, mapped: files.mapped() });
        }
        let is_mapped = |look: &MapsSample| look.mapped.as_ref().is_none_or(|mapped| mapped.contains(&metadata.inode));
        self.last_sample.as_ref().is_some_and(|look| rested(TICK_MS, look.at) && !is_mapped(look))
    }
}
