//! A pool of reusable buffers.
//!
//! Invariant: at most `kept_max` free buffers are kept. Their old content is overwritten, never read.

use std::sync::{Mutex, PoisonError};

/// Buffers that were used and can be used again: fresh memory costs a page fault
/// for every 4 KiB.
#[derive(Debug, Default)]
pub struct Buffers {
    free: Mutex<Vec<Vec<u8>>>,
    kept_max: usize,
}

impl Buffers {
    /// Keeps at most `kept_max` free buffers.
    pub fn new(kept_max: usize) -> Self {
        Self { free: Mutex::default(), kept_max }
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_reuses_buffers_up_to_its_limit() {
        let buffers = Buffers::new(2);
        (1..=3).for_each(|len| buffers.give(vec![0; len]));
        assert_eq!([buffers.take().len(), buffers.take().len(), buffers.take().len()], [2, 1, 0]);
    }
}
