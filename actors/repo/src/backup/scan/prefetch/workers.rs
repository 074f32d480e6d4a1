//! The workers that fill the window.
//!
//! A worker opens several small files before it reads the first, so that the disk fetches them while no thread waits.
//!
//! Invariant: a worker never waits for the walk, and the walk waits only for a worker that is running. The walk therefore
//! finishes with any number of threads, and also if workers run inline.

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
};

use env::Blocking;
use protocol::path::Path;

use super::{
    fetch::{EntryFetcher, PrefetchListing, PrefetchedEntry},
    window::{ListingPosition, PrefetchTask, PrefetchWindow, WalkOrderKey},
};

/// The most concurrent calls. In small directories a file takes two calls, so 1 ms allows 16,000 files a second.
const WORKERS_MAX: usize = 32;
/// The workers for a disk that fetches files in the background. Each thread keeps about 2 MiB of freed copies.
const FEW_WORKERS: usize = 3;
/// Each worker needs space for this many entries to start, because waking a thread costs as much as reading a file.
/// Few workers therefore run if the disk keeps up with the walk.
const ENTRIES_PER_WORKER: usize = 24;
/// With this many opened files waiting to be read, each worker opens only one at a time. Each takes a descriptor.
const OPENED_FILES_MAX: usize = 64;

/// The walk's handle to the workers. When it is dropped, each stops after its current entry.
pub struct PrefetchWorkers(Arc<PrefetchShared>);

struct PrefetchShared {
    blocking: Arc<dyn Blocking>,
    fetcher: EntryFetcher,
    state: Mutex<PrefetchState>,
    first_task_finished: Condvar,
}

#[derive(Default)]
struct PrefetchState {
    window: PrefetchWindow,
    worker_count: usize,
    opened_count: usize,
}

impl PrefetchWorkers {
    pub fn new(blocking: Arc<dyn Blocking>, fetcher: EntryFetcher) -> Self {
        Self(Arc::new(PrefetchShared {
            blocking,
            fetcher,
            state: Mutex::default(),
            first_task_finished: Condvar::new(),
        }))
    }

    /// Queues the entries of a directory from `index` on. The next [`Self::take`] starts to fetch them.
    pub fn queue(&self, listing: PrefetchListing, index: usize) {
        self.0.lock().window.queue(ListingPosition { listing: Arc::new(listing), index });
    }

    /// Drops the results and tasks inside a directory.
    pub fn discard_below(&self, directory: &Path) {
        self.0.lock().window.discard_below(&WalkOrderKey::of(directory));
    }

    /// Returns the prefetched results for an entry, waiting if a worker is fetching it. They are empty if no worker has
    /// started on it. Entries must be taken in the order of the walk.
    pub fn take(&self, path: &Path) -> PrefetchedEntry {
        let key = WalkOrderKey::of(path);
        let mut state = self.0.lock();
        state.window.advance_to(&key);
        while state.window.is_being_fetched(&key) {
            state = self.0.first_task_finished.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        let result = state.window.take(&key);
        self.0.unlock_and_add_worker(state);
        result.unwrap_or_default()
    }
}

impl Drop for PrefetchWorkers {
    fn drop(&mut self) {
        self.0.lock().window = PrefetchWindow::default();
    }
}

impl PrefetchShared {
    fn lock(&self) -> MutexGuard<'_, PrefetchState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a worker if there is a task for it. That worker starts the next.
    fn unlock_and_add_worker(self: &Arc<Self>, mut state: MutexGuard<'_, PrefetchState>) {
        let workers_max = if self.fetcher.latency.needs_many_workers() { WORKERS_MAX } else { FEW_WORKERS };
        if state.worker_count >= workers_max || !state.window.has_task((state.worker_count + 1) * ENTRIES_PER_WORKER) {
            return;
        }
        state.worker_count += 1;
        drop(state);
        let shared = self.clone();
        self.blocking.start_prefetch(Box::new(move || shared.run_worker()));
    }

    fn run_worker(self: &Arc<Self>) {
        let mut opened_files = VecDeque::new();
        let mut state = self.lock();
        loop {
            let may_open = opened_files.is_empty() || state.opened_count < OPENED_FILES_MAX;
            let new_task = if may_open { state.window.claim() } else { None };
            if let Some(task) = new_task {
                self.unlock_and_add_worker(state);
                let fetch = || self.fetcher.fetch(&task.cursor.listing, task.cursor.index).unwrap_or_default();
                let (result, listing) = unless_panicked(fetch);
                state = self.lock();
                if result.has_opened_file() {
                    state.window.reserve_for(&task, &result);
                    state.opened_count += 1;
                    opened_files.push_back((task, result));
                } else {
                    self.finish_task(&mut state, &task, result, listing);
                }
            } else if let Some((task, opened)) = opened_files.pop_front() {
                drop(state);
                let result = unless_panicked(|| opened.read_opened_file());
                state = self.lock();
                state.opened_count -= 1;
                self.finish_task(&mut state, &task, result, None);
            } else {
                state.worker_count -= 1;
                return;
            }
        }
    }

    fn finish_task(
        &self,
        state: &mut PrefetchState,
        task: &PrefetchTask,
        result: PrefetchedEntry,
        listing: Option<PrefetchListing>,
    ) {
        // The walk can only be waiting for the earliest entry. It wakes up once the lock is released.
        if state.window.is_first(task) {
            self.first_task_finished.notify_one();
        }
        state.window.store_result(task, result, listing);
    }
}

/// A panic must not leave the walk waiting. The walk repeats the calls, as it does after an error.
fn unless_panicked<T: Default>(calls: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(calls)).unwrap_or_default()
}
