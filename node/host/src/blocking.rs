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

use ::env::{Blocking, blocking::BlockingTask};

/// Enough that tasks blocked on disk leave threads for computation, and few enough to avoid thrashing.
const THREADS_PER_CORE: usize = 4;
/// Enough for one walk, even if the calls of an earlier one still hang on a dead mount.
const PREFETCH_THREADS_MAX: usize = 64;

/// Threads that run tasks. They are started as they are needed, and end when the
/// pool is dropped and its tasks are done.
#[derive(Debug)]
pub struct ThreadPool {
    queue: Arc<WorkQueue>,
    /// The separate threads for prefetching.
    prefetch_queue: Arc<WorkQueue>,
    cores: usize,
}

#[derive(Debug)]
struct WorkQueue {
    state: Mutex<QueueState>,
    wake: Condvar,
    threads_max: usize,
}

#[derive(Default)]
struct QueueState {
    tasks: VecDeque<BlockingTask>,
    thread_count: usize,
    idle_count: usize,
    is_closed: bool,
}

impl std::fmt::Debug for QueueState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "State({} jobs, {} threads, {} idle)", self.tasks.len(), self.thread_count, self.idle_count)
    }
}

impl ThreadPool {
    /// A pool for all cores that this process may use, with its first thread, so
    /// that a machine out of threads is noticed here.
    pub fn new() -> io::Result<Self> {
        Self::with_threads_max(core_count() * THREADS_PER_CORE)
    }

    /// Creates a pool of at most `threads_max` threads, for tasks that may hang for long and hardly compute.
    pub fn with_threads_max(threads_max: usize) -> io::Result<Self> {
        let pool = Self {
            queue: WorkQueue::new(threads_max),
            prefetch_queue: WorkQueue::new(PREFETCH_THREADS_MAX),
            cores: core_count(),
        };
        pool.queue.lock().thread_count = 1;
        pool.queue.spawn_thread()?;
        Ok(pool)
    }
}

fn core_count() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}

impl WorkQueue {
    fn new(threads_max: usize) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), wake: Condvar::new(), threads_max })
    }

    fn submit(self: &Arc<Self>, task: BlockingTask) {
        let mut state = self.lock();
        state.tasks.push_back(task);
        // A woken thread counts as idle until it runs, so the idle threads are compared with all waiting tasks.
        let needs_thread = state.tasks.len() > state.idle_count && state.thread_count < self.threads_max;
        state.thread_count += usize::from(needs_thread);
        drop(state);
        if needs_thread && let Err(error) = self.spawn_thread() {
            // An existing thread will run the task later.
            tracing::warn!(%error, "cannot start another thread");
            self.lock().thread_count -= 1;
        }
        self.wake.notify_one();
    }

    /// Starts the thread that the caller has already counted.
    fn spawn_thread(self: &Arc<Self>) -> io::Result<()> {
        let shared = self.clone();
        thread::Builder::new().name("blocking".into()).spawn(move || shared.run_worker())?;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run_worker(&self) {
        let mut state = self.lock();
        loop {
            if let Some(task) = state.tasks.pop_front() {
                drop(state);
                // The task's caller detects the panic itself. Keep the thread alive.
                let _ = panic::catch_unwind(panic::AssertUnwindSafe(task));
                state = self.lock();
            } else if state.is_closed {
                state.thread_count -= 1;
                return;
            } else {
                state.idle_count += 1;
                state = self.wake.wait(state).unwrap_or_else(PoisonError::into_inner);
                state.idle_count -= 1;
            }
        }
    }
}

impl Blocking for ThreadPool {
    fn start(&self, task: BlockingTask) {
        self.queue.submit(task);
    }

    fn start_prefetch(&self, task: BlockingTask) {
        self.prefetch_queue.submit(task);
    }

    fn parallelism(&self) -> usize {
        self.cores
    }
}

impl Drop for ThreadPool {
    fn drop(&mut self) {
        for shared in [&self.queue, &self.prefetch_queue] {
            shared.lock().is_closed = true;
            shared.wake.notify_all();
        }
    }
}
