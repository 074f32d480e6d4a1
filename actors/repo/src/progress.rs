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

use crate::window::Credit;

/// The number of different warnings that one run keeps. More would bury the result.
const WARNINGS_MAX: usize = 50;

/// A monotonic counter that any thread can read.
#[derive(Debug, Default)]
pub struct Tally {
    /// The count of the current walk.
    now: AtomicU64,
    /// The highest count of any walk.
    most: AtomicU64,
}

impl Tally {
    pub(crate) fn add(&self, amount: u64) {
        let current = self.now.fetch_add(amount, Ordering::Relaxed) + amount;
        self.most.fetch_max(current, Ordering::Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.most.load(Ordering::Relaxed)
    }

    fn again(&self) {
        self.now.store(0, Ordering::Relaxed);
    }
}

/// The progress of a backup, restore or verification.
#[derive(Debug, Default)]
pub struct Progress {
    /// Files processed.
    pub files: Tally,
    /// Directories processed.
    pub directories: Tally,
    /// Files that were not opened because they were unchanged.
    pub files_unchanged: Tally,
    /// File bytes read, reused or restored.
    pub bytes: Tally,
    /// Bytes stored, or fetched.
    pub bytes_moved: Tally,
    /// Files that failed.
    pub problems: Tally,
    /// Whether a person sees the progress, so that waits need no warnings.
    pub is_watched: bool,
    /// The size of the previous snapshot of the same files, or zero.
    bytes_before: AtomicU64,
    /// The size that an estimate has found, or zero.
    bytes_counted: AtomicU64,
    /// The highest result of `bytes_done`.
    bytes_done: AtomicU64,
    /// The memory of a backup, which holds what was read and is not stored yet.
    backlog: Mutex<Weak<Credit>>,
    /// The bytes that running uploads have sent.
    bytes_in_flight: AtomicU64,
    waiting: Mutex<Option<String>>,
    wait_cause: Mutex<Option<Cause>>,
    warnings: Mutex<BTreeSet<String>>,
    access: Mutex<Access>,
}

/// The latest file system access of a run. Two equal values mean that the run has been blocked in between.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// The path that is being accessed. It is empty between accesses.
    pub path: PathBuf,
    /// The number of accesses so far.
    pub count: u64,
}

impl Progress {
    /// Creates counters at zero.
    pub fn new(is_watched: bool) -> Self {
        Self { is_watched, ..Self::default() }
    }

    /// The expected total, from a size estimate or else from the previous snapshot.
    pub fn bytes_expected(&self) -> Option<u64> {
        let totals = [&self.bytes_counted, &self.bytes_before].map(|total| total.load(Ordering::Relaxed));
        totals.into_iter().find(|bytes| *bytes > 0)
    }

    /// Sets the result of a size estimate. Zero withdraws it.
    pub fn expect(&self, bytes: u64) {
        self.bytes_counted.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn expect_as_before(&self, bytes: u64) {
        self.bytes_before.store(bytes, Ordering::Relaxed);
    }

    /// The file bytes that are done. A backup reads ahead of its uploads, by minutes on a slow link, so this leaves out
    /// the data that it still holds. It never falls.
    pub fn bytes_done(&self) -> u64 {
        // This comes first, because a backup takes the memory before it reads.
        let bytes_read = self.bytes.get();
        let credit = self.backlog.lock().unwrap_or_else(PoisonError::into_inner).upgrade();
        let buffered = credit.map_or(0, |credit| credit.bytes_in_use() as u64);
        let unsent = buffered.saturating_sub(self.bytes_in_flight.load(Ordering::Relaxed));
        let done = bytes_read.saturating_sub(unsent);
        self.bytes_done.fetch_max(done, Ordering::Relaxed).max(done)
    }

    pub(crate) fn watch_backlog(&self, credit: &Arc<Credit>) {
        *self.backlog.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(credit);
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
    pub(crate) fn resume(&self) {
        if self.wait_cause() == Cause::UNREACHABLE {
            self.wait_for(None);
        }
    }

    /// Records a restart of the walk, so that entries are not counted twice.
    pub fn walk_again(&self) {
        for counter in [&self.files, &self.directories, &self.files_unchanged, &self.bytes, &self.problems] {
            counter.again();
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
    pub fn keep_warnings(&self, kept: &[String]) {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).retain(|warning| kept.contains(warning));
    }

    /// The warnings so far, as complete sentences.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }

    /// Records that the run is about to access a path, or that it has finished doing so.
    pub fn access(&self, path: Option<&Path>) {
        let mut access = self.access.lock().unwrap_or_else(PoisonError::into_inner);
        access.count += u64::from(path.is_some());
        path.unwrap_or(Path::new("")).clone_into(&mut access.path);
    }

    /// The latest file system access.
    pub fn last_access(&self) -> Access {
        self.access.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The reason why the run is stalled, as a sentence without final punctuation.
    pub fn waiting(&self) -> Option<String> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).clone()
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
    pub fn wait_for(&self, reason: Option<String>) {
        if reason.is_none() {
            self.set_wait_cause(None);
        }
        *self.waiting.lock().unwrap_or_else(PoisonError::into_inner) = reason;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flowing_bytes_end_a_wait_for_the_network_but_not_for_space() {
        for (cause, is_waiting) in [(None, false), (Some(Cause::STORAGE_FULL), true)] {
            let progress = Progress::default();
            progress.set_wait_cause(cause);
            progress.wait_for(Some("an upload failed".into()));
            progress.resume();
            assert_eq!(progress.waiting().is_some(), is_waiting);
        }
    }

    #[test]
    fn bytes_are_done_only_once_they_are_sent() {
        let progress = Progress::default();
        let credit = Credit::new(1000, 1000);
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
        let progress = Progress::default();
        progress.expect(40);
        progress.expect_as_before(100);
        assert_eq!(progress.bytes_expected(), Some(40));
        progress.expect(0);
        assert_eq!(progress.bytes_expected(), Some(100));
    }

    #[test]
    fn restarted_walk_is_not_counted_twice() {
        let progress = Progress::default();
        for (files, most) in [(5, 5), (3, 5), (7, 7)] {
            progress.walk_again();
            for _ in 0..files {
                progress.files.add(1);
            }
            assert_eq!(progress.files.get(), most);
        }
    }
}
