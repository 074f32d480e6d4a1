//! Detects files that could change after they were read without any change to their timestamps.
//!
//! The next backup relies on timestamps, which can miss changes. Two changes within one clock tick share a timestamp. A
//! write through a shared mmap updates it only if the page was clean, so later writes go unnoticed until write-back.
//! Linux writes back after 30 seconds by default, and after ten minutes in laptop mode.
//!
//! Invariant: timestamps are reliable only if the file last changed some time before it was opened, and no visible
//! process had a writable mapping of it. The first write through a later mapping updates the timestamps.
//!
//! Sparse files need a longer delay: OpenZFS before 2.2.2 can briefly report new data as a hole, and its compression
//! can make any file appear sparse.
//!
//! Not covered: mappings of invisible processes (other users' without root, or other machines' on a network file
//! system), in-memory file systems, and systems that keep pages dirty for more than an hour.

use std::collections::BTreeSet;

use env::{
    Clock, Files,
    files::{FileTime, Metadata},
};
use protocol::time::UnixMillis;

/// A file that changed less than this before it was read may change again within the tick.
pub const TIMESTAMP_TICK_MS: u64 = 2000;
/// The tick of a file system that stores fractions of a second. Linux takes them from a clock that lags by up to 10 ms.
const FINE_TICK_MS: u64 = 20;
/// A later time comes from a wrong clock, and not from a recent change. A file server's clock may be a little ahead.
const FUTURE_MS_MAX: u64 = 60_000;
/// The delay after which holes are reported reliably. ZFS needs 5 s by default.
const HOLES_RELIABLE_MS: u64 = 60_000;
/// The delay after which all dirty pages are assumed to be written back.
const WRITE_BACK_MS: u64 = 3600 * 1000;
/// The minimum interval between samples of the mappings.
const RESAMPLE_MS: u64 = 10_000;

/// The chance of writes to a file that leave its timestamps as they are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum HiddenWrites {
    Impossible,
    /// Nothing is known of its mappings.
    Possible,
    /// It is mapped for writing, or its last change is still within the tick of the clock.
    Likely,
}

/// Caches the latest sample of memory mappings.
#[derive(Default)]
pub struct MappedFileCache {
    last_sample: Option<MapsSample>,
}

/// The inodes that were mapped for writing at one time.
struct MapsSample {
    sampled_at: UnixMillis,
    /// `None` if they could not be determined.
    mapped_inodes: Option<BTreeSet<u64>>,
}

impl MappedFileCache {
    /// Lists the files that are memory-mapped for writing, if that is needed to judge whether a newly opened file can
    /// change without its timestamps showing it. Returns whether it took such a sample. That takes long on a busy
    /// machine, so the caller must then get the time and the metadata again.
    pub fn sample_if_needed(
        &mut self,
        files: &dyn Files,
        clock: &dyn Clock,
        metadata: &Metadata,
        stat_time: UnixMillis,
    ) -> bool {
        let is_stale = |sample: &MapsSample| {
            let age = stat_time.0.checked_sub(sample.sampled_at.0);
            // A sample says nothing about a file that changed after it. One from the future means that the clock was
            // set back.
            age.is_none_or(|age| {
                age >= RESAMPLE_MS && !is_unchanged_for(metadata, TIMESTAMP_TICK_MS, sample.sampled_at)
            })
        };
        let needs_sample = !is_unchanged_for(metadata, WRITE_BACK_MS, content_time(files, stat_time))
            && self.last_sample.as_ref().is_none_or(is_stale);
        if needs_sample {
            // Take the time first, so that a mapping created during the scan counts as later.
            let sampled_at = clock.now();
            self.last_sample = Some(MapsSample { sampled_at, mapped_inodes: files.mapped() });
        }
        needs_sample
    }

    /// Whether any later change to a file will show in its timestamps. `stat_time` precedes the call that gave
    /// `metadata`. This makes no system call.
    pub fn has_reliable_timestamps(&self, files: &dyn Files, metadata: &Metadata, stat_time: UnixMillis) -> bool {
        let shows_no_mapping = |sample: &MapsSample| {
            sample.sampled_at <= stat_time
                && is_unchanged_for(metadata, TIMESTAMP_TICK_MS, sample.sampled_at)
                && sample.mapped_inodes.as_ref().is_some_and(|mapped| !mapped.contains(&metadata.inode))
        };
        timestamps_reliable_by_age(files, metadata, stat_time)
            .unwrap_or_else(|| self.last_sample.as_ref().is_some_and(shows_no_mapping))
    }

    /// Whether a file that was just opened can be written to right now without its timestamps showing it.
    pub fn hidden_writes(&self, metadata: &Metadata, stat_time: UnixMillis, clock: &dyn Clock) -> HiddenWrites {
        if is_unchanged_for(metadata, WRITE_BACK_MS, stat_time) {
            return HiddenWrites::Impossible;
        }
        let Some(MapsSample { sampled_at, mapped_inodes: Some(mapped) }) = &self.last_sample else {
            return HiddenWrites::Possible;
        };
        if mapped.contains(&metadata.inode) || has_changed_since(metadata, stat_time, clock) {
            HiddenWrites::Likely
        } else if has_changed_since(metadata, *sampled_at, clock) {
            HiddenWrites::Possible
        } else {
            HiddenWrites::Impossible
        }
    }
}

/// Whether any later change to a file will show in its timestamps, judging only by the time since its last change.
/// Returns `None` if that depends on whether a process has it memory-mapped for writing.
fn timestamps_reliable_by_age(files: &dyn Files, metadata: &Metadata, stat_time: UnixMillis) -> Option<bool> {
    let content_time = content_time(files, stat_time);
    // Two changes within one clock tick share a timestamp, and ZFS can briefly report new data as a hole.
    let delay_ms = if metadata.allocated < metadata.len { HOLES_RELIABLE_MS } else { TIMESTAMP_TICK_MS };
    if !is_unchanged_for(metadata, delay_ms, content_time) {
        return Some(false);
    }
    // Once mapped pages have been written back, the next write to them updates the timestamps again.
    is_unchanged_for(metadata, WRITE_BACK_MS, content_time).then_some(true)
}

/// A snapshot has the content of its own time, however much later it is read.
fn content_time(files: &dyn Files, stat_time: UnixMillis) -> UnixMillis {
    files.snapshot_time().map_or(stat_time, |snapshot_time| snapshot_time.min(stat_time))
}

/// Whether a file last changed at least `delay_ms` before `until`.
pub fn is_unchanged_for(metadata: &Metadata, delay_ms: u64, until: UnixMillis) -> bool {
    unix_millis(metadata.ctime) + i128::from(delay_ms) <= i128::from(until.0)
}

/// Whether the timestamps of an entry allow for a change at or after `time`.
pub fn has_changed_since(metadata: &Metadata, time: UnixMillis, clock: &dyn Clock) -> bool {
    // FAT on Windows has no change time.
    [metadata.ctime, metadata.mtime].into_iter().any(|changed| {
        let tick_ms = if changed.nanos == 0 { TIMESTAMP_TICK_MS } else { FINE_TICK_MS };
        let changed_ms = unix_millis(changed);
        changed_ms + i128::from(tick_ms) > i128::from(time.0) && changed_ms <= i128::from(clock.now().0 + FUTURE_MS_MAX)
    })
}

pub fn unix_millis(time: FileTime) -> i128 {
    i128::from(time.secs) * 1000 + i128::from(time.nanos / 1_000_000)
}
