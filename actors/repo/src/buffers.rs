//! A pool of reusable buffers.
//!
//! Invariant: at most `free_max` free buffers are kept. Their old content is overwritten, never read.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

/// Buffers that were used and can be used again: fresh memory costs a page fault
/// for every 4 KiB.
#[derive(Debug, Default)]
pub struct BufferPool {
    free: Mutex<Vec<Vec<u8>>>,
    free_max: usize,
}

impl BufferPool {
    /// Keeps at most `free_max` free buffers.
    pub fn new(free_max: usize) -> Self {
        Self { free: Mutex::default(), free_max }
    }

    /// A buffer with any length and content.
    pub fn take(&self) -> Vec<u8> {
        self.free.lock().unwrap_or_else(PoisonError::into_inner).pop().unwrap_or_default()
    }

    /// Gives a buffer back.
    pub fn give_back(&self, buffer: Vec<u8>) {
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        if free.len() < self.free_max {
            free.push(buffer);
        }
    }

    /// Shares a buffer's content, and gives the buffer back when the last clone is dropped.
    pub fn lend_as_bytes(self: &Arc<Self>, buffer: Vec<u8>) -> Bytes {
        Bytes::from_owner(PooledBuffer { buffer, pool: self.clone() })
    }
}

struct PooledBuffer {
    buffer: Vec<u8>,
    pool: Arc<BufferPool>,
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        self.pool.give_back(std::mem::take(&mut self.buffer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_reuses_buffers_up_to_its_limit() {
        let buffers = BufferPool::new(2);
        for len in 1..=3 {
            buffers.give_back(vec![0; len]);
        }
        assert_eq!([buffers.take().len(), buffers.take().len(), buffers.take().len()], [2, 1, 0]);
    }

    #[test]
    fn shared_buffer_returns_with_its_last_clone() {
        let buffers = Arc::new(BufferPool::new(1));
        let whole = buffers.lend_as_bytes(vec![1, 2, 3]);
        let part = whole.slice(1..);
        drop(whole);
        assert!(buffers.take().is_empty());
        assert_eq!(part[..], [2, 3]);
        drop(part);
        assert_eq!(buffers.take().len(), 3);
    }
}
