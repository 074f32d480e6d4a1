//! The thread pool for CPU-bound work and blocking disk I/O.

use std::{any::Any, panic};

use crate::BoxFuture;

/// A unit of work that may block its thread.
pub type BlockingTask = Box<dyn FnOnce() + Send>;

/// Runs tasks off the asynchronous threads. A simulated node runs them inline.
pub trait Blocking: Send + Sync {
    /// Starts `task`; it runs to its end even if nobody waits for it.
    fn start(&self, task: BlockingTask);
    /// Starts an optional task that mostly waits for a file system. Many of these run at once, whatever the number of
    /// cores, and they delay no other task. Nobody may wait for one to begin, because no thread may be available.
    fn start_prefetch(&self, task: BlockingTask) {
        self.start(task);
    }
    /// The number of tasks that can usefully run in parallel: the number of cores.
    fn parallelism(&self) -> usize;
}

/// Runs `work` on `blocking` and waits for its result. A panic in `work` is
/// resumed in the caller.
pub fn run_blocking<T, F>(blocking: &dyn Blocking, work: F) -> BoxFuture<'static, T>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    downcast(run_untyped(blocking, Box::new(move || Box::new(work()))))
}

/// The result of a task. With one type for all tasks, their channel is compiled only once.
type Untyped = Box<dyn Any + Send>;

fn downcast<T: 'static>(result: BoxFuture<'static, Untyped>) -> BoxFuture<'static, T> {
    Box::pin(async move {
        let Ok(value) = result.await.downcast() else { unreachable!("a job returns its own type") };
        *value
    })
}

fn run_untyped(blocking: &dyn Blocking, work: Box<dyn FnOnce() -> Untyped + Send>) -> BoxFuture<'static, Untyped> {
    let (give, take) = futures_channel::oneshot::channel();
    blocking.start(Box::new(move || {
        // A caller that gave up drops its half; the result is then of no use.
        let _ = give.send(panic::catch_unwind(panic::AssertUnwindSafe(work)));
    }));
    Box::pin(async move {
        match take.await {
            Ok(Ok(value)) => value,
            Ok(Err(payload)) => panic::resume_unwind(payload),
            Err(futures_channel::oneshot::Canceled) => {
                panic::resume_unwind(Box::new("the thread pool dropped a job: the process is shutting down"))
            }
        }
    })
}
