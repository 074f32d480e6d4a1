//! A bounded pool of threads.
//!
//! Invariant: there are never more threads than the pool was made for, and a task that was accepted runs, in the order
//! of arrival. The queue is bounded by its producers: each waits for its task, or works on credit.

use std::{
    collections::VecDeque,
    io,
    num::NonZero,
    panic,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread,
};

use ::env::{Blocking, blocking::Job};

/// Enough that tasks blocked on disk leave threads for computation, and few enough to avoid thrashing.
const THREADS_PER_CORE: usize = 4;
/// Enough for one walk, even if the calls of an earlier one still hang on a dead mount.
const PREFETCH_THREADS_MAX: usize = 64;

/// Threads that run tasks. They are started as they are needed, and end when the
/// pool is dropped and its tasks are done.
#[derive(Debug)]
pub struct ThreadPool {
    shared: Arc<Shared>,
    /// The separate threads for prefetching.
    prefetch: Arc<Shared>,
    cores: usize,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    wake: Condvar,
    threads_max: usize,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    threads: usize,
    idle: usize,
    closed: bool,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "State({} jobs, {} threads, {} idle)", self.jobs.len(), self.threads, self.idle)
    }
}

impl ThreadPool {
    /// A pool for all cores that this process may use, with its first thread, so
    /// that a machine out of threads is noticed here.
    pub fn new() -> io::Result<Self> {
        Self::of(cores() * THREADS_PER_CORE)
    }

    /// Creates a pool of at most `threads_max` threads, for tasks that may hang for long and hardly compute.
    pub fn of(threads_max: usize) -> io::Result<Self> {
        let pool =
            Self { shared: Shared::new(threads_max), prefetch: Shared::new(PREFETCH_THREADS_MAX), cores: cores() };
        pool.shared.lock().threads = 1;
        pool.shared.grow()?;
        Ok(pool)
    }
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}

impl Shared {
    fn new(threads_max: usize) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), wake: Condvar::new(), threads_max })
    }

    fn start(self: &Arc<Self>, task: Job) {
        let mut state = self.lock();
        state.jobs.push_back(task);
        // A woken thread counts as idle until it runs, so the idle threads are compared with all waiting tasks.
        let needs_thread = state.jobs.len() > state.idle && state.threads < self.threads_max;
        state.threads += usize::from(needs_thread);
        drop(state);
        if needs_thread && let Err(error) = self.grow() {
            // An existing thread will run the task later.
            tracing::warn!(%error, "cannot start another thread");
            self.lock().threads -= 1;
        }
        self.wake.notify_one();
    }

    /// Starts the thread that the caller has already counted.
    fn grow(self: &Arc<Self>) -> io::Result<()> {
        let shared = self.clone();
        thread::Builder::new().name("blocking".into()).spawn(move || shared.work())?;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A worker thread's main loop.
    fn work(&self) {
        let mut state = self.lock();
        loop {
            if let Some(task) = state.jobs.pop_front() {
                drop(state);
                // The task's caller detects the panic itself. Keep the thread alive.
                let _ = panic::catch_unwind(panic::AssertUnwindSafe(task));
                state = self.lock();
            } else if state.closed {
                state.threads -= 1;
                return;
            } else {
                state.idle += 1;
                state = self.wake.wait(state).unwrap_or_else(PoisonError::into_inner);
                state.idle -= 1;
            }
        }
    }
}

impl Blocking for ThreadPool {
    fn start(&self, task: Job) {
        self.shared.start(task);
    }

    fn start_prefetch(&self, task: Job) {
        self.prefetch.start(task);
    }

    fn parallelism(&self) -> usize {
        self.cores
    }
}

impl Drop for ThreadPool {
    fn drop(&mut self) {
        for shared in [&self.shared, &self.prefetch] {
            shared.lock().closed = true;
            shared.wake.notify_all();
        }
    }
}
