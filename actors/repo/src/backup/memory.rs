//! The memory budget and buffers for file contents in the pipeline. They outlive a lease, along with their contents.

use std::sync::Arc;

use protocol::limits;
use tokio::sync::Semaphore;

use crate::buffers::Buffers;

/// The free buffers that each of the two pools keeps.
const BUFFERS_KEPT: usize = 2;
/// The part of the budget that is set aside for what holds no credit: the free buffers, and the scratch space of the
/// encrypting actors. The rest of the smallest budget still covers both open packs and a batch of the largest chunks.
const REUSED_BYTES: usize = 8 * limits::BATCH_BYTES;

/// The memory budget and the buffer pools.
#[derive(Clone)]
pub struct Memory {
    /// A permit for each byte.
    pub credit: Arc<Semaphore>,
    /// Buffers for plaintext.
    pub buffers: Arc<Buffers>,
    /// Buffers for ciphertext.
    pub encrypted_buffers: Arc<Buffers>,
}

impl Memory {
    /// Creates a budget of about `bytes`.
    pub fn new(bytes: usize) -> Self {
        let credit = Semaphore::new(bytes.clamp(limits::MEMORY_BYTES_MIN, limits::MEMORY_BYTES_MAX) - REUSED_BYTES);
        let buffers = || Arc::new(Buffers::new(BUFFERS_KEPT));
        Self { credit: Arc::new(credit), buffers: buffers(), encrypted_buffers: buffers() }
    }
}
