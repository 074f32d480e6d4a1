//! A pool of reusable buffers.
//!
//! Invariant: at most `free_max` free buffers are kept. Their old content is overwritten, never read.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

/// Buffers that were used and can be used again: fresh memory costs a page fault
/// for every 4 KiB.
#[derive(Debug, Default)]
pub struct Buffers {
    free: Mutex<Vec<Vec<u8>>>,
    kept_max: usize,
}

impl Buffers {
    /// Keeps at most `free_max` free buffers.
    pub fn new(free_max: usize) -> Self {
        Self { free: Mutex::default(), kept_max: free_max }
    }

    /// A buffer with any length and content.
    pub fn take(&self) -> Vec<u8> {
        self.free.lock().unwrap_or_else(PoisonError::into_inner).pop().unwrap_or_default()
    }

    /// Gives a buffer back.
    pub fn give(&self, buffer: Vec<u8>) {
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        if free.len() < self.kept_max {
            free.push(buffer);
        }
    }

    /// Shares a buffer's content, and gives the buffer back when the last clone is dropped.
    pub fn share(self: &Arc<Self>, buffer: Vec<u8>) -> Bytes {
        Bytes::from_owner(Shared { buffer, pool: self.clone() })
    }
}

struct Shared {
    buffer: Vec<u8>,
    pool: Arc<Buffers>,
}

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.pool.give(std::mem::take(&mut self.buffer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_reuses_buffers_up_to_its_limit() {
        let buffers = Buffers::new(2);
        for len in 1..=3 {
            buffers.give(vec![0; len]);
        }
        assert_eq!([buffers.take().len(), buffers.take().len(), buffers.take().len()], [2, 1, 0]);
    }

    #[test]
    fn shared_buffer_returns_with_its_last_clone() {
        let buffers = Arc::new(Buffers::new(1));
        let whole = buffers.share(vec![1, 2, 3]);
        let part = whole.slice(1..);
        drop(whole);
        assert!(buffers.take().is_empty());
        assert_eq!(part[..], [2, 3]);
        drop(part);
        assert_eq!(buffers.take().len(), 3);
    }
}
