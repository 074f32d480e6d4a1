//! Task groups, whose tasks are cancelled when their owner is dropped.
//!
//! Invariant: no task outlives its group. Dropping the group ends them all, so an
//! actor that fails leaves nothing behind.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::task::{AbortHandle, JoinSet};

/// A set of tasks that end when the last handle to it is dropped.
#[derive(Clone, Default)]
pub struct TaskGroup(Arc<Mutex<JoinSet<()>>>);

impl TaskGroup {
    /// An empty group.
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts a task in the group, on the runtime of the caller.
    pub fn spawn<F>(&self, task: F) -> AbortHandle
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed(Box::pin(task))
    }

    /// Tokio's machinery for a task is compiled once for each type of future.
    fn spawn_boxed(&self, task: env::BoxFuture<'static, ()>) -> AbortHandle {
        let mut set = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Finished tasks are reaped here, so the set stays as small as what runs.
        while set.try_join_next().is_some() {}
        set.spawn(task)
    }

    /// The number of tasks that have not been reaped yet.
    pub fn len(&self) -> usize {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Whether nothing runs.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Ends all tasks.
    pub fn abort_all(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).abort_all();
    }
}

impl std::fmt::Debug for TaskGroup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tasks({})", self.len())
    }
}

/// Extracts the cause of a startup error from ractor's wrappers.
pub fn start_error(error: &ractor::SpawnErr) -> String {
    match error {
        ractor::SpawnErr::StartupFailed(reason) => reason.to_string(),
        other => other.to_string(),
    }
}
