//! A pool of worker actors; the least busy one gets the next piece of work.
//!
//! Mailboxes are unbounded: what bounds them is the byte credit in every message.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use ractor::{ActorRef, Message};

use crate::error::RepoError;

/// The bytes of work queued for a worker.
#[derive(Debug, Clone, Default)]
pub struct WorkerLoad(Arc<AtomicU64>);

impl WorkerLoad {
    /// Adds work.
    pub fn add(&self, work_bytes: u64) {
        self.0.fetch_add(work_bytes, Ordering::Relaxed);
    }

    /// Subtracts finished work.
    pub fn subtract(&self, work_bytes: u64) {
        self.0.fetch_sub(work_bytes, Ordering::Relaxed);
    }
}

pub struct WorkerPool<M> {
    workers: Vec<(ActorRef<M>, WorkerLoad)>,
}

impl<M: Message> WorkerPool<M> {
    pub fn new() -> Self {
        Self { workers: Vec::new() }
    }

    pub fn add(&mut self, worker: ActorRef<M>, load: WorkerLoad) {
        self.workers.push((worker, load));
    }

    /// Gives `work_bytes` bytes of work to the least busy.
    pub fn send_to_least_busy(&self, message: M, work_bytes: u64) -> Result<(), RepoError> {
        let (worker, load) = self
            .workers
            .iter()
            .min_by_key(|(_, load)| load.0.load(Ordering::Relaxed))
            .ok_or_else(|| RepoError::internal("the backup has no workers"))?;
        load.add(work_bytes);
        // A stopped worker has failed. Its supervisor reports the cause, which is more useful than this error.
        let _ = worker.send_message(message);
        Ok(())
    }
}

/// Fails the supervisor, and so the backup, if a child fails or stops early. The child's error is preserved.
pub fn propagate_child_failure(event: ractor::SupervisionEvent) -> Result<(), ractor::ActorProcessingErr> {
    match event {
        ractor::SupervisionEvent::ActorFailed(_, error) => Err(error),
        ractor::SupervisionEvent::ActorTerminated(..) => {
            Err(Box::new(RepoError::internal("a backup worker stopped unexpectedly")))
        }
        _ => Ok(()),
    }
}
