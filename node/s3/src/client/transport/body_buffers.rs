//! Reuses the buffers of long responses, because fresh memory costs a page fault for every 4 KiB.
//!
//! Invariant: only buffers in use keep the pool alive, so a process that has stopped downloading holds none.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;

/// Shorter bodies get a buffer of their own.
const POOLED_BYTES_MIN: usize = 4 << 20;
/// Capacities are multiples of this, so that bodies of about the same length fit each other's buffers.
const CAPACITY_STEP: usize = 1 << 20;
/// A reused buffer is at most this much longer than its body. The same buffers then serve all long ranges of a restore.
const SPARE_BYTES_MAX: usize = 5 << 20;
/// The free buffers that are kept. A reader asks for the next one as soon as it has dropped one.
const FREE_BUFFERS_MAX: usize = 2;

type BodyBufferPool = Mutex<Vec<Vec<u8>>>;

static POOL: Mutex<Weak<BodyBufferPool>> = Mutex::new(Weak::new());

/// The buffer for one body.
pub struct BodyBuffer {
    pub bytes: Vec<u8>,
    pool: Option<Arc<BodyBufferPool>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl BodyBuffer {
    /// An empty buffer with at least this capacity.
    pub fn new(capacity: usize) -> Self {
        if capacity < POOLED_BYTES_MIN {
            return Self { bytes: Vec::with_capacity(capacity), pool: None };
        }
        let mut current = lock(&POOL);
        let pool = current.upgrade().unwrap_or_default();
        *current = Arc::downgrade(&pool);
        drop(current);
        Self::from_pool(pool, capacity)
    }

    fn from_pool(pool: Arc<BodyBufferPool>, capacity: usize) -> Self {
        let fits = |bytes: &Vec<u8>| (capacity..=capacity + SPARE_BYTES_MAX).contains(&bytes.capacity());
        let mut free = lock(&pool);
        let reused = free.iter().position(fits).map(|index| free.swap_remove(index));
        if reused.is_none() {
            // The new buffer takes the place of one that does not fit.
            free.pop();
        }
        drop(free);
        let bytes = reused.unwrap_or_else(|| Vec::with_capacity(capacity.next_multiple_of(CAPACITY_STEP)));
        Self { bytes, pool: Some(pool) }
    }

    /// Shares the body. The buffer is reused when the last clone has been dropped.
    pub fn freeze(mut self) -> Bytes {
        if self.pool.is_some() { Bytes::from_owner(self) } else { std::mem::take(&mut self.bytes).into() }
    }
}

impl AsRef<[u8]> for BodyBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for BodyBuffer {
    fn drop(&mut self) {
        let Some(pool) = &self.pool else { return };
        let mut free = lock(pool);
        if free.len() < FREE_BUFFERS_MAX {
            self.bytes.clear();
            free.push(std::mem::take(&mut self.bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_empty_and_only_for_a_body_of_about_its_length() {
        let pool = Arc::<BodyBufferPool>::default();
        let mut first = BodyBuffer::from_pool(pool.clone(), 10 << 20);
        first.bytes.push(7);
        assert_eq!(first.freeze(), [7].as_slice());

        let similar = BodyBuffer::from_pool(pool.clone(), 7 << 20);
        assert!(similar.bytes.is_empty() && similar.bytes.capacity() == 10 << 20);
        drop(similar);
        let short = BodyBuffer::from_pool(pool.clone(), 4 << 20);
        assert!(short.bytes.capacity() == 4 << 20 && lock(&pool).is_empty());
    }
}
