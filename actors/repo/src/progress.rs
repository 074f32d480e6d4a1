//! The progress counters and warnings of a run.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use protocol::{
    path::{Path, PathBuf},
    replicated::Cause,
};

use crate::window::MemoryCredit;

/// The number of different warnings that one run keeps. More would bury the result.
const WARNINGS_MAX: usize = 50;

/// A monotonic counter that any thread can read.
#[derive(Debug, Default)]
pub struct ProgressCounter {
    /// The count of the current walk.
    current: AtomicU64,
    /// The highest count of any walk.
    highest: AtomicU64,
}

impl ProgressCounter {
    pub(crate) fn add(&self, amount: u64) {
        let current = self.current.fetch_add(amount, Ordering::Relaxed) + amount;
        self.highest.fetch_max(current, Ordering::Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.highest.load(Ordering::Relaxed)
    }

    fn restart(&self) {
        self.current.store(0, Ordering::Relaxed);
    }
}

/// The progress of a backup, restore or verification.
#[derive(Debug, Default)]
pub struct RunProgress {
    /// Files processed.
    pub files: ProgressCounter,
    /// Directories processed.
    pub directories: ProgressCounter,
    /// Files that were not opened because they were unchanged.
    pub files_unchanged: ProgressCounter,
    /// File bytes read, reused or restored.
    pub bytes: ProgressCounter,
    /// Bytes stored, or fetched.
    pub bytes_moved: ProgressCounter,
    /// Files that failed.
    pub problems: ProgressCounter,
    /// Whether a person sees the progress, so that waits need no warnings.
    pub is_watched: bool,
    /// The size of the previous snapshot of the same files, or zero.
    previous_snapshot_bytes: AtomicU64,
    /// The size that an estimate has found, or zero.
    estimated_bytes: AtomicU64,
    /// The highest result of `bytes_done`.
    bytes_done: AtomicU64,
    /// The memory of a backup, which holds what was read and is not stored yet.
    upload_backlog: Mutex<Weak<MemoryCredit>>,
    /// The bytes that running uploads have sent.
    bytes_in_flight: AtomicU64,
    wait_reason: Mutex<Option<String>>,
    wait_cause: Mutex<Option<Cause>>,
    warnings: Mutex<BTreeSet<String>>,
    access: Mutex<FileAccess>,
}

/// The latest file system access of a run. Two equal values mean that the run has been blocked in between.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileAccess {
    /// The path that is being accessed. It is empty between accesses.
    pub path: PathBuf,
    /// The number of accesses so far.
    pub count: u64,
}

impl RunProgress {
    /// Creates counters at zero.
    pub fn new(is_watched: bool) -> Self {
        Self { is_watched, ..Self::default() }
    }

    /// The expected total, from a size estimate or else from the previous snapshot.
    pub fn bytes_expected(&self) -> Option<u64> {
        let totals = [&self.estimated_bytes, &self.previous_snapshot_bytes].map(|total| total.load(Ordering::Relaxed));
        totals.into_iter().find(|bytes| *bytes > 0)
    }

    /// Sets the result of a size estimate. Zero withdraws it.
    pub fn set_estimated_bytes(&self, bytes: u64) {
        self.estimated_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_previous_snapshot_bytes(&self, bytes: u64) {
        self.previous_snapshot_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The file bytes that are done. A backup reads ahead of its uploads, by minutes on a slow link, so this leaves out
    /// the data that it still holds. It never falls.
    pub fn bytes_done(&self) -> u64 {
        // This comes first, because a backup takes the memory before it reads.
        let bytes_read = self.bytes.get();
        let credit = self.upload_backlog.lock().unwrap_or_else(PoisonError::into_inner).upgrade();
        let buffered = credit.map_or(0, |credit| credit.bytes_in_use() as u64);
        let unsent = buffered.saturating_sub(self.bytes_in_flight.load(Ordering::Relaxed));
        let done = bytes_read.saturating_sub(unsent);
        self.bytes_done.fetch_max(done, Ordering::Relaxed).max(done)
    }

    pub(crate) fn watch_backlog(&self, credit: &Arc<MemoryCredit>) {
        *self.upload_backlog.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(credit);
    }

    /// The bytes stored or fetched, and those of running uploads. It falls when an upload has to be repeated.
    pub fn bytes_transferred(&self) -> u64 {
        self.bytes_moved.get() + self.bytes_in_flight.load(Ordering::Relaxed)
    }

    pub(crate) fn add_in_flight(&self, bytes: u64) {
        self.bytes_in_flight.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn remove_in_flight(&self, bytes: u64) {
        self.bytes_in_flight.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Ends a wait for the network, because bytes are flowing. A full or refusing storage may read an upload before it
    /// answers, so a wait with such a cause goes on.
    pub(crate) fn end_network_wait(&self) {
        if self.wait_cause() == Cause::UNREACHABLE {
            self.set_wait_reason(None);
        }
    }

    /// Records a restart of the walk, so that entries are not counted twice.
    pub fn restart_walk_counters(&self) {
        for counter in [&self.files, &self.directories, &self.files_unchanged, &self.bytes, &self.problems] {
            counter.restart();
        }
    }

    /// Records something that the user should know but that does not make the run fail. Repetitions are dropped.
    pub fn warn(&self, warning: String) {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        if warnings.len() < WARNINGS_MAX {
            warnings.insert(warning);
        } else if !warnings.contains(&warning) {
            warnings.insert(format!("There are more than {WARNINGS_MAX} warnings; the rest are not shown."));
        }
    }

    /// Drops all warnings but these, because the next attempt has other rules.
    pub fn retain_warnings(&self, kept: &[String]) {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).retain(|warning| kept.contains(warning));
    }

    /// The warnings so far, as complete sentences.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }

    /// Records that the run is about to access a path, or that it has finished doing so.
    pub fn record_access(&self, path: Option<&Path>) {
        let mut access = self.access.lock().unwrap_or_else(PoisonError::into_inner);
        access.count += u64::from(path.is_some());
        path.unwrap_or(Path::new("")).clone_into(&mut access.path);
    }

    /// The latest file system access.
    pub fn last_access(&self) -> FileAccess {
        self.access.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The reason why the run is stalled, as a sentence without final punctuation.
    pub fn wait_reason(&self) -> Option<String> {
        self.wait_reason.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The code for the reason why the run is stalled, which orchestrators may see. The default is `UNREACHABLE`.
    pub fn wait_cause(&self) -> Cause {
        self.wait_cause.lock().unwrap_or_else(PoisonError::into_inner).unwrap_or(Cause::UNREACHABLE)
    }

    /// Sets the code that `wait_cause` returns until the wait ends.
    pub fn set_wait_cause(&self, cause: Option<Cause>) {
        *self.wait_cause.lock().unwrap_or_else(PoisonError::into_inner) = cause;
    }

    /// Sets the reason why the run is stalled, or clears it with `None`.
    pub fn set_wait_reason(&self, reason: Option<String>) {
        if reason.is_none() {
            self.set_wait_cause(None);
        }
        *self.wait_reason.lock().unwrap_or_else(PoisonError::into_inner) = reason;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flowing_bytes_end_a_wait_for_the_network_but_not_for_space() {
        for (cause, is_waiting) in [(None, false), (Some(Cause::STORAGE_FULL), true)] {
            let progress = RunProgress::default();
            progress.set_wait_cause(cause);
            progress.set_wait_reason(Some("an upload failed".into()));
            progress.end_network_wait();
            assert_eq!(progress.wait_reason().is_some(), is_waiting);
        }
    }

    #[test]
    fn bytes_are_done_only_once_they_are_sent() {
        let progress = RunProgress::default();
        let credit = MemoryCredit::new(1000, 1000);
        progress.watch_backlog(&credit);
        let pack = credit.permits.try_acquire_many(800).unwrap();
        progress.bytes.add(900);
        assert_eq!(progress.bytes_done(), 100);

        progress.add_in_flight(300);
        assert_eq!(progress.bytes_done(), 400);
        progress.remove_in_flight(300);
        assert_eq!(progress.bytes_done(), 400, "a repeated upload does not move the display back");
        drop(pack);
        assert_eq!(progress.bytes_done(), 900);
    }

    #[test]
    fn estimate_replaces_the_previous_total() {
        let progress = RunProgress::default();
        progress.set_estimated_bytes(40);
        progress.set_previous_snapshot_bytes(100);
        assert_eq!(progress.bytes_expected(), Some(40));
        progress.set_estimated_bytes(0);
        assert_eq!(progress.bytes_expected(), Some(100));
    }

    #[test]
    fn restarted_walk_is_not_counted_twice() {
        let progress = RunProgress::default();
        for (files, most) in [(5, 5), (3, 5), (7, 7)] {
            progress.restart_walk_counters();
            for _ in 0..files {
                progress.files.add(1);
            }
            assert_eq!(progress.files.get(), most);
        }
    }
}
