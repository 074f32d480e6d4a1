//! The workers that fill the window.
//!
//! Invariant: a worker never waits for the walk, and the walk waits only for a call that has begun. The walk therefore
//! finishes with any number of threads, and also if workers run inline.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
};

use env::Blocking;
use protocol::path::Path;

use super::{
    fetch::{EntryFetcher, PrefetchListing, PrefetchedEntry},
    window::{ListingPosition, PrefetchWindow, WalkOrderKey},
};

/// The most concurrent calls. In small directories a file takes two calls, so 1 ms allows 16,000 files a second.
const WORKERS_MAX: usize = 32;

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
        if state.worker_count == WORKERS_MAX || !state.window.has_task() {
            return;
        }
        state.worker_count += 1;
        drop(state);
        let shared = self.clone();
        self.blocking.start_prefetch(Box::new(move || shared.run_worker()));
    }

    fn run_worker(self: &Arc<Self>) {
        let mut state = self.lock();
        while let Some(task) = state.window.claim() {
            self.unlock_and_add_worker(state);
            // A panic must not leave the walk waiting. The walk repeats the calls, as it does after an error.
            let fetch = AssertUnwindSafe(|| self.fetcher.fetch(&task.cursor.listing, task.cursor.index));
            let (result, listing) = catch_unwind(fetch).ok().flatten().unwrap_or_default();

            state = self.lock();
            // The walk can only be waiting for the earliest entry. It wakes up once the lock is released.
            if state.window.is_first(&task) {
                self.first_task_finished.notify_one();
            }
            state.window.store_result(&task, result, listing);
        }
        state.worker_count -= 1;
    }
}
