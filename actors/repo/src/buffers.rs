//! The large buffers of a run, which go round, because fresh memory costs a page fault for every 4 KiB.
//!
//! The pool never makes a caller wait. Memory credit, or the shape of the pipeline, bounds the buffers that are in use.
//!
//! Invariant: free buffers are kept only while they and those in use fit into the run's budget. Their old content is
//! overwritten, never read.

use std::{
    ops::{Deref, DerefMut},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;

/// The buffers of one run.
#[derive(Debug)]
pub struct BufferPool {
    state: Mutex<PoolState>,
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct PoolState {
    /// The free buffers, with the one that came back last at the end.
    free: Vec<Vec<u8>>,
    /// The capacity of all buffers, free or in use.
    allocated_bytes: usize,
}

impl PoolState {
    /// Drops the oldest free buffers, until at most `bytes_max` are allocated or none is free.
    fn shrink_to(&mut self, bytes_max: usize) {
        while self.allocated_bytes > bytes_max && !self.free.is_empty() {
            self.allocated_bytes -= self.free.remove(0).capacity();
        }
    }
}

impl BufferPool {
    /// A pool for a budget of `bytes_max`.
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), bytes_max })
    }

    /// A buffer with exactly this capacity, and any length and content.
    pub fn take(self: &Arc<Self>, capacity: usize) -> PooledBuffer {
        let mut state = self.state();
        let bytes = match state.free.iter().rposition(|free| free.capacity() == capacity) {
            Some(position) => state.free.remove(position),
            None => {
                state.allocated_bytes += capacity;
                state.shrink_to(self.bytes_max);
                Vec::with_capacity(capacity)
            }
        };
        PooledBuffer { bytes, origin: Some((self.clone(), capacity)) }
    }

    /// Returns the memory of the free buffers to the system.
    pub fn release_free_buffers(&self) {
        self.state().shrink_to(0);
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A buffer that returns to its pool when it is dropped. The default one is empty, and belongs to no pool.
#[derive(Debug, Default)]
pub struct PooledBuffer {
    bytes: Vec<u8>,
    /// Its pool, and the capacity with which that counts it.
    origin: Option<(Arc<BufferPool>, usize)>,
}

impl PooledBuffer {
    /// Shares the content. The buffer returns when the last clone is dropped.
    pub fn into_bytes(mut self) -> Bytes {
        if self.origin.is_some() { Bytes::from_owner(self) } else { std::mem::take(&mut self.bytes).into() }
    }
}

impl Deref for PooledBuffer {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.bytes
    }
}

impl DerefMut for PooledBuffer {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let Some((pool, capacity)) = &self.origin else { return };
        let mut state = pool.state();
        // No caller would ask for the capacity of a buffer that has grown.
        if self.bytes.capacity() == *capacity {
            state.free.push(std::mem::take(&mut self.bytes));
            state.shrink_to(pool.bytes_max);
        } else {
            state.allocated_bytes -= capacity;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes a buffer, and marks it with a byte. Its length then tells how often it was used.
    fn take_marked(pool: &Arc<BufferPool>, capacity: usize) -> PooledBuffer {
        let mut buffer = pool.take(capacity);
        buffer.push(0);
        buffer
    }

    #[test]
    fn buffers_of_each_capacity_go_round_within_the_budget() {
        let pool = BufferPool::new(40);
        for round in 1..=3 {
            let buffers = [10, 20, 10].map(|capacity| take_marked(&pool, capacity));
            assert!(buffers.iter().all(|buffer| buffer.len() == round));
        }
        pool.release_free_buffers();
        assert!(pool.take(10).is_empty());
    }

    #[test]
    fn free_buffers_make_way_for_those_in_use() {
        let pool = BufferPool::new(40);
        drop([10, 20].map(|capacity| take_marked(&pool, capacity)));
        let beyond_budget = [15, 30].map(|capacity| take_marked(&pool, capacity));
        assert!(pool.state().free.is_empty());
        drop(beyond_budget);
        assert_eq!(pool.state().allocated_bytes, 30);
    }

    #[test]
    fn buffer_that_has_grown_leaves_the_pool() {
        let pool = BufferPool::new(1000);
        pool.take(10).resize(100, 0);
        let state = pool.state();
        assert_eq!((state.allocated_bytes, state.free.len()), (0, 0));
    }

    #[test]
    fn shared_buffer_returns_with_its_last_clone() {
        let pool = BufferPool::new(100);
        let whole = take_marked(&pool, 10).into_bytes();
        let part = whole.slice(..1);
        drop(whole);
        assert!(pool.state().free.is_empty());
        drop(part);
        assert_eq!(pool.take(10).len(), 1);
    }
}
